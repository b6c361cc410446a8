/* Assertions that stay enabled in release builds.
 *
 * An assertion states an invariant of Neap's own code. It must never depend on unvalidated user or
 * network input. A failure prints the condition and its location, calls the crash hook and aborts
 * the process. */

#ifndef NEAP_BASE_ASSERT_H
#define NEAP_BASE_ASSERT_H

#include <setjmp.h>

/* Catches a failed assertion. Use it only around code that has no side effects. */
struct neap_assert_trap {
  jmp_buf jump;
  const char *condition, *file; /* Set before the jump, as is `line`. */
  int line;
};

/* Makes a failed assertion in this thread jump to `trap` (borrowed) instead of aborting; NULL ends
 * that. Returns the previous trap. */
struct neap_assert_trap *neap_assert_set_trap(struct neap_assert_trap *trap);

/* Prints context for a failed assertion, such as the seed and the most recent trace events. */
typedef void neap_crash_hook(void *context);

/* Sets the calling thread's crash hook; NULL removes it. `context` is borrowed. */
void neap_set_crash_hook(neap_crash_hook *hook, void *context);

/* Reports a failed assertion on stderr, calls the crash hook and aborts. */
_Noreturn void neap_assert_failed(const char *condition, const char *file, int line);

/* Aborts unless `condition` is true. The condition is always evaluated exactly once. */
#define NEAP_ASSERT(condition)                                                                     \
  (__builtin_expect(!(condition), 0) ? neap_assert_failed(#condition, __FILE__, __LINE__) : (void)0)

#endif
