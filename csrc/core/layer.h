/* The API for protocol layers written in C. See layers/fifo.c for a short, complete layer.
 *
 * A layer is defined by one constant, `const struct neap_class neap_<name>`. Its handlers receive
 * batches of messages from the layer above (`down`) and from the layer below (`up`). Passing a
 * batch on only queues it in the next layer's mailbox, so handlers are never re-entered.
 *
 * Every layer follows these rules:
 *   - It communicates with other layers only through messages, events and core/progress.h.
 *   - It fulfils the duties of each guarantee that it provides; core/guarantee.c lists them.
 *   - It never blocks and never rejects a batch. Backpressure is applied by core/gate.h.
 *   - It gets time, random numbers and I/O from the world, so that a seed reproduces a run.
 *
 * A plug-in may drop, clone, split and delay messages freely; the engine keeps the accounting right
 * (core/custody.h). In return there are five rules; examples/guides/18-layers.md explains them:
 *   1. Do not hold a reliable message, or clones in its place, for ever.
 *   2. Drop other layers' messages only above flush and sequencer, and never a fragment.
 *   3. Below flush and state_transfer, pass up only received multicasts, their clones, and messages
 *      given to neap_msg_inherit().
 *   4. Call neap_msg_is_replayed() before consuming a multicast.
 *   5. Use neap_timer_init_background() for periodic work. */

#ifndef NEAP_CORE_LAYER_H
#define NEAP_CORE_LAYER_H

#include "base/error.h"
#include "core/attr.h"
#include "core/event.h"
#include "core/gate.h"
#include "core/guarantee.h"
#include "core/log.h"
#include "core/names.h"
#include "core/progress.h"
#include "core/receipt.h"
#include "core/registry.h"
#include "core/result.h"
#include "core/stack.h"
#include "core/timer.h"
#include "core/world.h"

/* Version of the plug-in interface. Increment it on every incompatible change. */
enum { NEAP_ABI = 26 };

/* Maximum number of headers per layer. Forms (the same fields under different wire ids) count
 * once. */
enum { NEAP_LAYER_HEADERS = 6 };

/* Upper bound of neap_class.max_body. */
enum { NEAP_BODY_MAX = 64 << 20 };

/* Buffer size, including the NUL, for C code that builds the argument string of a layer
 * operation. */
enum { NEAP_OP_MAX_ARGUMENT = 4096 };

/* An operation that scripts and the REPL can call by name. `argument` is "" if none was given.
 * `run` returns 0 and may append a value to `result`, or it returns a negative error code and may
 * write a message to result->error.
 *
 * If the operation NAME only starts its work, a read-only one called NAME_outcome can take the same
 * argument, and return NEAP_WOULD_BLOCK until the result is known. Lua coroutines wait for that. */
struct neap_op {
  const char *name, *doc;
  int (*run)(struct neap_layer *layer, const char *argument, struct neap_result *result);
  bool takes_argument; /* If false, a call with an argument fails and `run` is not called. */
};

/* Kinds of batch that may skip a layer, which saves a mailbox hop.
 *
 * A batch skips a layer only if the layer's mailbox is empty, so order is preserved. An upward
 * batch must also carry none of the layer's headers, and layer->bypass_disabled must be false.
 * While tracing is on, no layer is skipped unless world->direct is set. Bypass is an optimization:
 * handlers must still accept these batches. A class without `down` implies both DOWN flags. */
enum neap_bypass {
  NEAP_BYPASS_UP_MCAST = 1,
  NEAP_BYPASS_UP_UCAST = 2,
  NEAP_BYPASS_DOWN_MCAST = 4,
  NEAP_BYPASS_DOWN_UCAST = 8,
};

/* Properties that matter when stacks are compared, or when a layer is inserted or removed at run
 * time (config/stack_edit.h). */
enum neap_trait {
  /* The layer is a failure detector. It needs no agreement with other members about the point at
   * which it starts or stops, so it can be changed below the layer that provides "sync". */
  NEAP_DETECTS_FAILURES = 1,
  /* The layer sets stack->sealer (core/sealer.h). It must be directly above the transport, and
   * cannot be changed at run time. */
  NEAP_SEALS = 2,
  /* The layer injects faults. Run-time changes to it count as debugging, and are never saved. */
  NEAP_INJECTS_FAULTS = 4,
  /* Other members of the group may lack the layer, although it has headers (core/signature.h). They
   * skip its headers and discard the messages that it creates. The layer must therefore leave
   * bodies unchanged, and work with members that never add its headers or answer it. */
  NEAP_OPTIONAL = 8,
  /* The layer is a variant of the built-in layer of its name (plugin/plugin.h); the loader sets
   * this. It cannot be changed at run time, because such changes identify a class by its name. */
  NEAP_IS_VARIANT = 16,
};

