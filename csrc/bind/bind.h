/* The Lua binding: the internal module `neap.core` and the functions that Lua calls through FFI.
 *
 * LuaJIT cannot safely re-enter Lua from an FFI call in compiled code. Therefore:
 *
 * - A function that may run a layer, which may be written in Lua, or that may raise an error is a
 *   lua_CFunction in `neap.core`.
 * - Other functions, including the data path, are listed in NEAP_BINDINGS and called through FFI.
 *   cdef.c generates their declarations.
 *
 * Lua runs the main loop. C never calls the application's message or view handlers:
 *
 *     core.step(world)  ->  turns  ->  C layers, and Lua layers through lua_pcall
 *     neap_bind_next_delivery()  ->  Lua calls the application
 *
 * A world is a userdata. Its environment table holds the Lua functions that C refers to, so a world
 * and its Lua layers are garbage collected together even though they refer to each other.
 *
 * The functions of `neap.core` are documented at their definitions, as `core.name(arguments) ->
 * results`. `world` is that userdata, times are in nanoseconds, and a `code` is 0 or a negative
 * error code from base/error.h. None of the functions yields. */

#ifndef NEAP_BIND_BIND_H
#define NEAP_BIND_BIND_H

#include "channel/channel.h"
#include "config/stack_edit.h"
#include "core/layer.h"

#include <lauxlib.h>
#include <lua.h>
#include <signal.h>

#define NEAP_EXPORT __attribute__((visibility("default")))

/* Each world (event loop or simulation) has a Lua table with functions at these indexes. The first
 * adds a traceback to an error, the second reports that a Lua layer has failed, and the third looks
 * up a layer class. lua/neap/runtime/world.lua stores them. */
enum { NEAP_ENV_TRACEBACK = 1, NEAP_ENV_LAYER_FAILED = 2, NEAP_ENV_FIND_CLASS = 3 };

/* SIGINT, under a name that cannot clash with the application's FFI declarations. */
enum { NEAP_BIND_SIGINT = SIGINT };

/* Buffer size for error messages that are returned to Lua. */
enum { NEAP_BIND_ERROR_SIZE = 400 };

/* Owns the messages that an application callback is processing. They are tracked in C so that they
 * are freed with the channel even if the callback's coroutine never resumes. */
struct neap_in_flight {
  struct neap_in_flight *next;
  struct neap_bind *bind;
  struct neap_channel *channel;
  struct neap_batch batch;
  uint64_t taken_at; /* World time at which the latest message was added to `batch`. */
};

/* The binding's state for a channel, stored in neap_channel.host. */
struct neap_bind_channel {
  struct neap_bind_channel *next;
  struct neap_channel *channel;
  /* The last view event delivered to the application. Owned. It is kept so that Lua's pointers to
   * the view and its members stay valid. */
  struct neap_event *view;
  struct neap_member *member; /* Borrowed. The handle of the C API, if that opened the channel. */
};

/* The Lua userdata that represents a world (an event loop or a simulation). neap_world.host points
 * back to it. */
struct neap_bind {
  struct neap_world *world; /* Owned. NULL after the world is closed. */
  /* The Lua thread on which the handlers of Lua layers are called. neap_bind_enter() sets it, and
   * neap_bind_leave() resets it to NULL. */
  lua_State *L;
  /* Index, on the Lua stack of `L`, of the table that holds the Lua functions that C calls. */
  int env;
  /* The world's finalizer is closing it. That can happen at any allocation, so no code of the
   * application may run. */
  bool is_garbage;
  uint32_t last_id; /* Most recently assigned channel id. */
  struct neap_bind_channel *channels;
  struct neap_in_flight *in_flight;
};

/* A Lua handle for a message. It has no padding, so the JIT compiler can allocate it inline. */
struct neap_box {
  struct neap_msg *m; /* NULL once the handle is invalid. */
  /* If a Lua layer has retained the message beyond its handler, the 1-based index in that layer's
   * list of retained messages; otherwise <= 0. */
  double index;
  /* For a message that a Lua layer took out of its input: counts such messages, and is negative if
   * it was travelling down. 0 for a message that the layer created. */
  double arrival;
  double owner; /* The number of the Lua layer instance that may use the message; otherwise 0. */
};

