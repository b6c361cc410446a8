/* Declarative definition of protocol headers.
 *
 * A header is declared once, as a list of typed fields. The encoder, decoder, printer, dissector
 * and fuzzer are all driven by that list:
 *
 *     #define FIFO_HDR(FIELD, WHEN) FIELD(clong, seq, "seqno assigned by the sender")
 *     NEAP_HEADER(fifo_hdr, FIFO_HDR)
 *
 * This defines `struct fifo_hdr { uint64_t seq; }` and the function fifo_hdr_fields(). WHEN
 * declares a field whose presence depends on an earlier field:
 *
 *     WHEN(clong, seqno, type, NEAP_IN(1, 3), "...")    present if type is 1 or 3
 *     WHEN(addr, merger, bits, NEAP_BITS(4), "...")     present if bits & 4
 *
 * A layer lists its headers in a table and defines fifo_hdr_put() and fifo_hdr_get() with
 * NEAP_HEADER_ACCESSORS (core/layer.h). Its second argument is the number of the header:
 *
 *     static const struct neap_header fifo_headers[] = {
 *       NEAP_HEADER_DEF("fifo", 1101, 1101, fifo_hdr, "seqno of a multicast"), {0}};
 *     NEAP_HEADER_ACCESSORS(fifo_hdr, 0);
 *
 * Strings and compound types decode to slices of the packet, whose structure the decoder has
 * validated. An `*_opt` type is a flag, followed by the value if the flag is 1.
 *
 *     Field type   Encoding
 *     i8 ... i64   big-endian integer
 *     flag         one byte, 0 or 1
 *     cint, clong  variable-length integer, see base/bytes.h
 *     seq2         pair of seqnos, see base/bytes.h
 *     addr         kind byte, address
 *     ip           physical address without a kind byte
 *     str          flag (0 for null), u16 length, bytes
 *     utf          u16 length, bytes
 *     ascii        i16 length (-1 for null), bytes
 *     bytes        i32 length (-1 for null), bytes
 *     addrs        i16 count (-1 for null), addresses
 *     addrs32      i32 count, addresses
 *     view_id      addr of the creator, clong view number
 *     view         view_id, addrs; view_opt has a second flag that selects merge_view
 *     merge_view   view, subviews
 *     subviews     i16 count; for each: creator, i64 view number, i16 count, members. Creator and
 *                  members are an i16 index into the merged view, or -1 followed by an addr.
 *     delta_view   new view_id, previous view_id, addrs that left, addrs that joined
 *     digest       addrs, then one seq2 per address
 *     seq2s        i16 count, that many seq2 (a digest without its addresses)
 *     seqnos       i32 number of bits, i64 first seqno, bitmap in 64-bit words
 *     frames       Java stack trace: i16 count; for each: str class, method and file, cint line
 *     value        any Lua value; see value.h
 *     list, map    u16 count, items of the declared type; see items.h */

#ifndef NEAP_SCHEMA_HEADER_H
#define NEAP_SCHEMA_HEADER_H

#include "base/addr.h"

struct neap_seq2 {
  uint64_t a, b;
};

/* The field types, as X(name, C type of the decoded value). The predicates below rely on their
 * order. */
