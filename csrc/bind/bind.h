/* bind: the border between C and Lua.
 *
 * Two roads lead over it.  What neither runs a turn nor raises is a plain function that Lua reaches
 * by FFI (NEAP_BINDINGS); what can run a turn, and so a layer written in Lua, is a lua_CFunction,
 * because an FFI call that comes back into Lua crashes compiled code.
 *
 *     Lua drives:   core.step(world)  ->  turns  ->  layers in C
 *                                            \-> layers in Lua, by lua_pcall
 *     then takes what waits, by FFI, and calls the application, never from inside C
 *
 * A world is a userdata.  Its environment table holds what its Lua layers need, so that worlds and
 * layers that only know each other can be collected together.  No Lua value lives in a C static.
 *
 * The declarations that FFI reads are made here, from the real structs: see cdef.c. */

#ifndef NEAP_BIND_BIND_H
#define NEAP_BIND_BIND_H

#include "channel/channel.h"
#include "core/layer.h"

#include <lauxlib.h>
#include <lua.h>

#define NEAP_EXPORT __attribute__((visibility("default")))

/* Messages that one sender's callback has in hand: freed when it returns, or with the world. */
struct neap_in_flight {
  struct neap_in_flight *next;
  struct neap_bind *bind;
  struct neap_channel *channel;
  struct neap_batch batch;
};

/* A channel's `host`. */
struct neap_bind_channel {
  struct neap_bind_channel *next;
  struct neap_channel *channel;
  struct neap_event *view; /* the note of the last view: it keeps view and peers alive */
};

/* The payload of a world's userdata, and the world's `host`. */
struct neap_bind {
  struct neap_world *world; /* NULL once freed */
  lua_State *L;             /* who is inside C right now; NULL: nobody */
  int env;                  /* where its stack has the environment table */
  uint32_t last_id;         /* of a channel */
  struct neap_bind_channel *channels;
  struct neap_in_flight *hands;
};

/* A message as Lua holds it; `m` NULL: no longer valid.  No padding: compiled code makes it. */
struct neap_box {
  struct neap_msg *m;
  double place; /* among those a layer holds, from 1; 0: not held */
};

/* An attribute's value on its way to Lua. */
struct neap_reading {
  uint8_t kind; /* enum neap_attr_kind */
  uint8_t type; /* enum neap_attr_type */
  uint8_t live; /* enum neap_live */
  uint8_t unit; /* 0 plain, 1 time, 2 size */
  uint64_t number;
  double real;
  char text[256]; /* as neap_attr_text says it */
};

/* Values of neap_reading.unit. */
enum neap_unit { NEAP_UNIT_NONE, NEAP_UNIT_TIME, NEAP_UNIT_SIZE };

enum { NEAP_BIND_TIMERS = 8, NEAP_BIND_ATTRS = 32 };

/* What a Lua layer is called for. */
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
};

/* An instance of a layer written in Lua. */
struct neap_bind_layer {
  struct neap_layer layer;
  struct neap_bind *bind;
  int up, down, call; /* functions in the environment table; 0: none */
  bool running, failed;
  char why[256];                     /* what it failed of: file, line and problem */
  uint32_t number;                   /* of the timer or attribute that the call is about */
  struct neap_batch in;              /* what `up` and `down` were called with */
  struct neap_msg *at;               /* in it, the next one that the layer has not seen */
  uint32_t up_run, down_run;         /* first in it: passed on in their order, not moved yet */
  struct neap_batch rising, falling; /* what the layer passes on, in order */
  struct neap_batch unwanted;        /* what it neither passes on nor holds */
  struct neap_event *event;
  bool event_up;
  struct neap_peer *peer;
  const struct neap_value *value;
  const char *argument; /* of an operation */
  char *answer;
  size_t answer_size;
  struct neap_timer timers[NEAP_BIND_TIMERS];
  union {
    uint64_t number;
    double real;
    char *text;
    bool flag;
  } values[NEAP_BIND_ATTRS]; /* the attributes, mirrored from the Lua object */
};