/* An attribute value with the metadata needed to convert it to Lua. */
struct neap_reading {
  uint8_t kind; /* enum neap_attr_kind */
  uint8_t type; /* enum neap_attr_type */
  uint8_t live; /* enum neap_live */
  uint8_t unit; /* enum neap_unit */
  uint64_t number;
  double real;
  char text[256]; /* The attribute's value as text, from neap_attr_text(). */
};

/* Values of neap_reading.unit. */
enum neap_unit { NEAP_UNIT_NONE, NEAP_UNIT_TIME, NEAP_UNIT_SIZE };

/* Maximum number of timers and attributes of a Lua layer. */
enum { NEAP_BIND_ATTRS = 32 };

/* C calls the handlers of a Lua layer with one of these values, which tells the Lua side which
 * handler to run. */
enum neap_lua_callback {
  NEAP_CALLBACK_UP = 1,
  NEAP_CALLBACK_DOWN,
  NEAP_CALLBACK_EVENT,
  NEAP_CALLBACK_TIMER,
  NEAP_CALLBACK_CHANGED,
  NEAP_CALLBACK_VALIDATE,
  NEAP_CALLBACK_PEER_GONE,
  NEAP_CALLBACK_END_TURN,
  NEAP_CALLBACK_CHECK,
  NEAP_CALLBACK_OP,
  NEAP_CALLBACK_OPEN,
  NEAP_CALLBACK_CLOSE,
  NEAP_CALLBACK_PREPARE_OP,
  NEAP_CALLBACK_REMOVING,
};

/* An instance of a layer written in Lua. */
struct neap_bind_layer {
  struct neap_layer layer;
  struct neap_bind *bind;
  /* luaL_ref references to the layer's Lua functions. `call` dispatches all handlers other than
   * `up` and `down`. */
  int up, down, call;
  bool running, failed;
  bool is_builtin; /* The layer is part of Neap. Set by the factory function. */
  char error[256]; /* First line of the error that made the layer fail. */

  /* Tells the Lua handler which of the layer's timers, attributes or operations it is called for,
   * as a 0-based index. */
  uint32_t number;
  /* The messages that the Lua layer's `up` or `down` handler is processing. */
  struct neap_batch in;
  bool in_is_up;
  struct neap_msg *at; /* The next message of `in` that the layer's iterator returns. */
  const struct neap_msg *detached_before; /* The value of `at` when a message last left `in`. */
  /* Number of messages at the head of `in` that the Lua layer has asked to pass up or down. For
   * speed, they stay in `in` and are later moved to `out_up` or `out_down` together. */
  uint32_t up_run, down_run;

  /* Messages that the Lua layer has sent up or down. They are passed to the adjacent layers when
   * its handler returns. */
  struct neap_batch out_up, out_down;
  struct neap_batch discarded; /* Input messages that the layer neither passed on nor retained. */

  /* Borrowed arguments of the current `event`, `peer_gone` or `validate` call. */
  struct neap_event *event;
  bool event_up;
  struct neap_peer *peer;
  const struct neap_value *value;

  /* Owned, like its elements. Lua assigns the numbers, which are indexes, to its running timers. */
  struct neap_bind_timer **timers;
  uint32_t timer_count, timers_capacity;

  union {
    uint64_t number;
    double real;
    char *text;
    bool flag;
  } values[NEAP_BIND_ATTRS]; /* Attribute values, mirrored from the Lua object. */
};

/* X(result, name, parameters) for each function that Lua calls through FFI.
 *
 * Many only export a hidden or inline function and share its contract: neap_bind_msg_free() is
 * neap_msg_free(). The others are documented at their definitions in channel.c, layer.c,
 * layer_api.c, plugin.c, signal.c, world.c and cdef.c.
 *
 * Do not return uint32_t: JIT-compiled code reads all 64 bits of the result register. */
