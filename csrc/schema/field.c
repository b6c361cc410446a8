/* Codecs for the field types listed in header.h.
 *
 * Decoding validates the whole structure of a compound value, so iterators over the resulting slice
 * cannot overrun it. A decoded slice contains:
 *
 *     str, utf, ascii, bytes     the content, without its length
 *     addrs, addrs32             the count and the addresses; a count of -1 gives a null slice
 *     view_id_opt, digest_opt    the value, without the presence flag
 *     view_opt                   the is-merge flag and the view, without the presence flag
 *     all other compound types   the complete encoding */

#include "base/assert.h"
#include "schema/header.h"
#include "schema/value.h"

/* ---- validation of compound types ---- */

static bool read_flag(struct neap_reader *r)
{
  uint8_t flag = neap_read_u8(r);
  if (flag > 1) neap_fault(r, NEAP_FAULT_VALUE);
  return flag == 1;
}

static void skip_addr(struct neap_reader *r)
{
  struct neap_addr addr;
  neap_read_addr(r, &addr);
}

/* Skips `count` addresses. Each takes at least one byte, which bounds the count. */
static void skip_list(struct neap_reader *r, int64_t count)
{
  if (count < 0 || (uint64_t)count > neap_reader_remaining(r)) {
    neap_fault(r, NEAP_FAULT_LENGTH);
    return;
  }
  while (count-- && !r->fault) skip_addr(r);
}

static void skip_addrs(struct neap_reader *r)
{
  int16_t count = (int16_t)neap_read_u16(r);
  if (count != -1) skip_list(r, count);
}

static void skip_addrs32(struct neap_reader *r)
{
  skip_list(r, (int32_t)neap_read_u32(r));
}

static void skip_view_id(struct neap_reader *r)
{
  skip_addr(r);
  neap_read_clong(r);
}

static void skip_view(struct neap_reader *r)
{
  skip_view_id(r);
  skip_addrs(r);
}

/* Skips a member of one of a MergeView's subgroups. It is encoded as an i16 index into the merged
 * view, or as a negative index followed by an address. */
static void skip_subview_member(struct neap_reader *r)
{
  if ((int16_t)neap_read_u16(r) < 0) skip_addr(r);
}

static void skip_subviews(struct neap_reader *r)
{
  int16_t parts = (int16_t)neap_read_u16(r);
  if (parts < 0) neap_fault(r, NEAP_FAULT_LENGTH);
  for (int p = 0; p < parts && !r->fault; p++) {
    skip_subview_member(r);
    neap_read_u64(r);
    int16_t members = (int16_t)neap_read_u16(r);
    if (members < 0) neap_fault(r, NEAP_FAULT_LENGTH);
    for (int m = 0; m < members && !r->fault; m++) skip_subview_member(r);
  }
}

static void skip_merge_view(struct neap_reader *r)
{
  skip_view(r);
  skip_subviews(r);
}

static void skip_any_view(struct neap_reader *r)
{
  if (read_flag(r))
    skip_merge_view(r);
  else
    skip_view(r);
}

static void skip_delta_view(struct neap_reader *r)
{
  skip_view_id(r);
  skip_view_id(r);
  skip_addrs(r);
  skip_addrs(r);
}

static void skip_counted_pairs(struct neap_reader *r, int count)
{
  uint64_t a, b;
  if (count < 0) neap_fault(r, NEAP_FAULT_LENGTH);
  while (count-- > 0 && !r->fault) neap_read_seq2(r, &a, &b);
}

static void skip_pairs(struct neap_reader *r)
{
  skip_counted_pairs(r, (int16_t)neap_read_u16(r));
}

static void skip_digest(struct neap_reader *r)
{
  int16_t count = (int16_t)neap_read_u16(r);
  skip_list(r, count);
  skip_counted_pairs(r, count);
}

static void skip_seqnos(struct neap_reader *r)
{
  int32_t bits = (int32_t)neap_read_u32(r);
  neap_read_u64(r);
  uint64_t words = ((uint64_t)(uint32_t)bits + 63) / 64;
  if (bits < 0 || words * 8 > neap_reader_remaining(r))
    neap_fault(r, NEAP_FAULT_LENGTH);
  else
    neap_read_slice(r, words * 8);
}

