/* The search of search.h. It sees only ids, and asks the graph what a member does with an input.
 *
 * A state is a row of words: the node of each member, the monitor, and what has been used of the
 * bounds. A node is a member's local state, inbox and outbox. Far fewer nodes than states exist, so
 * what a step does to a node is computed once, as an "edge" or an "arrival".
 *
 * An inbox is sorted by id if messages may be reordered, and otherwise by sender and then by age.
 * If they may be duplicated too, it is a set, from which a delivery removes nothing. A loss is not
 * a step, because a message need never be delivered.
 *
 * An outbox keeps a member's messages to itself in order. Like the engine when it waits for the
 * disk, it also keeps back the messages to others from the same step and from later ones.
 *
 * Invariant: an outbox is empty, or starts with a message of the member to itself. */

#include "explore/search.h"

#include "base/alloc.h"
#include "base/array.h"
#include "base/assert.h"

#include <stdlib.h>
#include <string.h>

enum { MEMBERS_MAX = NEAP_GRAPH_MEMBERS_MAX, BOUND_BITS = 8 };
enum { EMPTY = NEAP_INTERN_FIRST }; /* The id of the empty list. */
enum { NO_BOUND = NEAP_BOUNDS };
enum { FIRE = NEAP_INPUT_FIRE * NEAP_INPUT_KIND, RESTART = NEAP_INPUT_RESTART * NEAP_INPUT_KIND };

/* Only the nodes of the graph's members are part of the key. */
struct state {
  uint32_t monitor;
  uint32_t used; /* BOUND_BITS for each bound that is a count. */
  uint32_t nodes[MEMBERS_MAX];
};

struct node {
  uint32_t local, inbox, outbox;
};

/* The value of a node. It has one list in `replies` for each of the graph's members. */
struct options {
  uint32_t inputs;    /* A list of pairs of an input and its moves. 0 until it is computed. */
  uint32_t replies[]; /* What the eager steps of the node send. */
};

/* The value of an edge, with one list in `output` for each of the graph's members. */
struct edge {
  uint32_t node;
  uint32_t output[];
};

/* The value of an entry in `continuations`. */
struct continuation {
  uint32_t root, parent, below; /* The state whose test has reached it, the way, and the stack. */
  uint32_t may_answer;
};

struct list {
  uint32_t count, items[2 * NEAP_SEARCH_MESSAGES_MAX + 4];
};

/* Is called for each successor of a state. `next` is NULL for one that is out of bounds. */
typedef void visitor(struct neap_search *s, const struct state *next, struct neap_search_step step);

static uint32_t sender(uint32_t input)
{
  return input % NEAP_INPUT_TO;
}

static uint32_t receiver(uint32_t input)
{
  return input % NEAP_INPUT_KIND / NEAP_INPUT_TO;
}

static uint32_t kind_of(uint32_t input)
{
  return input % NEAP_INPUT_NUMBER / NEAP_INPUT_KIND;
}

static bool is_own(uint32_t input)
{
  return kind_of(input) == NEAP_INPUT_MESSAGE && sender(input) == receiver(input);
}

static bool has_sets(const struct neap_search *s)
{
  return s->graph->duplicate && s->graph->reorder;
}

static bool is_narrow(const struct neap_search *s)
{
  return s->bounds[NEAP_BOUND_WIDTH] == 0;
}

/* ---- Lists and nodes ---- */

static void load_list(const struct neap_search *s, uint32_t id, struct list *list)
{
  list->count = neap_intern_length(&s->lists, id);
  memcpy(list->items, neap_intern_key(&s->lists, id), list->count * sizeof *list->items);
}

static uint32_t save_list(struct neap_search *s, const struct list *list)
{
  return neap_intern_add(&s->lists, list->items, list->count);
}

static uint32_t list_item(const struct neap_search *s, uint32_t id, uint32_t index)
{
  return neap_intern_key(&s->lists, id)[index];
}

static bool contains(const struct list *list, uint32_t message)
{
  for (uint32_t i = 0; i < list->count; i++)
    if (list->items[i] == message) return true;
  return false;
}

