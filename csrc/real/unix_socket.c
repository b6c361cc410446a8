/* Unix domain sockets restricted to the current user. See unix_socket.h. */

#include "real/unix_socket.h"

#include "base/input.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/un.h>
#include <unistd.h>

/* Each subcommand connects to every process to find its target, so many can arrive at once. */
enum { BACKLOG = 64 };

static int ensure_private_directory(const char *path, const char **reason)
{
  struct stat stat;
  if (mkdir(path, 0700) < 0 && errno != EEXIST) {
    *reason = strerror(errno);
    return -errno;
  }
  if (lstat(path, &stat) < 0 || !S_ISDIR(stat.st_mode) || stat.st_uid != geteuid() ||
      stat.st_mode & 077) {
    *reason = "expected a directory that is owned by and accessible only to the current user";
    return -EPERM;
  }
  return 0;
}

int neap_unix_directory(char *path, size_t size, const char **reason)
{
  char *base = neap_input_variable("XDG_RUNTIME_DIR");
  int len = base ? snprintf(path, size, "%s/neap", base)
                 : snprintf(path, size, "/tmp/neap-%u", (unsigned)geteuid());
  free(base);
  if (len > 0 && (size_t)len < size) return ensure_private_directory(path, reason);
  *reason = "the socket directory path is too long";
  return -ENAMETOOLONG;
}

static int open_socket(const char *path, struct sockaddr_un *addr)
{
  *addr = (struct sockaddr_un){.sun_family = AF_UNIX};
  if (strlen(path) >= sizeof addr->sun_path) return -ENAMETOOLONG;
  strcpy(addr->sun_path, path);
  int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
  return fd < 0 ? -errno : fd;
}

static int close_with_errno(int fd)
{
  int error = errno;
  close(fd);
  return -error;
}

int neap_unix_listen(const char *path)
{
  struct sockaddr_un addr;
  int fd = open_socket(path, &addr);
  if (fd < 0) return fd;
  unlink(path); /* A dead process with the same pid may have left a stale socket. */
  if (fchmod(fd, 0600) < 0 || bind(fd, (struct sockaddr *)&addr, sizeof addr) < 0 ||
      listen(fd, BACKLOG) < 0)
    return close_with_errno(fd);
  return fd;
}

int neap_unix_accept(int fd)
{
  struct ucred peer;
  socklen_t len = sizeof peer;
  int client = accept4(fd, NULL, NULL, SOCK_CLOEXEC | SOCK_NONBLOCK);
  if (client < 0) return -errno;
  if (getsockopt(client, SOL_SOCKET, SO_PEERCRED, &peer, &len) == 0 &&
      (peer.uid == geteuid() || peer.uid == 0))
    return client;
  close(client);
  return -EPERM;
}

int neap_unix_connect(const char *path)
{
  struct sockaddr_un addr;
  int fd = open_socket(path, &addr);
  if (fd < 0) return fd;
  if (connect(fd, (struct sockaddr *)&addr, sizeof addr) < 0) return close_with_errno(fd);
  return fd;
}

int neap_unix_send(int fd, const char *bytes, size_t len)
{
  ssize_t sent = send(fd, bytes, len, MSG_NOSIGNAL);
  if (sent >= 0) return (int)sent; /* Linux sends less than 2 GiB at a time. */
  return errno == EAGAIN || errno == EINTR ? 0 : -errno;
}
