/* stop: time stands still when something happens.
 *
 * A stop is a filter (debug/trace_filter.h), a counter of a layer, or a checker's complaint.  Virtual time
 * stops for all members; only the simulator looks at stops.
 *
 *      [batch]   [batch]        a move: before it happens, the batch still in the mailbox, in the
 *         \         ^           middle of a turn, which goes on from there as if nothing had been
 *          layer    |
 *         <stop>  [held]        a timer: before it fires
 *                               a packet, a counter, a complaint: after the turn, packet or timer
 *
 * Stopping only looks: the run stays the same.  What lies in the mailbox can be changed before time
 * goes on (debug/breakpoint.h), and that is an input as any other.
 *
 * Places are counted: `steps` turns, packets, timers and visits of the application are done with,
 * and, inside a turn, time stands before its item number `items`, from 1 (0: between turns;
 * NEAP_BEFORE_TIMER: where a timer is about to fire).  The same run comes by the same places. */

#ifndef NEAP_DEBUG_BREAKPOINT_H
#define NEAP_DEBUG_BREAKPOINT_H

#include "debug/trace.h"

enum { NEAP_BREAKPOINTS_MAX = 64, NEAP_HALT_REASON_SIZE = 320 };
#define NEAP_BEFORE_TIMER UINT32_MAX

enum neap_breakpoint_kind { NEAP_BREAK_ON_TRACE, NEAP_BREAK_ON_COUNTER, NEAP_BREAK_ON_VIOLATION };
enum neap_breakpoint_test { NEAP_CHANGES, NEAP_ABOVE, NEAP_BELOW };

struct neap_breakpoint {
  uint32_t id;
  uint8_t kind;              /* enum neap_breakpoint_kind */
  uint8_t test;              /* enum neap_breakpoint_test */
  int condition_ref;         /* not 0: the host is asked too, see neap_breakpoint_condition */
  struct neap_filter filter; /* of moves; of counters its member and layer */
  char *counter;
  double limit, previous; /* before: what it was when we looked last */
  uint64_t hits, times;   /* it ends with so many hits */
};

/* Somebody's own condition, in the middle of a turn: stop here?  It only looks.  `item` NULL: a
 * timer or a packet.  `why` has room for NEAP_HALT_REASON_SIZE bytes. */
typedef bool neap_breakpoint_condition(struct neap_world *world, const struct neap_breakpoint *stop,
  const struct neap_trace_entry *row, const struct neap_item *item, char *why);

/* Where time stands.  Inside a turn the item is the first in its mailbox. */
struct neap_halt {
  bool active;
  bool mid_turn;            /* the turn of `stack` was stopped in the middle */
  bool pending;             /* by a packet: it stops when that is done with */
  uint32_t breakpoint_id;   /* 0: none, it was a place */
  uint32_t msg_index;       /* of the message that fits, in its batch, from 1; 0: none */
  struct neap_stack *stack; /* NULL when it is gone */
  struct neap_layer *layer; /* whose mailbox; NULL: the application's */
  struct neap_mailbox *box;
  bool up;
  uint64_t timer; /* its id, where one is about to fire */
  struct neap_trace_entry entry;
  char reason[NEAP_HALT_REASON_SIZE];
};

struct neap_breakpoints {
  uint32_t count, last_id;
  bool armed;             /* the world runs, so it may stop */
  uint64_t resumed_timer; /* id of the timer that it stopped at and that fires now */
  uint64_t steps;         /* the place to stop at; UINT64_MAX: none */
  uint32_t items;
  uint64_t violations_seen; /* that were seen */
  neap_breakpoint_condition *condition;
  struct neap_halt halt;
  struct neap_breakpoint entries[NEAP_BREAKPOINTS_MAX];
};

/* Those of a world, made if need be. */
struct neap_breakpoints *neap_breakpoints_of(struct neap_world *world);
void neap_breakpoints_free(struct neap_world *world);

/* The one with this id, or NULL. */
struct neap_breakpoint *neap_breakpoint_find(const struct neap_world *world, uint32_t id);
/* Takes over filter and counter; the id, or 0 when there are too many. */
uint32_t neap_breakpoint_add(struct neap_world *world, struct neap_breakpoint *stop);
bool neap_breakpoint_clear(struct neap_world *world, uint32_t id);

/* ---- for the engine and the simulator ---- */

/* An item is about to go into `layer` (NULL: the application): does time stop before it? */
bool neap_breakpoints_before_item(
  struct neap_stack *stack, struct neap_layer *layer, struct neap_mailbox *box, bool up);
/* A timer is about to fire. */
bool neap_breakpoints_before_timer(struct neap_world *world, const struct neap_timer *timer);
/* A packet was sent, arrived or was lost. */
void neap_breakpoints_on_trace(struct neap_world *world, const struct neap_trace_point *moving,
  const struct neap_trace_entry *row);
/* A turn, a packet or a timer is done with: does time stop now? */
bool neap_breakpoints_after_step(struct neap_world *world);
/* Is this the place? */
bool neap_breakpoints_at_position(struct neap_world *world);
/* The stack goes away. */
void neap_breakpoints_on_stack_close(struct neap_stack *stack);

/* held: what lies in a mailbox where time stands (debug/breakpoint.h), to be looked at and changed.
 *
 *     layer above          1 #4  2 #5  3 #6      drop 2        1 #4  2 #6
 *        [held]            - - - - - - - - -     delay 2       #5 comes back later, alone
 *     layer below                                duplicate 2   1 #4  2 #5  3 #5  4 #6
 *                                                edit 2        its body, or a field of a header
 *
 * Messages are counted from 1.  One that somebody else holds as well (a window) is cloned before it
 * is changed, so that only what lies here is another.  All return 0, or negative and `why`. */

/* The batch that is held; NULL when none is. */
struct neap_batch *neap_held(const struct neap_world *world);
/* One of its messages; NULL. */
struct neap_msg *neap_held_at(const struct neap_world *world, uint32_t place);

/* A new value for a field of one of its headers. */
struct neap_held_field {
  const char *header, *field;
  const char *text; /* a word of a type, a member; NULL: `number` */
  double number;
};

int neap_held_drop(struct neap_world *world, uint32_t place, char *why, size_t size);
int neap_held_duplicate(struct neap_world *world, uint32_t place, char *why, size_t size);
int neap_held_delay(
  struct neap_world *world, uint32_t place, uint64_t time, char *why, size_t size);
int neap_held_body(struct neap_world *world, uint32_t place, const void *bytes, uint32_t len,
  char *why, size_t size);
int neap_held_edit(struct neap_world *world, uint32_t place, const struct neap_held_field *field,
  char *why, size_t size);

/* The stack goes away, and with it what was to come back. */
void neap_held_free_delayed(struct neap_stack *stack);

#endif
