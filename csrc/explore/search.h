/* A breadth-first search of all states of a group, within bounds. See README.md for the terms. */

#ifndef NEAP_EXPLORE_SEARCH_H
#define NEAP_EXPLORE_SEARCH_H

#include "explore/graph.h"

/* What a search bounds. It counts each of these for the whole group. */
enum neap_bound {
  NEAP_BOUND_REQUESTS,
  NEAP_BOUND_TIMEOUTS,
  NEAP_BOUND_RESTARTS,
  NEAP_BOUND_DUPLICATES, /* Only on links that keep the order. */
  NEAP_BOUND_WIDTH,      /* Not a count: 0 for a narrow search, and 1 for a complete one. */
  NEAP_BOUNDS,
};

enum { NEAP_BOUND_MAX = 255, NEAP_SEARCH_MESSAGES_MAX = 500 };

enum neap_search_status {
  NEAP_SEARCH_RUNNING,
  NEAP_SEARCH_PASSED,
  NEAP_SEARCH_VIOLATION,
  NEAP_SEARCH_STUCK,
  NEAP_SEARCH_OVERFLOW, /* NEAP_SEARCH_MESSAGES_MAX messages wait at one member. */
};

/* A step of a trace. */
struct neap_search_step {
  uint32_t member, local, input, move;
  bool is_eager; /* It is needed only if a later step delivers one of its messages. */
};

struct neap_search {
  /* The caller sets these before the search runs. */
  uint32_t bounds[NEAP_BOUNDS];
  bool drops_spent, sends_eagerly; /* The reductions. */
  bool finds_stuck;                /* Unless the search has left out states because it is narrow. */
  uint32_t monitor;                /* The initial one, after these moves. */
  uint32_t start[NEAP_GRAPH_MEMBERS_MAX]; /* The move with which each member starts. */

  /* The results so far. */
  enum neap_search_status status;
  uint32_t depth;
  bool is_cut[NEAP_BOUNDS];       /* The bound has kept the search from a step. */
  bool is_limited;                /* So has the user's limit. */
  bool has_skipped_repeat;        /* It has left out a repetition of a waiting own message. */
  struct neap_intern taken;       /* The moves. */
  struct neap_search_step *trace; /* Owned. Leads to the violation, or to the stuck state. */
  uint32_t trace_length, trace_capacity;

  struct neap_graph *graph; /* Borrowed. */
  struct neap_intern states, continuations, nodes, lists, edges, arrivals;
  struct neap_spent spent;
  uint32_t current;        /* The state that is being expanded, or tested for being stuck. */
  uint32_t last_of_depth;  /* The states up to this id have at most `depth` steps. */
  uint32_t verified_count; /* The number of states when `spent` was last verified. */
  uint32_t found;          /* The state to which `trace` leads. */
  uint32_t continuation,
    top; /* For is_stuck(): the continuation being expanded, and the stack of others. */
  bool is_testing_stuck, may_answer, is_tracing;
};

NEAP_EXPORT struct neap_search *neap_search_new(struct neap_graph *graph);
NEAP_EXPORT void neap_search_free(struct neap_search *search);
NEAP_EXPORT double neap_search_bytes(const struct neap_search *search);

/* Continues a search until its status changes, or graph->work has grown by about `work`. */
void neap_search_run(struct neap_search *search, uint64_t work);

#endif
