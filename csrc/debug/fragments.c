/* See fragments.h. All fragments of a message have the same size, except for the last. */

#include "debug/fragments.h"

#include "base/alloc.h"
#include "base/minmax.h"
#include "core/gate.h"
#include "schema/protocols.h"

#include <string.h>

enum { CANDIDATES_MAX = 64 }; /* A guess at the number of similar messages that are under way. */

/* A message of which at least one fragment is a part of the payload. */
struct candidate {
  struct neap_addr sender;
  uint64_t id, frag_size, missing;
  bool *seen; /* Owned; by fragment index. */
};

struct neap_fragments {
  struct candidate ring[CANDIDATES_MAX];
  uint64_t added;
};

struct neap_fragments *neap_fragments_new(void)
{
  return neap_calloc(1, sizeof(struct neap_fragments));
}

void neap_fragments_free(struct neap_fragments *f)
{
  for (unsigned i = 0; f && i < CANDIDATES_MAX; i++) free(f->ring[i].seen);
  free(f);
}

/* Returns a field of the fragmentation header of `m`, or 0 if `m` is not a fragment. */
static uint64_t frag_field(
  const struct neap_registry *registry, const struct neap_msg *m, const char *name)
{
  for (uint64_t mask = m->present; mask; mask &= mask - 1) {
    const struct neap_slot *slot = &registry->slots[__builtin_ctzll(mask)];
    const struct neap_header *header = neap_slot_header(slot, m);
    uint16_t id = header->protocol;
    if (id == NEAP_P_FRAG || id == NEAP_P_FRAG_3 || id == NEAP_P_FRAG_4)
      return (uint64_t)neap_field_number(neap_header_field(header, name), neap_slot_at(slot, m));
  }
  return 0;
}

static struct candidate *find_or_add(struct neap_fragments *f, struct candidate wanted)
{
  for (unsigned i = 0; i < CANDIDATES_MAX; i++) {
    struct candidate *c = &f->ring[i];
    if (c->id == wanted.id && c->frag_size == wanted.frag_size &&
        neap_addr_equal(&c->sender, &wanted.sender))
      return c;
  }
  struct candidate *oldest = &f->ring[f->added++ % CANDIDATES_MAX];
  free(oldest->seen);
  *oldest = wanted;
  oldest->seen = neap_calloc(wanted.missing, sizeof *oldest->seen);
  return oldest;
}

bool neap_fragments_match(struct neap_fragments *f, struct neap_slice payload,
  const struct neap_registry *registry, const struct neap_addr *sender, const struct neap_msg *m)
{
  if (!m->len || m->len >= payload.len) return false;
  uint64_t count = frag_field(registry, m, "count"), index = frag_field(registry, m, "index");
  if (count < 2 || count > NEAP_FRAG_COUNT_MAX || index >= count) return false;
  uint64_t size = index + 1 < count ? m->len : (payload.len - m->len) / (count - 1);
  if (!size || (payload.len + size - 1) / size != count) return false;
  uint64_t offset = index * size;
  if (m->len != neap_min(size, payload.len - offset)) return false;
  if (memcmp(m->body, payload.at + offset, m->len) != 0) return false;
  struct candidate *c =
    find_or_add(f, (struct candidate){*sender, frag_field(registry, m, "id"), size, count, NULL});
  if (!c->seen[index]) c->missing--;
  c->seen[index] = true;
  return c->missing == 0;
}
