/* What the exhaustive searches of one scenario know about its members. See README.md for the terms.
 *
 * Local states, messages, events and monitors are ids. Only the callback `ask` knows what they
 * mean, and the graph puts each question to it once. */

#ifndef NEAP_EXPLORE_GRAPH_H
#define NEAP_EXPLORE_GRAPH_H

#include "base/export.h"
#include "explore/intern.h"

/* The id of an input is NUMBER * NEAP_INPUT_NUMBER + KIND * NEAP_INPUT_KIND + TO * NEAP_INPUT_TO
 * + FROM. TO and FROM count the members from 0. */
enum { NEAP_INPUT_TO = 8, NEAP_INPUT_KIND = 64, NEAP_INPUT_NUMBER = 512 };
enum { NEAP_GRAPH_MEMBERS_MAX = NEAP_INPUT_TO };

enum neap_input_kind {
  NEAP_INPUT_MESSAGE,
  NEAP_INPUT_FIRE, /* Of any running timer. */
  NEAP_INPUT_RESTART,
  NEAP_INPUT_REQUEST,
  NEAP_INPUT_WIDE_REQUEST,  /* A narrow search leaves it out. */
  NEAP_INPUT_FINAL_REQUEST, /* It is made only to show that a state is not stuck. */
};

/* A question has these arguments and answers. A list is the result of neap_graph_list(). */
enum neap_question {
  /* Local state, input, monitor or 0: the list of the possible moves. Without a monitor, the
   * answer is 0 if it depends on one. */
  NEAP_ASK_MOVES,
  NEAP_ASK_REQUESTS, /* Monitor, member: the list of the requests that the member may make. */
  NEAP_ASK_OBSERVE,  /* Monitor, event: the next monitor, or 0 for a violation. */
  NEAP_ASK_WAITS,    /* Monitor: 1 if the workload waits for an answer, or else 0. */
  NEAP_ASK_HOLDS,    /* The local state of each member: 1 if the conditions hold, or else 0. */
};

/* A move is a list with these elements. The messages that it sends follow them. */
enum {
  NEAP_MOVE_LOCAL, /* The next local state, or 0 if that is outside the user's limit. */
  NEAP_MOVE_EVENT, /* What the monitor must observe, or 0. */
  NEAP_MOVE_MESSAGES,
};

struct neap_graph {
  uint32_t members;
  bool loss, duplicate, reorder, restart; /* The allowed faults. */
  bool has_conditions;
  /* Takes the kind of question and its arguments. It may unwind the stack, after which the search
   * that has asked can only be freed. */
  uint32_t (*ask)(void *context, const uint32_t *question, uint32_t length);
  void *context;
  uint64_t work; /* A repeatable measure of the time that all searches have taken. */
  struct neap_intern lists, answers;
  /* The pairs of local states with a move between them, other than a restart. The value of a state
   * in `sources` is its first link, and that of a link is the next link of the same state. */
  struct neap_intern links, sources;
};

/* Returns a graph, whose fields up to `has_conditions` the caller sets. */
NEAP_EXPORT struct neap_graph *neap_graph_new(void);
NEAP_EXPORT void neap_graph_free(struct neap_graph *graph);
NEAP_EXPORT double neap_graph_bytes(const struct neap_graph *graph);

/* Interns a list for an answer, and returns its id. */
NEAP_EXPORT int neap_graph_list(struct neap_graph *graph, const uint32_t *items, int count);

/* Returns the answer to a question, which is its kind followed by the arguments. */
uint32_t neap_graph_ask(struct neap_graph *graph, const uint32_t *question, uint32_t length);

#define NEAP_GRAPH_ASK(graph, ...)                                                                 \
  neap_graph_ask(                                                                                  \
    graph, (uint32_t[]){__VA_ARGS__}, sizeof(uint32_t[]){__VA_ARGS__} / sizeof(uint32_t))

static inline uint32_t neap_graph_count(const struct neap_graph *graph, uint32_t list)
{
  return neap_intern_length(&graph->lists, list);
}

static inline uint32_t neap_graph_item(const struct neap_graph *graph, uint32_t list, uint32_t i)
{
  return neap_intern_key(&graph->lists, list)[i];
}

/* Tests whether a move of a local state has no effect at all. */
bool neap_graph_is_idle(const struct neap_graph *graph, uint32_t local, uint32_t move);

/* Notes that a move other than a restart leads from one local state to another. */
void neap_graph_link(struct neap_graph *graph, uint32_t from, uint32_t to);

/* Which messages one search takes for spent. */
struct neap_spent {
  struct neap_intern marks; /* By local state and message. */
  uint32_t traversal;       /* Counts the traversals of the links. */
};

void neap_spent_clear(struct neap_spent *spent);

/* Tests whether a local state ignores a message, as do all that the known links lead to. Further
 * links may prove a result of true wrong. */
bool neap_spent_test(
  struct neap_spent *spent, struct neap_graph *graph, uint32_t local, uint32_t message);

/* Tests whether all results of neap_spent_test() are still right. */
bool neap_spent_verify(struct neap_spent *spent, struct neap_graph *graph);

#endif
