/* FFI access to the packet codec, for lua/neap/wire, `neap decode` and the codec tests.
 *
 * A struct neap_wire holds a header registry, one current message and an output buffer. It uses the
 * same codec and field tables as a running stack.
 *
 *     decoding:  _open, then for each message _next and _read, and for each header _header, _field
 *     encoding:  _begin, _fill, for each header _put and _set, then _single or _bare, and _out
 *
 * NEAP_WIRE is expanded twice: as C declarations, and as a string for ffi.cdef. The functions are
 * documented at their definitions in wire.c and fields.c. Indexes start at 0. */

#ifndef NEAP_BIND_WIRE_H
#define NEAP_BIND_WIRE_H

#include "schema/protocols.h"
#include "wire/packet.h"
#include "wire/payload.h"

/* clang-format off */
#define NEAP_WIRE                                                                                  \
  struct neap_wire;                                                                                \
  struct neap_header;                                                                              \
  struct neap_world;                                                                               \
  struct neap_wire_value { /* The definition and value of one field. */                            \
    const char *name, *doc, *type, *of;                                                            \
    const uint8_t *at; /* Bytes of a variable-length field or opaque address, or NULL. */          \
    int64_t number, second;                                                                        \
    int32_t len, kind, present, is_signed;                                                         \
    int32_t when; /* Index of the field that controls this one's presence, or -1. */               \
    uint32_t when_mask; /* Present if field `when` meets this NEAP_IN or NEAP_BITS condition. */   \
    char text[64]; /* The value of an address field, as text. */                                   \
  };                                                                                               \
  struct neap_wire_hdr { /* A header or payload record: its definition and decoded struct. */      \
    const char *name, *label, *doc;                                                                \
    const struct neap_header *header;                                                              \
    void *data;                                                                                    \
    int32_t protocol, class_, fields, size;                                                        \
  };                                                                                               \
  struct neap_wire_message {                                                                       \
    const uint8_t *body;                                                                           \
    int32_t version, bits, left, own_source, type, flags, marks, len, headers;                     \
    int32_t stray_protocol, stray_below, skipped, cluster_len, rest;                               \
    const uint8_t *cluster;                                                                        \
    struct neap_wire_value dest, src, list_dest, list_src;                                         \
  };                                                                                               \
  struct neap_wire_summary { char text[1024]; int32_t headers_len, prefix_len; double seqno; };    \
  struct neap_wire_cursor { const uint8_t *at, *end; int32_t fault; };                             \
                                                                                                   \
  struct neap_wire *neap_wire_new(void);                                                           \
  struct neap_wire *neap_wire_stack(const char *owners, char *error, int size);                    \
  struct neap_wire *neap_wire_world(const struct neap_world *world);                               \
  void neap_wire_free(struct neap_wire *wire);                                                     \
  const char *neap_wire_fault(int fault);                                                          \
                                                                                                   \
  int neap_wire_open(struct neap_wire *wire, const char *bytes, int len, int version);             \
  void neap_wire_open_bare(struct neap_wire *wire, const char *bytes, int len, int type);          \
  int neap_wire_next(struct neap_wire *wire);                                                      \
  int neap_wire_check_bounds(struct neap_wire *wire, const char *bytes, int len, int type);        \
  int neap_wire_fastpath_roundtrip(                                                                \
    struct neap_wire *wire, const char *bytes, int len, int32_t *written);                         \
  void neap_wire_read(struct neap_wire *wire, struct neap_wire_message *message);                  \
  void neap_wire_summarize(struct neap_wire *wire, struct neap_wire_summary *out);                 \
  void neap_wire_header(struct neap_wire *wire, int n, struct neap_wire_hdr *hdr);                 \
  int neap_wire_raw_headers(struct neap_wire *wire, struct neap_wire_cursor *cursor);              \
  void neap_wire_raw_header(struct neap_wire_cursor *cursor, struct neap_wire_value *value);       \
  void neap_wire_describe_header(struct neap_wire_hdr *hdr, const struct neap_header *header,      \
    void *memory);                                                                                 \
  void neap_wire_field(                                                                            \
    const struct neap_wire_hdr *hdr, int n, struct neap_wire_value *value);                        \
                                                                                                   \
  void neap_wire_begin(struct neap_wire *wire);                                                    \
  void neap_wire_fill(struct neap_wire *wire, int type, int flags, int marks, const char *body,    \
    int len);                                                                                      \
  int neap_wire_put(                                                                               \
    struct neap_wire *wire, int protocol, int class_, struct neap_wire_hdr *hdr);                  \
  int neap_wire_set(struct neap_wire *wire, const struct neap_wire_hdr *hdr, int n,                \
    const struct neap_wire_value *value);                                                          \
  void neap_wire_list(struct neap_wire *wire, int version, const struct neap_wire_value *dest,     \
    const struct neap_wire_value *src, const char *cluster, int cluster_len);                      \
  void neap_wire_message_out(struct neap_wire *wire, const struct neap_wire_value *src);           \
  void neap_wire_single(struct neap_wire *wire, int version, const struct neap_wire_value *dest,   \
    const struct neap_wire_value *src);                                                            \
  void neap_wire_bare(struct neap_wire *wire, const struct neap_wire_value *dest,                  \
    const struct neap_wire_value *src);                                                            \
  void neap_wire_stack_out(struct neap_wire *wire);                                                \
  void neap_wire_out(struct neap_wire *wire, struct neap_wire_cursor *out);                        \
  int neap_wire_size(struct neap_wire *wire);                                                      \
                                                                                                   \
  int neap_wire_known_header(int n, struct neap_wire_hdr *hdr);                                    \
  int neap_wire_builtin_header(int n, struct neap_wire_hdr *hdr);                                  \
  const char *neap_wire_type_name(const struct neap_wire_hdr *hdr, int type);                      \
  int neap_wire_table(const char *name, struct neap_wire_hdr *hdr);                                \
  void neap_wire_table_read(                                                                       \
    struct neap_wire_cursor *cursor, const struct neap_wire_hdr *hdr);                             \
  void neap_wire_table_write(struct neap_wire *wire, const struct neap_wire_hdr *hdr);             \
  int neap_wire_find_field_type(const char *name);                                                 \
  void neap_wire_value_read(                                                                       \
    struct neap_wire_cursor *cursor, int type, struct neap_wire_value *value);                     \
  int neap_wire_value_write(                                                                       \
    struct neap_wire *wire, int type, const struct neap_wire_value *value);                        \
  void neap_wire_object_read(struct neap_wire_cursor *cursor, int dialect, int32_t *type,          \
    struct neap_wire_value *value, double *real);                                                  \
  void neap_wire_object_write(struct neap_wire *wire, int dialect, int type,                       \
    const struct neap_wire_value *value);
/* clang-format on */

#pragma GCC visibility push(default)
/* clang-format off */
NEAP_WIRE
/* clang-format on */
extern const char neap_wire_declarations[];
#pragma GCC visibility pop

enum { NEAP_WIRE_OUT = 1 << 20, NEAP_WIRE_ARENA = 1 << 17 };

struct neap_wire {
  struct neap_header *headers; /* Owned array allocated by neap_wire_stack(), or NULL. */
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

/* ---- Shared by wire.c and fields.c ---- */

/* Converts an address to the struct that Lua reads. For an address that is neither a UUID nor an IP
 * address, `value` points to its raw bytes without copying them. */
void neap_wire_export_addr(struct neap_wire_value *value, const struct neap_addr *addr);
/* Converts an address that Lua stored in `value` to `addr`. Returns false if it is invalid. */
bool neap_wire_import_addr(const struct neap_wire_value *value, struct neap_addr *addr);

#endif
