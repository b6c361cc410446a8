/* Generic packet codec. packet.h describes the format.
 *
 * A message is decoded in four steps: type and flags, addresses, headers, payload. Reader faults
 * are sticky, so the fault is tested once at the end. object.c validates structured payloads. */

#include "wire/packet.h"

#include "base/assert.h"
#include "core/signature.h"
#include "schema/protocols.h"
#include "wire/payload.h"

/* No signature covers the headers of an optional layer, so their fields can differ between members
 * although the ids are equal. A tag therefore follows the fields: this u32, and a u32 hash of their
 * declaration. The value is arbitrary, but unlikely as the content of a field. */
#define FIELDS_TAG 0xf1e1d5a7u

/* ---- decoding ---- */

bool neap_packet_open(struct neap_packet *p, const struct neap_registry *registry,
  const uint8_t *bytes, size_t len, uint16_t version)
{
  *p = (struct neap_packet){.r = neap_reader_of(bytes, len), .registry = registry};
  p->dest.kind = p->src.kind = NEAP_ADDR_NONE;
  p->version = neap_read_u16(&p->r);
  p->bits = neap_read_u8(&p->r);
  if (p->r.fault) return false;
  if ((p->version ^ version) >> 6) {
    neap_fault(&p->r, NEAP_FAULT_VERSION);
    return false;
  }
  p->left = 1;
  if (!(p->bits & NEAP_PACKET_LIST)) return true;

  neap_read_addr(&p->r, &p->dest);
  neap_read_addr(&p->r, &p->src);
  int16_t cluster_len = (int16_t)neap_read_u16(&p->r);
  if (cluster_len < -1) neap_fault(&p->r, NEAP_FAULT_LENGTH);
  if (cluster_len >= 0) p->cluster = neap_read_slice(&p->r, (size_t)cluster_len);
  p->left = (int32_t)neap_read_u32(&p->r);
  if (p->left < 0 || (uint64_t)p->left > neap_reader_remaining(&p->r) / NEAP_MESSAGE_MIN_SIZE)
    neap_fault(&p->r, NEAP_FAULT_LENGTH);
  return !p->r.fault;
}

void neap_packet_open_bare(struct neap_packet *p, const struct neap_registry *registry,
  const uint8_t *bytes, size_t len, enum neap_msg_type type)
{
  *p = (struct neap_packet){.r = neap_reader_of(bytes, len),
    .registry = registry,
    .bare = true,
    .type = (uint8_t)type,
    .left = 1};
  p->dest.kind = p->src.kind = NEAP_ADDR_NONE;
}

/* A checker adds a header but sends no messages, so a stack without it can skip the header. */
static bool is_checker(uint16_t protocol)
{
  return protocol == NEAP_EXT_CHECK_FIFO || protocol == NEAP_EXT_CHECK_FRAG ||
         protocol == NEAP_EXT_CHECK_RSVP;
}

/* Skips a header that no layer of this stack has registered. If it belongs to a known protocol, the
 * message is meant for a layer that this stack lacks, and is marked NEAP_STRAY.
 *
 * A forked message uses the reliability, flow control and fragmentation of the main channel, so all
 * layers must see it. The headers of the fork stack can be on both sides of that of FORK. Those
 * before it are removed, because the layers of the main channel would take them for their own.
 * Those after it do not stop the message. */
static void skip_unregistered_header(struct neap_reader *r, uint16_t protocol, uint16_t class,
  struct neap_msg *m, struct neap_decode_info *info)
{
  const struct neap_header *known = neap_known_header(protocol, class);
  neap_skip_header(r, protocol, class);
  info->missing_protocol = protocol;
  info->missing_class = class;
  if (!known || is_checker(protocol)) {
    if (!neap_header_is_extension(protocol, class)) info->stray_protocol = protocol;
    info->skipped++;
    if (m->flags & NEAP_FROM_OPTIONAL && !(m->marks & NEAP_STRAY)) {
      m->marks |= NEAP_STRAY;
      m->stray_slot = NEAP_STRAY_AT_TOP;
    }
  } else if (m->stray_slot != NEAP_STRAY_AT_TOP) {
    info->stray_protocol = protocol;
    m->marks |= NEAP_STRAY;
    m->stray_slot = protocol == NEAP_P_FORK ? NEAP_STRAY_AT_TOP : UINT8_MAX;
    if (protocol == NEAP_P_FORK) m->present = info->order_count = 0;
  }
}

/* Removes the tag from the `body` of an optional layer's header. Returns false if it shows other
 * fields than those of `header`. The tag may be absent. */