static void insert(struct neap_search *s, struct list *list, uint32_t index, uint32_t message)
{
  if (list->count == NEAP_SEARCH_MESSAGES_MAX) {
    s->status = NEAP_SEARCH_OVERFLOW;
    return;
  }
  for (uint32_t i = list->count++; i > index; i--) list->items[i] = list->items[i - 1];
  list->items[index] = message;
}

static void add_to_inbox(struct neap_search *s, struct list *inbox, uint32_t message)
{
  if (has_sets(s) && contains(inbox, message)) return;
  uint32_t index = inbox->count;
  for (; index > 0; index--) {
    uint32_t other = inbox->items[index - 1];
    if (s->graph->reorder ? other <= message : sender(other) <= sender(message)) break;
  }
  insert(s, inbox, index, message);
}

/* Saves a list of messages as one list for each receiver, in the order of an inbox. */
static void save_by_receiver(struct neap_search *s, const struct list *messages, uint32_t *lists)
{
  for (uint32_t member = 0; member < s->graph->members; member++) {
    struct list part;
    part.count = 0;
    for (uint32_t i = 0; i < messages->count; i++)
      if (receiver(messages->items[i]) == member) add_to_inbox(s, &part, messages->items[i]);
    lists[member] = save_list(s, &part);
  }
}

static struct node node_of(const struct neap_search *s, uint32_t id)
{
  const uint32_t *key = neap_intern_key(&s->nodes, id);
  return (struct node){key[0], key[1], key[2]};
}

static uint32_t save_node(struct neap_search *s, struct node node)
{
  return neap_intern_add(&s->nodes, (uint32_t[]){node.local, node.inbox, node.outbox}, 3);
}

static bool is_spent(struct neap_search *s, uint32_t local, uint32_t message)
{
  return s->drops_spent && neap_spent_test(&s->spent, s->graph, local, message);
}

/* Returns the node that results when a list of messages arrives at a node. */
static uint32_t receive(struct neap_search *s, uint32_t id, uint32_t messages)
{
  uint32_t arrival = neap_intern_add(&s->arrivals, (uint32_t[]){id, messages}, 2);
  uint32_t *result = neap_intern_value(&s->arrivals, arrival);
  if (*result) return *result;
  struct node node = node_of(s, id);
  struct list inbox;
  load_list(s, node.inbox, &inbox);
  for (uint32_t i = 0; i < neap_intern_length(&s->lists, messages); i++) {
    uint32_t message = list_item(s, messages, i);
    if (!is_spent(s, node.local, message)) add_to_inbox(s, &inbox, message);
  }
  node.inbox = save_list(s, &inbox);
  return *result = save_node(s, node);
}

/* Sends a list of messages to each member. Returns the set of the members that have changed. */
static uint32_t post(struct neap_search *s, struct state *state, const uint32_t *lists)
{
  uint32_t changed = 0, copy[MEMBERS_MAX] = {}; /* `lists` may point into a table that grows. */
  for (uint32_t member = 0; member < s->graph->members; member++) copy[member] = lists[member];
  for (uint32_t member = 0; member < s->graph->members; member++) {
    if (copy[member] == EMPTY) continue;
    uint32_t before = state->nodes[member];
    state->nodes[member] = receive(s, before, copy[member]);
    if (state->nodes[member] != before) changed |= 1u << member;
  }
  return changed;
}

/* ---- What a move does to a node ---- */

/* Appends either the messages of a move to the member itself, or those to the others. */
static void append_sent(struct neap_search *s, struct list *list, uint32_t move, bool own)
{
  for (uint32_t i = NEAP_MOVE_MESSAGES; i < neap_graph_count(s->graph, move); i++) {
    uint32_t message = neap_graph_item(s->graph, move, i);
    if (is_own(message) == own) insert(s, list, list->count, message);
  }
}

/* Returns the first message of a move to the member itself, or 0. */
static uint32_t first_own(const struct neap_search *s, uint32_t move)
{
  for (uint32_t i = NEAP_MOVE_MESSAGES; i < neap_graph_count(s->graph, move); i++)
    if (is_own(neap_graph_item(s->graph, move, i))) return neap_graph_item(s->graph, move, i);
  return 0;
}

