/* A protocol stack: the layers of one group member and the mailboxes between them.
 *
 *      owner              normally a channel
 *        |  ^
 *      layers[0]          top layer
 *        ...
 *      layers[count-1]    transport
 *
 * Each layer has two mailboxes, one for each direction. The engine (engine.c) feeds their contents
 * to the layers in bounded turns, so layers never call each other and a busy stack cannot starve
 * timers or sockets. Only a query that merely reads skips the mailboxes (neap_ask_down).
 *
 * Lifecycle: neap_stack_check() (config/spec.h) validates a specification, neap_stack_open()
 * instantiates it and neap_stack_close() shuts it down. The memory of a closed stack remains valid
 * until its last message is freed and `holders` is zero. */

#ifndef NEAP_CORE_STACK_H
#define NEAP_CORE_STACK_H

#include "base/error.h"
#include "base/list.h"
#include "core/attr.h"
#include "core/digest.h"
#include "core/event.h"
#include "core/gate.h"
#include "core/rate_limit.h"
#include "core/registry.h"
#include "core/sealer.h"
#include "core/timeline.h"
#include "core/world.h"
#include "schema/protocols.h"

/* Maximum number of layers in a stack. Each layer has two input queues, and each queue needs one of
 * the 64 bits in neap_stack.nonempty_mask. */
enum { NEAP_LAYERS_MAX = 32 };

/* Layer names are zero-padded to at least this size, so tracing can copy a fixed length. */
enum { NEAP_LAYER_NAME = 24 };

struct neap_class;
struct neap_layer;
struct neap_peers;
struct neap_edit_set;
struct neap_journal;
struct neap_set;

/* An element of a layer's input queue (mailbox). It owns either a batch of messages or an event. */
struct neap_item {
  struct neap_item *next;
  bool is_event;
  union {
    struct neap_batch batch;
    struct neap_event *event;
  };
};

/* Limit on the batches and events queued in a stack. Backpressure on senders keeps their number far
 * below this, so reaching it indicates a bug. */
enum { NEAP_ITEMS_MAX = 1 << 20 };

/* A FIFO queue of the batches and events that wait for a layer, or for the channel above the
 * stack. */
struct neap_mailbox {
  struct neap_item *first, *last;
  uint32_t count; /* Number of queued batches and events; a batch counts as one. */
};

/* ---- Stack specifications ---- */

/* Where a parameter's value or a layer comes from; see config/origin.h. The numbers are sent in the
 * group settings. */
enum neap_origin {
  NEAP_ORIGIN_NONE,
  NEAP_ORIGIN_DEFAULT,
  NEAP_ORIGIN_FILE,
  NEAP_ORIGIN_ENVIRONMENT,
  NEAP_ORIGIN_JOIN_OPTION,
  NEAP_ORIGIN_GROUP,  /* A run-time change of all members. */
  NEAP_ORIGIN_MEMBER, /* A run-time change of this member. */
  /* Only in a group setting, which then has no value: each member returns to its initial one. */
  NEAP_ORIGIN_INITIAL,
};

/* A parameter assignment as written in a stack file. */
struct neap_setting {
  /* The parameter's name, and its value as text. If is_number is set, the value is in `number`. */
  const char *attr, *text;
  double number;
  bool is_number;
  uint32_t line;      /* Line in the stack file, or 0 if unknown. */
  uint8_t origin;     /* enum neap_origin; 0 means that of the layer. */
  const char *source; /* For people: the "file:line" or the variable of that origin, or NULL. */
};

struct neap_layer_spec {
  const struct neap_class *class;
  const char *as; /* Instance name, or NULL to use the class name. */
  uint32_t line;
  const struct neap_setting *settings;
  uint32_t setting_count;
  uint8_t origin; /* enum neap_origin; 0 means a stack file. */
};