/* Requires that the parameter `lower` does not exceed the parameter `upper`.
 *
 * Each is an integer parameter (a count, size or duration), written "name" if it belongs to the
 * declaring layer and "class.name" if it belongs to another. The constraint does not apply if the
 * stack has no layer of that class, or if either value is 0 or a keyword such as `auto`. */
struct neap_constraint {
  const char *lower, *upper;
  /* What would go wrong. The error message ends with "; otherwise " and this text. */
  const char *reason;
};

/* The definition of a layer. All tables and callbacks are optional. */
struct neap_class {
  const char *name; /* The name used in stack files. */
  const char *doc;  /* A one-sentence description, shown by `neap help`. */
  /* The properties, such as "mcast_fifo", that the layer needs from below, needs from above, adds
   * and invalidates. Each string is a space-separated list; see core/guarantee.h. */
  const char *requires, *requires_above, *conflicts, *provides, *breaks;
  uint32_t abi;     /* ABI version, for information only. The loader checks neap_plugin.abi. */
  size_t size;      /* Size of the instance struct, which is zeroed before parameters are set. */
  size_t peer_size; /* Size of the state returned by neap_peer_state(); 0 if unused. */

  /* For a provider of "frag" or "consensus": the largest body that it accepts from above, up to
   * NEAP_BODY_MAX, or the name of the parameter that has it. The highest such layer sets the
   * application's limit. With 0, the limit of the layers below applies. */
  uint64_t max_body;
  const char *max_body_param;

  /* Releases the resources in the per-peer `state`, which the core then frees. Called when the
   * peer has left all views, and for every remaining peer after `close`. */
  void (*peer_gone)(struct neap_layer *layer, struct neap_peer *peer, void *state);

  /* Each of these tables ends with a zeroed entry. */
  const struct neap_header *headers;
  const struct neap_attr *attrs;
  const struct neap_constraint *constraints;
  const struct neap_op *ops;
  const char *readonly; /* Space-separated names of the operations without side effects. */

  /* Initializes the instance. Its parameters are set and the layers below are open. Returns 0, or
   * a negative error code with a message in `err`; `close` is not called after a failure. */
  int (*open)(struct neap_layer *layer, struct neap_error *err);

  /* Handle a batch from above (`down`) or from below (`up`). The handler owns the messages: it
   * must pass, store or free each one and leave the batch empty. NULL passes every batch on. */
  void (*down)(struct neap_layer *layer, struct neap_batch *batch);
  void (*up)(struct neap_layer *layer, struct neap_batch *batch);

  /* Called for each event that reaches the layer; `up` is true if it came from below. The event is
   * borrowed. Returns NEAP_PASS to forward the event, NEAP_STOP to discard it, or NEAP_ANSWER to
   * send an answered query back to its sender. */
  enum neap_verdict (*event)(struct neap_layer *layer, struct neap_event *event, bool up);

  /* Called when no layer has messages or events left to process, so that this layer can send
   * buffered output. If sending queues more work, the callback runs again after that work. */
  void (*end_turn)(struct neap_layer *layer);

  /* Called when the gate (core/gate.h) opens the traffic class of `peer`, before it admits a first
   * unicast. Most pairs of members in a large group never exchange one, so a layer may wait until
   * then to set its limit; see neap_gate_is_open(). Must not send anything. */
  void (*gate_opened)(struct neap_layer *layer, struct neap_peer *peer);

  /* Checks a run-time parameter change against rules that the tables above cannot
   * express. Has no side effects. Returns 0, or a negative error code with text in `reason`. */
  int (*validate)(const struct neap_layer *layer, const struct neap_attr *attr,
    const struct neap_value *value, char *reason, size_t size);

  /* Called for each parameter of a run-time change, after all the new values are stored. */
  void (*changed)(struct neap_layer *layer, const struct neap_attr *attr);

  /* Called before `close` if the layer is removed from a stack that keeps running. The layer passes
   * on the messages that it holds, and ends the requests that others are waiting for. */
  void (*removing)(struct neap_layer *layer);

  /* Releases the instance's resources. Must not send anything. The engine then stops its timers. */
  void (*close)(struct neap_layer *layer);

