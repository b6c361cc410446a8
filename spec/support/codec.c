/* Entry points to the packet codec that only specs need. codec.lua builds and loads this file. */

#include "bind/wire.h"

#include <stdlib.h>

/* Copies the built-in header definitions of layer `owner` to `headers`. Returns their number. */
static unsigned copy_headers(const char *owner, size_t len, struct neap_header *headers)
{
  unsigned count = 0;
  for (const struct neap_header *header = neap_known_headers; header->name; header++)
    if (strlen(header->name) == len && !memcmp(header->name, owner, len))
      headers[count++] = *header;
  return count;
}

/* Limits a new codec to the headers of a stack. `owners` lists the layer names from top to bottom,
 * separated by spaces. `headers` is zeroed storage for `capacity` definitions, which must outlive
 * the codec. Returns false with a message in `error` if header ids conflict. */
bool codec_set_stack(struct neap_wire *wire, const char *owners, struct neap_header *headers,
  unsigned capacity, char *error, size_t size)
{
  unsigned used = 0, position = 0;
  neap_registry_init(&wire->registry);
  for (const char *at = owners; *at; position++) {
    size_t len = strcspn(at, " ");
    struct neap_header *own = headers + used;
    used += copy_headers(at, len, own) + 1;
    NEAP_ASSERT(used < capacity);
    if (neap_registry_add(&wire->registry, own, position, NULL, error, size) < 0) return false;
    at += len + strspn(at + len, " ");
  }
  wire->ordered = wire->registry;
  wire->msg = realloc(wire->msg, wire->registry.size);
  NEAP_ASSERT(wire->msg);
  neap_wire_begin(wire);
  return true;
}

/* Decodes a packet, or a bare message if `type` >= 0, and re-encodes each message. All
 * buffers have exactly the required size, so sanitizers detect any overrun. Returns 0 or an enum
 * neap_fault. */
int codec_check_bounds(struct neap_wire *wire, const char *bytes, int len, int type)
{
  char *exact = malloc((size_t)len);
  NEAP_ASSERT(exact || !len);
  if (len) memcpy(exact, bytes, (size_t)len);
  if (type >= 0)
    neap_wire_open_bare(wire, exact, len, type);
  else
    neap_wire_open(wire, exact, len, NEAP_WIRE_VERSION);
  while (neap_wire_next(wire) > 0) {
    uint32_t size = neap_packet_size(&wire->registry, wire->msg);
    uint8_t *out = malloc(size);
    struct neap_writer w = {out, out + size, false};
    NEAP_ASSERT(out);
    neap_packet_write_message(&w, &wire->registry, wire->msg, NULL, NULL, 0);
    NEAP_ASSERT(!w.full);
    free(out);
  }
  free(exact);
  return (int)wire->packet.r.fault;
}

/* Decodes and re-encodes a message list through the fast path (wire/fastpath.h), as the
 * transport does. Returns the number of messages that the fast path decoded, and stores the number
 * it encoded in `*written`. neap_wire_out() returns the output, without the list header. */
int codec_fastpath_roundtrip(struct neap_wire *wire, const char *bytes, int len, int32_t *written)
{
  static struct neap_fastpath in, out;
  struct neap_packet *p = &wire->packet;
  int read = 0;
  in = out = (struct neap_fastpath){0};
  neap_wire_begin(wire);
  neap_wire_open(wire, bytes, len, NEAP_WIRE_VERSION);
  for (*written = 0; p->left > 0 && !p->r.fault;) {
    const uint8_t *start = p->r.at;
    uint8_t order[NEAP_PATTERN_SLOTS], count;
    if (neap_fastpath_read(&in, &p->r, wire->msg, order, &count)) {
      read++;
      p->left--;
    } else if (neap_packet_next(p, wire->msg, &wire->arrival)) {
      neap_fastpath_on_miss(&in, &wire->registry, start, (size_t)(p->r.at - start), wire->msg);
    } else {
      break;
    }
    if (neap_fastpath_write(&out, &wire->w, wire->msg)) {
      ++*written;
      continue;
    }
    uint8_t *at = wire->w.at;
    neap_packet_write_message(&wire->w, &wire->registry, wire->msg, NULL, NULL, 0);
    neap_fastpath_on_miss(&out, &wire->registry, at, (size_t)(wire->w.at - at), wire->msg);
  }
  return read;
}

/* Encodes the current message as the transport does inside a bundle: its headers are ordered by
 * layer, not in the order in which they were added. */
void codec_stack_out(struct neap_wire *wire)
{
  neap_packet_write_message(&wire->w, &wire->registry, wire->msg, NULL, NULL, 0);
}

/* Returns neap_packet_size() of the current message. */
int codec_size(struct neap_wire *wire)
{
  return (int)neap_packet_size(&wire->registry, wire->msg);
}
