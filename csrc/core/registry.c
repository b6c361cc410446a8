/* The header registry. Wire ids are looked up in a hash table with linear probing that is at most
 * half full. The encoding order is maintained by insertion sort, because there are few slots and
 * they change only when the layers of a stack do. */

#include "core/registry.h"

#include "schema/items.h"
#include "schema/protocols.h"
#include "base/assert.h"
#include "base/minmax.h"

#include <stdio.h>
#include <string.h>

static_assert(offsetof(struct neap_msg, hdrs) == sizeof(struct neap_msg),
  "header slots must start at the end of struct neap_msg");
static_assert(NEAP_SLOT_PREFIX + NEAP_HEADER_MAX <= NEAP_MSG_PART_USABLE, "a slot must fit a part");
static_assert(NEAP_SLOTS_MAX <= 64, "each slot needs a bit in neap_msg.present");
static_assert(NEAP_SLOTS_MAX << 8 <= UINT16_MAX, "slot and form must fit in an index entry");

void neap_registry_init(struct neap_registry *registry)
{
  *registry = (struct neap_registry){
    .size = NEAP_MSG_PART_BYTES, .hot_size = sizeof(struct neap_msg), .end = NEAP_MSG_HOT_BYTES};
}

static unsigned hash(uint16_t protocol, uint16_t class)
{
  return (protocol * 37u + class) % NEAP_REGISTRY_BUCKETS;
}

/* Returns the bucket that holds a header's protocol and class ids, or the empty bucket in which
 * they would be inserted. */
static uint16_t *find_bucket(
  const struct neap_registry *registry, uint16_t protocol, uint16_t class)
{
  unsigned at = hash(protocol, class);
  while (registry->index[at]) {
    unsigned entry = registry->index[at] - 1u;
    const struct neap_header *header = &registry->slots[entry >> 8].forms[entry & 255];
    if (header->protocol == protocol && header->class == class) break;
    at = (at + 1) % NEAP_REGISTRY_BUCKETS;
  }
  return (uint16_t *)&registry->index[at];
}

bool neap_registry_find(const struct neap_registry *registry, uint16_t protocol, uint16_t class,
  unsigned *slot, unsigned *form)
{
  uint16_t entry = *find_bucket(registry, protocol, class);
  if (!entry) return false;
  *slot = (entry - 1u) >> 8;
  *form = (entry - 1u) & 255;
  return true;
}

uint32_t neap_headers_size(
  const struct neap_registry *registry, const struct neap_msg *m, uint64_t mask)
{
  uint32_t size = 0;
  for (uint64_t left = m->present & mask; left; left &= left - 1) {
    const struct neap_slot *slot = &registry->slots[__builtin_ctzll(left)];
    unsigned count;
    const struct neap_field *fields = neap_slot_fields(slot, m, &count);
    size += neap_fields_size(fields, count, neap_slot_at(slot, m));
    if (slot->is_optional) size += NEAP_FIELDS_TAG_SIZE;
    if (neap_slot_header(slot, m)->has_fingerprint) size += sizeof(uint32_t);
  }
  return size;
}

static int refuse(char *reason, size_t size, const struct neap_header *def, const char *detail)
{
  snprintf(reason, size, "header of %s (protocol %u, class %u) %s", def->name, def->protocol,
    def->class, detail);
  return -1;
}

/* Returns true unless a list or map lacks a valid item type, or another field has one. */
static bool has_valid_items(const struct neap_header *def)
{
  unsigned count;
  struct neap_item_type item;
  for (const struct neap_field *field = neap_header_fields(def, &count); count--; field++)
    if ((field->of || neap_field_has_items(field->type)) && !neap_item_type_of(field, &item))
      return false;
  return true;
}

/* Checks all definitions before any is added, so that a failure leaves the registry unchanged. */
static int check_definitions(
  const struct neap_registry *registry, const struct neap_header *defs, char *reason, size_t size)
{
  uint32_t slots = registry->count, forms = registry->form_count, in_slot = 0;
  for (const struct neap_header *def = defs; def->name; def++) {
    unsigned slot, form;
    if (neap_registry_find(registry, def->protocol, def->class, &slot, &form)) {
      char detail[128];
      snprintf(detail, sizeof detail, "has ids that %s already uses; give it another id",
        registry->slots[slot].forms[form].name);
      return refuse(reason, size, def, detail);
    }
    for (const struct neap_header *other = defs; other < def; other++)
      if (other->protocol == def->protocol && other->class == def->class)
        return refuse(reason, size, def, "is declared twice");
    bool is_further_form = def > defs && neap_header_same(def - 1, def);
    in_slot = is_further_form ? in_slot + 1 : 1;
    slots += !is_further_form;
    if (slots > NEAP_SLOTS_MAX || ++forms > NEAP_REGISTRY_BUCKETS / 2 || in_slot > NEAP_FORMS_MAX)
      return refuse(reason, size, def, "cannot be added: the stack has too many headers");
    if (def->size > NEAP_HEADER_MAX)
      return refuse(reason, size, def, "is larger than NEAP_HEADER_MAX bytes");
    if (!has_valid_items(def))
      return refuse(reason, size, def, "has a field with an invalid .of; see schema/items.h");
  }
  return 0;
}