static bool strip_fields_tag(struct neap_slice *body, const struct neap_header *header)
{
  if (body->len < NEAP_FIELDS_TAG_SIZE) return true;
  uint32_t len = body->len - NEAP_FIELDS_TAG_SIZE;
  struct neap_reader tag = neap_reader_of(body->at + len, NEAP_FIELDS_TAG_SIZE);
  if (neap_read_u32(&tag) != FIELDS_TAG) return true;
  body->len = len;
  return neap_read_u32(&tag) == neap_signature_hash_fields(header);
}

/* Decodes the `body` of the extension header that `m` has in `slot`. Returns the fault, if any. */
static enum neap_fault read_extension(
  struct neap_slice body, const struct neap_slot *slot, struct neap_msg *m)
{
  const struct neap_header *header = neap_slot_header(slot, m);
  if (header->has_fingerprint) {
    if (body.len < sizeof(uint32_t)) return NEAP_FAULT_LENGTH;
    body.len -= (uint32_t)sizeof(uint32_t);
    struct neap_reader trailer = neap_reader_of(body.at + body.len, sizeof(uint32_t));
    *neap_slot_fingerprint(slot, m) = neap_read_u32(&trailer);
  }
  if (slot->is_optional && !strip_fields_tag(&body, header)) return NEAP_FAULT_VALUE;
  unsigned count;
  const struct neap_field *fields = neap_slot_fields(slot, m, &count);
  struct neap_reader r = neap_reader_of(body.at, body.len);
  neap_fields_read(&r, fields, count, neap_slot_at(slot, m));
  /* Other headers ignore trailing bytes, so that later versions can append fields. */
  return slot->is_optional && neap_reader_remaining(&r) ? NEAP_FAULT_TRAILING : r.fault;
}

static void read_header(struct neap_reader *r, const struct neap_registry *registry,
  struct neap_msg *m, struct neap_decode_info *info)
{
  uint16_t protocol = neap_read_u16(r);
  uint16_t class = neap_read_u16(r);
  unsigned number, form;
  if (r->fault) return;
  if (!neap_registry_find(registry, protocol, class, &number, &form)) {
    skip_unregistered_header(r, protocol, class, m, info);
    return;
  }
  const struct neap_slot *slot = &registry->slots[number];
  uint64_t bit = (uint64_t)1 << number;
  if (m->present & bit) { /* A header must not occur twice in a message. */
    neap_fault(r, NEAP_FAULT_VALUE);
    return;
  }
  m->present |= bit;
  *neap_slot_form(slot, m) = (uint8_t)form;
  info->order[info->order_count++] = (uint8_t)number;
  if ((m->marks & NEAP_STRAY) && m->stray_slot == UINT8_MAX) m->stray_slot = (uint8_t)number;

  void *hdr = neap_slot_at(slot, m);
  memset(hdr, 0, slot->size);
  if (!neap_header_is_extension(protocol, class)) {
    unsigned count;
    const struct neap_field *fields = neap_slot_fields(slot, m, &count);
    neap_fields_read(r, fields, count, hdr);
    return;
  }
  struct neap_slice body = neap_read_slice(r, neap_read_u16(r));
  enum neap_fault fault = r->fault ? NEAP_FAULT_NONE : read_extension(body, slot, m);
  if (fault && slot->is_optional) { /* The message goes on as if its sender lacked the layer. */
    m->present &= ~bit;
    info->order_count--;
    info->changed = slot;
  } else if (fault) {
    neap_fault(r, fault);
  }
}

static void read_payload(struct neap_reader *r, struct neap_msg *m)
{
  const uint8_t *start = r->at;
  struct neap_slice body = {0};
  switch ((enum neap_msg_type)m->type) {
  case NEAP_TYPE_NIO: {
    uint8_t direct = neap_read_u8(r);
    if (direct > 1) neap_fault(r, NEAP_FAULT_VALUE);
    if (direct) m->marks |= NEAP_DIRECT_BODY;
    [[fallthrough]];
  }
  case NEAP_TYPE_BYTES:
  case NEAP_TYPE_FRAGMENT: {
    int32_t len = (int32_t)neap_read_u32(r);
    if (len == -1)
      m->marks |= NEAP_NULL_BODY;
    else if (len < 0 || (size_t)len > neap_reader_remaining(r))
      neap_fault(r, NEAP_FAULT_LENGTH);
    else
      body = neap_read_slice(r, (size_t)len);
    break;
  }
  case NEAP_TYPE_EMPTY:
    break;
  case NEAP_TYPE_OBJECT:
  case NEAP_TYPE_LONG:
  case NEAP_TYPE_COMPOSITE:
  case NEAP_TYPE_EARLY_BATCH:
    neap_skip_payload(r, m->type, 0);
    body = (struct neap_slice){start, (uint32_t)(r->at - start)};
    break;
  }
  m->body = body.at;
  m->len = body.len;
}

