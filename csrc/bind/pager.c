/* Runs the REPL's pager as a child process; see lua/neap/repl/pager.lua.
 *
 * The pager reads from a file in memory instead of a pipe, so that nothing here blocks, and a pager
 * that quits early causes no SIGPIPE. The state is static, because a process has one terminal. */

#include "bind/bind.h"

#include <spawn.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <unistd.h>

static pid_t pager_pid;
static int text_fd;

/* Starts a shell command with `text` as its standard input. Returns false on failure. */
NEAP_EXPORT bool neap_bind_pager_start(const char *command, const char *text, size_t len)
{
  text_fd = memfd_create("neap-pager", MFD_CLOEXEC);
  if (text_fd < 0) return false;
  char *arguments[] = {(char *)"sh", (char *)"-c", (char *)command, nullptr};
  posix_spawn_file_actions_t actions;
  posix_spawn_file_actions_init(&actions);
  bool is_started = pwrite(text_fd, text, len, 0) == (ssize_t)len &&
                    posix_spawn_file_actions_adddup2(&actions, text_fd, STDIN_FILENO) == 0 &&
                    posix_spawn(&pager_pid, "/bin/sh", &actions, nullptr, arguments, environ) == 0;
  posix_spawn_file_actions_destroy(&actions);
  if (!is_started) close(text_fd);
  return is_started;
}

/* Returns -1 while the pager is running. Then, once, returns 1 if it has read from its input and
 * exited with success, and otherwise 0. */
NEAP_EXPORT int neap_bind_pager_poll(void)
{
  int status = 0;
  if (waitpid(pager_pid, &status, WNOHANG) == 0) return -1;
  bool has_read = lseek(text_fd, 0, SEEK_CUR) > 0; /* The child shares the file offset. */
  close(text_fd);
  return has_read && status == 0;
}