/* Tests whether a step only sends, such as an answer to a query or a retransmission, and can thus
 * be repeated for as long as the local state lasts. */
static bool is_repeatable(const struct neap_search *s, struct neap_search_step step)
{
  bool is_kept = step.input == FIRE || kind_of(step.input) == NEAP_INPUT_MESSAGE;
  return has_sets(s) && is_kept && !is_own(step.input) &&
         neap_graph_item(s->graph, step.move, NEAP_MOVE_LOCAL) == step.local &&
         !neap_graph_item(s->graph, step.move, NEAP_MOVE_EVENT);
}

/* The state after such a step can do all that the state before it can, and replaces that. */
static bool is_eager(const struct neap_search *s, struct neap_search_step step)
{
  return s->sends_eagerly && is_repeatable(s, step) && !first_own(s, step.move);
}

/* Removes a message that is delivered, unless it `is_copy`, and those that can no longer arrive:
 * the spent ones, and on a link that keeps the order those that it overtakes. */
static uint32_t next_inbox(
  struct neap_search *s, uint32_t id, uint32_t local, uint32_t input, bool is_copy)
{
  struct list inbox;
  inbox.count = 0;
  bool is_ahead = kind_of(input) == NEAP_INPUT_MESSAGE && !has_sets(s);
  for (uint32_t i = 0; i < neap_intern_length(&s->lists, id); i++) {
    uint32_t message = list_item(s, id, i);
    if (is_ahead && message == input) {
      is_ahead = false;
      if (!is_copy) continue;
    }
    if (is_ahead && !s->graph->reorder && sender(message) == sender(input)) continue;
    if (!is_spent(s, local, message)) inbox.items[inbox.count++] = message;
  }
  return save_list(s, &inbox);
}

/* Adds the messages of a step to an outbox, and moves those that may leave now to `output`. */
static uint32_t next_outbox(
  struct neap_search *s, uint32_t id, struct neap_search_step step, struct list *output)
{
  struct list before, outbox;
  neap_intern_add(&s->taken, &step.move, 1);
  load_list(s, id, &before);
  outbox.count = output->count = 0;
  for (uint32_t i = is_own(step.input) ? 1 : 0; i < before.count; i++) {
    uint32_t message = before.items[i];
    if (is_own(message) && step.input == RESTART) continue;
    struct list *list = is_own(message) || outbox.count ? &outbox : output;
    list->items[list->count++] = message;
  }
  bool may_leave = is_repeatable(s, step) && !first_own(s, step.move);
  append_sent(s, &outbox, step.move, true);
  append_sent(s, outbox.count && !may_leave ? &outbox : output, step.move, false);
  return save_list(s, &outbox);
}

static const struct edge *find_edge(
  struct neap_search *s, uint32_t node_id, struct neap_search_step step, bool is_copy)
{
  uint32_t id =
    neap_intern_add(&s->edges, (uint32_t[]){node_id, step.input, step.move, is_copy}, 4);
  struct edge *edge = (struct edge *)neap_intern_value(&s->edges, id);
  if (edge->node) return edge;
  struct node node = node_of(s, node_id);
  struct list output;
  node.local = neap_graph_item(s->graph, step.move, NEAP_MOVE_LOCAL);
  if (step.input == RESTART) {
    node.inbox = EMPTY;
  } else {
    neap_graph_link(s->graph, step.local, node.local);
    node.inbox = next_inbox(s, node.inbox, node.local, step.input, is_copy);
  }
  node.outbox = next_outbox(s, node.outbox, step, &output);
  save_by_receiver(s, &output, edge->output);
  edge->node = save_node(s, node);
  return edge;
}

/* ---- The inputs of a node ---- */