#define NEAP_BINDINGS(X)                                                                           \
  X(double, neap_bind_now, (struct neap_world * world))                                            \
  X(int, neap_bind_loop_arm, (struct neap_world * world, double deadline))                         \
  X(void, neap_bind_loop_wake, (struct neap_world * world))                                        \
  X(int, neap_bind_signal_caught, (void))                                                          \
  X(void, neap_bind_msg_free, (struct neap_msg * m))                                               \
  X(struct neap_msg *, neap_bind_msg_clone, (struct neap_msg * m))                                 \
  X(struct neap_msg *, neap_bind_msg_new_internal,                                                 \
    (struct neap_layer * layer, struct neap_peer * to, int flags))                                 \
  X(void, neap_bind_msg_init_body, (struct neap_msg * m, const char *bytes, int len))              \
  X(void, neap_bind_batch_push, (struct neap_batch * batch, struct neap_msg * m))                  \
  X(struct neap_channel *, neap_bind_next_delivery,                                                \
    (struct neap_world * world, struct neap_delivery * delivery))                                  \
  X(struct neap_in_flight *, neap_bind_in_flight_new, (struct neap_channel * channel))             \
  X(struct neap_msg *, neap_bind_in_flight_take, (struct neap_in_flight * in_flight, int slot))    \
  X(const struct neap_msg *, neap_bind_inbox_peek, (struct neap_channel * channel, int slot))      \
  X(struct neap_msg *, neap_bind_inbox_take_matching,                                              \
    (struct neap_channel * channel, int slot, const char *bytes, int len))                         \
  X(const struct neap_msg *, neap_bind_inbox_newest, (struct neap_channel * channel, int slot))    \
  X(void, neap_bind_in_flight_release, (struct neap_in_flight * in_flight))                        \
  X(void, neap_bind_in_flight_free, (struct neap_in_flight * in_flight))                           \
  X(struct neap_inbox *, neap_bind_next_inbox, (struct neap_channel * channel, uint32_t * slot))   \
  X(void, neap_bind_set_running, (struct neap_channel * channel, int callbacks))                   \
  X(void, neap_bind_free_event, (struct neap_event * event))                                       \
  X(struct neap_journal_entry *, neap_bind_journal, (struct neap_channel * channel, int back))     \
  X(void, neap_bind_journal_undone, (struct neap_channel * channel, uint64_t set))                 \
  X(double, neap_bind_get_state,                                                                   \
    (struct neap_channel * channel, struct neap_peer * provider, uint64_t timeout,                 \
      const char **reason))                                                                        \
  X(double, neap_bind_write_state,                                                                 \
    (struct neap_channel * channel, uint32_t request_id, const char *data, size_t len,             \
      uint64_t total_bytes))                                                                       \
  X(int, neap_bind_send_state,                                                                     \
    (struct neap_channel * channel, int kind, const struct neap_state_args *args))                 \
  X(void, neap_bind_drained, (struct neap_channel * channel, uint64_t number, int code))           \
  X(void, neap_bind_set_policy, (struct neap_channel * channel, bool on))                          \
  X(int, neap_bind_order_view,                                                                     \
    (struct neap_channel * channel, uint64_t number, const uint16_t *ranks, int count))            \
  X(struct neap_peer *, neap_bind_find_member, (struct neap_channel * channel, const char *name))  \
  X(bool, neap_bind_peer_is_newer, (const struct neap_peer *a, const struct neap_peer *b))         \
  X(double, neap_bind_send, (struct neap_channel * channel, const struct neap_send *send))         \
  X(const char *, neap_bind_refusal,                                                               \
    (struct neap_channel * channel, const struct neap_send *send))                                 \
  X(bool, neap_bind_is_rpc, (const struct neap_msg *m))                                            \
  X(const uint8_t *, neap_bind_payload, (const struct neap_msg *m, uint32_t *len))                 \
  X(const char *, neap_bind_rpc_prefix, (void))                                                    \
  X(double, neap_bind_flush_sent,                                                                  \
    (struct neap_channel * channel, struct neap_peer * to, uint64_t timeout))                      \
  X(double, neap_bind_request_flush,                                                               \
    (struct neap_channel * channel, uint64_t timeout, const char **reason))                        \
  X(void, neap_bind_retain_view, (struct neap_channel * channel, struct neap_event * event))       \
  X(void, neap_bind_view_text, (struct neap_view * view, char *text, int size))                    \
  X(struct neap_peer *, neap_bind_peer_ref, (struct neap_peer * peer))                             \
  X(void, neap_bind_addr_text, (const struct neap_addr *addr, char *text))                         \
  X(const char *, neap_bind_field_type_name, (unsigned type))                                      \
  X(const char *, neap_bind_field_ctype, (unsigned type))                                          \
  X(const char *, neap_bind_code_text, (int code))                                                 \
  X(struct neap_msg *, neap_bind_msg_ref, (struct neap_msg * m))                                   \
  X(const char *, neap_bind_live_text, (int live))                                                 \
  X(struct neap_layer *, neap_bind_layer_at, (struct neap_channel * channel, int position))        \
  X(struct neap_layer *, neap_bind_layer_of, (struct neap_channel * channel, const char *name))    \
  X(const struct neap_attr *, neap_bind_attr_find,                                                 \
    (const struct neap_class *class, const char *name))                                            \
  X(void, neap_bind_attr_value,                                                                    \
    (const struct neap_attr *attr, const struct neap_value *value, struct neap_reading *reading))  \
  X(void, neap_bind_attr_unknown,                                                                  \
    (const struct neap_class *class, const char *layer, const char *name, char *error, int size))  \
  X(void, neap_bind_attr_read,                                                                     \
    (const struct neap_layer *layer, const struct neap_attr *attr, struct neap_reading *reading))  \
  X(int, neap_bind_attr_parse,                                                                     \
    (const struct neap_attr *attr, const char *text, struct neap_value *value, char *error,        \
      int size))                                                                                   \
  X(int, neap_bind_attr_number,                                                                    \
    (const struct neap_attr *attr, double number, struct neap_value *value, char *error,           \
      int size))                                                                                   \
  X(int, neap_bind_quantity_parse,                                                                 \
    (const char *text, const char *unit, uint64_t *number, char *error, int size))                 \
  X(void, neap_bind_quantity_text, (uint64_t number, const char *unit, char *text, int size))      \
  X(const struct neap_class *, neap_bind_class, (int index))                                       \
  X(const struct neap_class *, neap_bind_plugin, (const char *path, char *error, int size))        \
  X(bool, neap_bind_guarantee_define, (const char *name, const char *doc))                         \
  X(bool, neap_bind_provides, (const struct neap_layer *layer, const char *guarantee))             \
  X(const char *, neap_bind_guarantee, (int index, const char **doc))                              \
  X(void, neap_bind_suggest, (const char *wanted, const char *words, char *text, int size))        \
  X(void, neap_bind_flush, (struct neap_bind_layer * layer))                                       \
  X(void, neap_bind_move_runs, (struct neap_bind_layer * layer))                                   \
  X(void, neap_bind_output, (struct neap_bind_layer * layer, struct neap_msg * m, bool up))        \
  X(struct neap_msg *, neap_bind_detach_current, (struct neap_bind_layer * layer))                 \
  X(void, neap_bind_event_send,                                                                    \
    (struct neap_bind_layer * layer, struct neap_event * event, bool up))                          \
  X(void, neap_bind_event_pass, (struct neap_bind_layer * layer))                                  \
  X(double, neap_bind_timer_start,                                                                 \
    (struct neap_bind_layer * layer, int number, uint64_t delay, bool background))                 \
  X(void, neap_bind_timer_stop, (struct neap_bind_layer * layer, int number))                      \
  X(void, neap_bind_peer_track, (struct neap_layer * layer, struct neap_peer * peer))              \
  X(void, neap_bind_peer_hold, (struct neap_layer * layer, struct neap_peer * peer))               \
  X(void, neap_bind_peer_release, (struct neap_layer * layer, struct neap_peer * peer))            \
  X(double, neap_bind_layer_random, (struct neap_layer * layer, double bound))                     \
  X(const char *, neap_bind_msg_store_bytes, (struct neap_msg * m, const char *bytes, int len))    \
  X(void, neap_bind_msg_redirect,                                                                  \
    (struct neap_layer * layer, struct neap_msg * m, struct neap_peer * to))                       \
  X(void, neap_bind_msg_set_from, (struct neap_msg * m, struct neap_peer * from))                  \
  X(void, neap_bind_msg_set_to, (struct neap_msg * m, struct neap_peer * to))                      \
  X(struct neap_msg *, neap_bind_msg_unshare, (struct neap_msg * m))                               \
  X(void, neap_bind_msg_set_body, (struct neap_msg * m, const char *bytes, int len))               \
  X(void, neap_bind_msg_wrap, (struct neap_layer * layer, struct neap_msg * m))                    \
  X(bool, neap_bind_msg_unwrap, (struct neap_layer * layer, struct neap_msg * m))                  \
  X(struct neap_msg *, neap_bind_msg_unpack,                                                       \
    (struct neap_layer * layer, const char *bytes, int len))                                       \
  X(void, neap_bind_msg_inherit, (struct neap_msg * m, const struct neap_msg *original))           \
  X(double, neap_bind_pending_arrival, (const struct neap_msg *m))                                 \
  X(const char *, neap_bind_numbered_by, (struct neap_layer * layer, const struct neap_msg *m))    \
  X(struct neap_peer *, neap_bind_peer_intern, (struct neap_layer * layer, const char *text))      \
  X(void, neap_bind_done_attach,                                                                   \
    (struct neap_layer * layer, struct neap_msg * m, uint64_t tag, uint64_t seqno))                \
  X(bool, neap_bind_layer_floods, (const struct neap_bind_layer *l))                               \
  X(bool, neap_bind_field_present, (const struct neap_field *field, const void *hdr))              \
  X(const struct neap_header *, neap_bind_known_header,                                            \
    (int protocol, int class, const struct neap_field **fields, unsigned *count))                  \
  X(struct neap_peer *, neap_bind_peer_find, (struct neap_layer * layer, const char *text))        \
  X(bool, neap_bind_addr_parse, (const char *text, struct neap_addr *addr))                        \
  X(bool, neap_bind_field_addr_parse, (const char *text, struct neap_addr *addr))                  \
  X(int, neap_bind_rank, (const struct neap_layer *layer, const struct neap_peer *peer))           \
  X(const struct neap_event_def *, neap_bind_event_describe, (int kind))                           \
  X(int, neap_bind_event_find, (const char *name))                                                 \
  X(const char *, neap_bind_event_type_name, (unsigned type))                                      \
  X(const char *, neap_bind_event_ctype, (unsigned type))                                          \
  X(const char *, neap_bind_event_register,                                                        \
    (const char *name, unsigned flags, const char *doc, const struct neap_event_field *fields))    \
  X(struct neap_digest *, neap_bind_digest, (int capacity))                                        \
  X(void, neap_bind_digest_add,                                                                    \
    (struct neap_digest * digest, struct neap_peer * peer, uint64_t delivered, uint64_t received)) \
  X(struct neap_member_list *, neap_bind_member_list, (int capacity))                              \
  X(void, neap_bind_member_list_add,                                                               \
    (struct neap_member_list * list, const struct neap_member_info *entry))                        \
  X(struct neap_receipts *, neap_bind_receipts,                                                    \
    (struct neap_layer * layer, struct neap_peer * peer, uint64_t applied))                        \
  X(void, neap_bind_receipts_close, (struct neap_receipts * receipts))                             \
  X(bool, neap_bind_receipt_attach,                                                                \
    (struct neap_receipts * receipts, struct neap_msg * m, uint64_t seqno))                        \
  X(void, neap_bind_receipt_done, (struct neap_receipts * receipts, uint64_t seqno))               \
  X(bool, neap_bind_receipts_reset, (struct neap_receipts * receipts, uint64_t applied))           \
  X(struct neap_byte_counter *, neap_bind_byte_counter,                                            \
    (struct neap_layer * layer, struct neap_peer * peer))                                          \
  X(bool, neap_bind_byte_counter_attach,                                                           \
    (struct neap_byte_counter * counter, struct neap_msg * m))                                     \
  X(void, neap_bind_byte_counter_close, (struct neap_byte_counter * counter))                      \
  X(bool, neap_bind_gate_set_limit,                                                                \
    (struct neap_layer * layer, struct neap_peer * peer, uint64_t bytes, uint64_t messages))       \
  X(uint64_t, neap_bind_gate_space,                                                                \
    (struct neap_layer * layer, struct neap_peer * peer, uint64_t * messages))                     \
  X(uint64_t, neap_bind_gate_admitted,                                                             \
    (struct neap_layer * layer, struct neap_peer * peer, uint64_t * messages))                     \
  X(bool, neap_bind_gate_admit, (struct neap_layer * layer, struct neap_msg * m))                  \
  X(void, neap_bind_gate_set_rsvp_limit, (struct neap_layer * layer, uint64_t limit))              \
  X(uint64_t, neap_bind_rx_space, (const struct neap_layer *layer))                                \
  X(uint64_t, neap_bind_pending_value,                                                             \
    (const struct neap_layer *layer, const struct neap_attr *attr))                                \
  X(void, neap_bind_violation, (const struct neap_layer *layer, const char *text))

