/* FFI functions that decode and encode whole packets and messages. See wire.h. */

#include "bind/wire.h"

#include "base/alloc.h"
#include "base/text.h"
#include "sim/sim.h"

NEAP_EXPORT void neap_wire_fill(
  struct neap_wire *wire, int type, int flags, int marks, const char *body, int len);

static struct neap_wire *allocate_buffers(struct neap_wire *wire)
{
  wire->ordered = wire->registry;
  wire->msg = neap_calloc(1, wire->registry.size);
  wire->out = neap_malloc(NEAP_WIRE_OUT);
  wire->arena = neap_malloc(NEAP_WIRE_ARENA);
  neap_wire_begin(wire);
  return wire;
}

/* Creates a codec for all built-in headers. Free it with neap_wire_free(). */
NEAP_EXPORT struct neap_wire *neap_wire_new(void)
{
  struct neap_wire *wire = neap_calloc(1, sizeof *wire);
  char error[128];
  neap_registry_init(&wire->registry);
  NEAP_ASSERT(
    !neap_registry_add(&wire->registry, neap_known_headers, 0, NULL, error, sizeof error));
  return allocate_buffers(wire);
}

/* Creates a codec for all headers of a simulated world, including those of Lua layers. It must not
 * be used after the world is freed. */
NEAP_EXPORT struct neap_wire *neap_wire_world(const struct neap_world *world)
{
  struct neap_wire *wire = neap_calloc(1, sizeof *wire);
  wire->registry = *neap_sim_registry(world);
  return allocate_buffers(wire);
}

/* Frees a codec. */
NEAP_EXPORT void neap_wire_free(struct neap_wire *wire)
{
  free(wire->msg);
  free(wire->out);
  free(wire->arena);
  free(wire);
}

/* ---- Decoding ---- */

/* Decodes the header of a packet; neap_wire_next() then decodes its messages. `bytes` is not copied
 * and must stay valid meanwhile. Returns 0, or an enum neap_fault for an invalid header. */
NEAP_EXPORT int neap_wire_open(struct neap_wire *wire, const char *bytes, int len, int version)
{
  neap_packet_open(
    &wire->packet, &wire->registry, (const uint8_t *)bytes, (size_t)len, (uint16_t)version);
  return (int)wire->packet.r.fault;
}

/* Starts decoding a single message that is not preceded by a packet header. `type` is its enum
 * neap_msg_type. */
NEAP_EXPORT void neap_wire_open_bare(struct neap_wire *wire, const char *bytes, int len, int type)
{
  neap_packet_open_bare(
    &wire->packet, &wire->registry, (const uint8_t *)bytes, (size_t)len, (enum neap_msg_type)type);
}

/* Decodes the next message. Returns 1, or 0 at the end, or a negated enum neap_fault. */
NEAP_EXPORT int neap_wire_next(struct neap_wire *wire)
{
  if (neap_packet_next(&wire->packet, wire->msg, &wire->arrival)) return 1;
  return -(int)wire->packet.r.fault;
}

/* Describes the last decoded message; see struct neap_summary. */
NEAP_EXPORT void neap_wire_summarize(struct neap_wire *wire, struct neap_wire_summary *out)
{
  struct neap_text text = neap_text_of(out->text, sizeof out->text);
  struct neap_summary summary = {0};
  neap_summarize_message(&text, &wire->registry, wire->msg, &wire->arrival, &summary);
  out->headers_len = (int32_t)summary.headers_len;
  out->prefix_len = (int32_t)summary.prefix_len;
  out->seqno = (double)summary.seqno;
}

/* Fills in `message` with the fields of the last decoded message and of its packet header. The
 * payload and cluster name are not copied; they point into the packet. */
NEAP_EXPORT void neap_wire_read(struct neap_wire *wire, struct neap_wire_message *message)
{
  const struct neap_packet *p = &wire->packet;
  const struct neap_msg *m = wire->msg;
  *message = (struct neap_wire_message){
    .body = m->body,
    .version = p->version,
    .bits = p->bits,
    .left = p->left,
    .own_source = p->own_source,
    .type = m->type,
    .flags = (int16_t)m->flags,
    .marks = m->marks,
    .len = (int32_t)m->len,
    .headers = wire->arrival.order_count,
    .stray_protocol = wire->arrival.stray_protocol,
    .stray_below = m->marks & NEAP_STRAY ? (int32_t)neap_stray_limit(&wire->registry, m) : 0,
    .skipped = wire->arrival.skipped,
    .cluster_len = (int32_t)p->cluster.len,
    .rest = (int32_t)neap_reader_remaining(&p->r),
    .cluster = p->cluster.at,
  };
  neap_wire_export_addr(&message->dest, &wire->arrival.dest);
  neap_wire_export_addr(&message->src, &wire->arrival.src);
  neap_wire_export_addr(&message->list_dest, &p->dest);
  neap_wire_export_addr(&message->list_src, &p->src);
}

/* Fills in `hdr` with header `n` (from 0, in wire order) of the message that was last decoded. */
NEAP_EXPORT void neap_wire_header(struct neap_wire *wire, int n, struct neap_wire_hdr *hdr)
{
  NEAP_ASSERT(n >= 0 && n < wire->arrival.order_count);
  const struct neap_slot *slot = &wire->registry.slots[wire->arrival.order[n]];
  neap_wire_describe_header(hdr, neap_slot_header(slot, wire->msg), neap_slot_at(slot, wire->msg));
}

/* Points `cursor` at the encoded headers of the message that was last decoded, which must have an
 * unknown header. Returns their number. */