#define NEAP_FIELD_TYPES(X)                                                                        \
  X(i8, int8_t)                                                                                    \
  X(u8, uint8_t)                                                                                   \
  X(i16, int16_t)                                                                                  \
  X(u16, uint16_t)                                                                                 \
  X(i32, int32_t)                                                                                  \
  X(u32, uint32_t)                                                                                 \
  X(i64, int64_t)                                                                                  \
  X(flag, bool)                                                                                    \
  X(cint, uint32_t)                                                                                \
  X(clong, uint64_t)                                                                               \
  X(seq2, struct neap_seq2)                                                                        \
  X(addr, struct neap_addr)                                                                        \
  X(ip, struct neap_addr)                                                                          \
  X(ip_opt, struct neap_addr)                                                                      \
  X(str, struct neap_slice)                                                                        \
  X(utf, struct neap_slice)                                                                        \
  X(ascii, struct neap_slice)                                                                      \
  X(bytes, struct neap_slice)                                                                      \
  X(addrs, struct neap_slice)                                                                      \
  X(addrs32, struct neap_slice)                                                                    \
  X(view_id, struct neap_slice)                                                                    \
  X(view_id_opt, struct neap_slice)                                                                \
  X(view, struct neap_slice)                                                                       \
  X(view_opt, struct neap_slice)                                                                   \
  X(merge_view, struct neap_slice)                                                                 \
  X(subviews, struct neap_slice)                                                                   \
  X(delta_view, struct neap_slice)                                                                 \
  X(digest, struct neap_slice)                                                                     \
  X(digest_opt, struct neap_slice)                                                                 \
  X(seq2s, struct neap_slice)                                                                      \
  X(seqnos, struct neap_slice)                                                                     \
  X(frames, struct neap_slice)                                                                     \
  X(value, struct neap_slice)                                                                      \
  X(list, struct neap_slice)                                                                       \
  X(map, struct neap_slice)

enum neap_field_type {
#define X(name, type) NEAP_FIELD_##name,
  NEAP_FIELD_TYPES(X)
#undef X
    NEAP_FIELD_TYPE_COUNT
};

/* The name of each enum neap_field_type, as written in header declarations. */
extern const char *const neap_field_type_names[];

/* Returns true for the types that decode to a struct neap_addr. */
static inline bool neap_field_is_address(unsigned type)
{
  return type >= NEAP_FIELD_addr && type <= NEAP_FIELD_ip_opt;
}

/* Returns true for the types that decode to a struct neap_slice: strings and compound types. */
static inline bool neap_field_is_slice(unsigned type)
{
  return type >= NEAP_FIELD_str;
}

/* Returns true for numbers, flag, seq2, addresses and strings, which lists and maps can contain. */
static inline bool neap_field_is_simple(unsigned type)
{
  return type <= NEAP_FIELD_bytes;
}

/* Returns true for list and map. */
static inline bool neap_field_has_items(unsigned type)
{
  return type == NEAP_FIELD_list || type == NEAP_FIELD_map;
}

#define X(name, type) typedef type neap_ctype_##name;
NEAP_FIELD_TYPES(X)
#undef X

/* Storage for a decoded value of any type. */
union neap_field_value {
  uint64_t number;
  struct neap_seq2 pair;
  struct neap_addr addr;
  struct neap_slice slice;
};

/* Conditions for WHEN, which declares a field whose presence depends on an earlier, controlling
 * field. NEAP_IN holds if the controlling field equals one of up to five values (0 to 30); | adds
 * alternatives. NEAP_BITS(mask) holds if the controlling field has any bit of `mask` set. */
#define NEAP_IN(...)                                                                               \
  NEAP_SIXTH_ARG(__VA_ARGS__, NEAP_IN5, NEAP_IN4, NEAP_IN3, NEAP_IN2, NEAP_IN1, 0)(__VA_ARGS__)
#define NEAP_SIXTH_ARG(a, b, c, d, e, sixth, ...) sixth
#define NEAP_IN1(value) ((uint32_t)1 << (value))
#define NEAP_IN2(value, ...) (NEAP_IN1(value) | NEAP_IN1(__VA_ARGS__))
#define NEAP_IN3(value, ...) (NEAP_IN1(value) | NEAP_IN2(__VA_ARGS__))
#define NEAP_IN4(value, ...) (NEAP_IN1(value) | NEAP_IN3(__VA_ARGS__))
#define NEAP_IN5(value, ...) (NEAP_IN1(value) | NEAP_IN4(__VA_ARGS__))
#define NEAP_BITS(mask) ((uint32_t)0x80000000u | (uint32_t)(mask))

struct neap_value_name {
  int32_t value;
  const char *name;
};