#define X(result, name, arguments) NEAP_EXPORT result name arguments;
NEAP_BINDINGS(X)
#undef X

/* The struct neap_class handlers that all Lua layers share. Each is neap_bind_layer_<name>. */
#define NEAP_BIND_LAYER_FUNCTIONS(X)                                                               \
  X(int, open, (struct neap_layer * layer, struct neap_error * err))                               \
  X(void, removing, (struct neap_layer * layer))                                                   \
  X(void, close, (struct neap_layer * layer))                                                      \
  X(void, up, (struct neap_layer * layer, struct neap_batch * batch))                              \
  X(void, down, (struct neap_layer * layer, struct neap_batch * batch))                            \
  X(int, event, (struct neap_layer * layer, struct neap_event * event, bool up))                   \
  X(void, end_turn, (struct neap_layer * layer))                                                   \
  X(int, validate,                                                                                 \
    (const struct neap_layer *layer, const struct neap_attr *attr, const struct neap_value *value, \
      char *error, size_t size))                                                                   \
  X(void, changed, (struct neap_layer * layer, const struct neap_attr *attr))                      \
  X(void, check, (const struct neap_layer *layer))                                                 \
  X(void, peer_gone, (struct neap_layer * layer, struct neap_peer * peer, void *state))            \
  X(int, op, (struct neap_layer * layer, const char *argument, struct neap_result *result))        \
  X(void, prepare_op, (struct neap_layer * layer, const struct neap_op *op))

