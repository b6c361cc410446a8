/* Reads standard input without changing its flags, which other processes share. */

#include "real/private.h"

#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <sys/ioctl.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <unistd.h>

/* Opens the pipe or terminal of stdin again, which gives it flags of its own. Returns -1 for other
 * files, and if that is not permitted. */
static int reopen_stdin(void)
{
  struct stat status;
  unsigned number;
  bool is_pipe = fstat(STDIN_FILENO, &status) == 0 && S_ISFIFO(status.st_mode);
  bool is_master = ioctl(STDIN_FILENO, TIOCGPTN, &number) == 0; /* It would be a new terminal. */
  if (!is_pipe && (!isatty(STDIN_FILENO) || is_master)) return -1;
  return open("/proc/self/fd/0", O_RDONLY | O_NONBLOCK | O_NOCTTY | O_CLOEXEC);
}

ssize_t neap_real_read_stdin(void *bytes, size_t size, bool may_block)
{
  struct pollfd input = {.fd = STDIN_FILENO, .events = POLLIN};
  if (poll(&input, 1, may_block ? -1 : 0) <= 0) {
    errno = EAGAIN;
    return -1;
  }
  if (may_block) return read(STDIN_FILENO, bytes, size);
  /* Another process, or Ctrl-C, can take the input after the poll. */
  int fd = reopen_stdin();
  if (fd < 0) {
    ssize_t nread = recv(STDIN_FILENO, bytes, size, MSG_DONTWAIT);
    return nread < 0 && errno == ENOTSOCK ? read(STDIN_FILENO, bytes, size) : nread;
  }
  ssize_t nread = read(fd, bytes, size);
  int error = errno;
  close(fd);
  errno = error;
  return nread;
}