/* Lists the first own message, a timer, and the messages in the inbox that may arrive next. */
static void list_inputs(const struct neap_search *s, struct node node, struct list *inputs)
{
  inputs->count = 0;
  if (node.outbox != EMPTY) inputs->items[inputs->count++] = list_item(s, node.outbox, 0);
  if (node.outbox != EMPTY && is_narrow(s)) return;
  inputs->items[inputs->count++] = FIRE;
  bool may_overtake = s->graph->reorder || s->graph->loss;
  for (uint32_t i = 0; i < neap_intern_length(&s->lists, node.inbox); i++) {
    uint32_t message = list_item(s, node.inbox, i);
    bool is_first = i == 0 || sender(list_item(s, node.inbox, i - 1)) != sender(message);
    if (is_first || (may_overtake && !contains(inputs, message)))
      inputs->items[inputs->count++] = message;
  }
}

/* Tests whether the search must take a step by itself. */
static bool is_needed(struct neap_search *s, struct node node, struct neap_search_step step)
{
  if (is_eager(s, step)) return false;
  if (neap_graph_is_idle(s->graph, step.local, step.move) && !is_own(step.input))
    return step.input != FIRE &&
           !s->graph->loss; /* With losses, the message can just as well stay. */
  if (node.outbox == EMPTY || !is_repeatable(s, step)) return true;
  struct list outbox;
  load_list(s, node.outbox, &outbox);
  if (!contains(&outbox, first_own(s, step.move))) return true;
  s->has_skipped_repeat = true; /* The outbox would grow forever. */
  return false;
}

static void add_to_trace(struct neap_search *s, struct neap_search_step step)
{
  NEAP_ARRAY_RESERVE(s->trace, s->trace_capacity, s->trace_length + 1);
  s->trace[s->trace_length++] = step;
}

/* While the search `is_tracing`, this also adds the node's eager steps to the trace. */
static const struct options *find_options(struct neap_search *s, uint32_t member, uint32_t id)
{
  struct options *options = (struct options *)neap_intern_value(&s->nodes, id);
  if (options->inputs && !s->is_tracing) return options;
  struct node node = node_of(s, id);
  struct list inputs, pairs, replies;
  list_inputs(s, node, &inputs);
  pairs.count = replies.count = 0;
  for (uint32_t i = 0; i < inputs.count; i++) {
    struct neap_search_step step = {member, node.local, inputs.items[i], .is_eager = true};
    uint32_t moves = NEAP_GRAPH_ASK(s->graph, NEAP_ASK_MOVES, node.local, step.input, 0);
    bool is_listed = !moves;
    for (uint32_t k = 0; moves && k < neap_graph_count(s->graph, moves); k++) {
      step.move = neap_graph_item(s->graph, moves, k);
      is_listed |= is_needed(s, node, step);
      if (!is_eager(s, step)) continue;
      append_sent(s, &replies, step.move, false);
      neap_intern_add(&s->taken, &step.move, 1);
      if (s->is_tracing) add_to_trace(s, step);
    }
    if (!is_listed) continue;
    pairs.items[pairs.count++] = step.input;
    pairs.items[pairs.count++] = moves;
  }
  save_by_receiver(s, &replies, options->replies);
  options->inputs = save_list(s, &pairs);
  return options;
}

/* Takes all eager steps. `changed` is the set of the members that may have new ones. */
static void saturate(struct neap_search *s, struct state *state, uint32_t changed)
{
  while (changed && s->sends_eagerly && has_sets(s) && s->status != NEAP_SEARCH_OVERFLOW) {
    uint32_t member = (uint32_t)__builtin_ctz(changed);
    changed &= changed - 1;
    changed |= post(s, state, find_options(s, member, state->nodes[member])->replies);
  }
}

/* ---- The successors of a state ---- */

static uint32_t bound_of(const struct neap_search *s, struct neap_search_step step)
{
  switch (kind_of(step.input)) {
  case NEAP_INPUT_FIRE:
    return is_repeatable(s, step) ? NO_BOUND : NEAP_BOUND_TIMEOUTS;
  case NEAP_INPUT_RESTART:
    return NEAP_BOUND_RESTARTS;
  case NEAP_INPUT_REQUEST:
  case NEAP_INPUT_WIDE_REQUEST:
    return NEAP_BOUND_REQUESTS;
  default:
    return NO_BOUND;
  }
}