/* Headers are encoded from the top layer down, and within a layer in order of declaration. */
static bool encoded_before(const struct neap_slot *a, const struct neap_slot *b)
{
  return a->owner != b->owner ? a->owner < b->owner : a->owner_index < b->owner_index;
}

static void sort_slots(struct neap_registry *registry)
{
  for (unsigned n = 1; n < registry->count; n++) {
    uint8_t moving = registry->order[n];
    unsigned at = n;
    for (;
      at && encoded_before(&registry->slots[moving], &registry->slots[registry->order[at - 1]]);
      at--)
      registry->order[at] = registry->order[at - 1];
    registry->order[at] = moving;
  }
}

/* Returns the 1-based index of the numeric field called `name`, or 0 if there is none. */
static uint8_t find_numeric_field(const struct neap_slot *slot, const char *name)
{
  for (unsigned f = 0; f < slot->field_count; f++)
    if (!strcmp(slot->fields[f].name, name) && neap_field_is_number(slot->fields[f].type))
      return (uint8_t)(f + 1);
  return 0;
}

/* Returns the value of slot->counter. A field on which another one depends does not qualify. */
static uint8_t find_counter(const struct neap_slot *slot)
{
  uint8_t index = find_numeric_field(slot, "count");
  if (!index || slot->fields[index - 1].type != NEAP_FIELD_u32) return 0;
  for (unsigned f = index; f < slot->field_count; f++)
    if (slot->fields[f].when_mask && slot->fields[f].when_at == slot->fields[index - 1].at)
      return 0;
  return index;
}

/* Returns the first offset after the slots at which one part has room for `bytes`. */
static uint32_t find_room(const struct neap_registry *registry, uint32_t bytes)
{
  uint32_t used = registry->end % NEAP_MSG_PLANE_BYTES;
  if (used + neap_max(bytes, NEAP_SLOT_MIN_ROOM) <= NEAP_MSG_PART_USABLE) return registry->end;
  return registry->end - used + NEAP_MSG_PLANE_BYTES;
}

/* Sets slot->at. Nearly every message has headers with a seqno or a counter, so these go next to
 * the fixed fields, in the part that neap_msg_prefetch() loads. */
static void place_slot(struct neap_registry *registry, struct neap_slot *slot)
{
  uint32_t bytes = NEAP_SLOT_PREFIX + ((slot->size + 7u) & ~7u);
  if ((slot->seqno || slot->counter) && registry->hot_size + bytes <= NEAP_MSG_HOT_BYTES) {
    slot->at = registry->hot_size + NEAP_SLOT_PREFIX;
    registry->hot_size += bytes;
  } else {
    slot->at = find_room(registry, bytes) + NEAP_SLOT_PREFIX;
    registry->end = slot->at - NEAP_SLOT_PREFIX + bytes;
    uint32_t reserve = find_room(registry, NEAP_HDR_RESERVE);
    registry->size = reserve - reserve % NEAP_MSG_PLANE_BYTES + NEAP_MSG_PART_BYTES;
  }
}

static struct neap_slot *add_slot(
  struct neap_registry *registry, const struct neap_header *def, unsigned owner, unsigned number)
{
  struct neap_slot *slot = &registry->slots[registry->count];
  unsigned field_count = 0;
  slot->owner = (uint8_t)owner;
  slot->owner_index = (uint16_t)number;
  slot->forms = def;
  slot->size = def->size;
  for (const struct neap_header *other = def + 1; other->is_alternative; other++)
    slot->size = (uint16_t)neap_max(slot->size, other->size);
  if (!def[1].is_alternative) slot->fields = neap_header_fields(def, &field_count);
  slot->field_count = (uint16_t)field_count;
  slot->seqno = find_numeric_field(slot, "seqno");
  slot->type = find_numeric_field(slot, "type");
  slot->counter = find_counter(slot);
  place_slot(registry, slot);
  registry->order[registry->count] = (uint8_t)registry->count;
  registry->count++;
  return slot;
}