struct neap_stack_spec {
  const char *name;                     /* Name of the stack, such as "lan"; may be NULL. */
  const char *file;                     /* File name to use in error messages. */
  const struct neap_layer_spec *layers; /* Ordered from top to bottom. */
  uint32_t count;
  /* Some layers failed to load and are missing from `layers`. Validation then skips the check that
   * the layers meet each other's requirements. */
  bool partial;
};

/* Add and drop a reference to a class; see neap_class.refs. Both accept NULL. */
void neap_class_ref(const struct neap_class *class);
void neap_class_unref(const struct neap_class *class);

/* Returns the instance name of a layer. */
const char *neap_layer_spec_name(const struct neap_layer_spec *layer);

/* Receives one validation error. `text` is valid only during the call. */
typedef void neap_problem_fn(void *context, const char *text);

/* Converts a setting to a value of `attr`. Returns 0, or a negative code with text in `reason`. */
int neap_setting_parse(const struct neap_attr *attr, const struct neap_setting *setting,
  struct neap_value *value, char *reason, size_t size);

/* ---- Running stacks ---- */

enum { NEAP_JOIN_REFUSALS_MAX = 4 }; /* A guess at how many kinds of stack share a group name. */

/* The groups that a joiner has left because it cannot run their layers above flush. */
struct neap_join_refusals {
  uint32_t count;
  struct neap_addr coordinators[NEAP_JOIN_REFUSALS_MAX];
  char reason[NEAP_EVENT_TEXT]; /* For the latest. */
};

/* The interface through which a stack delivers to the object above its top layer. That object,
 * normally a channel, embeds this struct. It must remain valid until its `closed` callback has
 * run. */
struct neap_stack_owner {
  const struct neap_stack_owner_ops *ops;
  struct neap_journal *journal; /* Borrowed; records attribute changes. */
  /* Borrowed. The journal of parameter changes shows this name as the author of local changes. */
  const char *name;
  struct neap_layouts *layouts; /* Borrowed; the layers agreed with the group (config/layout.h). */
  struct neap_origins *origins; /* Borrowed; where the values come from (config/origin.h). */
  /* Owned, and released with free(); NULL while it is off. See debug/packet_buffer.h. */
  struct neap_packet_buffer *packet_buffer;
  struct neap_slice metadata; /* Borrowed; what this member tells the others about itself. */
  /* Owned; the working directory at the first join, or NULL if it had been deleted. Relative paths
   * in parameters start there, also after the program has changed its directory. */
  char *directory;
  /* What the membership layer keeps of an unfinished join when it takes a new address. */
  struct {
    uint64_t attempts;                   /* 0 if the next join is a new one. */
    uint64_t unanswered;                 /* Those of them that a group did not answer. */
    struct neap_addr silent_coordinator; /* It has not answered the last request. */
    struct neap_join_refusals refusals;
  } join;
  struct neap_timeline timeline; /* The owner clears it at the end. */
};

/* Callbacks from a stack to its owner, normally the channel. All are required. */
struct neap_stack_owner_ops {
  /* A batch left the top layer. The owner takes its messages and leaves the batch empty. */
  void (*up)(struct neap_stack_owner *owner, struct neap_batch *batch);
  /* An event left the top layer. After the call, the stack releases any references that the event
   * still owns. */
  void (*event)(struct neap_stack_owner *owner, struct neap_event *event);
  /* A send to `peer` that would have blocked may now be retried. `peer` is NULL for multicasts, and
   * also when the limit on RSVP sends was raised. */
  void (*writable)(struct neap_stack_owner *owner, struct neap_peer *peer);
  /* The peer is about to be freed, and its index (peer->slot) will be reused. */
  void (*peer_freed)(struct neap_stack_owner *owner, struct neap_peer *peer);
  /* The layers of the stack have changed as `set` describes. */
  void (*edited)(struct neap_stack_owner *owner, const struct neap_edit_set *set);
  /* A turn is about to begin, or parameters are about to change. Must not affect the stack. */
  void (*sample)(struct neap_stack_owner *owner);
  /* The stack has closed, or has failed to open. No further callback follows. */
  void (*closed)(struct neap_stack_owner *owner, struct neap_stack *stack);
  /* Asserts the invariants of the stack's owner, normally the channel. */
  void (*check)(const struct neap_stack_owner *owner);
};