  /* Asserts the layer's invariants, without side effects. While world->checking is set, it runs
   * whenever the stack has finished processing all queued messages and events. */
  void (*check)(const struct neap_layer *layer);

  uint8_t bypass; /* Bitwise OR of enum neap_bypass. */
  uint8_t traits; /* Bitwise OR of enum neap_trait. */
  /* 0 for a static class. Otherwise the owner holds the first reference, and may free the class
   * when no other is left. Each layer and each copy of a layer's specification holds one. */
  uint32_t refs;
};

/* The common part of a layer instance. It must be the first member of the instance struct. The
 * core maintains all fields except bypass_disabled. */
struct neap_layer {
  const struct neap_class *class;
  struct neap_stack *stack;
  const char *name;       /* Owned; the class name, or the `as` name from the stack file. */
  struct neap_view *view; /* Owned; the latest view that reached this layer, or NULL. */
  uint64_t hdr_mask;      /* The bits of neap_msg.present that stand for this layer's headers. */
  uint8_t position;       /* Index in stack->layers; 0 is the top. */
  /* This layer's index in stack->gate.owners, plus 1. That array lists the layers that limit
   * application sends. The value is 0 until this layer first sets a limit. */
  uint8_t gate_owner;
  bool open;
  uint8_t cork;                    /* enum neap_cork; nonzero only during a flush (core/cork.h). */
  struct neap_batch corked_output; /* Owned; what the layer has passed down while corked. */
  /* The layer was inserted into a running stack, so it has missed earlier messages and events. */
  bool inserted;
  /* As an optimization, incoming batches can skip a layer whose class allows it (class->bypass).
   * The layer sets this flag while it needs to see every incoming batch. */
  bool bypass_disabled;

  /* Index of each of the layer's headers in stack->registry.slots. */
  uint8_t slots[NEAP_LAYER_HEADERS];
  uint32_t at[NEAP_LAYER_HEADERS];        /* Byte offset of each header in a message. */
  struct neap_mailbox *up_box, *down_box; /* Input queues of `up` and `down`. */

  void **peers; /* Owned; per-peer state, indexed by peer->slot and allocated on first use. */
  /* Owned; bitmap, indexed by peer->slot, of the peers whose state the layer keeps after they leave
   * the view; see neap_peer_hold(). */
  uint64_t *held;
  uint32_t peers_capacity;

  struct neap_custodian *custodian; /* Owned; NULL for a built-in C layer. See core/custody.h. */
  uint32_t trackers;         /* Number of trackers and custody records that point to this layer. */
  uint64_t malformed_logged; /* The `malformed` counter at the last neap_log_malformed(). */
  uint64_t max_body_below;   /* The lower layers' limit if this one has its own; otherwise 0. */
  void (*after_sweep)(struct neap_layer *layer); /* See neap_layer_after_sweep(). */
  struct neap_layer *next_removed;               /* Link in stack->removed. */
};

/* ---- Passing messages and events ---- */

/* Queue the messages of `batch`, if any, for the layer above or below. Both take ownership of the
 * messages and leave the batch empty. The bottom layer must not pass messages down. */
NEAP_EXPORT void neap_pass_up(struct neap_layer *layer, struct neap_batch *batch);
NEAP_EXPORT void neap_pass_down(struct neap_layer *layer, struct neap_batch *batch);

/* Queue a single message for the layer above or below. Both take ownership of `m`. */
void neap_pass_up_msg(struct neap_layer *layer, struct neap_msg *m);
void neap_pass_down_msg(struct neap_layer *layer, struct neap_msg *m);

/* Like neap_pass_down_msg(), for a small reliable unicast to a Neap member. If it may have to wait
 * behind much data, an unreliable copy overtakes that, so the receiver must tolerate duplicates. */
void neap_pass_down_expedited(struct neap_layer *layer, struct neap_msg *m);

/* Frees `m` and, if tracing is on, records that this layer dropped it. For a message that the
 * layer consumed in the normal course of its protocol, use neap_msg_free(). */
void neap_drop_msg(struct neap_layer *layer, struct neap_msg *m);

/* Queue a copy of `event` for the layer above or below. The copy takes over the event's references
 * to peers, views and other objects. */
void neap_event_up(struct neap_layer *layer, struct neap_event *event);
void neap_event_down(struct neap_layer *layer, struct neap_event *event);

/* Queues a copy of an event that has reached the layer for the next one, as the verdict NEAP_PASS
 * does. The copy takes over the event's references. A query still returns to its sender. */