static void skip_str(struct neap_reader *r)
{
  if (read_flag(r)) neap_read_slice(r, neap_read_u16(r));
}

static void skip_frames(struct neap_reader *r)
{
  int16_t count = (int16_t)neap_read_u16(r);
  if (count < 0) neap_fault(r, NEAP_FAULT_LENGTH);
  for (; count > 0 && !r->fault; count--) {
    skip_str(r); /* class name of the Java stack frame */
    skip_str(r); /* method name */
    skip_str(r); /* source file name */
    neap_read_cint(r);
  }
}

/* ---- codec table ---- */

enum encoding {
  FIXED,      /* `width` bytes, big-endian */
  FLAG,       /* one byte, 0 or 1 */
  COMPRESSED, /* variable-length integer of at most `width` bytes */
  PAIR,
  ADDR,
  IP,           /* IP address and port, without the leading address kind byte */
  IP_OPT,       /* presence flag, then IP */
  STR,          /* presence flag, then TEXT */
  TEXT,         /* a length prefix that occupies `width` bytes, then the content */
  TEXT_OPT,     /* like TEXT, but length -1 means null */
  COMPOUND,     /* compound value that cannot be null */
  COMPOUND_OPT, /* presence flag, then a compound value */
  /* A count of `width` bytes, then the elements. A null list has the count -1 if `width` is 2, and
   * 0 if it is 4. */
  LIST,
  ITEMS, /* list or map */
  VALUE, /* Lua value; a null slice stands for nil */
};

struct codec {
  enum encoding encoding;
  unsigned width;
  void (*skip)(struct neap_reader *r);
};

static const struct codec codecs[NEAP_FIELD_TYPE_COUNT] = {
  [NEAP_FIELD_i8] = {FIXED, 1, NULL},
  [NEAP_FIELD_u8] = {FIXED, 1, NULL},
  [NEAP_FIELD_i16] = {FIXED, 2, NULL},
  [NEAP_FIELD_u16] = {FIXED, 2, NULL},
  [NEAP_FIELD_i32] = {FIXED, 4, NULL},
  [NEAP_FIELD_u32] = {FIXED, 4, NULL},
  [NEAP_FIELD_i64] = {FIXED, 8, NULL},
  [NEAP_FIELD_flag] = {FLAG, 1, NULL},
  [NEAP_FIELD_cint] = {COMPRESSED, 4, NULL},
  [NEAP_FIELD_clong] = {COMPRESSED, 8, NULL},
  [NEAP_FIELD_seq2] = {PAIR, 0, NULL},
  [NEAP_FIELD_addr] = {ADDR, 0, NULL},
  [NEAP_FIELD_ip] = {IP, 0, NULL},
  [NEAP_FIELD_ip_opt] = {IP_OPT, 0, NULL},
  [NEAP_FIELD_str] = {STR, 2, NULL},
  [NEAP_FIELD_utf] = {TEXT, 2, NULL},
  [NEAP_FIELD_ascii] = {TEXT_OPT, 2, NULL},
  [NEAP_FIELD_bytes] = {TEXT_OPT, 4, NULL},
  [NEAP_FIELD_addrs] = {LIST, 2, skip_addrs},
  [NEAP_FIELD_addrs32] = {LIST, 4, skip_addrs32},
  [NEAP_FIELD_view_id] = {COMPOUND, 0, skip_view_id},
  [NEAP_FIELD_view_id_opt] = {COMPOUND_OPT, 0, skip_view_id},
  [NEAP_FIELD_view] = {COMPOUND, 0, skip_view},
  [NEAP_FIELD_view_opt] = {COMPOUND_OPT, 0, skip_any_view},
  [NEAP_FIELD_merge_view] = {COMPOUND, 0, skip_merge_view},
  [NEAP_FIELD_subviews] = {COMPOUND, 0, skip_subviews},
  [NEAP_FIELD_delta_view] = {COMPOUND, 0, skip_delta_view},
  [NEAP_FIELD_digest] = {COMPOUND, 0, skip_digest},
  [NEAP_FIELD_digest_opt] = {COMPOUND_OPT, 0, skip_digest},
  [NEAP_FIELD_seq2s] = {COMPOUND, 0, skip_pairs},
  [NEAP_FIELD_seqnos] = {COMPOUND, 0, skip_seqnos},
  [NEAP_FIELD_frames] = {COMPOUND, 0, skip_frames},
  [NEAP_FIELD_value] = {VALUE, 1, neap_value_skip},
  [NEAP_FIELD_list] = {ITEMS, 2, NULL},
  [NEAP_FIELD_map] = {ITEMS, 2, NULL},
};