/* The engine's position in its pass over the layers' input queues (mailboxes). The position is
 * stored so that processing can stop at a breakpoint and resume later. */
struct neap_sweep {
  /* One bit for each mailbox not yet visited in the current upward or downward pass. */
  uint64_t unvisited;
  uint32_t remaining; /* Items still to be taken from the current mailbox. */
  /* Number of batches and events processed since the stack last yielded to the event loop. The
   * stack yields again when this reaches TURN_BUDGET. */
  uint32_t processed;
  uint8_t box; /* Index of the current mailbox in stack->boxes. */
  /* The part of the pass that is running (enum sweep_phase). The engine first serves the layers'
   * upward queues, then the channel's queue, then the downward queues. */
  uint8_t phase;
  /* Copies of world->background and stack->foreground, saved when a breakpoint stops the stack.
   * They tell whether the work to resume is only periodic activity, such as heartbeats. */
  bool background, foreground;
};

/* What a stack knows about the stacks of other members; see wire/compat.h. */
struct neap_compat {
  uint16_t sent[NEAP_ROLES];            /* Protocol ids from neap_compat_set_protocol(), or 0. */
  bool joins_jgroups;                   /* The transport names a version of JGroups. */
  struct neap_rate_limit warning_limit; /* For senders outside the view. */
  struct neap_rate_limit version_limit; /* For Neap members of other protocol versions. */
  /* Why this member must not found a group: a JGroups member of the cluster was heard whose
   * version, discovery protocol or address type does not fit. Empty if none was. */
  char founding_error[NEAP_EVENT_TEXT];
  uint64_t founding_error_at; /* When such a member was last heard. */
  /* The stack_difference of the last Neap member with other layers that was heard, and when that
   * was. Empty if there was none. It outlasts the peer. */
  char stack_difference[NEAP_EVENT_TEXT];
  uint64_t stack_difference_at;
  struct neap_rate_limit stack_limit; /* For warnings about such members. */
};

/* A stack's supply of the objects that it allocates for each message or event. */
struct neap_pools {
  struct neap_slab *body_slab; /* Owned; the buffer that new message bodies are copied into. */
  struct neap_msg_pool *msgs;  /* Borrowed from the world. */
  struct neap_item *items;     /* Free list of mailbox items. */
  struct neap_event *events;   /* Free list of events. */
  /* The number of objects of each type that are in use, to detect leaks. */
  uint32_t msgs_in_use, items_in_use, events_in_use, completions_in_use;
};

/* What the transport tells the other layers about itself. Only the transport sets these fields. */
struct neap_transport_info {
  uint64_t rx_buffer; /* Socket receive buffer in bytes; 0 if unknown. */
  /* Current size limit of a packet, and the largest body that fits such a packet together with the
   * headers of the built-in layers. Both change with the path MTU. */
  uint32_t packet_size, packet_body;
  uint64_t heard_at;      /* When another member's packet last arrived. */
  uint64_t overflowed_at; /* When the socket's receive buffer was last found to be full, or 0. */
  uint64_t answer_due_at; /* When the hosts that a joiner has reached should have answered. */
  bool over_tcp;          /* The transport uses TCP, which has its own congestion control. */
  /* With TCP, the total size of its send queues, without the application's unreliable messages.
   * Borrowed. */
  const uint64_t *queued_bytes;
  bool fan_out;      /* The transport has no IP multicast, and sends to each member in turn. */
  bool is_tentative; /* The local address cannot be used yet; see struct neap_port. */
  /* The transport delivers this member's own multicasts, because no layer provides mcast_reliable.
   * The core sets this. */
  bool loopback;
};

