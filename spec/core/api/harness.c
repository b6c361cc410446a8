/* Runs the test case that is named on the command line; see harness.h. */

#include "harness.h"

#include <stdarg.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

struct neap *neap;
char group[32];

const char LOSSY[] = "return extend('lan', { before('udp', discard {}) })";
const char SCRIPTED[] = "spec/core/api/scripted_stack.lua";

/* ---- Checks ---- */

void fail_at(const char *file, int line, const char *format, ...)
{
  va_list list;
  va_start(list, format);
  fprintf(stderr, "%s:%d: ", file, line);
  vfprintf(stderr, format, list);
  fprintf(stderr, "\nlast error: %s\n", neap_last_error());
  _exit(1);
}

void check_equal(const char *file, int line, long long actual, long long expected)
{
  if (actual != expected) fail_at(file, line, "expected %lld, got %lld", expected, actual);
}

void check_text(const char *file, int line, const char *actual, const char *expected, bool whole)
{
  if (actual && (whole ? !strcmp(actual, expected) : !!strstr(actual, expected))) return;
  fail_at(file, line, "expected '%s', got '%s'", expected, actual ? actual : "(NULL)");
}

double now(void)
{
  struct timespec time;
  clock_gettime(CLOCK_MONOTONIC, &time);
  return (double)time.tv_sec + (double)time.tv_nsec / 1e9;
}

/* ---- Callbacks ---- */

#define COPY(to, from) ((from) ? (snprintf(to, sizeof to, "%s", from), to) : (to[0] = 0, NULL))

static void called(struct spy *spy, struct neap_member *member, enum callback callback)
{
  CHECK(spy->member == member);
  spy->calls[callback]++;
  if (spy->hook) spy->hook(spy, callback);
}

static void on_message(struct neap_member *member, const struct neap_message *m, void *context)
{
  struct spy *spy = context;
  spy->message = *m;
  snprintf(spy->body, sizeof spy->body, "%.*s", (int)m->len, m->body ? (char *)m->body : "");
  spy->message.body = m->body ? spy->body : NULL;
  spy->message.to = COPY(spy->to, m->to);
  spy->message.to_address = COPY(spy->to_address, m->to_address);
  spy->message.from = COPY(spy->from, m->from);
  spy->message.from_address = COPY(spy->from_address, m->from_address);
  called(spy, member, ON_MESSAGE);
  /* The message stays valid, whatever the hook has done. */
  SAME_TEXT(m->from, spy->from);
  CHECK(!m->len || *(const char *)m->body == spy->body[0]);
}

static void on_view(struct neap_member *member, const char *id, const char *const *names,
  unsigned count, void *context)
{
  struct spy *spy = context;
  int len = snprintf(spy->view, sizeof spy->view, "%s", id);
  for (unsigned i = 0; i < count; i++) len += sprintf(spy->view + len, " %s", names[i]);
  spy->view_size = count;
  if (!spy->calls[ON_VIEW] && count > 1 && !spy->lacks_state)
    neap_get_state(member, neap_member_address(member), 0);
  called(spy, member, ON_VIEW);
  CONTAINS(spy->view, names[count - 1]);
}

static void on_writable(struct neap_member *member, void *context)
{
  called(context, member, ON_WRITABLE);
}

static void on_done(struct neap_member *member, const struct neap_done_info *done, void *context)
{
  struct spy *spy = context;
  spy->request_id = done->id;
  spy->code = done->code;
  spy->done_index = done->index;
  spy->is_withdrawn = done->withdrawn;
  CHECK(COPY(spy->detail, done->detail));
  CHECK(COPY(spy->acked, done->acked));
  CHECK(COPY(spy->failed, done->failed));
  called(spy, member, ON_DONE);
  SAME_TEXT(done->detail, spy->detail);
}

static void on_closed(struct neap_member *member, const char *reason, void *context)
{
  struct spy *spy = context;
  CHECK(COPY(spy->reason, reason));
  called(spy, member, ON_CLOSED);
  spy->member = NULL;
}

static void on_warning(
  struct neap_member *member, const char *text, const char *peer, void *context)
{
  struct spy *spy = context;
  CHECK(COPY(spy->warning, text));
  (void)COPY(spy->warning_peer, peer);
  called(spy, member, ON_WARNING);
  SAME_TEXT(text, spy->warning);
}

static void write_state(struct spy *spy)
{
  static unsigned char pattern[251 * 200];
  for (size_t i = 0; i < sizeof pattern; i++) pattern[i] = (unsigned char)(i % 251);
  while (spy->state_written < spy->state_size) {
    size_t offset = spy->state_written % 251, len = spy->state_size - spy->state_written;
    if (len > sizeof pattern - offset) len = sizeof pattern - offset;
    int64_t accepted = neap_state_write(spy->member, pattern + offset, len, spy->state_size);
    if (accepted == NEAP_E_CLOSED) return;
    CHECK(accepted >= 0);
    spy->state_written += (size_t)accepted;
    if ((size_t)accepted < len) return;
  }
  neap_state_end(spy->member);
}