#define X(result, name, arguments) NEAP_EXPORT result neap_bind_layer_##name arguments;
NEAP_BIND_LAYER_FUNCTIONS(X)
#undef X

/* Prepares a lua_CFunction for running protocol stacks: records `L` as the Lua thread on which Lua
 * layers run. Lua argument 1 must be a world, and the result is that world's userdata. Raises an
 * error if the world is closed, layers are already running, or the caller is a finalizer.
 *
 * The world's environment table is inserted at Lua stack index 2, so later arguments move up by
 * one. Check all arguments beforehand: an error raised before neap_bind_leave() leaves the world
 * marked as running, and every later call fails. */
struct neap_bind *neap_bind_enter(lua_State *L);
/* Clears the Lua thread that neap_bind_enter() recorded. Lua layers must not run after this call,
 * and the caller may raise Lua errors again. */
void neap_bind_leave(struct neap_bind *bind);

/* Returns the world passed as Lua argument 1, or raises an error if it is closed. Use
 * neap_bind_enter() instead if Lua layers may run. */
struct neap_world *neap_bind_check_world(lua_State *L);

/* Returns the channel whose id the Lua caller passed as its second argument. Call it after
 * neap_bind_enter(). If the id is unknown, calls neap_bind_leave() and raises an error. */
struct neap_channel *neap_bind_check_channel(struct neap_bind *bind);

