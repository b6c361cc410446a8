/* Ordering, text conversion and wire encoding of addresses. */

#include "base/addr.h"

#include "base/text.h"

#include <arpa/inet.h>

/* JGroups class ids of the address classes. On the wire, the kind byte NEAP_ADDR_OTHER is followed
 * by the class id of an extended UUID, a flags UUID or a numeric address. */
enum {
  CLASS_UUID = 11,
  CLASS_EXTENDED = 12,
  CLASS_SITE = 13,
  CLASS_SITE_MASTER = 14,
  CLASS_FLAGS = 19,
  CLASS_NUMBER = 22
};

static int compare_unsigned(uint64_t a, uint64_t b)
{
  return a < b ? -1 : a > b;
}

static int compare_signed(int64_t a, int64_t b)
{
  return a < b ? -1 : a > b;
}

static uint64_t load_be(const uint8_t *bytes, unsigned width)
{
  struct neap_reader r = neap_reader_of(bytes, width);
  return neap_read_be(&r, width);
}

int neap_addr_compare(const struct neap_addr *a, const struct neap_addr *b)
{
  bool a_is_null = neap_addr_none(a), b_is_null = neap_addr_none(b);
  if (a_is_null || b_is_null) return b_is_null - a_is_null;
  if (a->kind != b->kind) return compare_unsigned(a->kind, b->kind);

  if (a->kind == NEAP_ADDR_UUID) {
    int high = compare_signed((int64_t)load_be(a->bytes, 8), (int64_t)load_be(b->bytes, 8));
    return high
             ? high
             : compare_signed((int64_t)load_be(a->bytes + 8, 8), (int64_t)load_be(b->bytes + 8, 8));
  }
  if (a->kind == NEAP_ADDR_IP) {
    if (a->size != b->size) return compare_unsigned(a->size, b->size);
    int order = a->size == 4
                  ? compare_signed((int32_t)load_be(a->bytes, 4), (int32_t)load_be(b->bytes, 4))
                  : memcmp(a->bytes, b->bytes, 16);
    return order ? (order < 0 ? -1 : 1) : compare_unsigned(a->port, b->port);
  }
  uint32_t common = a->raw.len < b->raw.len ? a->raw.len : b->raw.len;
  int order = memcmp(a->raw.at, b->raw.at, common);
  return order ? (order < 0 ? -1 : 1) : compare_unsigned(a->raw.len, b->raw.len);
}

enum { VERSION_BITS = 0x3f, HAS_METADATA = 0x40, HAS_LEVEL = 0x80 }; /* In the version byte. */
enum { LEVEL_AT = 7 };

struct neap_addr neap_addr_new(struct neap_random *random, uint32_t stack_hash, bool has_metadata)
{
  struct neap_addr a = {.kind = NEAP_ADDR_UUID};
  uint64_t bits[2] = {neap_random_next(random), neap_random_next(random)};
  for (unsigned i = 0; i < 16; i++) a.bytes[i] = (uint8_t)(bits[i / 8] >> (8 * (i % 8)));
  memcpy(a.bytes, "neap", 4);
  a.bytes[4] = NEAP_PROTOCOL_VERSION | HAS_LEVEL | (has_metadata ? HAS_METADATA : 0);
  a.bytes[LEVEL_AT] = NEAP_FEATURE_LEVEL;
  struct neap_writer w = {a.bytes + NEAP_ADDR_STACK_HASH_AT, a.bytes + sizeof a.bytes, false};
  neap_write_u32(&w, stack_hash);
  return a;
}

uint32_t neap_addr_stack_hash(const struct neap_addr *a)
{
  struct neap_reader r = neap_reader_of(a->bytes + NEAP_ADDR_STACK_HASH_AT, sizeof(uint32_t));
  return neap_read_u32(&r);
}

unsigned neap_addr_protocol_version(const struct neap_addr *a)
{
  if (a->kind != NEAP_ADDR_UUID || memcmp(a->bytes, "neap", 4)) return 0;
  return a->bytes[4] & VERSION_BITS;
}

unsigned neap_addr_feature_level(const struct neap_addr *a)
{
  return neap_addr_protocol_version(a) && a->bytes[4] & HAS_LEVEL ? a->bytes[LEVEL_AT] : 0;
}