/* Decodes one message. Returns true if the fast path decoded its headers and body. */
static bool read_message(struct neap_packet *p, struct neap_msg *m, struct neap_decode_info *info)
{
  struct neap_reader *r = &p->r;
  uint16_t type = p->bare ? p->type : neap_read_u16(r);
  if (type > NEAP_TYPE_EARLY_BATCH) neap_fault(r, NEAP_FAULT_TYPE);
  m->type = (uint8_t)type;

  uint8_t lead = neap_read_u8(r);
  if (lead & ~(NEAP_LEAD_DEST | NEAP_LEAD_SRC)) neap_fault(r, NEAP_FAULT_VALUE);
  m->flags = neap_read_u16(r);
  if (lead & NEAP_LEAD_DEST) neap_read_addr(r, &info->dest);
  if (lead & NEAP_LEAD_SRC) neap_read_addr(r, &info->src);
  p->own_source = (lead & NEAP_LEAD_SRC) != 0;
  if (p->fastpath && type == NEAP_TYPE_BYTES && !r->fault &&
      neap_fastpath_read_rest(p->fastpath, r, m, m->flags, info->order, &info->order_count))
    return true;

  info->headers = r->at;
  int16_t headers = (int16_t)neap_read_u16(r);
  if (headers < 0 || (size_t)headers > neap_reader_remaining(r) / NEAP_HEADER_MIN_SIZE)
    neap_fault(r, NEAP_FAULT_LENGTH);
  for (; headers > 0 && !r->fault; headers--) read_header(r, p->registry, m, info);
  read_payload(r, m);
  return false;
}

bool neap_packet_next(struct neap_packet *p, struct neap_msg *m, struct neap_decode_info *info)
{
  if (p->r.fault) return false;
  if (!p->left) {
    if (neap_reader_remaining(&p->r)) neap_fault(&p->r, NEAP_FAULT_TRAILING);
    return false;
  }
  p->left--;
  info->dest = p->dest;
  info->src = p->src;
  info->stray_protocol = info->missing_protocol = info->skipped = 0;
  info->changed = NULL;
  if (p->fastpath && neap_fastpath_read(p->fastpath, &p->r, m, info->order, &info->order_count)) {
    p->own_source = false;
    return true;
  }
  const uint8_t *start = p->r.at;
  m->present = 0;
  m->marks = 0;
  m->stray_slot = 0;
  info->order_count = 0;
  bool used_fastpath = read_message(p, m, info);
  if (p->r.fault) return false;
  if (p->fastpath && !used_fastpath && !info->changed)
    neap_fastpath_on_miss(p->fastpath, p->registry, start, (size_t)(p->r.at - start), m);
  return true;
}

/* ---- encoding ---- */

static void write_start(struct neap_writer *w, uint16_t version, bool list, bool multicast)
{
  neap_write_u16(w, version);
  neap_write_u8(
    w, (uint8_t)((list ? NEAP_PACKET_LIST : 0) | (multicast ? NEAP_PACKET_MULTICAST : 0)));
}

uint8_t *neap_packet_begin_list(struct neap_writer *w, uint16_t version,
  const struct neap_addr *dest, const struct neap_addr *src, const char *cluster,
  size_t cluster_len)
{
  static const struct neap_addr none = {.kind = NEAP_ADDR_NONE};
  write_start(w, version, true, !dest);
  neap_write_addr(w, dest ? dest : &none);
  neap_write_addr(w, src ? src : &none);
  NEAP_ASSERT(cluster_len <= INT16_MAX);
  neap_write_u16(w, cluster ? (uint16_t)cluster_len : UINT16_MAX);
  if (cluster) neap_write_bytes(w, cluster, cluster_len);
  return neap_writer_reserve(w, 4);
}

void neap_packet_end_list(uint8_t *count_at, uint32_t count)
{
  struct neap_writer w = {count_at, count_at + 4, false};
  neap_write_u32(&w, count);
}

