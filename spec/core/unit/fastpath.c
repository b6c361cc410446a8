/* Compares the codec's fast path with the generic codec, for random declarations of users' headers,
 * random values, and damaged packets. */

#include "unit.h"

#include "schema/protocols.h"
#include "wire/packet.h"

#include <stdio.h>
#include <stdlib.h>

enum { SEEDS = 1000, MESSAGES = 60, LAYERS = 3, FORMS = 2, FIELDS = 4, BUFFER_BYTES = 4096 };

#define X(name, type) [NEAP_FIELD_##name] = sizeof(type),
static const uint8_t type_size[] = {NEAP_FIELD_TYPES(X)};
#undef X

static struct neap_random rng;
static struct neap_registry registry;
static uint8_t text[300];
static unsigned seed, sent, written_fast, read_fast;

static void check(bool holds, const char *condition, int line)
{
  if (holds) return;
  fprintf(stderr, "seed %u\n", seed);
  neap_assert_failed(condition, __FILE__, line);
}
#define CHECK(condition) check(condition, #condition, __LINE__)

static unsigned below(unsigned bound)
{
  return (unsigned)neap_random_below(&rng, bound);
}

/* Returns the size of the struct. If the first field is a u8, later ones may depend on it. */
static uint16_t declare_fields(struct neap_field *fields, unsigned count)
{
  unsigned at = 0;
  for (unsigned f = 0; f < count; f++) {
    uint8_t type = (uint8_t)(below(3) ? below(NEAP_FIELD_bytes + 1) : NEAP_FIELD_clong);
    if (!f && !below(4)) type = NEAP_FIELD_u8;
    unsigned align = type_size[type] < 8 ? type_size[type] : 8;
    at = (at + align - 1) / align * align;
    fields[f] = (struct neap_field){.name = "field", .at = (uint16_t)at, .type = type};
    if (f && fields[0].type == NEAP_FIELD_u8 && below(2)) {
      fields[f].when_size = 1;
      fields[f].when_mask = NEAP_IN(below(2));
    }
    at += type_size[type];
  }
  return (uint16_t)at;
}

/* Registers nakack, the transport, and up to LAYERS layers above or between them. */
static void declare_stack(void)
{
  static struct neap_field fields[LAYERS][FORMS][FIELDS];
  static struct neap_header headers[LAYERS][FORMS + 1];
  char reason[128];
  neap_registry_init(&registry);
  CHECK(!neap_registry_add(&registry, neap_transport_headers, 9, NULL, reason, sizeof reason));
  CHECK(!neap_registry_add(&registry, neap_nakack_headers, 4, NULL, reason, sizeof reason));
  memset(headers, 0, sizeof headers);
  for (unsigned layer = below(LAYERS + 1); layer--;) {
    bool has_fingerprint = below(2);
    for (unsigned form = 0, forms = 1 + below(FORMS); form < forms; form++) {
      unsigned count = 1 + below(FIELDS);
      headers[layer][form] = (struct neap_header){.name = "user",
        .protocol = (uint16_t)(NEAP_USER_HEADERS + layer),
        .class = (uint16_t)(NEAP_USER_HEADERS + form),
        .size = declare_fields(fields[layer][form], count),
        .dynamic_fields = fields[layer][form],
        .dynamic_count = count,
        .is_alternative = form > 0,
        .has_fingerprint = has_fingerprint};
    }
    unsigned position = layer + 5 * below(2);
    CHECK(!neap_registry_add(&registry, headers[layer], position, NULL, reason, sizeof reason));
    registry.slots[registry.count - 1].is_optional = below(2);
  }
}

static uint64_t random_number(void)
{
  return below(10) ? neap_random_next(&rng) >> below(64) : 0;
}

static void fill_field(const struct neap_field *field, uint8_t *hdr)
{
  union neap_field_value value = {.number = random_number()};
  if (field->type == NEAP_FIELD_u8 && !field->at) value.number = !below(30);
  if (field->type == NEAP_FIELD_flag) value.number = below(2);
  if (field->type == NEAP_FIELD_seq2) value.pair = (struct neap_seq2){below(999), 999 + below(999)};
  if (field->type == NEAP_FIELD_addr)
    value.addr = (struct neap_addr){
      .kind = below(4) ? NEAP_ADDR_UUID : NEAP_ADDR_NONE, .words = {random_number(), 1}};
  if (field->type == NEAP_FIELD_ip || field->type == NEAP_FIELD_ip_opt)
    value.addr = (struct neap_addr){.kind = NEAP_ADDR_IP, .size = 4, .port = (uint16_t)below(9999)};
  if (neap_field_is_slice(field->type))
    value.slice = (struct neap_slice){text + below(20), below(10) ? below(20) : 280};
  memcpy(hdr + field->at, &value, type_size[field->type]);
}

