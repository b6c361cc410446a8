/* Construction of digests, and their encoding in the JGroups wire format. */

#include "core/digest.h"

#include "base/alloc.h"
#include "base/assert.h"
#include "base/seqno.h"

struct neap_digest *neap_digest_new(uint32_t capacity)
{
  struct neap_digest *digest =
    neap_calloc(1, sizeof *digest + capacity * sizeof digest->entries[0]);
  digest->refs = 1;
  digest->capacity = capacity;
  return digest;
}

struct neap_digest *neap_digest_ref(struct neap_digest *digest)
{
  if (digest) digest->refs++;
  return digest;
}

void neap_digest_unref(struct neap_digest *digest)
{
  if (!digest) return;
  NEAP_ASSERT(digest->refs);
  if (--digest->refs) return;
  for (uint32_t i = 0; i < digest->count; i++) neap_peer_unref(digest->entries[i].peer);
  free(digest);
}

void neap_digest_add(struct neap_digest *digest, struct neap_digest_entry entry)
{
  NEAP_ASSERT(digest->count < digest->capacity);
  NEAP_ASSERT((int64_t)(entry.received - entry.delivered) >= 0);
  neap_peer_ref(entry.peer);
  digest->entries[digest->count++] = entry;
}

const struct neap_digest_entry *neap_digest_find(
  const struct neap_digest *digest, const struct neap_peer *peer)
{
  for (uint32_t i = 0; digest && i < digest->count; i++)
    if (digest->entries[i].peer == peer) return &digest->entries[i];
  return NULL;
}

/* ---- Wire format ---- */

static void write_pairs(struct neap_writer *w, const struct neap_digest *digest)
{
  for (uint32_t i = 0; i < digest->count; i++)
    neap_write_seq2(w, digest->entries[i].delivered, digest->entries[i].received);
}

void neap_write_digest(struct neap_writer *w, const struct neap_digest *digest)
{
  neap_write_u16(w, (uint16_t)digest->count);
  for (uint32_t i = 0; i < digest->count; i++) neap_write_addr(w, &digest->entries[i].peer->addr);
  write_pairs(w, digest);
}

void neap_write_digest_pairs(struct neap_writer *w, const struct neap_digest *digest)
{
  neap_write_u16(w, (uint16_t)digest->count);
  write_pairs(w, digest);
}

/* Reads the length of a list whose elements take at least `min_bytes` each. Fails if the remaining
 * input is too short for that many, so a forged length cannot cause a large allocation. */
static uint32_t read_count(struct neap_reader *r, size_t min_bytes)
{
  int16_t count = (int16_t)neap_read_u16(r);
  if (count <= 0) return 0; /* A length of -1 encodes a null list. */
  if ((size_t)count * min_bytes > neap_reader_remaining(r)) {
    neap_fault(r, NEAP_FAULT_LENGTH);
    return 0;
  }
  return (uint32_t)count;
}

static struct neap_digest *read_pairs(struct neap_reader *r, struct neap_digest *digest)
{
  for (uint32_t i = 0; i < digest->count; i++) {
    struct neap_digest_entry *entry = &digest->entries[i];
    neap_read_seq2(r, &entry->delivered, &entry->received);
    if (!neap_seqno_range_valid(entry->delivered, entry->received)) neap_fault(r, NEAP_FAULT_VALUE);
  }
  if (!r->fault) return digest;
  neap_digest_unref(digest);
  return NULL;
}

struct neap_digest *neap_read_digest(struct neap_reader *r, struct neap_stack *stack)
{
  uint32_t count = read_count(r, 2); /* An address and a seqno pair take at least a byte each. */
  if (r->fault) return NULL;
  struct neap_digest *digest = neap_digest_new(count);
  for (uint32_t i = 0; i < count; i++) {
    struct neap_addr addr;
    neap_read_addr(r, &addr);
    struct neap_peer *peer = r->fault ? NULL : neap_peer_intern(stack, &addr);
    if (!peer) {
      neap_fault(r, NEAP_FAULT_ADDRESS);
      break;
    }
    neap_digest_add(digest, (struct neap_digest_entry){.peer = peer});
  }
  return read_pairs(r, digest);
}

struct neap_digest *neap_read_digest_pairs(
  struct neap_reader *r, struct neap_peer *const *members, uint32_t count)
{
  uint32_t listed = read_count(r, 1);
  if (!r->fault && listed != count) neap_fault(r, NEAP_FAULT_LENGTH);
  if (r->fault) return NULL;
  struct neap_digest *digest = neap_digest_new(count);
  for (uint32_t i = 0; i < count; i++)
    neap_digest_add(digest, (struct neap_digest_entry){.peer = members[i]});
  return read_pairs(r, digest);
}
