/* The header registry: maps the wire ids of a stack's headers to slots in a message descriptor.
 *
 * Every descriptor has one slot per header type, at a fixed offset. Headers with the same fields
 * but different ids (such as those of NAKACK2 and NAKACK3) are forms of one header and share a
 * slot. So do the message kinds of a Lua layer, whose slot is as large as the largest of them. The
 * first byte of the slot's prefix records the form:
 *
 *     m->hdrs:  [form, padding][struct neap_nak_hdr][form, padding][struct neap_rsvp_hdr]
 *                                 ^ slots[0].at                          ^ slots[1].at
 *
 * Slots are never removed or moved. A slot whose layer was removed from a running stack, or is
 * about to be inserted, has no owner but is still encoded and decoded.
 *
 * Tools that decode arbitrary packets use a separate registry
 * that contains every known header. */

#ifndef NEAP_CORE_REGISTRY_H
#define NEAP_CORE_REGISTRY_H

#include "core/msg.h"
#include "schema/header.h"

enum {
  NEAP_SLOTS_MAX = 64,
  NEAP_FORMS_MAX = 255, /* Maximum number of headers that share a slot. */
  NEAP_REGISTRY_BUCKETS = 2048,
  /* Number of bytes reserved before each header struct in a message. Some protocols, such as
   * NAKACK2 and NAKACK3, share one struct; the first byte tells them apart. */
  NEAP_SLOT_PREFIX = 8,
  /* At least this many bytes stay free for the headers of layers that are added at run time. */
  NEAP_HDR_RESERVE = 256,
  /* The decoder's fast path writes this many bytes from the start of a slot, even a smaller one. */
  NEAP_SLOT_MIN_ROOM = 64,
  NEAP_FIELDS_TAG_SIZE = 8, /* See neap_slot.is_optional. */
};

/* A descriptor consists of parts that are a plane apart; see core/msg_pool.h. */
enum {
  /* Enough for the largest header. An odd number of cache lines spreads over all cache sets. */
  NEAP_MSG_PART_BYTES = 9 * NEAP_CACHE_LINE,
  /* The bytes of a part that slots may use. The pool keeps a pointer in the rest. */
  NEAP_MSG_PART_USABLE = NEAP_MSG_PART_BYTES - sizeof(void *),
  NEAP_MSG_CHUNK_COUNT = 64, /* Descriptors per chunk, which makes a plane nine pages long. */
  NEAP_MSG_PLANE_BYTES = NEAP_MSG_CHUNK_COUNT * NEAP_MSG_PART_BYTES,
};

/* The first slots of a stack belong to the channel. The headers of calls (channel/call.h) count as
 * headers above every layer, and NEAP_CALL_HEADERS is their mask. A layer that rebuilds a message
 * may drop the timestamp (channel/samples.h), which is only a sample. */
enum { NEAP_SLOT_CALL, NEAP_SLOT_CALL_MANY, NEAP_SLOT_TIMESTAMP, NEAP_CALL_HEADERS = 3 };

struct neap_slot {
  uint32_t at;                /* Offset of the header struct from the start of struct neap_msg. */
  uint8_t count;              /* Number of entries in `forms`. */
  uint8_t owner;              /* Index in the stack of the header's layer; 0 is the top. */
  uint16_t owner_index;       /* Index among the headers of the owning layer. */
  uint16_t field_count, size; /* Length of `fields`, and size of the header struct in bytes. */
  /* 1-based indexes in `fields` of the fields named "seqno" and "type"; 0 if absent. */
  uint8_t seqno, type;
  /* 1-based index in `fields` of the u32 field named "count", or 0. Like a seqno, it is expected to
   * change with every message. */
  uint8_t counter;
  /* The header belongs to a user's optional layer and has an explicit id, under which other members
   * may declare other fields. A tag that identifies the fields follows them; see wire/packet.c. */
  bool is_optional;
  const struct neap_field *fields; /* NULL if the forms differ; see neap_slot_fields(). */
  const struct neap_header *forms; /* Borrowed; consecutive entries of a layer's table. */
};

struct neap_registry {
  uint32_t count;
  /* The bytes from the start of a descriptor to the end of its last part (core/msg_pool.h). */
  uint32_t size;
  uint32_t hot_size; /* Bytes in use of the first NEAP_MSG_HOT_BYTES. */
  uint32_t end;      /* The offset at which the other slots end. */
  struct neap_slot slots[NEAP_SLOTS_MAX];
  /* Indexes into `slots`, in the order in which headers are encoded: upper layers first. */
  uint8_t order[NEAP_SLOTS_MAX];
  uint64_t seqno_mask;   /* Bit i is set if a header in slots[i] has a "seqno" field. */
  uint64_t unowned_mask; /* The slots that belong to no layer of the stack. */
  /* Number of registered pairs of protocol id and class id. It is limited to half the size of the
   * hash table `index`. */
  uint32_t form_count;
  /* Hash table that finds a header by its protocol id and class id. The value (s << 8 | v) + 1
   * refers to slots[s].forms[v], and 0 marks an empty bucket. */
  uint16_t index[NEAP_REGISTRY_BUCKETS];
};

