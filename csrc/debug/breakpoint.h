/* Breakpoints for the simulator (sim:stop_when in Lua).
 *
 * The simulator runs one member's stack at a time. In each such "turn", the layers process the
 * message batches and events that are queued in their mailboxes.
 *
 * When a breakpoint hits, virtual time halts for all members. The exact point depends on the cause:
 *
 *     batch or event     in the middle of a turn, while the item is still in the layer's mailbox
 *     timer              before the timer fires
 *     packet, drop,      after the step in which it occurred
 *     counter, violation
 *
 * Halting and resuming does not change a run. Modifying the held messages (see below) does, and is
 * recorded like any other input.
 *
 * A run can also halt at a position, which is a pair (steps, items). `steps` counts the completed
 * turns, packet arrivals, timers and deliveries to the application. `items` is the 1-based index of
 * the next mailbox item in the current turn, 0 between turns, or NEAP_BEFORE_TIMER if a timer is
 * about to fire. A replay passes through the same positions as the original run. */

#ifndef NEAP_DEBUG_BREAKPOINT_H
#define NEAP_DEBUG_BREAKPOINT_H

#include "debug/trace.h"

enum { NEAP_BREAKPOINTS_MAX = 64, NEAP_HALT_REASON_SIZE = 320 };
enum { NEAP_BEFORE_TIMER = UINT32_MAX };

enum neap_breakpoint_kind { NEAP_BREAK_ON_TRACE, NEAP_BREAK_ON_COUNTER, NEAP_BREAK_ON_VIOLATION };
/* Selects whether a counter breakpoint hits on every change or when the value crosses `limit`. */
enum neap_breakpoint_test { NEAP_BREAK_IF_CHANGED, NEAP_BREAK_IF_ABOVE, NEAP_BREAK_IF_BELOW };

struct neap_breakpoint {
  uint32_t id;
  uint8_t kind;      /* enum neap_breakpoint_kind */
  uint8_t test;      /* enum neap_breakpoint_test */
  int condition_ref; /* Lua reference to the user's condition function; 0 if there is none. */
  /* Selects where to halt. Owned. A breakpoint on a counter uses only the member and layer. */
  struct neap_filter filter;
  /* Owned name of the watched attribute. Without one, the condition decides after each step. */
  char *counter;
  /* The watched attribute and its layer, once found. Borrowed; reset when any layer closes. */
  const struct neap_layer *layer;
  const struct neap_attr *attr;
  double limit; /* Threshold for NEAP_BREAK_IF_ABOVE and NEAP_BREAK_IF_BELOW. */
  /* Value of the watched layer attribute after the previous simulation step. It is compared with
   * the current value to detect a change or a crossing of `limit`. */
  double previous;
  uint64_t hits, times; /* The breakpoint is disabled once `hits` reaches `times`. */
};

/* Evaluates the user-defined condition of a breakpoint whose filter matched. Returns true to halt.
 * May run while a stack is processing messages, and must not change the simulation. `item` is NULL
 * for timers, packets and drops. May write up to NEAP_HALT_REASON_SIZE bytes to `reason`. */
typedef bool neap_breakpoint_condition(struct neap_world *world, const struct neap_breakpoint *bp,
  const struct neap_trace_entry *entry, const struct neap_item *item, char *reason);

/* Describes where and why the simulation is halted. */
struct neap_halt {
  bool active;
  /* True if the simulation halted while `stack` was processing its queued input. On resuming, the
   * stack continues with the first batch or event in the queue `mailbox`. */
  bool mid_turn;
  bool pending; /* A breakpoint was hit; the simulation halts when the current step ends. */
  /* Id of the breakpoint that halted the simulation. It is 0 if the simulation halted because it
   * had run a requested number of steps. */
  uint32_t breakpoint_id;
  uint32_t msg_index; /* 1-based index of the matching message in its batch, or 0. */
  /* The protocol stack in which the simulation halted, or NULL. Borrowed; cleared when it
   * closes. */
  struct neap_stack *stack;
  struct neap_layer *layer; /* The layer that is about to run; NULL for the application. */
  struct neap_mailbox *mailbox;
  bool up;
  uint64_t timer; /* Id of the timer that is about to fire, or 0. */
  struct neap_trace_entry entry;
  char reason[NEAP_HALT_REASON_SIZE];
};

struct neap_breakpoints {
  uint32_t count, last_id;
  uint32_t trace_count; /* Entries of the kind NEAP_BREAK_ON_TRACE. */
  bool armed;           /* True during neap_sim_run(). Breakpoints are ignored at other times. */
  /* Id of the timer before which the simulation last halted. Breakpoints ignore this timer, so that
   * it can fire when the simulation resumes. */
  uint64_t resumed_timer;
  uint64_t steps; /* Halt after this many scheduler steps; UINT64_MAX for no limit. */
  /* Allows halting in the middle of a scheduler step. With a value n > 0, the simulation completes
   * `steps` steps and halts before the nth batch or event of the next step. With the value
   * NEAP_BEFORE_TIMER, it halts before the next step fires its timer. With 0, it halts between
   * steps. */
  uint32_t items;
  /* Number of violations (of FIFO order, for example) that checker layers had reported when
   * breakpoints were last evaluated. An increase triggers a NEAP_BREAK_ON_VIOLATION breakpoint. */
  uint64_t violations_seen;
  neap_breakpoint_condition *condition;
  struct neap_halt halt;
  struct neap_breakpoint entries[NEAP_BREAKPOINTS_MAX];
};

