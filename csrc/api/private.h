/* libneap: the implementation of neap.h, where the public functions are documented.
 *
 * Sends and deliveries go directly to channel/. Each instance also has a private Lua state, which
 * runs lua/neap/embed.lua. Lua opens the channels, because stack files are Lua programs, and keeps
 * an ordinary neap.Channel for each, which serves the REPL and the RPCs of other members.
 *
 * neap_step() takes everything from the delivery queues, and passes on only what Lua needs:
 *
 *     engine -> delivery queue -> messages, calls, state transfer       -> C callbacks
 *                              -> views, warnings, closing              -> Lua, then C callbacks
 *                              -> requests for Lua services             -> Lua
 *
 * No Lua function and no layer is running while a member's callback runs. */

#ifndef NEAP_API_PRIVATE_H
#define NEAP_API_PRIVATE_H

#include "base/logger.h"
#include "bind/bind.h"
#include "neap.h"
#include "real/real.h"
#include "schema/encoder.h"

struct neap {
  lua_State *L;                /* Owned. The module neap.embed is at index 1 of its stack. */
  lua_State *layer_thread;     /* Runs Lua layers. The world's environment is at index 1. */
  struct neap_bind *bind;      /* Owned by L. */
  struct neap_world *world;    /* Owned by `bind`. */
  struct neap_member *members; /* Owned linked list. */
  uint64_t lua_due;            /* When (ns) embed.run must be called next; UINT64_MAX for never. */
  struct neap_logger *logger;  /* Owned by L. */
  void (*log_callback)(const struct neap_log_entry *entry, void *context);
  void *log_context;
  unsigned fork_depth; /* neap_real_fork_depth in the process that created the instance. */
  bool has_repl;
  bool has_host_loop; /* neap_fd() has been called, so another event loop may wait for it. */
  int wakeup_fd;      /* An eventfd that the event loop watches. */
  bool should_return; /* A wakeup or an event for the application ends the current step. */
  bool in_step;       /* neap_step() or neap_free() is running, so callbacks may run. */
  /* Lua or the engine is running. A log or metric callback must not call back into them. */
  bool in_engine;
  bool is_freeing; /* The members are leaving in neap_free(), without callbacks. */
  /* The first failed leave that no `closed` callback has reported, for neap_free(); or 0. */
  int loss_code;
  char loss[NEAP_ERROR_MAX];
  struct neap_encoder encoder; /* Owns its bytes: the body of a value that is being sent. */
};

/* The address of a sender as text, which is too slow to format for every message. */
struct neap_api_sender {
  struct neap_addr addr;
  char address[NEAP_ADDR_TEXT];
};

/* The state transfer in which a member is the provider. */
struct neap_api_provide {
  uint32_t id;
  bool is_active;    /* The application has been asked for the state, and has not finished. */
  bool is_reading;   /* It has not copied that state yet, so it gets no multicasts. */
  bool is_blocked;   /* The last write was short. */
  bool awaits_pause; /* `state_request` is due when the running handlers have finished. */
  char requester[NEAP_ADDR_TEXT];
};

/* A request whose result goes to the `done` callback. */
struct neap_api_request {
  uint32_t id;         /* The channel's. */
  bool is_send;        /* Its wait counts; see channel/waits.h. */
  uint64_t started_at; /* Only for a send. */
};

struct neap_member {
  struct neap *neap;
  struct neap_member *next;
  struct neap_channel *channel; /* Owned by the Lua channel, which keeps it until embed.release. */
  struct neap_callbacks on;
  void *context;
  char address[NEAP_ADDR_TEXT];
  struct neap_view_info *view;     /* Owned; a single allocation. NULL before the first view. */
  struct neap_api_sender *senders; /* Owned; indexed by peer slot. */
  uint32_t senders_capacity;
  /* Owned. The requests that `done` has not reported, oldest first. The
   * channel and the layers bound their number. */
  struct neap_api_request *requests;
  uint32_t request_count, requests_capacity;
  struct neap_api_provide provide;
  bool is_serving;  /* In the callback for a request, or in `call_done` for a call made there. */
  bool was_blocked; /* A send has failed with NEAP_WOULD_BLOCK since the last view. */
};

/* The directory that contains neap/init.lua, unless NEAP_ROOT is set. */
extern const char neap_api_default_root[];

/* ---- Errors (error.c) ---- */

/* Sets the results of neap_last_error() and neap_last_status(). Returns `code`. */
int neap_api_fail(int code, const char *format, ...) __attribute__((format(printf, 2, 3), cold));

/* Fails with a code of the channel. If `reason` is NULL, gives the usual one for that code. */
int neap_api_fail_code(int code, const char *function, const char *reason) __attribute__((cold));

/* Fails with NEAP_E_INVALID unless `timeout_ms` is valid; see NEAP_NO_TIMEOUT. */
int neap_api_check_timeout(int timeout_ms, const char *function);

/* Fails with NEAP_E_INVALID because `argument` of the public function `function` is NULL. */
int neap_api_fail_null(const char *function, const char *argument) __attribute__((cold));

/* Tests whether this process got `neap` through fork(). It then shares the epoll set and the
 * sockets with its parent, and any use of them would disturb the parent. */
static inline bool neap_api_is_inherited(const struct neap *neap)
{
  return neap->fork_depth != neap_real_fork_depth;
}

/* Ends the error for a call from a callback. The library cannot tell the two cases apart. */
#define NEAP_API_OR_ABANDONED ", or after an exception or longjmp() has left one"

