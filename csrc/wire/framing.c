/* The greeting of a TCP connection; see framing.h. */

#include "wire/framing.h"

#define COOKIE 0x62656c61u /* "bela" in ASCII. */

enum { GREETING_PREFIX = 8 }; /* Bytes before the address. */

void neap_write_greeting(struct neap_writer *w, uint16_t version, const struct neap_addr *addr)
{
  uint8_t bytes[NEAP_GREETING_MAX - GREETING_PREFIX];
  struct neap_writer ip = {bytes, bytes + sizeof bytes, false};
  neap_write_ip(&ip, addr);
  neap_write_u32(w, COOKIE);
  neap_write_u16(w, version);
  neap_write_u16(w, (uint16_t)(ip.at - bytes));
  neap_write_bytes(w, bytes, (size_t)(ip.at - bytes));
}

int neap_read_greeting(struct neap_slice input, struct neap_addr *addr)
{
  struct neap_reader r = neap_reader_of(input.at, input.len);
  if (neap_read_u32(&r) != COOKIE && !r.fault) return -1;
  neap_read_u16(&r);
  uint16_t size = neap_read_u16(&r);
  if (size > NEAP_GREETING_MAX - GREETING_PREFIX) return -1;
  struct neap_slice bytes = neap_read_slice(&r, size);
  if (r.fault) return 0;
  struct neap_reader ip = neap_reader_of(bytes.at, bytes.len);
  neap_read_ip(&ip, addr);
  return ip.fault ? -1 : GREETING_PREFIX + size;
}
