/* libFuzzer target for the packet and payload codecs (`make long WHAT=fuzz-packet`).
 *
 * The low two bits of the first byte select how the rest is decoded:
 *
 *     0  as a packet, with all known headers registered
 *     1  as a packet, with only the rsvp, unicast, nakack and transport headers registered
 *     2  as one message without a packet header
 *     3  as a payload
 *
 * Re-encoding a decoded message must be idempotent and stay within neap_packet_size. The optimized
 * codec (wire/fastpath.h) must agree with the generic one. Sanitizers detect invalid reads. */

#include "schema/protocols.h"
#include "core/layer.h"
#include "wire/packet.h"
#include "wire/payload.h"
#include "reliable/seqno_list.h"

#include <stdlib.h>

enum { BUFFER_SIZE = 1 << 21 };

static struct neap_registry all, few;
static struct neap_msg *first, *second;
static uint8_t *written, *rewritten;

static void register_headers(struct neap_registry *registry, const char *owner, unsigned position)
{
  static struct neap_header headers[4][8];
  char error[128];
  unsigned count = 0;
  for (const struct neap_header *header = neap_known_headers; header->name; header++)
    if (!strcmp(header->name, owner)) headers[position][count++] = *header;
  if (neap_registry_add(registry, headers[position], position, NULL, error, sizeof error)) abort();
}

int LLVMFuzzerInitialize(int *argc, char ***argv);
int LLVMFuzzerInitialize(int *argc, char ***argv)
{
  char error[128];
  (void)argc;
  (void)argv;
  neap_registry_init(&all);
  neap_registry_init(&few);
  if (neap_registry_add(&all, neap_known_headers, 0, NULL, error, sizeof error)) abort();
  register_headers(&few, "rsvp", 0);
  register_headers(&few, "unicast", 1);
  register_headers(&few, "nakack", 2);
  register_headers(&few, "tp", 3);
  first = calloc(1, all.size);
  second = calloc(1, all.size);
  written = malloc(BUFFER_SIZE);
  rewritten = malloc(BUFFER_SIZE);
  return !first || !second || !written || !rewritten;
}

/* Encodes the global message `first`, decodes the result and encodes it again. Asserts that both
 * encodings are identical. */
static void check_round_trip(
  const struct neap_registry *registry, const struct neap_decode_info *info)
{
  uint32_t size = neap_packet_size(registry, first);
  NEAP_ASSERT(size < BUFFER_SIZE);
  struct neap_writer w = {written, written + size, false};
  neap_packet_write_message(&w, registry, first, NULL, info->order, info->order_count);
  NEAP_ASSERT(!w.full);

  uint32_t type = (uint32_t)(written[0] << 8 | written[1]);
  struct neap_packet p;
  struct neap_decode_info second_info;
  neap_packet_open_bare(&p, registry, written + 2, (size_t)(w.at - written) - 2, type);
  NEAP_ASSERT(neap_packet_next(&p, second, &second_info));
  NEAP_ASSERT(!neap_reader_remaining(&p.r) && second->present == first->present);
  struct neap_writer v = {rewritten, rewritten + BUFFER_SIZE, false};
  neap_packet_write_message(&v, registry, second, NULL, second_info.order, second_info.order_count);
  NEAP_ASSERT(
    v.at - rewritten == w.at - written && !memcmp(rewritten, written, (size_t)(v.at - rewritten)));
}

static uint32_t write_first(
  const struct neap_registry *registry, uint8_t *out, const uint8_t *order, unsigned count)
{
  struct neap_writer w = {out, out + BUFFER_SIZE, false};
  neap_packet_write_message(&w, registry, first, NULL, order, count);
  return (uint32_t)(w.at - out);
}

/* Checks that the fast path and the generic codec produce the same bytes for the message in the
 * static variable `first`. */
static void check_fastpath_write(
  const struct neap_registry *registry, struct neap_fastpath *patterns)
{
  uint32_t size = write_first(registry, written, NULL, 0);
  struct neap_writer w = {rewritten, rewritten + BUFFER_SIZE, false};
  if (neap_fastpath_write(patterns, &w, first)) {
    NEAP_ASSERT((size_t)(w.at - rewritten) == size && !memcmp(written, rewritten, size));
  } else {
    neap_fastpath_on_miss(patterns, registry, written, size, first);
  }
}