void neap_event_forward(struct neap_layer *layer, struct neap_event *event, bool up);

/* Put a query that only reads to the layers above or below, nearest first, and return true if one
 * has answered it. Their `event` handlers are called at once, so the query overtakes whatever is in
 * the mailboxes, and traces do not show it. Layers that are not open are left out. The caller keeps
 * the event, and releases it if it has references:
 *
 *     struct neap_event query = NEAP_EVENT(get_max_members);
 *     if (neap_ask_up(layer, &query)) limit = query.get_max_members.count;
 *
 * A handler that is being asked sees `asked` set. It may answer, send messages and other events,
 * and itself ask in the same direction. It cannot stop or delay the query: NEAP_STOP counts as
 * NEAP_PASS, and it must not forward or queue a copy. */
bool neap_ask_up(const struct neap_layer *layer, struct neap_event *query);
bool neap_ask_down(const struct neap_layer *layer, struct neap_event *query);

/* Queue a query that changes something, or must keep its place among messages and events. After the
 * calling handler has returned, the event comes back to this layer's `event` handler with
 * `answered` set. If no layer answered it, `unhandled` is set as well. */
void neap_query_up(struct neap_layer *layer, struct neap_event *event);
void neap_query_down(struct neap_layer *layer, struct neap_event *event);

/* Sends a warning to the application and the log. The text is prefixed with the layer's name and
 * truncated to NEAP_EVENT_TEXT bytes. `peer` is the member concerned (borrowed), or NULL. */
void neap_warn(struct neap_layer *layer, struct neap_peer *peer, const char *format, ...)
  __attribute__((format(printf, 3, 4)));

/* Like neap_warn(), for a warning that repeats with other figures while a condition lasts. The
 * timeline folds those that have the same layer, format and peer. */
void neap_warn_figures(struct neap_layer *layer, struct neap_peer *peer, const char *format, ...)
  __attribute__((format(printf, 3, 4)));

/* ---- Environment ---- */

/* Returns the world (real event loop or simulator) that the layer runs in. */
static inline struct neap_world *neap_world_of(const struct neap_layer *layer)
{
  return layer->stack->world;
}

/* Returns the member's monotonic time in nanoseconds. The value is cached, and does not advance
 * while the stack is processing its queued messages and events. It differs from the world's time
 * only if a simulation lets the member's clock drift. */
static inline uint64_t neap_now(const struct neap_layer *layer)
{
  return neap_stack_now(layer->stack);
}

/* Returns a uniformly distributed number in [0, bound) from the stack's seeded generator. */
static inline uint64_t neap_layer_random(struct neap_layer *layer, uint64_t bound)
{
  return neap_random_below(&layer->stack->random, bound);
}

/* Returns the free space, in bytes, in the application's receive queues. A reliable layer checks
 * it before accepting a message. If there is no space, the layer drops and counts the message and
 * recovers it later by retransmission. */
static inline uint64_t neap_rx_space(const struct neap_layer *layer)
{
  return layer->stack->rx_space;
}

/* Returns true once the member is about to leave the view. A message that arrives from then on may
 * never be passed up, so its arrival must not confirm it. */
static inline bool neap_is_departing(const struct neap_layer *layer)
{
  return layer->stack->is_departing;
}

/* A sender whose window may grow (neap_window_may_grow) normally takes no more than this of that
 * space, however much it has queued. Five such senders fit into the default of 16 MB. */
enum { NEAP_RX_PER_SENDER = 3000000 };

/* Calls `callback` once, after the current sweep of the engine, when no handler is running. A layer
 * has at most one such call, which a new one replaces. The call is canceled if the layer
 * closes. */
void neap_layer_after_sweep(struct neap_layer *layer, void (*callback)(struct neap_layer *layer));

/* Returns the size in bytes for a send window that is configured as "auto". It is derived
 * from the local socket receive buffer, assuming that other members have buffers of that size. */
uint64_t neap_window_auto(const struct neap_layer *layer);

/* The most to which an automatic window or credit limit grows: 1 Gbit/s for three seconds, in
 * messages of about one packet. */
enum { NEAP_MAX_AUTO_WINDOW_BYTES = 400000000, NEAP_MAX_AUTO_WINDOW_MESSAGES = 262144 };

/* Returns true if the windows and credits between this member and `peer` may grow on a long path,
 * and the application's receive queue with them. A flush would have to wait for them to drain, so
 * they do not grow with virtual synchrony. */