/* Returns 0 if `neap` can be used now. Otherwise fails with NEAP_E_INVALID. */
int neap_api_check(const struct neap *neap, const char *function);

/* Like neap_api_check(), for a member. */
static inline int neap_api_check_member(const struct neap_member *member, const char *function)
{
  if (member && !member->neap->in_engine && !neap_api_is_inherited(member->neap)) return 0;
  if (member)
    neap_api_check(member->neap, function);
  else
    neap_api_fail_null(function, "member");
  return NEAP_E_INVALID;
}

/* Returns 0 if the `reserved` array of a public struct is zero, or fails with NEAP_E_INVALID. */
#define NEAP_API_CHECK_RESERVED(object, function)                                                  \
  neap_api_check_reserved((object)->reserved, sizeof(object)->reserved / sizeof(void *), function)
int neap_api_check_reserved(void *const *reserved, size_t count, const char *function);

/* ---- The host's event loop (neap.c) ---- */

/* Makes neap_fd() readable now if a step has work, and otherwise when the next timer is due. */
void neap_api_arm(struct neap *neap);

/* Tests whether a host's event loop may block before the next step. */
static inline bool neap_api_host_may_wait(const struct neap *neap)
{
  return neap->has_host_loop && !neap->in_step;
}

/* Must follow anything that may leave work or start a timer. neap_api_call() and
 * neap_api_exit_engine() include it. A call that has left no work does not wake the host, which
 * would spin if it made that call after every step. */
static inline void neap_api_notify_host(struct neap *neap)
{
  if (neap_api_host_may_wait(neap)) neap_api_arm(neap);
}

/* ---- The Lua state (luajit.c, lua.c) ---- */

/* Loads LuaJIT, unless that has been done. Returns 0 or fails. No Lua function works before. */
int neap_api_load_luajit(void);

/* Creates the Lua state and the world. Returns 0 or fails; call neap_api_close_lua() either way. */
int neap_api_open_lua(struct neap *neap, bool repl);

/* Closes all channels, and frees the world and the Lua state. */
void neap_api_close_lua(struct neap *neap);

/* Calls the function `name` of neap.embed with the `arguments` values on top of the Lua stack.
 * Returns 0 and replaces them with `results` values. If the function raises an error, removes them
 * and fails with NEAP_E_INVALID in the name of the public function `function`. */
int neap_api_call(
  struct neap *neap, const char *name, int arguments, int results, const char *function);

/* Like neap_api_call() with no results, for calls that only fail because of a bug or exhausted
 * memory. No caller is there to see such an error, so it is logged. */
void neap_api_call_or_log(struct neap *neap, const char *name, int arguments);

/* Brackets a call into the engine that may run layers, which may be written in Lua. */
static inline void neap_api_enter_engine(struct neap *neap)
{
  neap->in_engine = true;
  neap->bind->L = neap->layer_thread;
  neap->bind->env = 1;
}

static inline void neap_api_exit_engine(struct neap *neap)
{
  neap->bind->L = NULL;
  neap->in_engine = false;
  neap_api_notify_host(neap);
}

/* ---- The log (log.c) ---- */

/* Passes the queued records to the application's log callback, if there is one. */
void neap_api_dispatch_log(struct neap *neap);

/* ---- Members (member.c, deliver.c) ---- */

/* Unlinks and frees a handle, but not its channel. */
void neap_api_free_member(struct neap_member *member);

/* Looks up a member of the view by name or address. Returns 0, or fails. */
int neap_api_find_peer(
  struct neap_member *member, const char *name, struct neap_peer **peer, const char *function);

/* Registers the channel's request `id` for the `done` callback. Returns the id for the API. */
int neap_api_add_request(struct neap_member *member, uint32_t id);

/* Calls `done` for the channel's request `id`, with `info` and the id for the API. Its `detail` may
 * be NULL. Returns false if that request is not registered. */
bool neap_api_finish_request(struct neap_member *member, uint32_t id, struct neap_done_info info);

/* Runs the callbacks for the delivery queues of all channels, for at most one time slice. */
void neap_api_deliver(struct neap *neap);

/* ---- Values (value.c, builder.c) ---- */

/* Returns the value at the start of `len` bytes without validating it, or nil after a fault. */
struct neap_value_ref neap_api_read_value(const void *bytes, size_t len);

/* Empties an encoder, which is zeroed or has been started before. The caller frees its `bytes`. */
void neap_api_start_encoding(struct neap_encoder *e);

/* Appends an application's value, which may be NULL or invalid. Returns 0, or fails. */
int neap_api_encode(
  struct neap_encoder *e, const struct neap_value_ref *value, const char *function);

/* ---- Calls (call.c) ---- */

/* Runs the `call_done` callback. Takes ownership of `call`. */
void neap_api_report_call(struct neap_member *member, struct neap_call *call);

/* Passes the borrowed request `m` to Lua, or as `message` to a callback. */
void neap_api_serve(
  struct neap_member *member, struct neap_msg *m, const struct neap_message *message);

/* ---- State transfer (state.c) ---- */

/* Runs the callbacks for a borrowed event. Returns false if it belongs to no state transfer of the
 * application. */
bool neap_api_handle_state_event(struct neap_member *member, const struct neap_event *event);

/* Tells the application that its transfers have ended, because the stack has closed. */
void neap_api_end_state_transfers(struct neap_member *member);

#endif
