/* The interface through which debugging tools observe the engine.
 *
 * The core calls tracing, breakpoints and packet capture only through the optional observer of a
 * world, so it can be linked without them. debug/observer.c is the implementation. On the data
 * path the observer is called only while world->trace or world->breakpoints is set, or a member has
 * a packet buffer; such a world must have an observer. */

#ifndef NEAP_CORE_OBSERVER_H
#define NEAP_CORE_OBSERVER_H

#include <stdbool.h>

struct neap_batch;
struct neap_item;
struct neap_layer;
struct neap_mailbox;
struct neap_msg;
struct neap_stack;
struct neap_world;

/* Callbacks through which tracing and breakpoints observe the stacks. All callbacks are required,
 * and their arguments are borrowed. A NULL `layer` stands for the channel above the top layer. */
struct neap_observer {
  /* Returns true if a breakpoint must suspend the stack before `layer` handles the next batch or
   * event in its mailbox `box`. Called only while breakpoints are in use. */
  bool (*should_break)(
    struct neap_stack *stack, struct neap_layer *layer, struct neap_mailbox *box, bool up);
  /* Called, if tracing is on, before `layer` handles the batch or event in `item`. */
  void (*item)(struct neap_stack *stack, const struct neap_layer *layer,
    const struct neap_item *item, bool up);
  /* Called, if tracing is on, when `layer` passes on a batch, which is not empty. */
  void (*output)(const struct neap_layer *layer, const struct neap_batch *batch, bool up);
  /* Called, if tracing or the packet buffer is on, when `layer` drops `m` with neap_drop_msg(). */
  void (*dropped)(const struct neap_layer *layer, struct neap_msg *m);
  /* Called, if the packet buffer is on, when a batch reaches the channel. */
  void (*delivered)(const struct neap_batch *batch);
  /* Called, if tracing is on, before a timer of `layer` fires. */
  void (*timer)(struct neap_world *world, const struct neap_layer *layer);
  /* Called just before a layer is removed from a running stack. */
  void (*layer_removing)(struct neap_layer *layer);
  /* Called just before a stack closes. The observer must release its references to the stack. */
  void (*stack_closing)(struct neap_stack *stack);
  /* All stacks are closed and the world is about to be freed. */
  void (*world_closing)(struct neap_world *world);
  /* An assertion failed. The observer may print context to stderr. */
  void (*assertion_failed)(const struct neap_world *world);
};

/* NEAP_TRACED is true while tracing is on. NEAP_OBSERVED is true while tracing or breakpoints are
 * on. Benchmarks define NEAP_UNTRACED to compile both checks out and so measure their cost. */
#ifdef NEAP_UNTRACED
#define NEAP_TRACED(world) false
#define NEAP_OBSERVED(world) false
#else
#define NEAP_TRACED(world) __builtin_expect((world)->trace != NULL, false)
#define NEAP_OBSERVED(world)                                                                       \
  __builtin_expect(((uintptr_t)(world)->trace | (uintptr_t)(world)->breakpoints) != 0, false)
#endif

/* True while the member of an open stack has a packet buffer. Benchmarks define NEAP_UNBUFFERED to
 * compile the check out. */
#ifdef NEAP_UNBUFFERED
#define NEAP_BUFFERED(stack) false
#else
#define NEAP_BUFFERED(stack) __builtin_expect((stack)->owner->packet_buffer != NULL, false)
#endif

#endif
