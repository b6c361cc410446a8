/* Views: ordered lists of the members of a group, with the coordinator first.
 *
 * A view is immutable and reference-counted. Its id is the pair (creator, number). This file also
 * has the functions that read and write views and address lists in the JGroups wire format. */

#ifndef NEAP_CORE_VIEW_H
#define NEAP_CORE_VIEW_H

#include "core/peer.h"
#include "schema/header.h"

/* Members of a merged view that were together before the merge. */
struct neap_view_part {
  struct neap_peer **members; /* Borrowed from the view. */
  uint32_t count;
};

/* Data that a member contributed to the flush that led to a view; see the annotate event. */
struct neap_annotation {
  struct neap_annotation *next; /* Owned. */
  struct neap_peer *member;     /* Borrowed from the view. */
  uint32_t topic;
  uint32_t len;
  uint8_t data[]; /* From the network, and not validated. */
};

struct neap_view {
  uint32_t refs;
  uint32_t count;
  uint64_t number;
  struct neap_addr creator; /* Address of the member that created the view. */
  struct neap_stack *stack;
  struct neap_peer **members;        /* `count` owned references; [0] is the coordinator. */
  struct neap_peer **joined, **left; /* Differences from the previous view. */
  uint32_t joined_count, left_count;
  uint32_t slots; /* Length of `ranks`. */
  int32_t *ranks; /* Maps peer->slot to an index in `members`, or to NEAP_NO_RANK. */

  /* With virtual synchrony, the members that come from the local member's previous view and have
   * delivered the same multicasts in it, in view order. A joiner's first view lists only the
   * joiner. The array is owned, and NULL without virtual synchrony. */
  struct neap_peer **transitional;
  uint32_t transitional_count;
  struct neap_annotation *annotations; /* Owned list, in view order; the same at all members. */

  bool merged; /* The view is the result of a merge. The remaining fields are zero otherwise. */
  /* The parts are disjoint, cover the view and are the same at all members. The part whose state
   * should prevail comes first. */
  struct neap_view_part *parts;
  /* The members from which the local member was separated, in view order: those of the other
   * parts. Their multicasts from before the merge are skipped. */
  struct neap_peer **reunited;
  uint32_t part_count, reunited_count;
};

/* Creates a view with one reference. `members` must be distinct and number at most
 * NEAP_MEMBERS_MAX; the view adds its own references to them. `joined` and `left` are computed
 * against `previous`, which may be NULL. */
struct neap_view *neap_view_new(struct neap_stack *stack, const struct neap_addr *creator,
  uint64_t number, struct neap_peer *const *members, uint32_t count,
  const struct neap_view *previous);

/* Marks a new view as merged, with no parts and no reunited members yet. Allocates space for
 * view->count of each. */
void neap_view_set_merged(struct neap_view *view);

/* Appends a part to a merged view that is being built. Copies `members`, which must be in the view
 * and in no other part. Does nothing if `count` is 0. */
void neap_view_add_part(struct neap_view *view, struct neap_peer *const *members, uint32_t count);

/* Prepends a copy of `data` to the annotations of a view that is being built. */
void neap_view_annotate(
  struct neap_view *view, struct neap_peer *member, uint32_t topic, struct neap_slice data);

/* Records the order in which the new members of an installed view arrived, for neap_peer_is_newer.
 * A merge says nothing about their age, and leaves them without a number. Idempotent. */
void neap_view_note_arrivals(const struct neap_view *view);

/* Returns true if `peer` is in view->reunited. `view` may be NULL. */
bool neap_is_reunited(const struct neap_view *view, const struct neap_peer *peer);

/* Adds a reference and returns `view`, which may be NULL. */
struct neap_view *neap_view_ref(struct neap_view *view);

/* Releases a reference, and frees the view if it was the last one. Accepts NULL. */
void neap_view_unref(struct neap_view *view);

/* Returns the peer's index in the view, or NEAP_NO_RANK if it is absent or `view` is NULL. */
static inline int neap_rank(const struct neap_view *view, const struct neap_peer *peer)
{
  return view && peer->slot < view->slots ? view->ranks[peer->slot] : NEAP_NO_RANK;
}

/* Returns true if the peer is a member of `view`, which may be NULL. */
static inline bool neap_in_view(const struct neap_view *view, const struct neap_peer *peer)
{
  return neap_rank(view, peer) >= 0;
}

/* Compares the id of `a` with another view id, first by number and then by creator. Returns a
 * negative value, zero or a positive value, like strcmp(). */
int neap_view_compare(const struct neap_view *a, uint64_t number, const struct neap_addr *creator);

/* Returns true if the two views have the same id. */
static inline bool neap_view_same_id(const struct neap_view *a, const struct neap_view *b)
{
  return neap_view_compare(a, b->number, &b->creator) == 0;
}

/* Returns true if every member runs Neap, so that multicasts may carry Neap's extension headers. */
bool neap_view_all_neap(const struct neap_view *view);

/* The oldest members of a view, which multicast at the full rate; see neap_view_stride(). */
enum { NEAP_COHORT_SIZE = 16 };

/* Returns n if the members outside the cohort multicast only every n-th of their periodic messages.
 * A member then receives about as many of those in any large group. The result is 1 for a small
 * view, and for one with a JGroups member, which expects all of them. */
uint32_t neap_view_stride(const struct neap_view *view);

/* Formats the coordinator and the view number, as in "ann|3". Returns `text`. */
NEAP_EXPORT const char *neap_view_text(const struct neap_view *view, char *text, size_t size);

/* ---- Wire format ---- */

/* An iterator over an encoded address list: an i16 count followed by the addresses. */
struct neap_addrs {
  struct neap_reader r;
  uint32_t left;
};

/* Returns an iterator over the list in `slice`. A null list is treated as empty. */
struct neap_addrs neap_addrs_of(struct neap_slice slice);

/* Reads the next address. Returns false at the end of the list or if the address is malformed. */
bool neap_addrs_next(struct neap_addrs *it, struct neap_addr *addr);

/* Reads the creator and number from `slice`, which holds an encoded view or view id. The decoder
 * must already have validated it. */
void neap_view_id_of(struct neap_slice slice, struct neap_addr *creator, uint64_t *number);

/* Like neap_view_new(), for an id and an encoded address list from the network. Returns NULL if the
 * id is invalid, or if the list is empty, too long or has a duplicate or unusable address. */
struct neap_view *neap_view_decode(struct neap_stack *stack, const struct neap_addr *creator,
  uint64_t number, struct neap_slice members, const struct neap_view *previous);

/* Writes a view id: the creator's address followed by the number. */
void neap_write_view_id(struct neap_writer *w, const struct neap_addr *creator, uint64_t number);

/* Writes the addresses of `peers` as an address list. */
void neap_write_peers(struct neap_writer *w, struct neap_peer *const *peers, uint32_t count);

/* Writes the view id followed by the list of members. */
void neap_write_view(struct neap_writer *w, const struct neap_view *view);

#endif
