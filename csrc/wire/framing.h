/* The framing of JGroups' TCP connections, which tcp and fd_sock use.
 *
 *     greeting   "bela", u16 version, u16 size, listening address; sent by the connecting side
 *     frame      i32 length, then that many bytes
 *     close      i32 -5 */

#ifndef NEAP_WIRE_FRAMING_H
#define NEAP_WIRE_FRAMING_H

#include "base/addr.h"

/* The length field that announces a close. */
#define NEAP_CLOSE_FRAME ((uint32_t)-5)
/* The lowest wire version that has it, 5.5. JGroups 5.4 logs it as an invalid length. */
enum { NEAP_CLOSE_FRAME_VERSION = 5 << 11 | 5 << 6 };

enum {
  NEAP_FRAME_PREFIX = 4,  /* Size of a frame's length field. */
  NEAP_GREETING_MAX = 31, /* Size of a greeting with an IPv6 address. */
};

/* Writes the greeting of a member that listens at `addr`. */
void neap_write_greeting(struct neap_writer *w, uint16_t version, const struct neap_addr *addr);

/* Decodes the greeting at the start of `input` into `*addr`. Returns its size, 0 if more input is
 * needed, or -1 if it is malformed. The version is ignored, because each packet repeats it. */
int neap_read_greeting(struct neap_slice input, struct neap_addr *addr);

#endif