bool neap_addr_has_metadata(const struct neap_addr *a)
{
  return neap_addr_protocol_version(a) && a->bytes[4] & HAS_METADATA;
}

/* ---- text ---- */

static void add_hex(struct neap_text *text, const uint8_t *bytes, uint32_t len)
{
  for (uint32_t i = 0; i < len && !text->truncated; i++) neap_text_add(text, "%02x", bytes[i]);
}

static void add_uuid(struct neap_text *text, const uint8_t *bytes)
{
  static const char digits[] = "0123456789abcdef";
  char uuid[37], *at = uuid;
  for (unsigned i = 0; i < 16; i++) {
    if (i == 4 || i == 6 || i == 8 || i == 10) *at++ = '-';
    *at++ = digits[bytes[i] >> 4];
    *at++ = digits[bytes[i] & 15];
  }
  neap_text_add_bytes(text, uuid, (size_t)(at - uuid));
}

/* Appends an IPv6 address, writing the longest run of two or more zero groups as "::" (the first on
 * a tie; RFC 5952). inet_ntop is not used because it prints some addresses in dotted notation,
 * unlike the Wireshark dissector. */
static void add_ip6(struct neap_text *text, const struct neap_addr *a)
{
  unsigned best = 8, longest = 1;
  for (unsigned i = 0, run = 0; i < 8; i++) {
    run = a->bytes[2 * i] || a->bytes[2 * i + 1] ? 0 : run + 1;
    if (run > longest) longest = run, best = i + 1 - run;
  }
  neap_text_add(text, "[");
  for (unsigned i = 0; i < 8; i++) {
    if (i == best) {
      neap_text_add(text, "::");
      i += longest - 1;
      continue;
    }
    if (i && i != best + longest) neap_text_add(text, ":");
    neap_text_add(text, "%x", (unsigned)a->bytes[2 * i] << 8 | a->bytes[2 * i + 1]);
  }
  if (a->scope) neap_text_add(text, "%%%u", a->scope);
  neap_text_add(text, "]:%u", a->port);
}

const char *neap_addr_text(const struct neap_addr *a, char *text)
{
  struct neap_text t = neap_text_of(text, NEAP_ADDR_TEXT);
  if (neap_addr_none(a)) {
    neap_text_add(&t, "none");
  } else if (a->kind == NEAP_ADDR_UUID) {
    add_uuid(&t, a->bytes);
  } else if (a->kind == NEAP_ADDR_IP) {
    const uint8_t *b = a->bytes;
    if (a->size == 16)
      add_ip6(&t, a);
    else if (a->size == 4)
      neap_text_add(&t, "%u.%u.%u.%u:%u", b[0], b[1], b[2], b[3], a->port);
    else
      neap_text_add(&t, "*:%u", a->port);
  } else {
    neap_text_add(&t, "raw-%u-", a->kind);
    add_hex(&t, a->raw.at, a->raw.len);
  }
  return text;
}

static int digit_value(char c, unsigned base)
{
  int value = c >= '0' && c <= '9'   ? c - '0'
              : c >= 'a' && c <= 'f' ? c - 'a' + 10
              : c >= 'A' && c <= 'F' ? c - 'A' + 10
                                     : 99;
  return value < (int)base ? value : -1;
}

/* Parses a decimal number of at most `max` and advances `*text` past it. */
static bool parse_decimal(const char **text, uint32_t max, uint32_t *value)
{
  if (digit_value(**text, 10) < 0) return false;
  uint64_t sum = 0;
  for (; digit_value(**text, 10) >= 0; ++*text) {
    sum = sum * 10 + (unsigned)digit_value(**text, 10);
    if (sum > max) return false;
  }
  *value = (uint32_t)sum;
  return true;
}

static bool skip(const char **text, char c)
{
  if (**text != c) return false;
  ++*text;
  return true;
}

