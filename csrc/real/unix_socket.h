/* local: streams between processes of one owner on this host, for the prompt that is attached.
 *
 * A socket has a place in the file system, in a folder that only its owner enters; who connects is
 * asked for as well.  Nothing blocks but neap_local_send, and that a tenth of a second at most. */

#ifndef NEAP_REAL_UNIX_SOCKET_H
#define NEAP_REAL_UNIX_SOCKET_H

#include <stddef.h>

/* A folder of this user's alone, made if it is not there: below XDG_RUNTIME_DIR, else below /tmp.
 * 0, or negative and why. */
int neap_local_folder(char *path, size_t size, const char **why);

/* Descriptors, or a negative code of the system. */
int neap_local_listen(const char *path);
int neap_local_accept(int fd); /* of this user or root; others are closed at once */
int neap_local_connect(const char *path);

/* 0, or negative: it has ended, or does not read what it is sent. */
int neap_local_send(int fd, const char *bytes, size_t len);

#endif