/* Returns the breakpoint state of a world, creating it on first use. */
struct neap_breakpoints *neap_breakpoints_of(struct neap_world *world);
/* Frees all breakpoints of a world. */
void neap_breakpoints_free(struct neap_world *world);

/* Returns a breakpoint, or NULL. The pointer is valid until a breakpoint is cleared. */
NEAP_EXPORT struct neap_breakpoint *neap_breakpoint_find(
  const struct neap_world *world, uint32_t id);
/* Adds a copy of `bp`, takes ownership of its filter and counter name, and returns its id, which is
 * a new one unless `bp` has one. Returns 0, leaving ownership with the caller, if
 * NEAP_BREAKPOINTS_MAX breakpoints exist. */
uint32_t neap_breakpoint_add(struct neap_world *world, struct neap_breakpoint *bp);
/* Removes and frees a breakpoint. Returns false if the id is unknown. */
bool neap_breakpoint_clear(struct neap_world *world, uint32_t id);

/* ---- Hooks for the engine and the simulator; world->breakpoints must not be NULL ---- */

/* Returns true if the simulation must halt before `layer` (NULL: the application) receives the
 * first batch or event in `mailbox`. */
bool neap_breakpoints_before_item(
  struct neap_stack *stack, struct neap_layer *layer, struct neap_mailbox *mailbox, bool up);
/* Returns true if the simulation must halt before `timer` fires. */
bool neap_breakpoints_before_timer(struct neap_world *world, const struct neap_timer *timer);
/* Tests a packet or a dropped message against the breakpoints. On a match, the simulation halts
 * after the current scheduler step. */
void neap_breakpoints_on_trace(struct neap_world *world, const struct neap_trace_point *point,
  const struct neap_trace_entry *entry);
/* Called after each scheduler step. Evaluates the breakpoints that watch a counter or wait for a
 * violated delivery guarantee. Returns true, to halt the simulation, if one of them triggers or if
 * a packet or dropped message hit a breakpoint during the step. */
bool neap_breakpoints_after_step(struct neap_world *world);
/* Called between scheduler steps. Returns true if the simulation must halt because it has run the
 * number of steps requested in struct neap_sim_run. */
bool neap_breakpoints_at_position(struct neap_world *world);
/* Called when a stack closes. If the simulation is halted in that stack, clears the pointers to it
 * in struct neap_halt. */
void neap_breakpoints_on_stack_close(struct neap_stack *stack);

/* ---- Held messages ----
 *
 * While the simulation is halted before a batch, that batch is "held" and can be modified.
 * `index` selects a message in it, starting at 1. A message that is shared, for example with a
 * retransmission window, is cloned before it is edited.
 *
 * The functions that modify the batch return 0, or a negative code with a message in `reason`. */

/* Returns the message batch (borrowed) at which the simulation is halted, or NULL if none. */
struct neap_batch *neap_held(const struct neap_world *world);

/* A new value for a header field. */
struct neap_held_field {
  const char *header, *field;
  const char *text; /* A type name, member name or address; NULL to use `number`. */
  double number;
  struct neap_slice encoded; /* The same value for a field of the type `value`. Borrowed. */
};

/* Removes and frees message `index` (1-based) of the batch at which the simulation is halted.
 * Returns 0, or NEAP_REFUSED with an explanation in `reason` if there is no such message. */
int neap_held_drop(struct neap_world *world, uint32_t index, char *reason, size_t size);
/* Duplicates message `index` (1-based) of the batch at which the simulation is halted. The copy
 * directly follows the original. Returns 0, or NEAP_REFUSED with an explanation in `reason` if
 * there is no such message. */
int neap_held_duplicate(struct neap_world *world, uint32_t index, char *reason, size_t size);
/* Removes message `index` (1-based) from the batch at which the simulation is halted, and queues it
 * for the same layer again after `delay` ns. If there is no such message, returns NEAP_REFUSED with
 * an explanation in `reason`. */
int neap_held_delay(
  struct neap_world *world, uint32_t index, uint64_t delay, char *reason, size_t size);
/* Replaces a message's payload with a copy of `bytes`. `index` (1-based) selects the message in the
 * batch at which the simulation is halted. Returns 0, or NEAP_REFUSED with an explanation in
 * `reason` if there is no such message. */
int neap_held_body(struct neap_world *world, uint32_t index, const void *bytes, uint32_t len,
  char *reason, size_t size);
/* Sets a numeric, address or `value` field in message `index` of the batch at which the simulation
 * is halted. Returns 0, or a negative code with a message in `reason`. */
int neap_held_edit(struct neap_world *world, uint32_t index, const struct neap_held_field *field,
  char *reason, size_t size);

/* Called before a layer is removed from its stack. Ends the delay of the messages that wait for
 * it, and clears the pointer to it in struct neap_halt. */
void neap_breakpoints_on_layer_removing(struct neap_layer *layer);

/* Called when a stack closes. Frees the messages that the user delayed at a breakpoint and that are
 * still waiting, and stops their timers. */
void neap_held_free_delayed(struct neap_stack *stack);

#endif