struct neap_stack {
  struct neap_link link;  /* Link in world->stacks. */
  struct neap_link ready; /* Link in world->ready while the stack is waiting to run. */
  struct neap_world *world;
  struct neap_stack_owner *owner; /* Borrowed; NULL once the stack is closed. */
  struct neap_random random;      /* Seeded from the world's generator when the stack opens. */
  struct neap_layer *layers[NEAP_LAYERS_MAX];
  uint32_t count; /* Number of layers. */
  /* Owned list of closed layers that were removed at run time. They stay allocated while a queued
   * event or a tracker may point to them. */
  struct neap_layer *removed;
  char cluster[NEAP_NAME_MAX];
  struct neap_peer *self;
  struct neap_peers *peers;
  struct neap_registry registry;
  struct neap_mailbox top; /* Batches and events on their way from the top layer to the channel. */
  /* Layer i has its up_box at index 2i and its down_box at index 2i + 1. */
  struct neap_mailbox boxes[2 * NEAP_LAYERS_MAX];
  struct neap_view *view; /* Owned; the latest view that passed the top layer, or NULL. */

  struct neap_gate gate;
  struct neap_pools pools;
  struct neap_transport_info transport;

  /* Queue of pending notifications. Each tells a layer that the application has processed messages
   * which the layer passed up; see core/receipt.h. */
  struct neap_completion *completions, *completions_last;
  uint32_t abandoned_receipts; /* See neap_receipts_abandon(). */

  uint32_t end_turn_mask; /* One bit for each layer that has an end_turn callback. */
  uint64_t nonempty_mask; /* One bit for each non-empty mailbox in `boxes`. */
  uint32_t pending;       /* Total number of items in all mailboxes. */
  /* True if the queued work includes more than periodic activity such as heartbeats. The simulator
   * uses this distinction to decide when a group is idle; see core/world.h. */
  bool foreground;
  /* Set by neap_stack_pause(). A paused stack processes no messages or events and fires no
   * timers. */
  bool paused;
  bool is_departing;         /* See neap_is_departing(). */
  struct neap_timer *parked; /* Timers that expired during the pause, newest first. */
  bool in_turn;              /* neap_stack_turn() is executing. */
  bool has_sweep_call;       /* A layer may have a call waiting; see neap_layer_after_sweep(). */
  bool in_sweep_call;        /* Such a call is executing, so the layers may be changed. */
  /* neap_stack_close() was called. If the stack was running its layers at the time, the close is
   * deferred until it stops. */
  bool closing;
  bool closed;
  /* The stack is stopped at a breakpoint. Processing will resume at the position saved in
   * `sweep`. */
  bool suspended;
  /* The stack is resuming from a breakpoint. The next batch or event is the one that caused the
   * stop, so it is not tested against the breakpoints again. */
  bool resuming;
  struct neap_sweep sweep;
  struct neap_delayed_msg *delayed; /* Messages that the user delayed at a breakpoint. */

  uint64_t arrivals; /* The highest neap_peer.arrival so far. */
  bool collect_due;  /* Free departed peers once the stack has processed its queued work. */
  /* Number of messages dropped for having the header of a protocol that this stack lacks. */
  uint64_t strays;
  struct neap_compat compat;
  uint64_t malformed_due; /* The time of the next neap_log_malformed(). */
  uint64_t turns;
  uint64_t rx_space; /* Free bytes in the application's receive queues, set by the channel. */
  /* Largest body that the application may send: that of the highest layer whose class declares one,
   * or else what the transport has set in `open`. */
  uint64_t max_body;
  struct neap_sealer *sealer; /* Borrowed; NULL unless the stack encrypts its packets. */

  /* Borrowed; the parameter changes being checked while `validate` callbacks run. */
  const struct neap_set *validating;
  /* The group-wide parameter change that this member has voted for in a two-phase commit
   * (borrowed), or NULL. Until the outcome is known, the layers' requirements are checked as if
   * this change had been applied, so that another change cannot make it invalid. */
  const struct neap_set *prepared;
  /* Owned; NULL unless a trial is running (config/reconfig.h). The values that its end restores. */
  struct neap_set *before_trial;
  uint32_t holders; /* References, other than messages, that keep a closed stack allocated. */
  void *host;       /* The simulated host that the stack runs on; NULL on a real network. */
  const struct neap_clock *clock; /* Borrowed; NULL unless that host's clock drifts. */
  struct {
    bool required;         /* See neap_require_names(). */
    bool keeps_unresolved; /* unicast queues messages to unknown names, so they stay reliable. */
    uint64_t next_lookup;
    uint64_t scope; /* Identifies the installation in which the names are unique; 0 if unknown. */
  } names;