/* Definition of one header field. */
struct neap_field {
  const char *name, *doc;
  uint16_t at;  /* Offset of the value in the header struct. */
  uint8_t type; /* enum neap_field_type */
  /* Size (1, 2 or 4 bytes) and offset of the earlier field whose value decides whether this field
   * is present. */
  uint8_t when_size;
  uint16_t when_at;
  /* The condition that an earlier field must meet for this one to be present, built with NEAP_IN or
   * NEAP_BITS. 0 if this field is always present. */
  uint32_t when_mask;
  const char *of; /* The item type of a list or map (items.h); otherwise NULL. */
  /* The names of the values of a known header's field (protocols.h), terminated by an entry whose
   * name is NULL. May be NULL. */
  const struct neap_value_name *values;
  bool is_bits; /* The field is a combination of `values`. */
};

/* Returns a static array of field definitions and stores its length in `*count`. */
typedef const struct neap_field *neap_fields(unsigned *count);

/* Definition of a protocol header. Consecutive table entries with the same fields, such as NAKACK2
 * and NAKACK4, are its *forms*. They share one struct in a message, and the message records
 * which form it carries. */
struct neap_header {
  const char *name; /* Protocol name shown by `neap decode`, such as "nakack". */
  /* The protocol id and the class id (JGroups magic number) that precede the header on the wire.
   * Ids below 1024 belong to JGroups, 1024 to 2047 to Neap, and the rest to user-defined layers. */
  uint16_t protocol, class;
  uint16_t size;       /* Size of the decoded struct in bytes. */
  neap_fields *fields; /* NULL if the header is defined at run time. */
  const char *doc;
  /* Optional: what a message with this header is for, such as "ack(type=2,3) data". Diagrams use
   * the first rule that applies; "" leaves it to the other headers. See "Writing a layer". */
  const char *purpose;
  const struct neap_field *dynamic_fields; /* Fields of a header defined at run time; borrowed. */
  unsigned dynamic_count;
  /* Makes this header a form of the previous one although their fields differ, as for the
   * message kinds of a Lua layer. Both must be defined at run time. */
  bool is_alternative;
  /* The encoding ends with a u32, the sender's hash of its Lua layer's declarations and members,
   * which the receiving layer compares with its own. An injected message has 0, which fits all. */
  bool has_fingerprint;
  bool has_derived_id; /* The class is a hash of the fields, as in a Lua header without `id`. */
  /* Tells the headers of a user-defined layer apart in traces and rules, such as "ping". May be
   * NULL. */
  const char *label;
};

/* Returns a header's field definitions (borrowed) and stores their number in `*count`. */
NEAP_EXPORT const struct neap_field *neap_header_fields(
  const struct neap_header *header, unsigned *count);

/* Returns the header's field called `name`, or NULL. */
NEAP_EXPORT const struct neap_field *neap_header_field(
  const struct neap_header *header, const char *name);

/* Returns true if the consecutive table entries `a` and `b` are forms of one header. */
bool neap_header_same(const struct neap_header *a, const struct neap_header *b);

/* First ids of Neap's extension headers and of user-defined headers. */
enum { NEAP_EXT_HEADERS = 1024, NEAP_USER_HEADERS = 2048 };

/* Returns true for the ids of a header that JGroups does not define. Such a header has a u16 length
 * after its class id, so that Neap members that do not know it can skip it. */
static inline bool neap_header_is_extension(uint16_t protocol, uint16_t class)
{
  return protocol >= NEAP_EXT_HEADERS && class >= NEAP_EXT_HEADERS;
}

/* Maximum size of a decoded header struct, in bytes. */
enum { NEAP_HEADER_MAX = 512 };

/* Maximum nesting of the tables in a `value` field. */
enum { NEAP_FIELD_DEPTH_MAX = 32 };

/* Helpers for NEAP_HEADER. They expand each FIELD or WHEN entry of a field list into a struct
 * member (NEAP_MEMBER) or a struct neap_field initializer (NEAP_FIELD_DEF). */
#define NEAP_MEMBER(type, name, ...) neap_ctype_##type name;
#define NEAP_MEMBER_WHEN(type, name, on, when, ...) neap_ctype_##type name;
#define NEAP_FIELD_DEF(kind, member, ...)                                                          \
  {.name = #member,                                                                                \
    .at = offsetof(neap_this_hdr, member),                                                         \
    .type = NEAP_FIELD_##kind,                                                                     \
    .doc = __VA_ARGS__},