static void write_header(
  struct neap_writer *w, const struct neap_slot *slot, const struct neap_msg *m)
{
  const struct neap_header *header = neap_slot_header(slot, m);
  const void *hdr = neap_slot_at(slot, m);
  unsigned count;
  const struct neap_field *fields = neap_slot_fields(slot, m, &count);
  neap_write_u16(w, header->protocol);
  neap_write_u16(w, header->class);
  if (!neap_header_is_extension(header->protocol, header->class)) {
    neap_fields_write(w, fields, count, hdr);
    return;
  }
  uint8_t *len_at = neap_writer_reserve(w, 2);
  const uint8_t *start = w->at;
  neap_fields_write(w, fields, count, hdr);
  if (slot->is_optional) {
    neap_write_u32(w, FIELDS_TAG);
    neap_write_u32(w, neap_signature_hash_fields(header));
  }
  if (header->has_fingerprint) neap_write_u32(w, *neap_slot_fingerprint(slot, m));
  if (w->full) return;
  size_t len = (size_t)(w->at - start);
  NEAP_ASSERT(len <= UINT16_MAX);
  len_at[0] = (uint8_t)(len >> 8);
  len_at[1] = (uint8_t)len;
}

static unsigned count_bits(uint64_t word)
{
  unsigned count = 0;
  for (; word; word &= word - 1) count++;
  return count;
}

static void write_headers(struct neap_writer *w, const struct neap_registry *registry,
  const struct neap_msg *m, const uint8_t *order, unsigned count)
{
  if (!order) {
    order = registry->order;
    count = registry->count;
  }
  neap_write_u16(w, (uint16_t)count_bits(m->present));
  for (unsigned i = 0; i < count; i++)
    if (m->present >> order[i] & 1) write_header(w, &registry->slots[order[i]], m);
}

static void write_payload(struct neap_writer *w, const struct neap_msg *m)
{
  switch ((enum neap_msg_type)m->type) {
  case NEAP_TYPE_NIO:
    neap_write_u8(w, (m->marks & NEAP_DIRECT_BODY) != 0);
    [[fallthrough]];
  case NEAP_TYPE_BYTES:
  case NEAP_TYPE_FRAGMENT:
    neap_write_u32(w, m->marks & NEAP_NULL_BODY ? UINT32_MAX : m->len);
    neap_write_bytes(w, m->body, m->len);
    break;
  case NEAP_TYPE_EMPTY:
    break;
  case NEAP_TYPE_OBJECT:
  case NEAP_TYPE_LONG:
  case NEAP_TYPE_COMPOSITE:
  case NEAP_TYPE_EARLY_BATCH:
    neap_write_bytes(w, m->body, m->len);
    break;
  }
}

/* Encodes a message, except for its type. */
static void write_message(struct neap_writer *w, const struct neap_registry *registry,
  const struct neap_msg *m, const struct neap_addr *dest, const struct neap_addr *src,
  const uint8_t *order, unsigned count)
{
  neap_write_u8(w, (uint8_t)((dest ? NEAP_LEAD_DEST : 0) | (src ? NEAP_LEAD_SRC : 0)));
  neap_write_u16(w, m->flags);
  if (dest) neap_write_addr(w, dest);
  if (src) neap_write_addr(w, src);
  write_headers(w, registry, m, order, count);
  write_payload(w, m);
}

void neap_packet_write_message(struct neap_writer *w, const struct neap_registry *registry,
  const struct neap_msg *m, const struct neap_addr *src, const uint8_t *order, unsigned count)
{
  neap_write_u16(w, m->type);
  write_message(w, registry, m, NULL, src, order, count);
}

void neap_packet_write_single(struct neap_writer *w, uint16_t version,
  const struct neap_registry *registry, const struct neap_msg *m, const struct neap_addr *dest,
  const struct neap_addr *src)
{
  write_start(w, version, false, !dest);
  neap_write_u16(w, m->type);
  write_message(w, registry, m, dest, src, NULL, 0);
}

void neap_packet_write_bare(struct neap_writer *w, const struct neap_registry *registry,
  const struct neap_msg *m, const struct neap_addr *dest, const struct neap_addr *src)
{
  write_message(w, registry, m, dest, src, NULL, 0);
}

uint32_t neap_packet_size(const struct neap_registry *registry, const struct neap_msg *m)
{
  /* The 5 extra bytes are 4 for the body length and 1 for a flag of JGroups' NioMessage. */
  uint32_t size = NEAP_MESSAGE_MIN_SIZE + 5 + m->len;
  size += (NEAP_HEADER_MIN_SIZE + 2) * (uint32_t)__builtin_popcountll(m->present);
  return size + neap_headers_size(registry, m, UINT64_MAX);
}