  /* The first rule of core/layer.h that a layer has broken while world->checking was set. `check`
   * reports and clears it. */
  struct {
    char layer[NEAP_NAME_MAX];
    char *text; /* Owned; NULL if there is none. */
  } broken_rule;
  /* If set, runs instead of neap_stack_check_invariants() at the end of a turn. */
  void (*check)(const struct neap_stack *stack);
};

/* Returns the time on the member's clock; see neap_now(). */
static inline uint64_t neap_stack_now(const struct neap_stack *stack)
{
  return stack->clock ? neap_clock_read(stack->clock, stack->world->now) : stack->world->now;
}

/* Creates a stack for the member `name` of `cluster`, with a new random address, and opens its
 * layers from bottom to top. `spec` must have passed neap_stack_check(). If a layer fails to open,
 * closes the stack and returns NULL with a message in `err`. */
struct neap_stack *neap_stack_open(struct neap_world *world, const struct neap_stack_spec *spec,
  struct neap_stack_owner *owner, const char *cluster, const char *name, struct neap_error *err);

/* Closes the layers from top to bottom, discards queued batches and events, and calls the owner's
 * `closed` callback. The stack is freed unless messages or other references (`holders`) remain. If
 * called from within neap_stack_turn(), the close is deferred until the end of that function. */
void neap_stack_close(struct neap_stack *stack);

/* Lets the layers process a bounded number of queued batches and events; this is called a turn.
 * After a breakpoint, continues the interrupted turn. Returns true if work remains. After a false
 * result, the stack may have been closed and freed. */
bool neap_stack_turn(struct neap_stack *stack);

/* Freeze and unfreeze a stack, as SIGSTOP and SIGCONT do to a process. Timers that expire in
 * between fire after neap_stack_resume(). */
void neap_stack_pause(struct neap_stack *stack);
void neap_stack_resume(struct neap_stack *stack);

/* Schedules the stack to process its queued messages and events. Does nothing if the stack is
 * already scheduled, running, paused or closed. */
void neap_stack_ready(struct neap_stack *stack);

/* Queues a message from the application for the top layer, and schedules the stack to run. Takes
 * ownership of m. */
void neap_stack_down_msg(struct neap_stack *stack, struct neap_msg *m);

/* Queues a copy of `event` for the top layer. The copy takes over the event's references to peers,
 * views and other objects. */
void neap_stack_event_down(struct neap_stack *stack, struct neap_event *event);

/* Like neap_ask_down(), for the stack's owner: the top layer is asked first. */
bool neap_stack_ask_down(struct neap_stack *stack, struct neap_event *query);

/* Returns the oldest open stack of the member with this name, or NULL. A member can have several
 * stacks; to get the next one, pass the previous result as `after` instead of NULL. */
NEAP_EXPORT struct neap_stack *neap_stack_find(
  const struct neap_world *world, const struct neap_stack *after, const char *member);

/* Returns the layer with the given instance name, or NULL. */
struct neap_layer *neap_stack_layer(const struct neap_stack *stack, const char *name);

/* Frees a closed stack that has no messages and no other references (`holders`) left. */
void neap_stack_destroy(struct neap_stack *stack);

/* Asserts the invariants of every layer, of the engine and of the stack's owner (the channel). */
void neap_stack_check_invariants(const struct neap_stack *stack);

/* ---- Engine internals; not for use by layers ---- */

/* Delivers the notifications queued in stack->completions. Each is an event that tells a layer that
 * the application has finished with messages passed up by that layer. */
