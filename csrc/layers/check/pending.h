/* The multicasts of one sender that a checker has passed up and that the application has not
 * finished processing, as an unordered list. The checker learns of the latter by msg_consumed. */

#ifndef NEAP_LAYERS_CHECK_PENDING_H
#define NEAP_LAYERS_CHECK_PENDING_H

#include "base/alloc.h"
#include "core/layer.h"

struct pending {
  struct pending *next; /* Owned. */
  uint64_t seqno;
};

/* Adds `m` to the list, and requests a msg_consumed event whose tag is its seqno. */
static inline void pending_add(struct neap_layer *layer, struct pending **list, struct neap_msg *m)
{
  struct pending *entry = neap_malloc(sizeof *entry);
  *entry = (struct pending){.next = *list, .seqno = m->seqno};
  *list = entry;
  neap_msg_watch(layer, m, m->seqno, 0);
}

/* Returns false if `seqno` is not in the list. */
static inline bool pending_remove(struct pending **list, uint64_t seqno)
{
  while (*list && (*list)->seqno != seqno) list = &(*list)->next;
  struct pending *entry = *list;
  if (!entry) return false;
  *list = entry->next;
  free(entry);
  return true;
}

/* Empties the list, and returns how many entries it had. */
static inline uint64_t pending_clear(struct pending **list)
{
  uint64_t count = 0;
  for (; *list; count++) pending_remove(list, (*list)->seqno);
  return count;
}

#endif
