#include "real/unix_socket.h"

#include <errno.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/un.h>
#include <unistd.h>

enum { WAITING = 4, PATIENCE_MS = 100 };

static int owned(const char *path, const char **why)
{
  struct stat stat;
  if (mkdir(path, 0700) < 0 && errno != EEXIST) {
    *why = strerror(errno);
    return -errno;
  }
  if (lstat(path, &stat) < 0 || !S_ISDIR(stat.st_mode) || stat.st_uid != geteuid() ||
      stat.st_mode & 077) {
    *why = "it is not a folder of this user's alone";
    return -EPERM;
  }
  return 0;
}

int neap_local_folder(char *path, size_t size, const char **why)
{
  const char *base = getenv("XDG_RUNTIME_DIR");
  int len = base && *base ? snprintf(path, size, "%s/neap", base)
                          : snprintf(path, size, "/tmp/neap-%u", (unsigned)geteuid());
  if (len > 0 && (size_t)len < size) return owned(path, why);
  *why = "its name is too long";
  return -ENAMETOOLONG;
}

static int open_at(const char *path, struct sockaddr_un *at)
{
  *at = (struct sockaddr_un){.sun_family = AF_UNIX};
  if (strlen(path) >= sizeof at->sun_path) return -ENAMETOOLONG;
  strcpy(at->sun_path, path);
  int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
  return fd < 0 ? -errno : fd;
}

static int failed(int fd)
{
  int error = errno;
  close(fd);
  return -error;
}

int neap_local_listen(const char *path)
{
  struct sockaddr_un at;
  int fd = open_at(path, &at);
  if (fd < 0) return fd;
  unlink(path); /* Of a process that had this number before, and died. */
  if (fchmod(fd, 0600) < 0 || bind(fd, (struct sockaddr *)&at, sizeof at) < 0 ||
      listen(fd, WAITING) < 0)
    return failed(fd);
  return fd;
}

int neap_local_accept(int fd)
{
  struct ucred who;
  socklen_t len = sizeof who;
  int other = accept4(fd, NULL, NULL, SOCK_CLOEXEC | SOCK_NONBLOCK);
  if (other < 0) return -errno;
  if (getsockopt(other, SOL_SOCKET, SO_PEERCRED, &who, &len) == 0 &&
      (who.uid == geteuid() || who.uid == 0))
    return other;
  close(other);
  return -EPERM;
}

int neap_local_connect(const char *path)
{
  struct sockaddr_un at;
  int fd = open_at(path, &at);
  if (fd < 0) return fd;
  if (connect(fd, (struct sockaddr *)&at, sizeof at) < 0) return failed(fd);
  return fd;
}

int neap_local_send(int fd, const char *bytes, size_t len)
{
  while (len) {
    ssize_t sent = send(fd, bytes, len, MSG_NOSIGNAL);
    if (sent > 0) {
      bytes += sent;
      len -= (size_t)sent;
      continue;
    }
    struct pollfd room = {.fd = fd, .events = POLLOUT};
    if (errno == EINTR) continue;
    if (errno != EAGAIN || poll(&room, 1, PATIENCE_MS) <= 0) return -1;
  }
  return 0;
}
