/* Intrusive circular doubly linked list.
 *
 * Each element embeds a link, so list operations never allocate. The list head is a sentinel link.
 * An empty list and an unlinked element both point to themselves. */

#ifndef NEAP_BASE_LIST_H
#define NEAP_BASE_LIST_H

#include <stdbool.h>
#include <stddef.h>

struct neap_link {
  struct neap_link *prev, *next;
};

/* Returns the `type` object whose field `member` is at address `link`. */
#define NEAP_CONTAINER_OF(link, type, member) ((type *)((char *)(link) - offsetof(type, member)))

/* Initializes an empty list or an unlinked element. */
static inline void neap_link_init(struct neap_link *link)
{
  link->prev = link->next = link;
}

/* Returns true if `link` is the head of an empty list, or an element that is in no list. */
static inline bool neap_list_empty(const struct neap_link *link)
{
  return link->next == link;
}

/* Returns the element that follows `at` in the list `head`, or NULL. `offset` is that of the link
 * within an element. */
static inline void *neap_list_after(
  const struct neap_link *head, const struct neap_link *at, size_t offset)
{
  return at->next == head ? NULL : (char *)at->next - offset;
}

/* Runs a statement for each `type *item` of the list `head`, whose elements have a field `link`.
 * The successor is read first, so the statement may remove and free `item`. If it adds or removes
 * any other element, it must then leave the loop. */
#define neap_list_each(type, item, head)                                                           \
  for (type *item = neap_list_after(head, head, offsetof(type, link)), *next_##item;               \
    item && (next_##item = neap_list_after(head, &item->link, offsetof(type, link)), true);        \
    item = next_##item)

/* Inserts `link` before `at`. If `at` is the list head, this appends to the list. */
static inline void neap_link_insert_before(struct neap_link *at, struct neap_link *link)
{
  link->prev = at->prev;
  link->next = at;
  at->prev->next = link;
  at->prev = link;
}

/* Removes an element from its list. Does nothing if it is already unlinked. */
static inline void neap_link_remove(struct neap_link *link)
{
  link->prev->next = link->next;
  link->next->prev = link->prev;
  neap_link_init(link);
}

#endif