static const struct codec *codec_of(enum neap_field_type type)
{
  NEAP_ASSERT(type < NEAP_FIELD_TYPE_COUNT);
  return &codecs[type];
}

/* ---- integers ---- */

static void store(void *at, uint64_t number, unsigned width)
{
  if (width == 1) *(uint8_t *)at = (uint8_t)number;
  if (width == 2) *(uint16_t *)at = (uint16_t)number;
  if (width == 4) *(uint32_t *)at = (uint32_t)number;
  if (width == 8) *(uint64_t *)at = number;
}

static uint64_t load(const void *at, unsigned width)
{
  if (width == 1) return *(const uint8_t *)at;
  if (width == 2) return *(const uint16_t *)at;
  return width == 4 ? *(const uint32_t *)at : *(const uint64_t *)at;
}

/* ---- strings and compound values ---- */

/* Returns the maximum string length. Types that encode null as -1 have a signed length. */
static uint32_t max_text_length(const struct codec *codec)
{
  if (codec->width == 4) return INT32_MAX;
  return codec->encoding == TEXT_OPT ? INT16_MAX : UINT16_MAX;
}

static struct neap_slice read_text(struct neap_reader *r, const struct codec *codec)
{
  uint64_t len = neap_read_be(r, codec->width), none = codec->width == 2 ? UINT16_MAX : UINT32_MAX;
  if (codec->encoding == TEXT_OPT && len == none) return (struct neap_slice){0};
  if (len > max_text_length(codec) || len > neap_reader_remaining(r)) {
    neap_fault(r, NEAP_FAULT_LENGTH);
    return (struct neap_slice){0};
  }
  return neap_read_slice(r, len);
}

static void write_text(struct neap_writer *w, const struct codec *codec, struct neap_slice text)
{
  NEAP_ASSERT(text.len <= max_text_length(codec));
  neap_write_be(w, text.len, codec->width);
  neap_write_bytes(w, text.at, text.len);
}

static struct neap_slice read_compound(struct neap_reader *r, const struct codec *codec)
{
  struct neap_slice none = {0};
  if (codec->encoding == COMPOUND_OPT && !read_flag(r)) return none;
  const uint8_t *start = r->at;
  codec->skip(r);
  if (r->fault) return none;
  uint32_t len = (uint32_t)(r->at - start);
  if (codec->encoding == LIST && codec->width == 2 && start[0] == 0xff) return none;
  if (codec->encoding == VALUE && start[0] == 'n') return none;
  return (struct neap_slice){start, len};
}

static void write_compound(
  struct neap_writer *w, const struct codec *codec, struct neap_slice slice)
{
  NEAP_ASSERT(slice.at || codec->encoding != COMPOUND);
  if (codec->encoding == COMPOUND_OPT) neap_write_u8(w, slice.at != NULL);
  if (codec->encoding == LIST && !slice.at)
    neap_write_be(w, codec->width == 2 ? UINT16_MAX : 0, codec->width);
  if (codec->encoding == ITEMS && !slice.at) neap_write_u16(w, 0);
  if (codec->encoding == VALUE && !slice.at) neap_write_u8(w, 'n');
  neap_write_bytes(w, slice.at, slice.len);
}

/* ---- public functions ---- */