static inline bool neap_window_may_grow(
  const struct neap_stack *stack, const struct neap_peer *peer)
{
  return neap_in_view(stack->view, peer) && !stack->view->transitional && neap_peer_is_neap(peer);
}

/* Returns the local member (borrowed). */
static inline struct neap_peer *neap_self(const struct neap_layer *layer)
{
  return layer->stack->self;
}

/* ---- Per-peer state ---- */

/* Returns the layer's state for `peer`, allocating `peer_size` zeroed bytes on first use. The
 * pointer remains valid until `peer_gone` returns. */
static inline void *neap_peer_state(struct neap_layer *layer, struct neap_peer *peer)
{
  if (peer->slot < layer->peers_capacity && layer->peers[peer->slot])
    return layer->peers[peer->slot];
  return neap_peer_state_create(layer, peer);
}

/* Returns the layer's state for `peer`, or NULL if it has none. */
static inline void *neap_peer_state_find(
  const struct neap_layer *layer, const struct neap_peer *peer)
{
  return peer->slot < layer->peers_capacity ? layer->peers[peer->slot] : NULL;
}

/* Finds the first peer with peer->slot >= *slot for which the layer has state. Stores its slot
 * number in *slot and returns the state, or returns NULL if there is no such peer. */
void *neap_peer_next(const struct neap_layer *layer, uint32_t *slot);

/* Iterates over the layer's per-peer states in slot order:
 *
 *     struct peer *p;
 *     neap_each_peer (layer, p) { ... } */
#define neap_each_peer(layer, p)                                                                   \
  for (uint32_t each_##p = 0; (p = neap_peer_next(layer, &each_##p)) != NULL; each_##p++)

/* ---- Headers ---- */

/* Returns true if a message in an incoming batch may carry the layer's `n`th header, and false if
 * none does. The test does not scan the batch, so it misses headers that were added after a message
 * joined the batch. */
static inline bool neap_batch_has(
  const struct neap_batch *batch, const struct neap_layer *layer, unsigned n)
{
  return batch->hdr_mask >> layer->slots[n] & 1;
}

/* Defines accessors for `struct hdr`, the layer's header number `n`. Headers are numbered from 0 in
 * the order of class->headers, and the forms of one header share a number.
 *
 *   hdr_put(m, layer)             Adds the header as form 0 and returns it uninitialized.
 *   hdr_put_form(m, layer, f)     Adds the header as form `f` and returns it uninitialized.
 *   hdr_get(m, layer)             Returns the header, or NULL if `m` does not carry it.
 *   hdr_form(m, layer)            Returns the form of a header that is present.
 *   hdr_remove(m, layer)          Removes the header. */
#define NEAP_HEADER_ACCESSORS(hdr, n)                                                              \
  __attribute__((unused)) static inline struct hdr *hdr##_put_form(                                \
    struct neap_msg *m, const struct neap_layer *layer, uint8_t form)                              \
  {                                                                                                \
    m->present |= (uint64_t)1 << layer->slots[n];                                                  \
    *((uint8_t *)m + layer->at[n] - NEAP_SLOT_PREFIX) = form;                                      \
    return (struct hdr *)(void *)((uint8_t *)m + layer->at[n]);                                    \
  }                                                                                                \
  __attribute__((unused)) static inline struct hdr *hdr##_put(                                     \
    struct neap_msg *m, const struct neap_layer *layer)                                            \
  {                                                                                                \
    return hdr##_put_form(m, layer, 0);                                                            \
  }                                                                                                \
  __attribute__((unused)) static inline const struct hdr *hdr##_get(                               \
    const struct neap_msg *m, const struct neap_layer *layer)                                      \
  {                                                                                                \
    if (!(m->present >> layer->slots[n] & 1)) return NULL;                                         \
    return (const struct hdr *)(const void *)((const uint8_t *)m + layer->at[n]);                  \
  }                                                                                                \
  __attribute__((unused)) static inline uint8_t hdr##_form(                                        \
    const struct neap_msg *m, const struct neap_layer *layer)                                      \
  {                                                                                                \
    return *((const uint8_t *)m + layer->at[n] - NEAP_SLOT_PREFIX);                                \
  }                                                                                                \
  __attribute__((unused)) static inline void hdr##_remove(                                         \
    struct neap_msg *m, const struct neap_layer *layer)                                            \
  {                                                                                                \
    m->present &= ~((uint64_t)1 << layer->slots[n]);                                               \
  }                                                                                                \
  struct hdr /* This declaration consumes the semicolon after the macro call. */

#endif