static bool is_used_up(const struct neap_search *s, const struct state *state, uint32_t bound)
{
  return (state->used >> bound * BOUND_BITS & NEAP_BOUND_MAX) == s->bounds[bound];
}

/* A restarted member has a new address, so it never gets what the outboxes hold for it. */
static void purge_outboxes(struct neap_search *s, struct state *state, uint32_t restarted)
{
  for (uint32_t member = 0; member < s->graph->members; member++) {
    struct node node = node_of(s, state->nodes[member]);
    if (member == restarted || node.outbox == EMPTY) continue;
    struct list outbox;
    outbox.count = 0;
    for (uint32_t i = 0; i < neap_intern_length(&s->lists, node.outbox); i++) {
      uint32_t message = list_item(s, node.outbox, i);
      if (receiver(message) != restarted) outbox.items[outbox.count++] = message;
    }
    node.outbox = save_list(s, &outbox);
    state->nodes[member] = save_node(s, node);
  }
}

static void apply(
  struct neap_search *s, struct state *state, struct neap_search_step step, bool is_copy)
{
  const struct edge *edge = find_edge(s, state->nodes[step.member], step, is_copy);
  state->nodes[step.member] = edge->node;
  uint32_t changed = 1u << step.member | post(s, state, edge->output);
  if (step.input == RESTART) {
    purge_outboxes(s, state, step.member);
    changed = (1u << s->graph->members) - 1;
  }
  saturate(s, state, changed);
}

static uint32_t next_monitor(struct neap_search *s, const struct state *state, uint32_t move)
{
  uint32_t event = neap_graph_item(s->graph, move, NEAP_MOVE_EVENT);
  return event ? NEAP_GRAPH_ASK(s->graph, NEAP_ASK_OBSERVE, state->monitor, event) : state->monitor;
}

/* Tests whether a restart only loses messages, which the network can do as well. */
static bool only_loses_messages(
  struct neap_search *s, const struct state *state, struct neap_search_step restart)
{
  return s->graph->loss && node_of(s, state->nodes[restart.member]).outbox == EMPTY &&
         neap_graph_item(s->graph, restart.move, NEAP_MOVE_LOCAL) == restart.local &&
         neap_graph_count(s->graph, restart.move) == NEAP_MOVE_MESSAGES &&
         next_monitor(s, state, restart.move) == state->monitor;
}

static void take_step(struct neap_search *s, const struct state *state,
  struct neap_search_step step, bool is_copy, visitor *visit)
{
  struct state next = *state;
  uint32_t bound = is_copy ? NEAP_BOUND_DUPLICATES : bound_of(s, step);
  s->graph->work++;
  if (bound != NO_BOUND && is_used_up(s, state, bound)) {
    s->is_cut[bound] = true;
    visit(s, NULL, step);
    return;
  }
  if (!neap_graph_item(s->graph, step.move, NEAP_MOVE_LOCAL)) {
    s->is_limited = true;
    visit(s, NULL, step);
    return;
  }
  if (bound != NO_BOUND) next.used += 1u << bound * BOUND_BITS;
  next.monitor = next_monitor(s, state, step.move);
  apply(s, &next, step, is_copy);
  visit(s, &next, step);
}

/* Takes each move of an input. `moves` may be 0, for the answer that depends on the monitor. */
static void take_input(struct neap_search *s, const struct state *state, uint32_t member,
  uint32_t input, uint32_t moves, visitor *visit)
{
  struct neap_graph *graph = s->graph;
  struct node node = node_of(s, state->nodes[member]);
  if (!moves) moves = NEAP_GRAPH_ASK(graph, NEAP_ASK_MOVES, node.local, input, 0);
  if (!moves) moves = NEAP_GRAPH_ASK(graph, NEAP_ASK_MOVES, node.local, input, state->monitor);
  bool may_copy = graph->duplicate && !graph->reorder && kind_of(input) == NEAP_INPUT_MESSAGE &&
                  !is_own(input) && !s->is_testing_stuck;
  for (uint32_t i = 0; i < neap_graph_count(graph, moves); i++) {
    struct neap_search_step step = {member, node.local, input, neap_graph_item(graph, moves, i), 0};
    if (input == RESTART ? only_loses_messages(s, state, step) : !is_needed(s, node, step))
      continue;
    take_step(s, state, step, false, visit);
    if (may_copy) take_step(s, state, step, true, visit);
  }
}