/* Most messages have the same headers, forms and flags. */
static void fill_message(struct neap_msg *m)
{
  *m = (struct neap_msg){.present = 1, .flags = !below(40), .body = text, .len = 12 + below(40)};
  *neap_slot_form(&registry.slots[0], m) = 0;
  *(struct neap_tp_hdr *)neap_slot_at(&registry.slots[0], m) =
    (struct neap_tp_hdr){.cluster = {text, 1 + seed % 40}};
  for (unsigned s = 0; s < registry.count; s++) {
    const struct neap_slot *slot = &registry.slots[s];
    bool is_nakack = slot->forms == neap_nakack_headers;
    if ((!is_nakack && slot->forms->protocol < NEAP_USER_HEADERS) || !below(100)) continue;
    m->present |= (uint64_t)1 << s;
    *neap_slot_form(slot, m) = (uint8_t)(below(40) ? 0 : below(slot->count));
    *neap_slot_fingerprint(slot, m) = below(100) ? 7 : 8;
    uint8_t *hdr = neap_slot_at(slot, m);
    unsigned count;
    for (const struct neap_field *f = neap_slot_fields(slot, m, &count); count--; f++)
      fill_field(f, hdr);
    if (is_nakack)
      ((struct neap_nak_hdr *)hdr)->type = below(40) ? NEAP_NAK_MSG : NEAP_NAK_XMIT_RSP;
  }
}

/* Encodes `m` into `bytes` and returns the length. The fast path must agree, in any space. */
static size_t check_write(struct neap_fastpath *cache, const struct neap_msg *m, uint8_t *bytes)
{
  struct neap_writer w = {bytes, bytes + BUFFER_BYTES, false};
  neap_packet_write_message(&w, &registry, m, NULL, NULL, 0);
  size_t len = neap_written(&w, bytes);
  size_t space = below(10) ? BUFFER_BYTES : 1 + below((unsigned)len + 50);
  uint8_t *out = malloc(space);
  struct neap_writer fast = {out, out + space, false};
  bool background = false;
  if (neap_fastpath_write_batch(cache, &fast, m, &background) ||
      neap_fastpath_write(cache, &fast, m)) {
    CHECK(len <= space && fast.at == out + len && !memcmp(out, bytes, len));
    written_fast++;
  } else {
    CHECK(fast.at == out);
    neap_fastpath_on_miss(cache, &registry, bytes, len, m);
  }
  free(out);
  return len;
}

/* Decodes a message with and without `cache`. The input has the exact size, for the sanitizers. */
static void check_read(struct neap_fastpath *cache, struct neap_msg *slow, struct neap_msg *fast,
  const uint8_t *bytes, size_t len)
{
  uint8_t *exact = memcpy(malloc(len), bytes, len);
  struct neap_packet p = {.r = neap_reader_of(exact, len), .registry = &registry, .left = 1}, q = p;
  struct neap_decode_info slow_info, fast_info;
  q.fastpath = cache;
  bool is_valid = neap_packet_next(&p, slow, &slow_info);
  CHECK(neap_packet_next(&q, fast, &fast_info) == is_valid);
  CHECK(q.r.fault == p.r.fault && q.r.at == p.r.at);
  if (is_valid) {
    read_fast += (slow->present & 1) && !(fast->present & 1); /* It omits the transport's header. */
    CHECK((fast->present | 1) == (slow->present | 1) && fast_info.changed == slow_info.changed);
    CHECK(fast->body == slow->body && fast->len == slow->len && fast->type == slow->type);
    CHECK(fast->flags == slow->flags && fast->marks == slow->marks);
    CHECK(fast_info.order_count == slow_info.order_count);
    CHECK(!memcmp(fast_info.order, slow_info.order, slow_info.order_count));
    for (unsigned s = 1; s < registry.count; s++) {
      const struct neap_slot *slot = &registry.slots[s];
      if (!(slow->present >> s & 1)) continue;
      CHECK(*neap_slot_form(slot, fast) == *neap_slot_form(slot, slow));
      CHECK(!neap_slot_header(slot, slow)->has_fingerprint ||
            *neap_slot_fingerprint(slot, fast) == *neap_slot_fingerprint(slot, slow));
      unsigned count;
      for (const struct neap_field *f = neap_slot_fields(slot, slow, &count); count--; f++) {
        size_t size = neap_field_is_slice(f->type) ? sizeof(void *) + 4 : type_size[f->type];
        size_t at = slot->at + f->at;
        bool is_raw = f->type == NEAP_FIELD_addr && ((uint8_t *)slow)[at] > NEAP_ADDR_IP;
        if (is_raw) size -= 4; /* The padding of its slice. */
        CHECK(!memcmp((uint8_t *)fast + at, (uint8_t *)slow + at, size));
      }
    }
  }
  free(exact);
}

void test_fastpath(void)
{
  static struct neap_fastpath out, in;
  static uint8_t bytes[BUFFER_BYTES];
  for (size_t i = 0; i < sizeof text; i++) text[i] = (uint8_t)i;
  for (seed = 1; seed <= SEEDS; seed++) {
    neap_random_seed(&rng, seed);
    declare_stack();
    out = in = (struct neap_fastpath){.implicit = 1};
    struct neap_msg *m = calloc(1, registry.size), *fast = calloc(1, registry.size);
    for (unsigned n = 0; n < MESSAGES; n++, sent++) {
      fill_message(m);
      size_t len = check_write(&out, m, bytes);
      check_read(&in, m, fast, bytes, len);
      struct neap_fastpath copy = in;
      if (below(4))
        bytes[below((unsigned)len)] ^= (uint8_t)(1 << below(8));
      else
        len = 1 + below((unsigned)len);
      unsigned undamaged = read_fast;
      check_read(&copy, m, fast, bytes, len);
      read_fast = undamaged;
    }
    free(m);
    free(fast);
  }
  printf("of %u messages, the fast path wrote %u and read %u\n", sent, written_fast, read_fast);
  NEAP_ASSERT(written_fast > sent * 2 / 3 && read_fast > sent * 2 / 3);
}