NEAP_EXPORT int neap_wire_raw_headers(struct neap_wire *wire, struct neap_wire_cursor *cursor)
{
  NEAP_ASSERT(wire->arrival.skipped);
  struct neap_reader r = {wire->arrival.headers, wire->packet.r.at, NEAP_FAULT_NONE};
  int count = neap_read_u16(&r);
  *cursor = (struct neap_wire_cursor){r.at, r.end, NEAP_FAULT_NONE};
  return count;
}

/* Skips the next of those headers. Stores its protocol id in value->number, its class id in
 * value->second and, if it is an extension header, its contents in value->at and value->len. */
NEAP_EXPORT void neap_wire_raw_header(
  struct neap_wire_cursor *cursor, struct neap_wire_value *value)
{
  struct neap_reader r = {cursor->at, cursor->end, NEAP_FAULT_NONE};
  uint16_t protocol = neap_read_u16(&r), class = neap_read_u16(&r);
  struct neap_slice contents = {0};
  if (neap_header_is_extension(protocol, class))
    contents = neap_read_slice(&r, neap_read_u16(&r));
  else
    neap_skip_header(&r, protocol, class);
  *value = (struct neap_wire_value){
    .number = protocol, .second = class, .at = contents.at, .len = (int32_t)contents.len};
  cursor->at = r.at;
}

/* ---- Encoding ---- */

/* Clears the output buffer and the current message. */
NEAP_EXPORT void neap_wire_begin(struct neap_wire *wire)
{
  wire->w = (struct neap_writer){wire->out, wire->out + NEAP_WIRE_OUT, false};
  wire->count_at = NULL;
  wire->count = 0;
  neap_wire_fill(wire, NEAP_TYPE_EMPTY, 0, 0, NULL, 0);
}

/* Starts a new message without headers. `type`, `flags` and `marks` set the fields of those names
 * in struct neap_msg. `body` is borrowed until the message is written. */
NEAP_EXPORT void neap_wire_fill(
  struct neap_wire *wire, int type, int flags, int marks, const char *body, int len)
{
  struct neap_msg *m = wire->msg;
  memset(m, 0, sizeof *m);
  m->type = (uint8_t)type;
  m->flags = (uint16_t)flags;
  m->marks = (uint16_t)marks;
  m->body = (const uint8_t *)body;
  m->len = (uint32_t)len;
  wire->arena_used = 0;
  wire->arrival.order_count = 0;
}

/* Adds a zeroed header to the current message and describes it in `hdr`. Headers are written in the
 * order in which they are added. Returns 1, or 0 if the header is unknown or already present. */
NEAP_EXPORT int neap_wire_put(
  struct neap_wire *wire, int protocol, int class, struct neap_wire_hdr *hdr)
{
  unsigned number, form;
  if (!neap_registry_find(&wire->registry, (uint16_t)protocol, (uint16_t)class, &number, &form))
    return 0;
  const struct neap_slot *slot = &wire->registry.slots[number];
  if (wire->msg->present >> number & 1) return 0;
  wire->msg->present |= (uint64_t)1 << number;
  *neap_slot_form(slot, wire->msg) = (uint8_t)form;
  *neap_slot_fingerprint(slot, wire->msg) = 0;
  wire->arrival.order[wire->arrival.order_count++] = (uint8_t)number;
  memset(neap_slot_at(slot, wire->msg), 0, slot->size);
  neap_wire_describe_header(hdr, &slot->forms[form], neap_slot_at(slot, wire->msg));
  return 1;
}

static const struct neap_addr *addr_of(const struct neap_wire_value *value, struct neap_addr *addr)
{
  NEAP_ASSERT(!value || neap_wire_import_addr(value, addr));
  return value && value->kind != NEAP_ADDR_NONE ? addr : NULL;
}

/* Writes the packet header of a message list. Add messages with neap_wire_message_out(). */
NEAP_EXPORT void neap_wire_list(struct neap_wire *wire, int version,
  const struct neap_wire_value *dest, const struct neap_wire_value *src, const char *cluster,
  int cluster_len)
{
  struct neap_addr to, from;
  wire->count_at = neap_packet_begin_list(&wire->w, (uint16_t)version, addr_of(dest, &to),
    addr_of(src, &from), cluster, (size_t)cluster_len);
}

/* Appends the current message to the bundle begun by neap_wire_list(). If `src` is NULL, the
 * message has the bundle's source address. */
NEAP_EXPORT void neap_wire_message_out(struct neap_wire *wire, const struct neap_wire_value *src)
{
  struct neap_addr from;
  neap_packet_write_message(&wire->w, &wire->registry, wire->msg, addr_of(src, &from),
    wire->arrival.order, wire->arrival.order_count);
  wire->count++;
}

static const struct neap_registry *in_order(struct neap_wire *wire)
{
  wire->ordered.count = wire->arrival.order_count;
  memcpy(wire->ordered.order, wire->arrival.order, wire->arrival.order_count);
  return &wire->ordered;
}

/* Writes the current message as a single-message packet. */
NEAP_EXPORT void neap_wire_single(struct neap_wire *wire, int version,
  const struct neap_wire_value *dest, const struct neap_wire_value *src)
{
  struct neap_addr to, from;
  neap_packet_write_single(&wire->w, (uint16_t)version, in_order(wire), wire->msg,
    addr_of(dest, &to), addr_of(src, &from));
}

/* Points `out` at the bytes encoded since neap_wire_begin(). If they did not fit in the output
 * buffer, sets out->fault to NEAP_FAULT_LENGTH. */
NEAP_EXPORT void neap_wire_out(struct neap_wire *wire, struct neap_wire_cursor *out)
{
  if (wire->count_at) neap_packet_end_list(wire->count_at, wire->count);
  out->at = wire->out;
  out->end = wire->w.at;
  out->fault = wire->w.full ? NEAP_FAULT_LENGTH : NEAP_FAULT_NONE;
}