/* Makes a lua_CFunction return `nil, message`: pushes both values and returns their count. */
int neap_bind_fail(lua_State *L, const char *message);

/* Checks the invariants of a stack that has, or has had, a user-defined layer, and the rules for
 * such layers. The layer can break the invariants of its neighbours by dropping or forging their
 * events. The cause need not be a bug in Neap, so this stops the stack instead of the process. */
void neap_bind_check_stack(const struct neap_stack *stack);

/* Number of Lua layer handlers that are currently running on this thread. */
extern _Thread_local int neap_bind_in_layer;

/* Returns true while the garbage collector is running a finalizer, on any Lua thread. */
bool neap_bind_in_finalizer(lua_State *L);

/* Like luaL_error, but reports the application's line, as errors.raise does in Lua. */
int neap_bind_raise(lua_State *L, const char *message);

/* Called from a Lua debug hook to decide whether the running function `ar` may be interrupted.
 * Returns true for user code and Lua layers, and false for Neap's library code. */
bool neap_bind_is_user_code(lua_State *L, lua_Debug *ar);

/* core.cdef() -> declarations: returns the structs, constants and functions for ffi.cdef. */
int neap_bind_cdef(lua_State *L);

/* core.struct_layouts() -> list: returns the C compiler's layout, for tests. The flat list has four
 * values per field: struct name, declaration, offset and size. An empty declaration denotes the
 * whole struct. */