static bool parse_physical(const char *text, struct neap_addr *a)
{
  bool ipv6 = skip(&text, '[');
  *a = (struct neap_addr){.kind = NEAP_ADDR_IP, .size = ipv6 ? 16 : 4};

  char host[INET6_ADDRSTRLEN] = "";
  size_t len = strcspn(text, ipv6 ? "%]" : ":");
  if (len >= sizeof host) return false;
  memcpy(host, text, len);
  if (inet_pton(ipv6 ? AF_INET6 : AF_INET, host, a->bytes) != 1) return false;
  text += len;
  if (ipv6 && skip(&text, '%') && !parse_decimal(&text, UINT32_MAX, &a->scope)) return false;
  if (ipv6 && !skip(&text, ']')) return false;

  uint32_t port;
  if (!skip(&text, ':') || !parse_decimal(&text, UINT16_MAX, &port) || *text) return false;
  a->port = (uint16_t)port;
  return true;
}

bool neap_addr_parse_host(const char *text, struct neap_addr *a)
{
  char with_port[NEAP_ADDR_TEXT];
  struct neap_text t = neap_text_of(with_port, sizeof with_port);
  neap_text_add(&t, strchr(text, ':') ? "[%s]:0" : "%s:0", text);
  return !t.truncated && neap_addr_parse(with_port, a);
}

bool neap_addr_split(const char *text, size_t len, char *host, size_t size, uint16_t *port)
{
  static const char NAME_CHARACTERS[] =
    "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_.";
  struct neap_addr addr;
  uint32_t number = 0;
  if (len >= size) return false;
  memcpy(host, text, len);
  host[len] = '\0';
  const char *at = host;
  bool bracketed = skip(&at, '['), is_ipv6 = bracketed || strchr(at, ':') != strrchr(at, ':');
  const char *start = at;
  size_t host_len = is_ipv6 ? strcspn(at, "[]") : strspn(at, NAME_CHARACTERS);
  at += host_len;
  if (!host_len || (bracketed && !skip(&at, ']'))) return false;
  if (*at) {
    bool closes = skip(&at, '[');
    if (!closes && !skip(&at, ':')) return false;
    if (!parse_decimal(&at, UINT16_MAX, &number) || !number) return false;
    if ((closes && !skip(&at, ']')) || *at) return false;
  }
  memmove(host, start, host_len);
  host[host_len] = '\0';
  *port = (uint16_t)number;
  return !is_ipv6 || neap_addr_parse_host(host, &addr);
}

bool neap_addr_parse(const char *text, struct neap_addr *a)
{
  struct neap_addr parsed = {.kind = NEAP_ADDR_UUID};
  const char *at = text;
  unsigned i = 0;
  for (; i < 16; i++) {
    if ((i == 4 || i == 6 || i == 8 || i == 10) && !skip(&at, '-')) break;
    if (digit_value(at[0], 16) < 0 || digit_value(at[1], 16) < 0) break;
    parsed.bytes[i] = (uint8_t)(digit_value(at[0], 16) << 4 | digit_value(at[1], 16));
    at += 2;
  }
  if ((i < 16 || *at) && !parse_physical(text, &parsed)) return false;
  *a = parsed;
  return true;
}

/* ---- wire encoding ---- */

/* Skips the flags and the key-value map that follow the 16 bytes of an extended UUID. */
static void skip_extension(struct neap_reader *r)
{
  neap_read_cint(r);
  for (unsigned left = neap_read_u8(r); left && !r->fault; left--) {
    neap_read_slice(r, neap_read_u8(r));
    neap_read_slice(r, neap_read_u8(r));
  }
}

static void skip_string(struct neap_reader *r)
{
  uint8_t present = neap_read_u8(r);
  if (present > 1) neap_fault(r, NEAP_FAULT_VALUE);
  if (present == 1) neap_read_slice(r, neap_read_u16(r));
}

void neap_skip_addr_class(struct neap_reader *r, uint16_t class)
{
  switch (class) {
  case CLASS_UUID:
    neap_read_slice(r, 16);
    break;
  case CLASS_EXTENDED:
    neap_read_slice(r, 16);
    skip_extension(r);
    break;
  case CLASS_SITE:
  case CLASS_SITE_MASTER:
    neap_read_slice(r, 16);
    skip_extension(r);
    skip_string(r);
    skip_string(r);
    break;
  case CLASS_FLAGS:
    neap_read_slice(r, 16);
    neap_read_cint(r);
    break;
  case CLASS_NUMBER:
    neap_read_slice(r, 8);
    break;
  default:
    neap_fault(r, NEAP_FAULT_ADDRESS);
  }
}

