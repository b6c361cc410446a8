/* FFI access to the packet codec, for lua/neap/wire, `neap decode` and the codec tests.
 *
 * A struct neap_wire holds a header registry, one current message and an output buffer. It uses the
 * same codec and field tables as a running stack.
 *
 *     decoding:  _open, then for each message _next and _read, and for each header _header, _field
 *     encoding:  _begin, _fill, for each header _put and _set, then _single, and _out
 *
 * The functions are documented at their definitions in wire.c and fields.c. Indexes start at 0. */

#ifndef NEAP_BIND_WIRE_H
#define NEAP_BIND_WIRE_H

#include "schema/protocols.h"
#include "wire/packet.h"
#include "wire/payload.h"

/* The definition and value of one field. */
struct neap_wire_value {
  const char *name, *doc, *type, *of;
  const uint8_t *at; /* Bytes of a variable-length field or opaque address, or NULL. */
  int64_t number, second;
  int32_t len, kind, present;
  int32_t when;       /* Index of the field that controls this one's presence, or -1. */
  uint32_t when_mask; /* Present if field `when` meets this NEAP_IN or NEAP_BITS condition. */
  char text[64];      /* The value of an address field, as text. */
};

/* A header or payload record: its definition and decoded struct. */
struct neap_wire_hdr {
  const char *name, *label, *doc;
  const struct neap_header *header;
  void *data;
  int32_t protocol, class_, fields, size;
};

struct neap_wire_message {
  const uint8_t *body;
  int32_t version, bits, left, own_source, type, flags, marks, len, headers;
  int32_t stray_protocol, stray_below, skipped, cluster_len, rest;
  const uint8_t *cluster;
  struct neap_wire_value dest, src, list_dest, list_src;
};

struct neap_wire_summary {
  char text[1024];
  int32_t headers_len, prefix_len;
  double seqno;
};

struct neap_wire_cursor {
  const uint8_t *at, *end;
  int32_t fault;
};

enum { NEAP_WIRE_OUT = 1 << 20, NEAP_WIRE_ARENA = 1 << 17 };

struct neap_wire {
  struct neap_registry registry;
  /* A copy of `registry` that lists headers in the order in which neap_wire_put() added them. */
  struct neap_registry ordered;
  struct neap_packet packet;
  struct neap_decode_info arrival;
  struct neap_msg *msg;
  uint8_t *out;
  struct neap_writer w;
  /* Points to the message count in the header of the bundle being encoded, so that neap_wire_out()
   * can fill it in at the end. NULL if no bundle was started. */
  uint8_t *count_at;
  uint32_t count;
  uint32_t arena_used;
  uint8_t *arena; /* Holds copies of the byte strings passed to neap_wire_set(). */
};

/* ---- Functions that are also called from C ---- */

NEAP_EXPORT int neap_wire_open(struct neap_wire *wire, const char *bytes, int len, int version);
NEAP_EXPORT void neap_wire_open_bare(struct neap_wire *wire, const char *bytes, int len, int type);
NEAP_EXPORT int neap_wire_next(struct neap_wire *wire);
NEAP_EXPORT void neap_wire_begin(struct neap_wire *wire);

/* Fills in `hdr` with the definition of `header`, whose decoded struct is `memory` or NULL. */
NEAP_EXPORT void neap_wire_describe_header(
  struct neap_wire_hdr *hdr, const struct neap_header *header, void *memory);
/* Converts an address to the struct that Lua reads. For an address that is neither a UUID nor an IP
 * address, `value` points to its raw bytes without copying them. */
void neap_wire_export_addr(struct neap_wire_value *value, const struct neap_addr *addr);
/* Converts an address that Lua stored in `value` to `addr`. Returns false if it is invalid. */
bool neap_wire_import_addr(const struct neap_wire_value *value, struct neap_addr *addr);

#endif