/* Checks that a packet decodes to the same messages and fault with and without the fast path. */
static void check_fastpath_read(
  const struct neap_registry *registry, const uint8_t *bytes, size_t len)
{
  static struct neap_fastpath patterns, writing;
  struct neap_packet slow, fast;
  struct neap_decode_info slow_info, fast_info;
  memset(&patterns, 0, sizeof patterns);
  memset(&writing, 0, sizeof writing);
  if (!neap_packet_open(&slow, registry, bytes, len, NEAP_WIRE_VERSION)) return;
  NEAP_ASSERT(neap_packet_open(&fast, registry, bytes, len, NEAP_WIRE_VERSION));
  fast.fastpath = &patterns;
  while (neap_packet_next(&slow, first, &slow_info)) {
    uint32_t size = write_first(registry, written, slow_info.order, slow_info.order_count);
    uint16_t marks = first->marks;
    NEAP_ASSERT(neap_packet_next(&fast, first, &fast_info) && first->marks == marks);
    NEAP_ASSERT(write_first(registry, rewritten, fast_info.order, fast_info.order_count) == size);
    NEAP_ASSERT(!memcmp(written, rewritten, size) && slow.own_source == fast.own_source);
    NEAP_ASSERT(neap_addr_equal(&slow_info.src, &fast_info.src));
    if (!(first->marks & NEAP_STRAY)) check_fastpath_write(registry, &writing);
  }
  NEAP_ASSERT(!neap_packet_next(&fast, first, &fast_info) && fast.r.fault == slow.r.fault);
}

static void packet(
  const struct neap_registry *registry, const uint8_t *bytes, size_t len, bool bare)
{
  struct neap_packet p;
  struct neap_decode_info info;
  if (bare)
    neap_packet_open_bare(&p, registry, bytes, len, NEAP_TYPE_EMPTY);
  else if (!neap_packet_open(&p, registry, bytes, len, NEAP_WIRE_VERSION))
    return;
  while (neap_packet_next(&p, first, &info)) check_round_trip(registry, &info);
  NEAP_ASSERT(!p.left || p.r.fault);
  if (!bare) check_fastpath_read(registry, bytes, len);
}

/* ---- payloads ---- */

static void walk_addrs(struct neap_slice slice)
{
  struct neap_addr addr;
  for (struct neap_addrs it = neap_addrs_of(slice); neap_addrs_next(&it, &addr);) {
  }
}

static void walk_merge(struct neap_slice slice)
{
  struct neap_merge_view_parts parts;
  struct neap_subview part;
  struct neap_addr member;
  if (!slice.at || !neap_merge_view_parts_read(slice, &parts)) return;
  walk_addrs(parts.members);
  unsigned steps = 0; /* Member lookup by index takes linear time, so limit the iterations. */
  for (struct neap_subviews it = neap_subviews_of(&parts); neap_subviews_next(&it, &part);)
    while (steps++ < 1000 && neap_subview_member(&part, &member)) {
    }
}

static void walk_view(struct neap_slice slice)
{
  struct neap_view_parts parts;
  if (slice.at && neap_view_parts_read(slice, &parts)) walk_addrs(parts.members);
}

static void walk_delta(struct neap_slice slice)
{
  struct neap_delta_view_parts parts;
  if (!slice.at || !neap_delta_view_parts_read(slice, &parts)) return;
  walk_addrs(parts.left);
  walk_addrs(parts.joined);
}

static void object(const uint8_t *bytes, size_t len, enum neap_dialect dialect)
{
  struct neap_object object, copy;
  struct neap_reader r = neap_reader_of(bytes, len);
  neap_object_read(&r, dialect, &object);
  if (r.fault) return;
  r = neap_reader_of(bytes, (size_t)(r.at - bytes)); /* Only the bytes of the value. */
  neap_object_read(&r, dialect, &copy);
  NEAP_ASSERT(!r.fault && !neap_reader_remaining(&r) && copy.number == object.number);
}

static void payload(const uint8_t *bytes, size_t len)
{
  struct neap_slice body = {bytes, (uint32_t)len};
  struct neap_view_digest both;
  struct neap_join_rsp join;
  struct neap_ping_record record;
  struct neap_seqnos seqnos;
  uint64_t seqno;
  if (neap_view_digest_read(body, &both)) {
    walk_view(both.view);
    walk_merge(both.merge_view);
    walk_delta(both.delta_view);
  }
  if (neap_join_rsp_read(body, &join)) {
    walk_view(join.view);
    walk_merge(join.merge_view);
  }
  for (struct neap_records it = neap_records_of(body); neap_records_next(&it, &record);)
    walk_addrs(record.wanted);
  first->body = bytes;
  first->len = (uint32_t)len;
  first->type = NEAP_TYPE_OBJECT;
  if (neap_seqnos_of(&seqnos, first))
    while (neap_seqnos_next(&seqnos, &seqno)) {
    }
  object(bytes, len, NEAP_DIALECT_BUFFER);
  object(bytes, len, NEAP_DIALECT_STREAM);
}

int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t len);
int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t len)
{
  if (!len) return 0;
  switch (bytes[0] & 3) {
  case 0:
    packet(&all, bytes + 1, len - 1, false);
    break;
  case 1:
    packet(&few, bytes + 1, len - 1, false);
    break;
  case 2:
    packet(&all, bytes + 1, len - 1, true);
    break;
  case 3:
    payload(bytes + 1, len - 1);
  }
  return 0;
}