/* X(result, name, arguments): what Lua calls by FFI.  No uint32_t results: compiled code reads 64
 * bits of them. */
#define NEAP_BINDINGS(X)                                                                           \
  X(void, neap_bind_msg_free, (struct neap_msg * m))                                               \
  X(struct neap_msg *, neap_bind_msg_clone, (struct neap_msg * m))                                 \
  X(struct neap_msg *, neap_bind_msg_new_internal,                                                 \
    (struct neap_layer * layer, struct neap_peer * to, int flags))                                 \
  X(void, neap_bind_msg_set_body, (struct neap_msg * m, const char *bytes, int len))               \
  X(void, neap_bind_batch_push, (struct neap_batch * batch, struct neap_msg * m))                  \
  X(struct neap_msg *, neap_bind_take, (struct neap_batch * batch))                                \
  X(void, neap_bind_batch_free, (struct neap_batch * batch))                                       \
  X(struct neap_channel *, neap_bind_next_delivery,                                                \
    (struct neap_world * world, struct neap_delivery * row))                                       \
  X(struct neap_in_flight *, neap_bind_in_flight_new, (struct neap_channel * channel))             \
  X(struct neap_msg *, neap_bind_in_flight_take, (struct neap_in_flight * hand, int slot))         \
  X(const struct neap_msg *, neap_bind_inbox_peek, (struct neap_channel * channel, int slot))      \
  X(struct neap_msg *, neap_bind_inbox_take_matching,                                              \
    (struct neap_channel * channel, int slot, const char *bytes, int len))                         \
  X(int, neap_bind_inbox_last_matches,                                                             \
    (struct neap_channel * channel, int slot, const char *bytes, int len))                         \
  X(void, neap_bind_in_flight_release, (struct neap_in_flight * hand))                             \
  X(void, neap_bind_in_flight_free, (struct neap_in_flight * hand))                                \
  X(struct neap_inbox *, neap_bind_next_inbox, (struct neap_channel * channel, uint32_t * slot))   \
  X(void, neap_bind_free_event, (struct neap_event * note))                                        \
  X(struct neap_journal_entry *, neap_bind_journal, (struct neap_channel * channel, int back))     \
  X(void, neap_bind_journal_undone, (struct neap_channel * channel, uint64_t set))                 \
  X(int, neap_bind_send_state,                                                                     \
    (struct neap_channel * channel, int word, const struct neap_state_args *what))                 \
  X(void, neap_bind_drained, (struct neap_channel * channel, uint64_t number, int code))           \
  X(void, neap_bind_set_policy, (struct neap_channel * channel, bool on))                          \
  X(int, neap_bind_order_view,                                                                     \
    (struct neap_channel * channel, uint64_t number, const uint16_t *places, int count))           \
  X(double, neap_bind_send, (struct neap_channel * channel, const struct neap_send *send))         \
  X(double, neap_bind_flush_sent,                                                                  \
    (struct neap_channel * channel, struct neap_peer * to, uint64_t timeout))                      \
  X(bool, neap_bind_room, (struct neap_channel * channel, struct neap_peer * peer))                \
  X(void, neap_bind_retain_view, (struct neap_channel * channel, struct neap_event * note))        \
  X(void, neap_bind_view_text, (struct neap_view * view, char *text, int size))                    \
  X(struct neap_peer *, neap_bind_peer_ref, (struct neap_peer * peer))                             \
  X(void, neap_bind_peer_unref, (struct neap_peer * peer))                                         \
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
    (const struct neap_class *class, const char *layer, const char *name, char *why, int size))    \
  X(void, neap_bind_attr_read,                                                                     \
    (const struct neap_layer *layer, const struct neap_attr *attr, struct neap_reading *reading))  \
  X(int, neap_bind_attr_parse,                                                                     \
    (const struct neap_attr *attr, const char *text, struct neap_value *value, char *why,          \
      int size))                                                                                   \
  X(int, neap_bind_attr_number,                                                                    \
    (const struct neap_attr *attr, double number, struct neap_value *value, char *why, int size))  \
  X(int, neap_bind_quantity_parse,                                                                 \
    (const char *text, const char *unit, uint64_t *number, char *why, int size))                   \
  X(void, neap_bind_quantity_text, (uint64_t number, const char *unit, char *text, int size))      \
  X(const struct neap_class *, neap_bind_class, (int index))                                       \
  X(const struct neap_class *, neap_bind_plugin, (const char *path, char *why, int size))          \
  X(const char *, neap_bind_guarantee, (int index, const char **doc))                              \
  X(void, neap_bind_suggest, (const char *wanted, const char *words, char *text, int size))        \
  X(void, neap_bind_flush, (struct neap_bind_layer * layer))                                       \
  X(void, neap_bind_move_runs, (struct neap_bind_layer * layer))                                   \
  X(void, neap_bind_detach_current, (struct neap_bind_layer * layer))                              \
  X(void, neap_bind_event_send,                                                                    \
    (struct neap_bind_layer * layer, struct neap_event * event, bool up))                          \
  X(void, neap_bind_event_pass, (struct neap_bind_layer * layer))                                  \
  X(void, neap_bind_timer_start,                                                                   \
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
  X(void, neap_bind_done_attach,                                                                   \
    (struct neap_layer * layer, struct neap_msg * m, uint64_t number, uint64_t time))              \
  X(const struct neap_header *, neap_bind_known_header,                                            \
    (int protocol, int class, const struct neap_field **rows, unsigned *count))                    \
  X(struct neap_peer *, neap_bind_peer_find, (struct neap_layer * layer, const char *text))        \
  X(bool, neap_bind_addr_parse, (const char *text, struct neap_addr *addr))                        \
  X(int, neap_bind_rank, (const struct neap_layer *layer, const struct neap_peer *peer))           \
  X(const struct neap_event_def *, neap_bind_event_describe, (int kind))                           \
  X(int, neap_bind_event_find, (const char *name))                                                 \
  X(const char *, neap_bind_event_type_name, (unsigned type))                                      \
  X(const char *, neap_bind_event_ctype, (unsigned type))                                          \
  X(const char *, neap_bind_event_register,                                                        \
    (const char *name, unsigned flags, const char *doc, const struct neap_event_field *fields))    \
  X(struct neap_digest *, neap_bind_digest, (int room))                                            \
  X(void, neap_bind_digest_add,                                                                    \
    (struct neap_digest * digest, struct neap_peer * peer, uint64_t delivered, uint64_t received)) \
  X(struct neap_member_list *, neap_bind_member_list, (int room))                                  \
  X(void, neap_bind_member_list_add,                                                               \
    (struct neap_member_list * list, const struct neap_member_info *entry))                        \
  X(struct neap_receipts *, neap_bind_receipts,                                                    \
    (struct neap_layer * layer, struct neap_peer * peer, uint64_t applied))                        \
  X(void, neap_bind_receipts_close, (struct neap_receipts * run))                                  \
  X(bool, neap_bind_receipt_attach,                                                                \
    (struct neap_receipts * run, struct neap_msg * m, uint64_t seqno))                             \
  X(void, neap_bind_receipt_done, (struct neap_receipts * run, uint64_t seqno))                    \
  X(bool, neap_bind_receipts_reset, (struct neap_receipts * run, uint64_t applied))                \
  X(struct neap_byte_counter *, neap_bind_byte_counter,                                            \
    (struct neap_layer * layer, struct neap_peer * peer))                                          \
  X(bool, neap_bind_byte_counter_attach, (struct neap_byte_counter * tally, struct neap_msg * m))  \
  X(void, neap_bind_byte_counter_close, (struct neap_byte_counter * tally))                        \
  X(void, neap_bind_gate_set_limit,                                                                \
    (struct neap_layer * layer, struct neap_peer * peer, uint64_t bytes, uint64_t messages))       \
  X(uint64_t, neap_bind_gate_space,                                                                \
    (struct neap_layer * layer, struct neap_peer * peer, uint64_t * messages))                     \
  X(uint64_t, neap_bind_gate_admitted,                                                             \
    (struct neap_layer * layer, struct neap_peer * peer, uint64_t * messages))                     \
  X(bool, neap_bind_gate_admit, (struct neap_layer * layer, struct neap_msg * m))                  \
  X(void, neap_bind_gate_set_rsvp_limit, (struct neap_layer * layer, uint64_t horizon))            \
  X(uint64_t, neap_bind_rx_space, (const struct neap_layer *layer))                                \
  X(uint64_t, neap_bind_pending_value,                                                             \
    (const struct neap_layer *layer, const struct neap_attr *attr))                                \
  X(void, neap_bind_violation, (const struct neap_layer *layer, const char *text))                 \
  X(void, neap_bind_wake, (struct neap_world * world))

#define X(result, name, arguments) NEAP_EXPORT result name arguments;
NEAP_BINDINGS(X)
#undef X

/* The functions of Lua layers that a class made at run time points to. */
#define NEAP_BIND_LAYER_FUNCTIONS(X)                                                               \
  X(int, open, (struct neap_layer * layer, struct neap_error * trail))                             \
  X(void, close, (struct neap_layer * layer))                                                      \
  X(void, up, (struct neap_layer * layer, struct neap_batch * batch))                              \
  X(void, down, (struct neap_layer * layer, struct neap_batch * batch))                            \
  X(int, event, (struct neap_layer * layer, struct neap_event * event, bool up))                   \
  X(void, end_turn, (struct neap_layer * layer))                                                   \
  X(int, validate,                                                                                 \
    (const struct neap_layer *layer, const struct neap_attr *attr, const struct neap_value *value, \
      char *why, size_t size))                                                                     \
  X(void, changed, (struct neap_layer * layer, const struct neap_attr *attr))                      \
  X(void, check, (const struct neap_layer *layer))                                                 \
  X(void, peer_gone, (struct neap_layer * layer, struct neap_peer * peer, void *state))            \
  X(int, op, (struct neap_layer * layer, const char *argument, struct neap_result *result))        \
  X(void, prepare_op, (struct neap_layer * layer, const struct neap_op *op))

#define X(result, name, arguments) NEAP_EXPORT result neap_bind_layer_##name arguments;
NEAP_BIND_LAYER_FUNCTIONS(X)
#undef X

/* Makes the world of the userdata at 1 the one that is inside C; its environment goes to stack
 * index 2, before the arguments.  Raises when it is freed or inside already.  Arguments that may be
 * wrong are read before: what raises behind this leaves the world inside for ever. */
struct neap_bind *neap_bind_enter(lua_State *L);
void neap_bind_leave(struct neap_bind *bind);

/* Calls of layers written in Lua that are under way. */
extern _Thread_local int neap_bind_in_layer;

/* For hooks: does code run that is not Neap's own? */
bool neap_bind_is_user_code(lua_State *L, lua_Debug *ar);

/* The text of all declarations, for ffi.cdef. */
int neap_bind_cdef(lua_State *L);
int neap_bind_struct_layouts(lua_State *L);

int neap_bind_register_world_type(lua_State *L);
extern const luaL_Reg neap_bind_world_functions[];
extern const luaL_Reg neap_bind_sim_functions[];
extern const luaL_Reg neap_bind_breakpoint_functions[];
extern const luaL_Reg neap_bind_trace_functions[];
extern const luaL_Reg neap_bind_line_functions[];
extern const luaL_Reg neap_bind_guard_functions[];
extern const luaL_Reg neap_bind_unix_functions[];
extern const luaL_Reg neap_bind_inspect_functions[];
extern const luaL_Reg neap_bind_loop_functions[];
extern const luaL_Reg neap_bind_state_functions[];

/* Pushes `code` and then the items of `result`, or its error message if `code` is negative, for
 * decoding by neap.runtime.result. Clears `result` and returns 2. */
int neap_bind_push_result(lua_State *L, int code, struct neap_result *result);

#endif