#define NEAP_FIELD_DEF_WHEN(kind, member, on, when, ...)                                           \
  {.name = #member,                                                                                \
    .at = offsetof(neap_this_hdr, member),                                                         \
    .type = NEAP_FIELD_##kind,                                                                     \
    .when_size = sizeof(((neap_this_hdr *)0)->on),                                                 \
    .when_at = offsetof(neap_this_hdr, on),                                                        \
    .when_mask = when,                                                                             \
    .doc = __VA_ARGS__},

/* Defines `struct hdr` and the function hdr_fields() from the field list macro LIST. */
#define NEAP_HEADER(hdr, LIST)                                                                     \
  struct hdr {                                                                                     \
    LIST(NEAP_MEMBER, NEAP_MEMBER_WHEN)                                                            \
  };                                                                                               \
  static inline const struct neap_field *hdr##_fields(unsigned *count)                             \
  {                                                                                                \
    typedef struct hdr neap_this_hdr;                                                              \
    static const struct neap_field fields[] = {LIST(NEAP_FIELD_DEF, NEAP_FIELD_DEF_WHEN)};         \
    *count = sizeof fields / sizeof *fields;                                                       \
    return fields;                                                                                 \
  }

/* Like NEAP_HEADER, for a header without fields. `unused` exists because C has no empty structs. */
#define NEAP_HEADER_EMPTY(hdr)                                                                     \
  struct hdr {                                                                                     \
    uint8_t unused;                                                                                \
  };                                                                                               \
  static inline const struct neap_field *hdr##_fields(unsigned *count)                             \
  {                                                                                                \
    *count = 0;                                                                                    \
    return NULL;                                                                                   \
  }

/* Initializer of a struct neap_header for a header declared with NEAP_HEADER. The last arguments
 * are its description and, optionally, its purpose. */
#define NEAP_HEADER_DEF(owner, protocol, class, hdr, ...)                                          \
  {owner, protocol, class, sizeof(struct hdr), hdr##_fields, .doc = __VA_ARGS__}

/* ---- codecs; errors are reported through the reader or writer ---- */

/* Decodes a header's fields into the struct `hdr`. Absent fields are zero. */
void neap_header_read(struct neap_reader *r, const struct neap_header *header, void *hdr);

/* Encodes the fields of the struct `hdr`, without header ids or length. */
void neap_header_write(struct neap_writer *w, const struct neap_header *header, const void *hdr);

/* Returns true if `field` is part of the encoding of the header `hdr`. A field declared with WHEN
 * is present only for certain values of an earlier field; other fields are always present. */
NEAP_EXPORT bool neap_field_present(const struct neap_field *field, const void *hdr);

/* Returns true if `type`, an enum neap_field_type, is an integer type or `flag`. */
bool neap_field_is_number(unsigned type);

/* Returns the value of a numeric field of the struct `hdr`. */
int64_t neap_field_number(const struct neap_field *field, const void *hdr);

/* Decodes a list of fields into the struct `hdr`, which the caller must have zeroed. */
void neap_fields_read(
  struct neap_reader *r, const struct neap_field *fields, unsigned count, void *hdr);

/* Encodes those of the listed fields that are present in the struct `hdr`. */
void neap_fields_write(
  struct neap_writer *w, const struct neap_field *fields, unsigned count, const void *hdr);

/* Returns an upper bound on the number of bytes that neap_fields_write produces. */
uint32_t neap_fields_size(const struct neap_field *fields, unsigned count, const void *hdr);

/* Decodes one value into `at`, which points to the C type of `type`. Slices borrow the input.
 * Lists and maps need their declaration; see neap_items_read(). */
void neap_field_read(struct neap_reader *r, enum neap_field_type type, void *at);

/* Encodes the value at `at`. Asserts that `type` can represent it. */
void neap_field_write(struct neap_writer *w, enum neap_field_type type, const void *at);

/* Returns an upper bound on the number of bytes that neap_field_write produces. */
uint32_t neap_field_size(enum neap_field_type type, const void *at);

#endif