void neap_completions_notify(struct neap_stack *stack);

/* Like neap_pass_up() or neap_pass_down(), for messages that have left the layer's custody. */
void neap_pass_released(struct neap_layer *layer, struct neap_batch *batch, bool up);

/* Queues an event for the neighbour of `layer` at once. At the bottom of the stack, an unanswered
 * query is returned to the layer that sent it, and any other event is discarded. */
void neap_event_forward_now(struct neap_layer *layer, struct neap_event *event, bool up);

/* Allocates a layer with its parameters set. `spec` must be valid. The layer has no position or
 * header slots yet. */
struct neap_layer *neap_layer_new(struct neap_stack *stack, const struct neap_layer_spec *spec);

/* Calls the layer's `open` handler. Returns 0, or a negative code with a message in `err`. */
int neap_layer_open(struct neap_layer *layer, struct neap_error *err);

/* Tells a layer and its stack that the parameter `attr` has a new value. */
void neap_layer_on_change(struct neap_layer *layer, const struct neap_attr *attr);

/* Undoes the effect of a layer, which is being removed, on stack->max_body. */
void neap_layer_restore_max_body(struct neap_layer *layer);

/* Frees a layer that is not open. */
void neap_layer_free(struct neap_layer *layer);

/* Sets the layer's hdr_mask and header offsets from layer->slots. */
void neap_layer_bind_headers(struct neap_layer *layer);

/* Makes `layers` the stack's list of layers, and updates everything that depends on positions. Each
 * layer keeps the contents of its mailboxes. Those of a layer that is left out must be empty. */
void neap_stack_arrange(struct neap_stack *stack, struct neap_layer *const *layers, uint32_t count);

/* Frees the layers in stack->removed that have no trackers. All mailboxes must be empty. */
void neap_stack_free_removed(struct neap_stack *stack);

/* Frees one closed layer's state for all peers, and lifts its send limits. */
void neap_peers_remove_layer(struct neap_layer *layer);

/* Returns the mailbox for upward traffic of the next layer above. For the top layer, returns the
 * mailbox of the stack's owner, normally the channel. */
struct neap_mailbox *neap_mailbox_above(const struct neap_layer *layer);

/* Moves all items of the mailbox `from` to the end of `to`. */
void neap_mailbox_move(
  struct neap_stack *stack, struct neap_mailbox *from, struct neap_mailbox *to);

/* Allocates the stack's peer table. */
void neap_peers_open(struct neap_stack *stack);

/* Frees the layers' state for former members, and for non-members not seen for NONMEMBER_TIMEOUT.
 * Also frees each such peer if nothing refers to it any more. */
void neap_peers_collect(struct neap_stack *stack);

/* Schedules neap_peers_collect(), which visits every peer, unless none can have expired. */
void neap_peers_collect_if_expired(struct neap_stack *stack);

/* Frees the layer state of all peers, calling `peer_gone` for each. */
void neap_peers_close(struct neap_stack *stack);

/* Frees all peers and the peer table. */
void neap_peers_free(struct neap_stack *stack);

/* Moves a non-empty batch into the queue `box`, merging it with the last queued batch if possible.
 * The messages must have one sender, be all multicasts or all unicasts, and have the same OOB
 * flag. */
void neap_mailbox_push_batch(
  struct neap_stack *stack, struct neap_mailbox *box, struct neap_batch *batch);

/* Appends a copy of `event` to a mailbox. The copy takes over the references that the event
 * owns. */
void neap_mailbox_push_event(
  struct neap_stack *stack, struct neap_mailbox *box, const struct neap_event *event);

/* Removes and returns the first item, or NULL if the mailbox is empty. The caller owns the item. */
struct neap_item *neap_mailbox_pop(struct neap_stack *stack, struct neap_mailbox *box);

/* Returns a mailbox item to the pool. Its messages or event references must already be disposed
 * of. */
void neap_item_free(struct neap_stack *stack, struct neap_item *item);

#endif
