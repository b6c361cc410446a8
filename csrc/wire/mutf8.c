/* Java's modified UTF-8; see mutf8.h. */

#include "wire/mutf8.h"

#include "base/alloc.h"

enum { HIGH_SURROGATE = 0xd800, LOW_SURROGATE = 0xdc00, SURROGATE_BITS = 10, BMP_SIZE = 0x10000 };

/* Returns the surrogate that starts at offset `at`, or 0 if there is none. */
static uint32_t surrogate_at(struct neap_slice java, uint32_t at)
{
  if (java.len - at < 3 || java.at[at] != 0xed) return 0;
  const uint8_t *bytes = java.at + at;
  if ((bytes[1] & 0xe0) != 0xa0 || (bytes[2] & 0xc0) != 0x80) return 0;
  return 0xd000 | (bytes[1] & 0x3fu) << 6 | (bytes[2] & 0x3fu);
}

/* Writes `code` as a sequence of `len` bytes, from 2 to 4. Returns its end. */
static uint8_t *write_sequence(uint8_t *out, uint32_t code, unsigned len)
{
  for (unsigned i = len - 1; i > 0; i--, code >>= 6) out[i] = (uint8_t)(0x80 | (code & 0x3f));
  out[0] = (uint8_t)(0xff00 >> len | code);
  return out + len;
}

struct neap_slice neap_mutf8_decode(struct neap_slice java, uint8_t *out)
{
  uint8_t *end = out;
  for (uint32_t at = 0; at < java.len;) {
    uint32_t high = surrogate_at(java, at);
    uint32_t low = high ? surrogate_at(java, at + 3) : 0;
    if (high < LOW_SURROGATE && low >= LOW_SURROGATE) {
      uint32_t offset = (high - HIGH_SURROGATE) << SURROGATE_BITS | (low - LOW_SURROGATE);
      end = write_sequence(end, BMP_SIZE + offset, 4);
      at += 6;
    } else if (high) {
      end = write_sequence(end, 0xfffd, 3);
      at += 3;
    } else if (java.len - at >= 2 && java.at[at] == 0xc0 && java.at[at + 1] == 0x80) {
      *end++ = 0;
      at += 2;
    } else {
      *end++ = java.at[at++];
    }
  }
  return (struct neap_slice){out, (uint32_t)(end - out)};
}

struct neap_slice neap_mutf8_encode(struct neap_slice text, uint8_t *out)
{
  uint8_t *end = out;
  for (uint32_t at = 0; at < text.len;) {
    const char *next = (const char *)text.at + at;
    uint32_t code;
    if (text.len - at >= 4 && neap_text_decode_utf8(next, &code) == 4) {
      uint32_t offset = code - BMP_SIZE;
      end = write_sequence(end, HIGH_SURROGATE + (offset >> SURROGATE_BITS), 3);
      end = write_sequence(end, LOW_SURROGATE + offset % (1u << SURROGATE_BITS), 3);
      at += 4;
    } else if (!*next) {
      end = write_sequence(end, 0, 2);
      at++;
    } else {
      *end++ = text.at[at++];
    }
  }
  return (struct neap_slice){out, (uint32_t)(end - out)};
}

void neap_mutf8_add_printable(struct neap_text *text, struct neap_slice java)
{
  uint8_t *buffer = neap_malloc(java.len + 1);
  struct neap_slice decoded = neap_mutf8_decode(java, buffer);
  neap_text_add_printable(text, decoded.at, decoded.len);
  free(buffer);
}

const char *neap_mutf8_printable(struct neap_slice text, char *out, size_t size)
{
  char *buffer = neap_malloc(size / 2);
  struct neap_text printable = neap_text_of(buffer, size / 2);
  neap_text_add_printable(&printable, text.at, text.len);
  out[neap_mutf8_encode(neap_text_slice(buffer), (uint8_t *)out).len] = '\0';
  free(buffer);
  return out;
}