void neap_field_read(struct neap_reader *r, enum neap_field_type type, void *at)
{
  const struct codec *codec = codec_of(type);
  struct neap_slice *slice = at;
  struct neap_addr *addr = at;

  switch (codec->encoding) {
  case FIXED:
    store(at, neap_read_be(r, codec->width), codec->width);
    break;
  case FLAG:
    *(bool *)at = read_flag(r);
    break;
  case COMPRESSED:
    store(at, neap_read_compressed(r, codec->width), codec->width);
    break;
  case PAIR:
    neap_read_seq2(r, &((struct neap_seq2 *)at)->a, &((struct neap_seq2 *)at)->b);
    break;
  case ADDR:
    neap_read_addr(r, addr);
    break;
  case IP:
    neap_read_ip(r, addr);
    break;
  case IP_OPT:
    addr->kind = NEAP_ADDR_NONE;
    if (read_flag(r)) neap_read_ip(r, addr);
    break;
  case STR:
    *slice = read_flag(r) ? read_text(r, codec) : (struct neap_slice){0};
    break;
  case TEXT:
  case TEXT_OPT:
    *slice = read_text(r, codec);
    break;
  case COMPOUND:
  case COMPOUND_OPT:
  case LIST:
  case VALUE:
    *slice = read_compound(r, codec);
    break;
  case ITEMS:
    neap_fault(r, NEAP_FAULT_TYPE);
    break;
  }
}

void neap_field_write(struct neap_writer *w, enum neap_field_type type, const void *at)
{
  const struct codec *codec = codec_of(type);
  const struct neap_slice *slice = at;
  const struct neap_addr *addr = at;
  const struct neap_seq2 *pair = at;

  switch (codec->encoding) {
  case FIXED:
    neap_write_be(w, load(at, codec->width), codec->width);
    break;
  case FLAG:
    neap_write_u8(w, *(const bool *)at);
    break;
  case COMPRESSED:
    neap_write_clong(w, load(at, codec->width));
    break;
  case PAIR:
    neap_write_seq2(w, pair->a, pair->b);
    break;
  case ADDR:
    neap_write_addr(w, addr);
    break;
  case IP:
    neap_write_ip(w, addr);
    break;
  case IP_OPT:
    neap_write_u8(w, !neap_addr_none(addr));
    if (!neap_addr_none(addr)) neap_write_ip(w, addr);
    break;
  case STR:
    neap_write_u8(w, slice->at != NULL);
    if (slice->at) write_text(w, codec, *slice);
    break;
  case TEXT:
  case TEXT_OPT:
    if (slice->at || codec->encoding == TEXT)
      write_text(w, codec, *slice);
    else
      neap_write_be(w, UINT32_MAX, codec->width);
    break;
  case COMPOUND:
  case COMPOUND_OPT:
  case LIST:
  case VALUE:
  case ITEMS:
    write_compound(w, codec, *slice);
    break;
  }
}

static uint32_t addr_size(const struct neap_addr *addr)
{
  if (neap_addr_none(addr)) return 1;
  if (addr->kind == NEAP_ADDR_UUID) return 17;
  if (addr->kind == NEAP_ADDR_IP) return 4u + addr->size + (addr->size == 16 ? 4 : 0);
  return 1 + addr->raw.len;
}

uint32_t neap_field_size(enum neap_field_type type, const void *at)
{
  const struct codec *codec = codec_of(type);
  const struct neap_slice *slice = at;
  const struct neap_addr *addr = at;
  const struct neap_seq2 *pair = at;

  switch (codec->encoding) {
  case FIXED:
  case FLAG:
    return codec->width;
  case COMPRESSED:
    return 1 + neap_compressed_width(load(at, codec->width));
  case PAIR:
    /* A seqno pair is encoded as one byte with two lengths, then `a`, then `b - a`. Add one spare
     * byte, because neap_compressed_width() returns 0 for a zero that may be written as one
     * byte. */
    return 2 + neap_compressed_width(pair->a) + neap_compressed_width(pair->b - pair->a);
  case IP:
    return 3u + addr->size + (addr->size == 16 ? 4 : 0);
  case ADDR:
  /* An optional IP address has the size of a general address. It starts with a one-byte presence
   * flag instead of the one-byte address kind. */
  case IP_OPT:
    return addr_size(addr);
  case STR:
    return 1 + codec->width + slice->len;
  case TEXT:
  case TEXT_OPT:
  case LIST:
  case VALUE:
  case ITEMS:
    return codec->width + slice->len;
  case COMPOUND:
    return slice->len;
  case COMPOUND_OPT:
    return 1 + slice->len;
  }
  neap_assert_failed("the field has a known encoding", __FILE__, __LINE__);
}
