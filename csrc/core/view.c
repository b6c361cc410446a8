/* Construction and encoding of views. A table indexed by peer slot makes rank lookup O(1). */

#include "core/view.h"

#include "base/alloc.h"
#include "core/stack.h"

#include "base/assert.h"
#include "base/text.h"

#include <string.h>

/* Returns the length of a table indexed by peer->slot that covers all `members`. */
static uint32_t slots_for(struct neap_peer *const *members, uint32_t count)
{
  uint32_t slots = 0;
  for (uint32_t i = 0; i < count; i++)
    if (members[i]->slot >= slots) slots = members[i]->slot + 1;
  return slots;
}

struct neap_view *neap_view_new(struct neap_stack *stack, const struct neap_addr *creator,
  uint64_t number, struct neap_peer *const *members, uint32_t count,
  const struct neap_view *previous)
{
  NEAP_ASSERT(count <= NEAP_MEMBERS_MAX);
  uint32_t slots = slots_for(members, count), previous_count = previous ? previous->count : 0;
  /* A single allocation holds the view and its members, joined, left and ranks arrays. */
  struct neap_view *view =
    neap_calloc(1, sizeof *view + (2 * (size_t)count + previous_count) * sizeof view->members[0] +
                     slots * sizeof view->ranks[0]);
  view->refs = 1;
  view->stack = stack;
  view->creator = *creator;
  view->number = number;
  view->count = count;
  view->slots = slots;
  view->members = (struct neap_peer **)(void *)(view + 1);
  view->joined = view->members + count;
  view->left = view->joined + count;
  view->ranks = (int32_t *)(void *)(view->left + previous_count);

  for (uint32_t i = 0; i < slots; i++) view->ranks[i] = NEAP_NO_RANK;
  for (uint32_t i = 0; i < count; i++) {
    NEAP_ASSERT(view->ranks[members[i]->slot] == NEAP_NO_RANK); /* Members must be distinct. */
    view->members[i] = neap_peer_ref(members[i]);
    view->ranks[members[i]->slot] = (int32_t)i;
    if (!neap_in_view(previous, members[i])) view->joined[view->joined_count++] = members[i];
  }
  for (uint32_t i = 0; i < previous_count; i++)
    if (!neap_in_view(view, previous->members[i]))
      view->left[view->left_count++] = neap_peer_ref(previous->members[i]);
  return view;
}

void neap_view_set_merged(struct neap_view *view)
{
  NEAP_ASSERT(!view->merged);
  /* A single allocation holds the parts, the reunited members and the members of the parts. */
  view->parts = neap_calloc(view->count, sizeof view->parts[0] + 2 * sizeof view->members[0]);
  view->reunited = (struct neap_peer **)(void *)(view->parts + view->count);
  view->merged = true;
}

void neap_view_annotate(
  struct neap_view *view, struct neap_peer *member, uint32_t topic, struct neap_slice data)
{
  struct neap_annotation *a = neap_malloc(sizeof *a + data.len);
  *a = (struct neap_annotation){view->annotations, member, topic, data.len};
  if (data.len) memcpy(a->data, data.at, data.len);
  view->annotations = a;
}

void neap_view_add_part(struct neap_view *view, struct neap_peer *const *members, uint32_t count)
{
  uint32_t used = 0;
  if (!count) return;
  for (uint32_t i = 0; i < view->part_count; i++) used += view->parts[i].count;
  NEAP_ASSERT(view->merged && used + count <= view->count);
  struct neap_view_part *part = &view->parts[view->part_count++];
  *part = (struct neap_view_part){view->reunited + view->count + used, count};
  for (uint32_t i = 0; i < count; i++) part->members[i] = members[i];
}

void neap_view_note_arrivals(const struct neap_view *view)
{
  struct neap_stack *stack = view->stack;
  bool is_first = !stack->arrivals;
  for (uint32_t i = 0; !view->merged && i < view->joined_count; i++) {
    struct neap_peer *peer = view->joined[i];
    if (peer->arrival) continue;
    peer->arrival = ++stack->arrivals;
    peer->was_admitted = !is_first || peer->self;
  }
}

bool neap_is_reunited(const struct neap_view *view, const struct neap_peer *peer)
{
  for (uint32_t i = 0; view && i < view->reunited_count; i++)
    if (view->reunited[i] == peer) return true;
  return false;
}

