/* Encoding and decoding of field lists. field.c handles the individual field types. */

#include "schema/header.h"

#include "base/assert.h"
#include "schema/items.h"

const struct neap_field *neap_header_fields(const struct neap_header *header, unsigned *count)
{
  if (header->fields) return header->fields(count);
  *count = header->dynamic_count;
  return header->dynamic_fields;
}

const struct neap_field *neap_header_field(const struct neap_header *header, const char *name)
{
  unsigned count;
  const struct neap_field *fields = neap_header_fields(header, &count);
  for (unsigned f = 0; f < count; f++)
    if (!strcmp(fields[f].name, name)) return &fields[f];
  return NULL;
}

bool neap_header_same(const struct neap_header *a, const struct neap_header *b)
{
  return b->is_alternative || (a->fields == b->fields && a->dynamic_fields == b->dynamic_fields);
}

static uint32_t controlling_value(const struct neap_field *field, const void *hdr)
{
  const uint8_t *at = (const uint8_t *)hdr + field->when_at;
  uint16_t u16;
  uint32_t u32;
  switch (field->when_size) {
  case 1:
    return *at;
  case 2:
    memcpy(&u16, at, 2);
    return u16;
  default:
    NEAP_ASSERT(field->when_size == 4);
    memcpy(&u32, at, 4);
    return u32;
  }
}

bool neap_field_present(const struct neap_field *field, const void *hdr)
{
  if (!field->when_mask) return true;
  uint32_t value = controlling_value(field, hdr);
  if (field->when_mask >> 31) return (value & field->when_mask & 0x7fffffffu) != 0;
  return value < 31 && (field->when_mask >> value & 1);
}

void neap_header_read(struct neap_reader *r, const struct neap_header *header, void *hdr)
{
  unsigned count;
  const struct neap_field *fields = neap_header_fields(header, &count);
  memset(hdr, 0, header->size);
  neap_fields_read(r, fields, count, hdr);
}

void neap_header_write(struct neap_writer *w, const struct neap_header *header, const void *hdr)
{
  unsigned count;
  const struct neap_field *fields = neap_header_fields(header, &count);
  neap_fields_write(w, fields, count, hdr);
}

void neap_fields_read(
  struct neap_reader *r, const struct neap_field *fields, unsigned count, void *hdr)
{
  for (const struct neap_field *field = fields; count--; field++) {
    if (!neap_field_present(field, hdr)) continue;
    void *at = (uint8_t *)hdr + field->at;
    if (field->of)
      *(struct neap_slice *)at = neap_items_read(r, field);
    else
      neap_field_read(r, field->type, at);
  }
}

void neap_fields_write(
  struct neap_writer *w, const struct neap_field *fields, unsigned count, const void *hdr)
{
  for (unsigned n = 0; n < count; n++)
    if (neap_field_present(&fields[n], hdr))
      neap_field_write(w, fields[n].type, (const uint8_t *)hdr + fields[n].at);
}

uint32_t neap_fields_size(const struct neap_field *fields, unsigned count, const void *hdr)
{
  uint32_t size = 0;
  for (unsigned n = 0; n < count; n++)
    if (neap_field_present(&fields[n], hdr))
      size += neap_field_size(fields[n].type, (const uint8_t *)hdr + fields[n].at);
  return size;
}

#define X(name, type) #name,
const char *const neap_field_type_names[] = {NEAP_FIELD_TYPES(X)};
#undef X

/* ---- numeric fields ---- */

/* Size and signedness of the numeric field types. Other types have size 0. */
static const struct {
  uint8_t size;
  bool is_signed;
} numbers[NEAP_FIELD_TYPE_COUNT] = {
  [NEAP_FIELD_i8] = {1, true},
  [NEAP_FIELD_u8] = {1, false},
  [NEAP_FIELD_i16] = {2, true},
  [NEAP_FIELD_u16] = {2, false},
  [NEAP_FIELD_i32] = {4, true},
  [NEAP_FIELD_u32] = {4, false},
  [NEAP_FIELD_i64] = {8, true},
  [NEAP_FIELD_flag] = {1, false},
  [NEAP_FIELD_cint] = {4, false},
  [NEAP_FIELD_clong] = {8, false},
};

bool neap_field_is_number(unsigned type)
{
  return numbers[type].size != 0;
}

int64_t neap_field_number(const struct neap_field *field, const void *hdr)
{
  const void *at = (const char *)hdr + field->at;
  bool is_signed = numbers[field->type].is_signed;
  switch (numbers[field->type].size) {
  case 1:
    return is_signed ? *(const int8_t *)at : *(const uint8_t *)at;
  case 2:
    return is_signed ? *(const int16_t *)at : *(const uint16_t *)at;
  case 4:
    return is_signed ? *(const int32_t *)at : (int64_t)*(const uint32_t *)at;
  default:
    return *(const int64_t *)at;
  }
}