static void take_requests(
  struct neap_search *s, const struct state *state, uint32_t member, visitor *visit)
{
  uint32_t requests = NEAP_GRAPH_ASK(s->graph, NEAP_ASK_REQUESTS, state->monitor, member);
  for (uint32_t i = 0; i < neap_graph_count(s->graph, requests); i++) {
    uint32_t input = neap_graph_item(s->graph, requests, i);
    if ((kind_of(input) == NEAP_INPUT_FINAL_REQUEST) != s->is_testing_stuck) continue;
    if (!s->is_testing_stuck && is_used_up(s, state, NEAP_BOUND_REQUESTS))
      s->is_cut[NEAP_BOUND_REQUESTS] = true;
    else if (kind_of(input) == NEAP_INPUT_WIDE_REQUEST && is_narrow(s))
      s->is_cut[NEAP_BOUND_WIDTH] = true;
    else
      take_input(s, state, member, input, 0, visit);
  }
}

/* Returns the set of the members that have messages to themselves waiting. */
static uint32_t with_outbox(const struct neap_search *s, const struct state *state)
{
  uint32_t members = 0;
  for (uint32_t member = 0; member < s->graph->members; member++)
    if (node_of(s, state->nodes[member]).outbox != EMPTY) members |= 1u << member;
  return members;
}

/* While the search `is_testing_stuck`, this leaves out faults and all but the final requests. In a
 * narrow search, a member handles its messages to itself at once, unless it restarts. */
static void visit_successors(struct neap_search *s, const struct state *state, visitor *visit)
{
  uint32_t urgent = is_narrow(s) ? with_outbox(s, state) : 0;
  if (urgent) s->is_cut[NEAP_BOUND_WIDTH] = true;
  for (uint32_t member = 0; member < s->graph->members; member++) {
    if (urgent && !(urgent >> member & 1)) continue;
    uint32_t pairs = find_options(s, member, state->nodes[member])->inputs;
    for (uint32_t i = 0; i < neap_intern_length(&s->lists, pairs); i += 2)
      take_input(s, state, member, list_item(s, pairs, i), list_item(s, pairs, i + 1), visit);
    if (!urgent) take_requests(s, state, member, visit);
    if (s->graph->restart && !s->is_testing_stuck) take_input(s, state, member, RESTART, 0, visit);
  }
}

/* ---- Expanding the states ---- */

static uint32_t save_state(
  const struct neap_search *s, struct neap_intern *table, const struct state *state)
{
  return neap_intern_add(table, (const uint32_t *)state, 2 + s->graph->members);
}

static struct state load_state(const struct neap_intern *table, uint32_t id)
{
  struct state state = {};
  memcpy(&state, neap_intern_key(table, id), neap_intern_length(table, id) * sizeof(uint32_t));
  return state;
}

static bool is_safe(struct neap_search *s, const struct state *state)
{
  if (!state->monitor || !s->graph->has_conditions) return state->monitor != 0;
  uint32_t question[1 + MEMBERS_MAX] = {NEAP_ASK_HOLDS};
  for (uint32_t member = 0; member < s->graph->members; member++)
    question[1 + member] = node_of(s, state->nodes[member]).local;
  return neap_graph_ask(s->graph, question, 1 + s->graph->members);
}

/* The value of a state is its parent. */
static void add_state(struct neap_search *s, const struct state *next, struct neap_search_step)
{
  if (!next || s->status != NEAP_SEARCH_RUNNING) return;
  uint32_t known = s->states.count, id = save_state(s, &s->states, next);
  if (s->states.count == known) return;
  *neap_intern_value(&s->states, id) = s->current;
  if (is_safe(s, next)) return;
  s->status = NEAP_SEARCH_VIOLATION;
  s->found = id;
}

