/* Unix domain stream sockets, used to attach a REPL to a running process.
 *
 * Access is restricted twice: the sockets are in a directory with mode 0700, and the server checks
 * each client's credentials. Descriptors are non-blocking, and the caller must close them. */

#ifndef NEAP_REAL_UNIX_SOCKET_H
#define NEAP_REAL_UNIX_SOCKET_H

#include "base/export.h"

#include <stddef.h>

/* Writes the socket directory to `path` and creates it if necessary. It is $XDG_RUNTIME_DIR/neap,
 * or /tmp/neap-UID without that variable. Returns 0, or -errno with a static string in `reason`. */
NEAP_EXPORT int neap_unix_directory(char *path, size_t size, const char **reason);

/* Listens at `path`, replacing any existing file. Returns a descriptor or -errno. */
NEAP_EXPORT int neap_unix_listen(const char *path);
/* Accepts a connection on the listening socket `fd`. Returns the new descriptor or -errno. A client
 * that runs as neither the current user nor root is disconnected, and the result is -EPERM. */
NEAP_EXPORT int neap_unix_accept(int fd);
/* Connects to the socket at `path`. Returns a descriptor or -errno. */
NEAP_EXPORT int neap_unix_connect(const char *path);

/* Sends as many bytes as fit into the socket buffer. Returns their number, or -errno. */
NEAP_EXPORT int neap_unix_send(int fd, const char *bytes, size_t len);

#endif