/* Initializes an empty registry. A registry owns no memory. */
void neap_registry_init(struct neap_registry *registry);

/* Initializes the registry of a stack, which starts with the headers of the channel. */
void neap_registry_init_stack(struct neap_registry *registry);

/* Registers the headers of the layer at position `owner`. `defs` ends with a zeroed entry and must
 * outlive the registry. Consecutive definitions with the same fields share a slot. Stores the slot
 * numbers in `slots` unless it is NULL.
 *
 * Returns 0. If an id is in use or a limit is exceeded, adds nothing and returns -1 with text in
 * `reason`. */
int neap_registry_add(struct neap_registry *registry, const struct neap_header *defs,
  unsigned owner, uint8_t *slots, char *reason, size_t size);

/* Like neap_registry_add(), for a registry whose messages already exist and cannot grow. Reuses the
 * slots if the same headers are registered. New slots have no owner. `slots` is required. */
int neap_registry_extend(struct neap_registry *registry, const struct neap_header *defs,
  uint8_t *slots, char *reason, size_t size);

/* Returns the bits of neap_msg.present for the registered headers `defs`, which may be NULL. */
uint64_t neap_registry_mask(const struct neap_registry *registry, const struct neap_header *defs);

/* Gives the slots in masks[i] to the layer at position i. All other slots lose their owner,
 * except those of the channel. */
void neap_registry_set_owners(
  struct neap_registry *registry, const uint64_t *masks, unsigned count);

/* Looks up a header by its wire ids, and returns false if it is unknown. Sets *slot to its index in
 * registry->slots. Headers with the same fields, such as NAKACK2 and NAKACK3, share a slot;
 * *form tells them apart. */
bool neap_registry_find(const struct neap_registry *registry, uint16_t protocol, uint16_t class,
  unsigned *slot, unsigned *form);

/* Returns the address of the slot's header struct in `m`, whether or not the header is present. */
static inline void *neap_slot_at(const struct neap_slot *slot, const struct neap_msg *m)
{
  return (char *)m + slot->at;
}

/* Returns the address of the byte in `m` that records which form of the slot's header it
 * carries, for example NAKACK2 or NAKACK3. */
static inline uint8_t *neap_slot_form(const struct neap_slot *slot, const struct neap_msg *m)
{
  return (uint8_t *)m + slot->at - NEAP_SLOT_PREFIX;
}

/* Returns the address of the fingerprint, in the slot's prefix; see neap_header.has_fingerprint. */
static inline uint32_t *neap_slot_fingerprint(
  const struct neap_slot *slot, const struct neap_msg *m)
{
  return (uint32_t *)neap_slot_at(slot, m) - 1;
}

/* Returns the definition of the header that `m` carries in the slot. */
static inline const struct neap_header *neap_slot_header(
  const struct neap_slot *slot, const struct neap_msg *m)
{
  return &slot->forms[*neap_slot_form(slot, m)];
}

/* Returns the fields of the header that `m` carries in the slot, and their number in `*count`. */
static inline const struct neap_field *neap_slot_fields(
  const struct neap_slot *slot, const struct neap_msg *m, unsigned *count)
{
  *count = slot->fields ? slot->field_count : neap_slot_header(slot, m)->dynamic_count;
  return slot->fields ? slot->fields : neap_slot_header(slot, m)->dynamic_fields;
}

/* Returns an upper bound on the encoded size of the fields that `m` has in the slots `mask`. */
uint32_t neap_headers_size(const struct neap_registry *r, const struct neap_msg *m, uint64_t mask);

/* A value of neap_msg.stray_slot: all layers may see the message, but the application may not. */
enum { NEAP_STRAY_AT_TOP = UINT8_MAX - 1 };

/* Returns the position of the highest layer that may see `m`, which is marked NEAP_STRAY, or
 * UINT8_MAX if none may. */
static inline unsigned neap_stray_limit(
  const struct neap_registry *registry, const struct neap_msg *m)
{
  if (m->stray_slot == NEAP_STRAY_AT_TOP) return 0;
  return m->stray_slot == UINT8_MAX ? UINT8_MAX : registry->slots[m->stray_slot].owner;
}

#endif