const char *neap_addr_class_name(const struct neap_addr *a)
{
  struct neap_reader r = neap_reader_of(a->raw.at, a->raw.len);
  switch (a->kind == NEAP_ADDR_OTHER ? neap_read_u16(&r) : CLASS_SITE) {
  case CLASS_EXTENDED:
    return "ExtendedUUID";
  case CLASS_FLAGS:
    return "FlagsUUID";
  case CLASS_NUMBER:
    return "MillisAddress";
  default:
    return "SiteUUID, an ExtendedUUID";
  }
}

static void read_raw(struct neap_reader *r, struct neap_addr *a)
{
  const uint8_t *start = r->at;
  uint16_t class = a->kind == NEAP_ADDR_OTHER ? neap_read_u16(r) : CLASS_SITE;
  bool has_kind = class == CLASS_UUID || class == CLASS_SITE || class == CLASS_SITE_MASTER;
  if (has_kind && a->kind == NEAP_ADDR_OTHER) neap_fault(r, NEAP_FAULT_ADDRESS);
  if (!r->fault) neap_skip_addr_class(r, class);
  if (!r->fault) a->raw = (struct neap_slice){start, (uint32_t)(r->at - start)};
}

void neap_read_addr(struct neap_reader *r, struct neap_addr *a)
{
  *a = (struct neap_addr){.kind = neap_read_u8(r)};
  switch (a->kind) {
  case NEAP_ADDR_NONE:
    break;
  case NEAP_ADDR_UUID: {
    struct neap_slice wire = neap_read_slice(r, 16); /* JGroups sends the low half first. */
    if (r->fault) break;
    memcpy(a->bytes + 8, wire.at, 8);
    memcpy(a->bytes, wire.at + 8, 8);
    break;
  }
  case NEAP_ADDR_IP:
    neap_read_ip(r, a);
    break;
  case NEAP_ADDR_OTHER:
  case NEAP_ADDR_SITE:
  case NEAP_ADDR_SITE_MASTER:
    if (!r->fault) read_raw(r, a);
    break;
  default:
    neap_fault(r, NEAP_FAULT_ADDRESS);
  }
  if (r->fault) *a = (struct neap_addr){.kind = NEAP_ADDR_NONE};
}

void neap_write_addr(struct neap_writer *w, const struct neap_addr *a)
{
  if (neap_addr_none(a)) {
    neap_write_u8(w, NEAP_ADDR_NONE);
    return;
  }
  neap_write_u8(w, a->kind);
  if (a->kind == NEAP_ADDR_UUID) {
    neap_write_bytes(w, a->bytes + 8, 8);
    neap_write_bytes(w, a->bytes, 8);
  } else if (a->kind == NEAP_ADDR_IP) {
    neap_write_ip(w, a);
  } else {
    neap_write_bytes(w, a->raw.at, a->raw.len);
  }
}

void neap_read_ip(struct neap_reader *r, struct neap_addr *a)
{
  *a = (struct neap_addr){.kind = NEAP_ADDR_IP, .size = neap_read_u8(r)};
  if (a->size != 0 && a->size != 4 && a->size != 16) neap_fault(r, NEAP_FAULT_ADDRESS);
  struct neap_slice bytes = neap_read_slice(r, r->fault ? 0 : a->size);
  if (bytes.len) memcpy(a->bytes, bytes.at, bytes.len);
  if (a->size == 16) a->scope = neap_read_u32(r);
  a->port = neap_read_u16(r);
  if (r->fault) *a = (struct neap_addr){.kind = NEAP_ADDR_NONE};
}

void neap_write_ip(struct neap_writer *w, const struct neap_addr *a)
{
  neap_write_u8(w, a->size);
  neap_write_bytes(w, a->bytes, a->size);
  if (a->size == 16) neap_write_u32(w, a->scope);
  neap_write_u16(w, a->port);
}
