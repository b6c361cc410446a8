/* Support for the test cases of the C API. api_spec.lua runs each case in its own process.
 *
 * A case gets a new instance in `neap`, and a group name of its own in `group`. */

#ifndef NEAP_SPEC_API_HARNESS_H
#define NEAP_SPEC_API_HARNESS_H

#include <neap.h>

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/types.h>

extern struct neap *neap;
extern char group[];

/* Defines a case. api_spec.lua finds these lines, and uses the name as the description. */
#define CASE(name)                                                                                 \
  static void name(void);                                                                          \
  __attribute__((constructor)) static void register_##name(void)                                   \
  {                                                                                                \
    register_case(#name, name);                                                                    \
  }                                                                                                \
  static void name(void)
void register_case(const char *name, void (*run)(void));

/* ---- Checks ---- */

[[noreturn]] void fail_at(const char *file, int line, const char *format, ...)
  __attribute__((format(printf, 3, 4)));
void check_equal(const char *file, int line, long long actual, long long expected);
void check_text(const char *file, int line, const char *actual, const char *expected, bool whole);

#define CHECK(condition) ((condition) ? (void)0 : fail_at(__FILE__, __LINE__, "%s", #condition))
#define EQUAL(actual, expected)                                                                    \
  check_equal(__FILE__, __LINE__, (long long)(actual), (long long)(expected))
#define SAME_TEXT(actual, expected) check_text(__FILE__, __LINE__, actual, expected, true)
#define CONTAINS(actual, part) check_text(__FILE__, __LINE__, actual, part, false)

/* Checks that a call returns `code`, and that neap_last_error() contains `part`. */
#define FAILS(call, code, part)                                                                    \
  (EQUAL(call, code), EQUAL(neap_last_status(), code), CONTAINS(neap_last_error(), part))
/* The same for a call that returns a pointer. */
#define FAILS_NULL(call, code, part) FAILS((call) ? 0 : neap_last_status(), code, part)

/* Runs the event loop until `condition` holds. */
#define RUN_UNTIL(condition)                                                                       \
  for (double deadline = now() + PATIENCE; !(condition); CHECK(neap_step(neap, 10) >= 0))          \
    if (now() > deadline) fail_at(__FILE__, __LINE__, "timed out waiting for %s", #condition)
enum { PATIENCE = 30 }; /* Seconds. */

/* Returns a monotonic time in seconds. */
double now(void);

/* ---- Members ---- */

enum callback {
  ON_MESSAGE,
  ON_VIEW,
  ON_WRITABLE,
  ON_DONE,
  ON_CLOSED,
  ON_WARNING,
  ON_STATE_REQUEST,
  ON_STATE_WRITABLE,
  ON_STATE_STOP,
  ON_STATE_BEGIN,
  ON_STATE_CHUNK,
  ON_STATE_COMMIT,
  ON_STATE_ABORT,
  CALLBACKS
};

/* A member, and a record of its callbacks. */
struct spy {
  struct neap_member *member; /* NULL after `closed`. */
  unsigned calls[CALLBACKS];
  /* Optional; called at the end of each callback. */
  void (*hook)(struct spy *spy, enum callback callback);

  /* The arguments of the latest callback of each kind. */
  unsigned view_size;
  char view[256];              /* For example "ann|1 ann bob". */
  struct neap_message message; /* Its pointers refer to the next fields. */
  char body[256], from[64], from_address[64], to[64], to_address[64];
  int request_id, code;
  uint64_t done_index;
  bool is_withdrawn;
  char detail[256], acked[256], failed[256], reason[512], warning[256], warning_peer[64];

  /* State transfer. Byte i of the state has the value i % 251, which the requester checks. */
  size_t state_size, state_written, state_received;
  uint64_t state_total;
  char state_peer[64];
  bool lacks_state;   /* Do not declare the local state valid in the first view. */
  bool holds_state;   /* Write nothing in `state_request`. */
  bool rejects_state; /* Fail in `state_chunk` and `state_commit`. */
};

extern const struct neap_callbacks spy_callbacks;

/* Starts joining `group`. `stack` is a name, or the text of a stack file if it starts with
 * "return". The first member of a case does not wait long for others to answer. */
void start(struct spy *spy, const char *name, const char *stack);

/* Joins `group` and waits for the first view. */
void join(struct spy *spy, const char *name, const char *stack);

/* Joins as "ann" and "bob", and waits until both have the same view. */
void join_pair(struct spy *ann, struct spy *bob, const char *stack);

/* Waits for `done` to report the request `id`, and returns its code. */
int outcome(struct spy *spy, int id);

/* Multicasts a string. */
int send_text(struct spy *spy, const char *text, unsigned flags);

/* Multicasts until that would block. Returns the number of messages sent. */
unsigned fill_window(struct spy *spy);

/* Returns a numeric attribute. */
double number(struct spy *spy, const char *attribute);

/* The lan stack with a discard layer at the bottom, and with scripted.lua at the top. */
extern const char LOSSY[], SCRIPTED[];

/* ---- Other processes ---- */

/* Starts a shell command, in which $NEAP is the neap command and $GROUP the name of the group. */
pid_t spawn(const char *command);

/* Runs the event loop until the process has exited, and checks that it succeeded. */
void await_exit(pid_t pid);

#endif
