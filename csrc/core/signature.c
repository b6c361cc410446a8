/* Hashing and comparing the signatures of stacks; see signature.h. */

#include "core/signature.h"

#include "base/fnv.h"
#include "core/layer.h"
#include "schema/protocols.h"

#include <stdio.h>
#include <string.h>

/* The result does not depend on the byte order of this host. */
static uint32_t hash_number(uint32_t hash, uint32_t number)
{
  uint8_t bytes[sizeof number];
  neap_write_u32(&(struct neap_writer){bytes, bytes + sizeof bytes, false}, number);
  return neap_fnv32(hash, bytes, sizeof bytes);
}

static uint32_t hash_fields(uint32_t hash, const struct neap_header *header)
{
  unsigned count;
  const struct neap_field *fields = neap_header_fields(header, &count);
  for (const struct neap_field *field = fields; field < fields + count; field++) {
    hash = neap_fnv32(hash, field->name, strlen(field->name));
    hash = hash_number(hash_number(hash, field->type), field->when_mask);
    if (field->of) hash = neap_fnv32(hash, field->of, strlen(field->of));
  }
  return hash;
}

uint32_t neap_signature_hash_fields(const struct neap_header *header)
{
  return hash_fields(NEAP_FNV32_BASIS, header);
}

uint32_t neap_signature_hash_class(const struct neap_class *class)
{
  if (!class->headers || !class->headers->name || class->traits & NEAP_OPTIONAL) return 0;
  uint32_t hash = NEAP_FNV32_BASIS;
  for (const struct neap_header *header = class->headers; header->name; header++) {
    hash = hash_number(hash, (uint32_t)header->protocol << 16 | header->class);
    /* Members with the same protocol version agree on the fields of a built-in header. A user's
     * header can have other fields under the same ids, so its fields are hashed too. */
    if (!neap_known_header(header->protocol, header->class)) hash = hash_fields(hash, header);
  }
  return hash ? hash : 1; /* 0 would mean that the layer is left out. */
}

void neap_signature_add(struct neap_signature *signature, const char *name, uint32_t hash)
{
  if (!hash || signature->count == NEAP_LAYERS_MAX) return;
  struct neap_signature_entry *entry = &signature->entries[signature->count++];
  entry->hash = hash;
  snprintf(entry->name, sizeof entry->name, "%s", name);
}

uint32_t neap_signature_hash_fixed(const struct neap_stack_spec *spec)
{
  uint32_t hash = NEAP_FNV32_BASIS;
  for (uint32_t i = spec->count; i--;) {
    const struct neap_class *class = spec->layers[i].class;
    uint32_t class_hash = neap_signature_hash_class(class);
    if (class_hash) hash = hash_number(hash, class_hash);
    if (class_hash && class->headers->protocol == NEAP_EXT_FLUSH) break;
  }
  return hash;
}

/* ---- Differences ---- */

/* Returns true if `signature` has a layer with the headers of `entry`. */
static bool has_headers(
  const struct neap_signature *signature, const struct neap_signature_entry *entry)
{
  for (uint32_t i = 0; i < signature->count; i++)
    if (signature->entries[i].hash == entry->hash) return true;
  return false;
}

static bool has_name(const struct neap_signature *signature, const char *name)
{
  for (uint32_t i = 0; i < signature->count; i++)
    if (!strcmp(signature->entries[i].name, name)) return true;
  return false;
}

/* Appends a text such as "bob lacks frag, rsvp" if `other` has layers that are missing from `own`,
 * which is the signature of `member`. */
static void list_missing(const struct neap_signature *own, const char *member,
  const struct neap_signature *other, struct neap_text *text)
{
  bool is_first = true;
  for (uint32_t i = 0; i < other->count; i++) {
    const struct neap_signature_entry *entry = &other->entries[i];
    if (has_headers(own, entry) || has_name(own, entry->name)) continue;
    if (is_first) neap_text_add(text, "%s%s lacks ", text->len ? "; " : "", member);
    neap_text_add(text, "%s%s", is_first ? "" : ", ", entry->name);
    is_first = false;
  }
}

bool neap_signature_differs(const struct neap_signature *a, const char *a_name,
  const struct neap_signature *b, const char *b_name, struct neap_text *text)
{
  uint32_t same = 0;
  while (same < a->count && same < b->count && a->entries[same].hash == b->entries[same].hash)
    same++;
  if (same == a->count && same == b->count) return false;

  char buffer[NEAP_EVENT_TEXT];
  struct neap_text details = neap_text_of(buffer, sizeof buffer);
  list_missing(a, a_name, b, &details);
  list_missing(b, b_name, a, &details);
  for (const struct neap_signature_entry *entry = a->entries; entry < a->entries + a->count;
    entry++)
    if (!has_headers(b, entry) && has_name(b, entry->name))
      neap_text_add(&details, "%s%s and %s have different headers for %s", details.len ? "; " : "",
        a_name, b_name, entry->name);
  /* If both stacks have the same layers, they differ in their order. */
  if (!details.len && same < a->count && same < b->count)
    neap_text_add(&details, "%s has %s above %s, but %s has it below", a_name,
      a->entries[same].name, b->entries[same].name, b_name);
  neap_text_add(text, "incompatible stacks: %s", buffer);
  return true;
}