struct neap_view *neap_view_ref(struct neap_view *view)
{
  if (view) view->refs++;
  return view;
}

void neap_view_unref(struct neap_view *view)
{
  if (!view) return;
  NEAP_ASSERT(view->refs);
  if (--view->refs) return;
  for (uint32_t i = 0; i < view->count; i++) neap_peer_unref(view->members[i]);
  for (uint32_t i = 0; i < view->left_count; i++) neap_peer_unref(view->left[i]);
  while (view->annotations) {
    struct neap_annotation *a = view->annotations;
    view->annotations = a->next;
    free(a);
  }
  free(view->transitional);
  free(view->parts);
  free(view);
}

int neap_view_compare(const struct neap_view *a, uint64_t number, const struct neap_addr *creator)
{
  if (a->number != number) return a->number < number ? -1 : 1;
  return neap_addr_compare(&a->creator, creator);
}

bool neap_view_all_neap(const struct neap_view *view)
{
  for (uint32_t i = 0; i < view->count; i++)
    if (neap_peer_is_jgroups(view->members[i])) return false;
  return true;
}

uint32_t neap_view_stride(const struct neap_view *view)
{
  enum { FULL_RATE_MEMBERS = 2 * NEAP_COHORT_SIZE };
  return neap_view_all_neap(view) ? (view->count + FULL_RATE_MEMBERS - 1) / FULL_RATE_MEMBERS : 1;
}

const char *neap_view_text(const struct neap_view *view, char *text, size_t size)
{
  char name[NEAP_ADDR_TEXT];
  struct neap_text t = neap_text_of(text, size);
  neap_text_add(&t, "%s|%llu",
    view->count ? neap_peer_text(view->members[0], name) : neap_addr_text(&view->creator, name),
    (unsigned long long)view->number);
  return text;
}

/* ---- Wire format ---- */

struct neap_addrs neap_addrs_of(struct neap_slice slice)
{
  struct neap_addrs it = {.r = neap_reader_of(slice.at, slice.len)};
  if (!slice.at) return it;
  int16_t count = (int16_t)neap_read_u16(&it.r);
  if (count > 0) it.left = (uint32_t)count;
  return it;
}

bool neap_addrs_next(struct neap_addrs *it, struct neap_addr *addr)
{
  if (!it->left) return false;
  it->left--;
  neap_read_addr(&it->r, addr);
  return !it->r.fault;
}

void neap_view_id_of(struct neap_slice slice, struct neap_addr *creator, uint64_t *number)
{
  struct neap_reader r = neap_reader_of(slice.at, slice.len);
  neap_read_addr(&r, creator);
  *number = neap_read_clong(&r);
}

struct neap_view *neap_view_decode(struct neap_stack *stack, const struct neap_addr *creator,
  uint64_t number, struct neap_slice members, const struct neap_view *previous)
{
  struct neap_peer *peers[NEAP_MEMBERS_MAX];
  bool listed[NEAP_MEMBERS_MAX + NEAP_NONMEMBERS_MAX] = {0}; /* Indexed by slot. */
  uint32_t count = 0;
  struct neap_addr addr;
  struct neap_addrs it = neap_addrs_of(members);
  /* The number must fit a Java long; a larger one could wrap around in the next view. */
  if (creator->kind != NEAP_ADDR_UUID || number > INT64_MAX) return NULL;
  while (neap_addrs_next(&it, &addr)) {
    struct neap_peer *peer = count < NEAP_MEMBERS_MAX ? neap_peer_intern(stack, &addr) : NULL;
    if (!peer || listed[peer->slot]) return NULL;
    listed[peer->slot] = true;
    peers[count++] = peer;
  }
  return count ? neap_view_new(stack, creator, number, peers, count, previous) : NULL;
}

void neap_write_view_id(struct neap_writer *w, const struct neap_addr *creator, uint64_t number)
{
  neap_write_addr(w, creator);
  neap_write_clong(w, number);
}

void neap_write_peers(struct neap_writer *w, struct neap_peer *const *peers, uint32_t count)
{
  neap_write_u16(w, (uint16_t)count);
  for (uint32_t i = 0; i < count; i++) neap_write_addr(w, &peers[i]->addr);
}

void neap_write_view(struct neap_writer *w, const struct neap_view *view)
{
  neap_write_view_id(w, &view->creator, view->number);
  neap_write_peers(w, view->members, view->count);
}
