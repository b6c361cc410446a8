/* Tests whether TCP ports accept connections, for tools. No byte is sent, so a member that listens
 * on such a port has nothing to decode or to report. */

#include "real/private.h"

#include <errno.h>
#include <poll.h>
#include <unistd.h>

/* Starts to connect. Returns the socket, or -1 and sets `error`. */
static int start_connecting(const struct neap_addr *local, const struct neap_addr *to, int *error)
{
  struct sockaddr_storage from_name, to_name;
  socklen_t from_len = neap_real_sockaddr(local, &from_name);
  socklen_t to_len = neap_real_sockaddr(to, &to_name);
  int fd = socket(to_name.ss_family, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
  if (fd >= 0 && !bind(fd, (struct sockaddr *)&from_name, from_len) &&
      (!connect(fd, (struct sockaddr *)&to_name, to_len) || errno == EINPROGRESS))
    return fd;
  *error = errno;
  if (fd >= 0) close(fd);
  return -1;
}

void neap_real_reach(const struct neap_addr *local, const struct neap_addr *addrs, int *errors,
  uint32_t count, uint64_t timeout)
{
  struct pollfd fds[NEAP_REACH_MAX];
  struct neap_addr any_port = *local;
  uint64_t deadline = neap_real_clock() + timeout;
  uint32_t pending = 0;
  NEAP_ASSERT(count <= NEAP_REACH_MAX);
  any_port.port = 0;
  for (uint32_t i = 0; i < count; i++) {
    errors[i] = ETIMEDOUT;
    fds[i] = (struct pollfd){start_connecting(&any_port, &addrs[i], &errors[i]), POLLOUT, 0};
    pending += fds[i].fd >= 0;
  }
  while (pending) {
    uint64_t now = neap_real_clock();
    bool is_late = now >= deadline;
    poll(fds, count, is_late ? 0 : (int)((deadline - now) / NEAP_MS(1)) + 1);
    for (uint32_t i = 0; i < count; i++) {
      socklen_t len = sizeof errors[i];
      if (fds[i].fd < 0 || !(fds[i].revents || is_late)) continue;
      if (fds[i].revents) getsockopt(fds[i].fd, SOL_SOCKET, SO_ERROR, &errors[i], &len);
      close(fds[i].fd);
      fds[i].fd = -1;
      pending--;
    }
  }
}