int neap_bind_struct_layouts(lua_State *L);

/* The entry point of the module `neap.core`. It may be loaded more than once in a Lua state. */
NEAP_EXPORT int luaopen_neap_core(lua_State *L);

/* Creates the metatable of world objects, unless it exists. Returns 0. */
int neap_bind_register_world_type(lua_State *L);

/* The functions of `neap.core`, grouped by topic. */
extern const luaL_Reg neap_bind_world_functions[];
extern const luaL_Reg neap_bind_logger_functions[];
extern const luaL_Reg neap_bind_sim_functions[];
extern const luaL_Reg neap_bind_breakpoint_functions[];
extern const luaL_Reg neap_bind_trace_functions[];
extern const luaL_Reg neap_bind_line_functions[];
extern const luaL_Reg neap_bind_guard_functions[];
extern const luaL_Reg neap_bind_unix_functions[];
extern const luaL_Reg neap_bind_fs_functions[];
extern const luaL_Reg neap_bind_netif_functions[];
extern const luaL_Reg neap_bind_metrics_functions[];
extern const luaL_Reg neap_bind_inspect_functions[];
extern const luaL_Reg neap_bind_loop_functions[];
extern const luaL_Reg neap_bind_luajit_functions[];
extern const luaL_Reg neap_bind_luv_functions[];
extern const luaL_Reg neap_bind_signal_functions[];
extern const luaL_Reg neap_bind_state_functions[];

/* Returns the outcome of a layer's management operation to Lua. Pushes `code`, followed by the
 * error message if `code` is negative, or else by the contents of `result` as a flat list for
 * neap.runtime.result to decode. Clears `result` and returns 2, the number of values pushed. */
int neap_bind_push_result(lua_State *L, int code, struct neap_result *result);

#endif
