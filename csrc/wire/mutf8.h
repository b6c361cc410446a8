/* Conversion between UTF-8 and the modified UTF-8 of java.io.DataInput.
 *
 * Modified UTF-8 encodes NUL in two bytes, and a character above U+FFFF as a surrogate pair of
 * three bytes each. Both conversions copy bytes that are not text. */

#ifndef NEAP_WIRE_MUTF8_H
#define NEAP_WIRE_MUTF8_H

#include "base/bytes.h"
#include "base/text.h"

/* Converts modified UTF-8 to UTF-8, which is never longer. `out` must have room for `java.len`
 * bytes, and the result points into it. A surrogate without its partner becomes U+FFFD. */
struct neap_slice neap_mutf8_decode(struct neap_slice java, uint8_t *out);

/* Converts UTF-8 to modified UTF-8. `out` must have room for twice `text.len` bytes, and the result
 * points into it. */
struct neap_slice neap_mutf8_encode(struct neap_slice text, uint8_t *out);

/* Like neap_text_add_printable(), for modified UTF-8. */
void neap_mutf8_add_printable(struct neap_text *text, struct neap_slice java);

/* Converts any text to printable text that Java accepts, as for an error message. Cuts it so that
 * it fills at most half of the `size` bytes of `out` before the conversion. Returns `out`, which
 * ends with a NUL. */
const char *neap_mutf8_printable(struct neap_slice text, char *out, size_t size);

#endif
