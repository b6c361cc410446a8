/* Reporting of failed assertions. */

#include "base/assert.h"

#include <stdio.h>
#include <stdlib.h>

/* Prints context when an assertion fails. It is installed by the world (event loop or simulator),
 * and is thread-local because each thread can run its own world. */
static thread_local neap_crash_hook *crash_hook;
static thread_local void *crash_context;

static thread_local struct neap_assert_trap *current_trap;

struct neap_assert_trap *neap_assert_set_trap(struct neap_assert_trap *trap)
{
  struct neap_assert_trap *previous = current_trap;
  current_trap = trap;
  return previous;
}

void neap_set_crash_hook(neap_crash_hook *hook, void *context)
{
  crash_hook = hook;
  crash_context = context;
}

void neap_assert_failed(const char *condition, const char *file, int line)
{
  if (current_trap) {
    current_trap->condition = condition;
    current_trap->file = file;
    current_trap->line = line;
    longjmp(current_trap->jump, 1);
  }
  neap_crash_hook *hook = crash_hook;
  crash_hook = NULL; /* Avoid recursion if an assertion fails in the hook. */
  fprintf(stderr, "neap: %s:%d: assertion failed: %s\n", file, line, condition);
  if (hook) hook(crash_context);
  fflush(stderr);
  abort();
}