static void on_state_request(struct neap_member *member, const char *requester, void *context)
{
  struct spy *spy = context;
  CHECK(COPY(spy->state_peer, requester));
  spy->state_written = 0;
  called(spy, member, ON_STATE_REQUEST);
  if (!spy->holds_state) write_state(spy);
}

static void on_state_writable(struct neap_member *member, void *context)
{
  called(context, member, ON_STATE_WRITABLE);
  write_state(context);
}

static void on_state_stop(struct neap_member *member, void *context)
{
  called(context, member, ON_STATE_STOP);
}

static void on_state_begin(struct neap_member *member, const char *provider, void *context)
{
  struct spy *spy = context;
  CHECK(COPY(spy->state_peer, provider));
  spy->state_received = 0;
  called(spy, member, ON_STATE_BEGIN);
}

static int on_state_chunk(
  struct neap_member *member, const void *data, size_t len, uint64_t total_bytes, void *context)
{
  struct spy *spy = context;
  spy->state_total = total_bytes;
  called(spy, member, ON_STATE_CHUNK);
  for (size_t i = 0; i < len; i++)
    EQUAL(((const unsigned char *)data)[i], spy->state_received++ % 251);
  return spy->rejects_state;
}

static int on_state_commit(struct neap_member *member, void *context)
{
  called(context, member, ON_STATE_COMMIT);
  return ((struct spy *)context)->rejects_state;
}

static void on_state_abort(struct neap_member *member, const char *reason, void *context)
{
  CHECK(*reason);
  called(context, member, ON_STATE_ABORT);
}

const struct neap_callbacks spy_callbacks = {.message = on_message,
  .view = on_view,
  .writable = on_writable,
  .done = on_done,
  .closed = on_closed,
  .warning = on_warning,
  .state_request = on_state_request,
  .state_writable = on_state_writable,
  .state_stop = on_state_stop,
  .state_begin = on_state_begin,
  .state_chunk = on_state_chunk,
  .state_commit = on_state_commit,
  .state_abort = on_state_abort};

/* ---- Members ---- */

void start(struct spy *spy, const char *name, const char *stack)
{
  static unsigned started;
  static const char *const alone[] = {"gms.join_timeout=50ms", NULL};
  struct neap_join_options options = {.name = name, .on = &spy_callbacks, .context = spy};
  *(strncmp(stack, "return", 6) ? &options.stack : &options.stack_text) = stack;
  if (!started++ && strcmp(stack, "bare")) options.overrides = alone;
  CHECK(spy->member = neap_join_with(neap, group, &options));
}

void join(struct spy *spy, const char *name, const char *stack)
{
  start(spy, name, stack);
  RUN_UNTIL(spy->calls[ON_VIEW]);
}

void join_pair(struct spy *ann, struct spy *bob, const char *stack)
{
  join(ann, "ann", stack);
  join(bob, "bob", stack);
  RUN_UNTIL(ann->view_size == 2 && bob->view_size == 2);
}

int outcome(struct spy *spy, int id)
{
  CHECK(id > 0);
  RUN_UNTIL(spy->request_id == id);
  return spy->code;
}

int send_text(struct spy *spy, const char *text, unsigned flags)
{
  return neap_send(spy->member, NULL, text, strlen(text), flags);
}

unsigned fill_window(struct spy *spy)
{
  static const char body[10000] = "filler";
  unsigned sent = 0;
  int code;
  while ((code = neap_send(spy->member, NULL, body, sizeof body, 0)) == 0) sent++;
  FAILS(code, NEAP_E_WOULD_BLOCK, "would block");
  return sent;
}

double number(struct spy *spy, const char *attribute)
{
  double value;
  EQUAL(neap_get_number(spy->member, attribute, &value), 0);
  return value;
}

/* ---- Other processes ---- */

pid_t spawn(const char *command)
{
  pid_t pid = fork();
  CHECK(pid >= 0);
  if (pid) return pid;
  execl("/bin/sh", "sh", "-c", command, (char *)NULL);
  _exit(127);
}

void await_exit(pid_t pid)
{
  int status;
  RUN_UNTIL(waitpid(pid, &status, WNOHANG) == pid);
  EQUAL(status, 0);
}

/* ---- Cases ---- */

static struct {
  const char *name;
  void (*run)(void);
} cases[256];
static size_t case_count;

void register_case(const char *name, void (*run)(void))
{
  CHECK(case_count < sizeof cases / sizeof *cases);
  cases[case_count].name = name;
  cases[case_count++].run = run;
}

int main(int argc, char **argv)
{
  size_t at = 0;
  while (argc == 2 && at < case_count && strcmp(cases[at].name, argv[1])) at++;
  CHECK(argc == 2 && at < case_count);
  snprintf(group, sizeof group, "api-%d", (int)getpid());
  setenv("GROUP", group, 1);
  CHECK(neap = neap_new());
  cases[at].run();
  int code = neap_free(neap); /* A case may end with messages or requests that are not handled. */
  if (code != NEAP_E_CLOSED) EQUAL(code, 0);
  return 0;
}