int neap_registry_add(struct neap_registry *registry, const struct neap_header *defs,
  unsigned owner, uint8_t *slots, char *reason, size_t size)
{
  if (check_definitions(registry, defs, reason, size) < 0) return -1;

  struct neap_slot *slot = NULL;
  unsigned headers = 0;
  for (const struct neap_header *def = defs; def->name; def++) {
    if (!slot || !neap_header_same(def - 1, def)) {
      slot = add_slot(registry, def, owner, headers);
      if (slots) slots[headers] = (uint8_t)(registry->count - 1);
      headers++;
    }
    *find_bucket(registry, def->protocol, def->class) =
      (uint16_t)(((registry->count - 1) << 8 | slot->count) + 1);
    if (neap_header_field(def, "seqno"))
      registry->seqno_mask |= (uint64_t)1 << (registry->count - 1);
    slot->count++;
    registry->form_count++;
  }
  sort_slots(registry);
  return 0;
}

void neap_registry_init_stack(struct neap_registry *registry)
{
  char reason[1];
  neap_registry_init(registry);
  NEAP_ASSERT(!neap_registry_add(registry, neap_channel_headers, 0, NULL, reason, sizeof reason));
}

/* ---- Changes at run time ---- */

/* Returns true if `def` is stored and encoded like `old`. A class that is defined again at
 * run time has equal fields at another address. */
static bool has_same_fields(const struct neap_header *old, const struct neap_header *def)
{
  unsigned count, old_count;
  const struct neap_field *old_fields = neap_header_fields(old, &old_count);
  const struct neap_field *fields = neap_header_fields(def, &count);
  if (count != old_count || def->size != old->size) return false;
  for (const struct neap_field *a = fields, *b = old_fields; a < fields + count; a++, b++) {
    if (strcmp(a->name, b->name) || a->at != b->at || a->type != b->type) return false;
    if (a->when_at != b->when_at || a->when_mask != b->when_mask) return false;
    if (a->of && (!b->of || strcmp(a->of, b->of))) return false;
  }
  return true;
}

static int reuse_slots(const struct neap_registry *registry, const struct neap_header *defs,
  uint8_t *slots, char *reason, size_t size)
{
  unsigned headers = 0, forms = 0, slot, form;
  for (const struct neap_header *def = defs; def->name; def++) {
    bool is_further_form = def > defs && neap_header_same(def - 1, def);
    forms = is_further_form ? forms + 1 : 0;
    if (!neap_registry_find(registry, def->protocol, def->class, &slot, &form) || form != forms ||
        (is_further_form && slot != slots[headers - 1]) ||
        !has_same_fields(&registry->slots[slot].forms[form], def))
      return refuse(reason, size, def,
        "differs from an earlier header with these ids, which old messages may still carry");
    if (!is_further_form) slots[headers++] = (uint8_t)slot;
  }
  return 0;
}

int neap_registry_extend(struct neap_registry *registry, const struct neap_header *defs,
  uint8_t *slots, char *reason, size_t size)
{
  unsigned slot, form;
  if (neap_registry_find(registry, defs->protocol, defs->class, &slot, &form))
    return reuse_slots(registry, defs, slots, reason, size);

  struct neap_registry grown = *registry;
  if (neap_registry_add(&grown, defs, 0, slots, reason, size) < 0) return -1;
  grown.size = registry->size;
  if (grown.end > grown.size)
    return refuse(reason, size, defs,
      "does not fit into the space that messages have for the layers added at run time");
  grown.unowned_mask |= neap_registry_mask(&grown, defs);
  *registry = grown;
  return 0;
}

uint64_t neap_registry_mask(const struct neap_registry *registry, const struct neap_header *defs)
{
  uint64_t mask = 0;
  unsigned slot, form;
  for (const struct neap_header *def = defs; def && def->name; def++)
    if (neap_registry_find(registry, def->protocol, def->class, &slot, &form))
      mask |= (uint64_t)1 << slot;
  return mask;
}

void neap_registry_set_owners(struct neap_registry *registry, const uint64_t *masks, unsigned count)
{
  registry->unowned_mask = 0;
  for (unsigned s = NEAP_SLOT_TIMESTAMP + 1; s < registry->count; s++) {
    unsigned owner = 0;
    while (owner < count && !(masks[owner] >> s & 1)) owner++;
    if (owner == count) registry->unowned_mask |= (uint64_t)1 << s;
    registry->slots[s].owner = (uint8_t)(owner < count ? owner : 0);
  }
  sort_slots(registry);
}
