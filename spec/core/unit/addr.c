/* Property tests for addresses: text and wire round trips, and a consistent total order. */

#include "unit.h"

static struct neap_addr random_addr(struct neap_random *r)
{
  struct neap_addr a = neap_addr_new(r, 0, neap_random_next(r) & 1);
  if (neap_random_bool(r, 0.5)) return a;
  a.kind = NEAP_ADDR_IP;
  a.size = neap_random_bool(r, 0.5) ? 4 : 16;
  for (unsigned i = 0; i < 16; i++) {
    bool zero = i >= a.size || neap_random_bool(r, 0.5);
    a.bytes[i] = zero ? 0 : (uint8_t)neap_random_next(r);
  }
  a.port = (uint16_t)neap_random_next(r);
  a.scope = a.size == 16 && neap_random_bool(r, 0.2) ? (uint32_t)neap_random_next(r) : 0;
  return a;
}

static int sign(int x)
{
  return x < 0 ? -1 : x > 0;
}

static void test_feature_level(struct neap_random *r, bool has_metadata)
{
  struct neap_addr a = neap_addr_new(r, 0, has_metadata);
  NEAP_ASSERT(a.bytes[4] == (has_metadata ? 0xc4 : 0x84) && a.bytes[7] == NEAP_FEATURE_LEVEL);
  NEAP_ASSERT(neap_addr_feature_level(&a) == NEAP_FEATURE_LEVEL);
  NEAP_ASSERT(neap_addr_protocol_version(&a) == 4 && neap_addr_has_metadata(&a) == has_metadata);

  struct neap_addr old = a; /* If the top bit is clear, byte 7 is not a level. */
  old.bytes[4] &= 0x7f;
  old.bytes[7] = 0xab;
  NEAP_ASSERT(neap_addr_feature_level(&old) == 0);
  NEAP_ASSERT(neap_addr_protocol_version(&old) == 4);
  NEAP_ASSERT(neap_addr_has_metadata(&old) == has_metadata);

  a.bytes[0] = 'x'; /* The address of a JGroups member. */
  NEAP_ASSERT(neap_addr_feature_level(&a) == 0);
}

void test_addr(void)
{
  struct neap_random r;
  neap_random_seed(&r, 1);
  test_feature_level(&r, false);
  test_feature_level(&r, true);
  for (int i = 0; i < 50000; i++) {
    struct neap_addr a = random_addr(&r), b = random_addr(&r), c = random_addr(&r), decoded;
    char text[NEAP_ADDR_TEXT];
    NEAP_ASSERT(
      neap_addr_parse(neap_addr_text(&a, text), &decoded) && neap_addr_equal(&a, &decoded));
    NEAP_ASSERT(decoded.scope == a.scope);

    uint8_t bytes[32];
    struct neap_writer w = {bytes, bytes + sizeof bytes, false};
    neap_write_addr(&w, &a);
    size_t len = (size_t)(w.at - bytes);
    struct neap_reader reader = neap_reader_of(bytes, len);
    neap_read_addr(&reader, &decoded);
    NEAP_ASSERT(!reader.fault && !neap_reader_remaining(&reader) && neap_addr_equal(&a, &decoded));
    /* Every truncation gives a fault and the null address. */
    for (size_t cut = 0; cut < len; cut++) {
      reader = neap_reader_of(bytes, cut);
      neap_read_addr(&reader, &decoded);
      NEAP_ASSERT(reader.fault && neap_addr_none(&decoded));
    }

    int ab = sign(neap_addr_compare(&a, &b)), bc = sign(neap_addr_compare(&b, &c));
    NEAP_ASSERT(ab == -sign(neap_addr_compare(&b, &a)) && !neap_addr_compare(&a, &a));
    if (ab == bc) NEAP_ASSERT(sign(neap_addr_compare(&a, &c)) == ab);
    NEAP_ASSERT(
      neap_addr_protocol_version(&a) == (a.kind == NEAP_ADDR_UUID ? NEAP_PROTOCOL_VERSION : 0));
  }
  static const char *const invalid[] = {"1.2.3:4", "1.2.3.4", "1.2.3.256:1", "[::1]:70000",
    "[1::2::3]:1", "[:1]:2", "[::1:]:2", "", "neap", "01020304-0506-0708-1112-1311516171"};
  for (size_t i = 0; i < sizeof invalid / sizeof *invalid; i++) {
    struct neap_addr a;
    NEAP_ASSERT(!neap_addr_parse(invalid[i], &a));
  }
}
