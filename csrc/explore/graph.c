/* The memory of answers and links, and the test for spent messages. See graph.h. */

#include "explore/graph.h"

#include "base/alloc.h"

#include <stdlib.h>

/* The work of a question, if a step of a search counts 1: roughly the ratio of their times. */
enum { QUESTION_WORK = 30 };

struct neap_graph *neap_graph_new(void)
{
  struct neap_graph *graph = neap_calloc(1, sizeof *graph);
  graph->answers.value_words = graph->links.value_words = graph->sources.value_words = 1;
  return graph;
}

void neap_graph_free(struct neap_graph *graph)
{
  neap_intern_clear(&graph->lists);
  neap_intern_clear(&graph->answers);
  neap_intern_clear(&graph->links);
  neap_intern_clear(&graph->sources);
  free(graph);
}

double neap_graph_bytes(const struct neap_graph *graph)
{
  return (double)(neap_intern_bytes(&graph->lists) + neap_intern_bytes(&graph->answers) +
                  neap_intern_bytes(&graph->links) + neap_intern_bytes(&graph->sources));
}

int neap_graph_list(struct neap_graph *graph, const uint32_t *items, int count)
{
  return (int)neap_intern_add(&graph->lists, items, (uint32_t)count);
}

uint32_t neap_graph_ask(struct neap_graph *graph, const uint32_t *question, uint32_t length)
{
  uint32_t id = neap_intern_add(&graph->answers, question, length);
  if (!*neap_intern_value(&graph->answers, id)) { /* The value is the answer plus 1. */
    graph->work += QUESTION_WORK;
    uint32_t answer = graph->ask(graph->context, question, length);
    *neap_intern_value(&graph->answers, id) = answer + 1;
  }
  return *neap_intern_value(&graph->answers, id) - 1;
}

bool neap_graph_is_idle(const struct neap_graph *graph, uint32_t local, uint32_t move)
{
  return neap_graph_item(graph, move, NEAP_MOVE_LOCAL) == local &&
         !neap_graph_item(graph, move, NEAP_MOVE_EVENT) &&
         neap_graph_count(graph, move) == NEAP_MOVE_MESSAGES;
}

/* ---- Links ---- */

static uint32_t *first_link(struct neap_graph *graph, uint32_t local)
{
  uint32_t id = neap_intern_add(&graph->sources, &local, 1);
  return neap_intern_value(&graph->sources, id);
}

static uint32_t next_link(const struct neap_graph *graph, uint32_t link)
{
  return *neap_intern_value(&graph->links, link);
}

static uint32_t link_target(const struct neap_graph *graph, uint32_t link)
{
  return neap_intern_key(&graph->links, link)[1];
}

void neap_graph_link(struct neap_graph *graph, uint32_t from, uint32_t to)
{
  uint32_t known = graph->links.count;
  uint32_t link = neap_intern_add(&graph->links, (uint32_t[]){from, to}, 2);
  if (graph->links.count == known) return;
  uint32_t *first = first_link(graph, from);
  *neap_intern_value(&graph->links, link) = *first;
  *first = link;
}

/* ---- Spent messages ---- */

struct mark {
  uint32_t status;
  /* The latest traversal that has reached the mark, the mark from which it came, and the next one
   * in its queue. */
  uint32_t traversal, parent, next;
};

enum { UNKNOWN, SPENT, LIVE };

static struct mark *mark_of(const struct neap_spent *spent, uint32_t id)
{
  return (struct mark *)neap_intern_value(&spent->marks, id);
}

static uint32_t add_mark(struct neap_spent *spent, uint32_t local, uint32_t message)
{
  spent->marks.value_words = sizeof(struct mark) / sizeof(uint32_t);
  return neap_intern_add(&spent->marks, (uint32_t[]){local, message}, 2);
}

void neap_spent_clear(struct neap_spent *spent)
{
  neap_intern_clear(&spent->marks);
}

static bool ignores(struct neap_graph *graph, uint32_t local, uint32_t message)
{
  uint32_t moves = NEAP_GRAPH_ASK(graph, NEAP_ASK_MOVES, local, message, 0);
  for (uint32_t i = 0; moves && i < neap_graph_count(graph, moves); i++)
    if (!neap_graph_is_idle(graph, local, neap_graph_item(graph, moves, i))) return false;
  return moves != 0;
}

bool neap_spent_test(
  struct neap_spent *spent, struct neap_graph *graph, uint32_t local, uint32_t message)
{
  uint32_t first = add_mark(spent, local, message), last = first;
  if (mark_of(spent, first)->status != UNKNOWN) return mark_of(spent, first)->status == SPENT;
  *mark_of(spent, first) = (struct mark){.traversal = ++spent->traversal};
  for (uint32_t id = first; id; id = mark_of(spent, id)->next) {
    local = neap_intern_key(&spent->marks, id)[0];
    if (mark_of(spent, id)->status == LIVE || !ignores(graph, local, message)) {
      for (; id; id = mark_of(spent, id)->parent) mark_of(spent, id)->status = LIVE;
      return false;
    }
    for (uint32_t link = *first_link(graph, local); link; link = next_link(graph, link)) {
      uint32_t target = add_mark(spent, link_target(graph, link), message);
      struct mark *mark = mark_of(spent, target);
      if (mark->status == SPENT || mark->traversal == spent->traversal) continue;
      *mark = (struct mark){mark->status, spent->traversal, .parent = id};
      mark_of(spent, last)->next = target;
      last = target;
    }
  }
  for (uint32_t id = first; id; id = mark_of(spent, id)->next) mark_of(spent, id)->status = SPENT;
  return true;
}

bool neap_spent_verify(struct neap_spent *spent, struct neap_graph *graph)
{
  const struct neap_intern *marks = &spent->marks;
  for (uint32_t id = NEAP_INTERN_FIRST; id <= marks->used; id = neap_intern_next(marks, id)) {
    if (mark_of(spent, id)->status != SPENT) continue;
    uint32_t local = neap_intern_key(marks, id)[0], message = neap_intern_key(marks, id)[1];
    for (uint32_t link = *first_link(graph, local); link; link = next_link(graph, link))
      if (!neap_spent_test(spent, graph, link_target(graph, link), message)) return false;
  }
  return true;
}