static struct state initial_state(struct neap_search *s)
{
  struct state state = {.monitor = s->monitor};
  uint32_t members = s->graph->members, outputs[MEMBERS_MAX][MEMBERS_MAX] = {};
  for (uint32_t member = 0; member < members; member++) {
    struct neap_search_step start = {member, .input = RESTART, .move = s->start[member]};
    struct node node = {neap_graph_item(s->graph, start.move, NEAP_MOVE_LOCAL), EMPTY, EMPTY};
    struct list output;
    node.outbox = next_outbox(s, EMPTY, start, &output);
    save_by_receiver(s, &output, outputs[member]);
    state.nodes[member] = save_node(s, node);
  }
  for (uint32_t member = 0; member < members; member++) post(s, &state, outputs[member]);
  saturate(s, &state, (1u << members) - 1);
  return state;
}

static void clear_tables(struct neap_search *s)
{
  struct neap_intern *tables[] = {
    &s->states, &s->continuations, &s->nodes, &s->lists, &s->edges, &s->arrivals};
  for (size_t i = 0; i < sizeof tables / sizeof *tables; i++) neap_intern_clear(tables[i]);
  neap_intern_clear(&s->taken);
  neap_spent_clear(&s->spent);
}

static void start(struct neap_search *s)
{
  clear_tables(s);
  neap_intern_add(&s->lists, NULL, 0);
  s->status = NEAP_SEARCH_RUNNING;
  s->depth = s->current = 0;
  s->is_testing_stuck = false;
  struct state state = initial_state(s);
  add_state(s, &state, (struct neap_search_step){});
  s->current = NEAP_INTERN_FIRST;
  s->last_of_depth = s->states.used;
}

/* The table of the states is also the queue of those to expand. */
static void expand_next(struct neap_search *s)
{
  if (s->current > s->last_of_depth) {
    s->depth++;
    s->last_of_depth = s->states.used;
  }
  struct state state = load_state(&s->states, s->current);
  visit_successors(s, &state, add_state);
  s->current = neap_intern_next(&s->states, s->current);
  if (s->current <= s->states.used) return;
  s->is_testing_stuck = true;
  if (s->finds_stuck && !s->is_cut[NEAP_BOUND_WIDTH]) s->current = NEAP_INTERN_FIRST;
}

/* ---- Stuck states ---- */

static struct continuation *continuation_of(const struct neap_search *s, uint32_t id)
{
  return (struct continuation *)neap_intern_value(&s->continuations, id);
}

/* A continuation `may_answer` if it leads to the workload's answers, or out of the bounds. */
static void add_continuation(
  struct neap_search *s, const struct state *next, struct neap_search_step)
{
  if (!next || !next->monitor || !NEAP_GRAPH_ASK(s->graph, NEAP_ASK_WAITS, next->monitor))
    s->may_answer = true;
  if (s->may_answer) return;
  uint32_t id = save_state(s, &s->continuations, next);
  struct continuation *continuation = continuation_of(s, id);
  s->may_answer = continuation->may_answer;
  if (s->may_answer || continuation->root == s->current) return;
  *continuation =
    (struct continuation){.root = s->current, .parent = s->continuation, .below = s->top};
  s->top = id;
}

/* Searches depth first for a way from the current state to the workload's answers, without further
 * faults. If the network may lose messages, it first loses all of them. */
static bool is_stuck(struct neap_search *s)
{
  struct state state = load_state(&s->states, s->current);
  s->graph->work++;
  if (with_outbox(s, &state)) return false; /* Another state has handled these messages. */
  for (uint32_t member = 0; s->graph->loss && member < s->graph->members; member++) {
    uint32_t local = node_of(s, state.nodes[member]).local;
    state.nodes[member] = save_node(s, (struct node){local, EMPTY, EMPTY});
  }
  saturate(s, &state, (1u << s->graph->members) - 1);
  s->may_answer = false;
  s->continuation = s->top = 0;
  add_continuation(s, &state, (struct neap_search_step){});
  while (s->top && !s->may_answer && s->status == NEAP_SEARCH_RUNNING) {
    s->continuation = s->top;
    s->top = continuation_of(s, s->continuation)->below;
    state = load_state(&s->continuations, s->continuation);
    visit_successors(s, &state, add_continuation);
  }
  for (uint32_t id = s->continuation; id && s->may_answer; id = continuation_of(s, id)->parent)
    continuation_of(s, id)->may_answer = true;
  return !s->may_answer && s->status == NEAP_SEARCH_RUNNING;
}

static void test_next(struct neap_search *s)
{
  if (s->current > s->states.used) {
    s->status = NEAP_SEARCH_PASSED;
  } else if (is_stuck(s)) {
    s->status = NEAP_SEARCH_STUCK;
    s->found = s->current;
  } else {
    s->current = neap_intern_next(&s->states, s->current);
  }
}

/* ---- The trace ---- */

/* Adds the step to the trace if it is the first that leads to the state `found`. */
static void match_step(
  struct neap_search *s, const struct state *next, struct neap_search_step step)
{
  if (!next || !s->found) return;
  struct state wanted = load_state(&s->states, s->found);
  if (memcmp(next, &wanted, sizeof wanted) != 0) return;
  add_to_trace(s, step);
  s->found = 0;
}

/* Follows the parents from `last`, and takes the step between each two states again. */
static void build_trace(struct neap_search *s, uint32_t last)
{
  uint32_t child = 0;
  for (uint32_t id = last; id;) { /* Reverses the path, so that each value is the child. */
    uint32_t *link = neap_intern_value(&s->states, id), parent = *link;
    *link = child;
    child = id;
    id = parent;
  }
  s->is_testing_stuck = false;
  s->is_tracing = true;
  initial_state(s);
  for (uint32_t id = child; id != last; id = *neap_intern_value(&s->states, id)) {
    struct state state = load_state(&s->states, id);
    s->is_tracing = false;
    s->found = *neap_intern_value(&s->states, id);
    visit_successors(s, &state, match_step);
    NEAP_ASSERT(!s->found);
    s->is_tracing = true;
    apply(s, &state, s->trace[s->trace_length - 1], false);
  }
}

/* ---- The interface ---- */

struct neap_search *neap_search_new(struct neap_graph *graph)
{
  struct neap_search *s = neap_calloc(1, sizeof *s);
  s->graph = graph;
  s->states.value_words = s->arrivals.value_words = 1;
  s->nodes.value_words = s->edges.value_words = 1 + graph->members;
  s->continuations.value_words = sizeof(struct continuation) / sizeof(uint32_t);
  return s;
}

void neap_search_free(struct neap_search *s)
{
  clear_tables(s);
  free(s->trace);
  free(s);
}

double neap_search_bytes(const struct neap_search *s)
{
  const struct neap_intern *tables[] = {
    &s->states, &s->continuations, &s->nodes, &s->lists, &s->edges, &s->arrivals, &s->spent.marks};
  size_t bytes = 0;
  for (size_t i = 0; i < sizeof tables / sizeof *tables; i++) bytes += neap_intern_bytes(tables[i]);
  return (double)bytes;
}

void neap_search_run(struct neap_search *s, uint64_t work)
{
  uint64_t end = s->graph->work + work;
  if (!s->states.count) start(s);
  while (s->status == NEAP_SEARCH_RUNNING && s->graph->work < end) {
    if (s->is_testing_stuck)
      test_next(s);
    else
      expand_next(s);
    /* A message that was dropped as spent may turn out to matter, and the search then starts again.
     * Testing that whenever the states have doubled limits the waste. */
    bool has_doubled = s->status == NEAP_SEARCH_RUNNING && s->states.count > 2 * s->verified_count;
    if (has_doubled) s->verified_count = s->states.count;
    bool must_verify =
      has_doubled || s->status == NEAP_SEARCH_PASSED || s->status == NEAP_SEARCH_STUCK;
    if (must_verify && !neap_spent_verify(&s->spent, s->graph)) start(s);
  }
  if (s->found && s->status != NEAP_SEARCH_RUNNING) build_trace(s, s->found);
}
