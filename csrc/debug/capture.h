/* Packet capture in the pcapng format, for Wireshark, tshark and `neap decode`.
 *
 *     section header | interface description | packet | packet | ...
 *
 * Each datagram is stored with synthesized IP and UDP headers (LINKTYPE_RAW), its direction and a
 * timestamp in nanoseconds. Packets that would exceed the file size limit are only counted.
 * Capturing does not change a simulated run. */

#ifndef NEAP_DEBUG_CAPTURE_H
#define NEAP_DEBUG_CAPTURE_H

#include "core/world.h"

struct neap_capture_options {
  const char *path;
  uint64_t bytes; /* Maximum file size. */
  /* Unix time at which the capture starts, used to give packets wall-clock timestamps. With the
   * value 0, packets are stamped with the monotonic or simulated time instead. */
  uint64_t seconds;
  /* Record received packets as well as sent ones. In a simulation, where all members share the
   * capture, each packet would then appear twice. */
  bool arrivals;
};

struct neap_capture_counts {
  uint64_t frames, bytes; /* Number of packets and of bytes written to the capture file. */
  uint64_t dropped;       /* Packets omitted because of a size limit or a write error. */
  int error;              /* errno of a failed write, in which case the file is incomplete. */
};

/* Stops any running capture and starts a new one. Returns 0 or a positive errno value. */
NEAP_EXPORT int neap_capture_start(
  struct neap_world *world, const struct neap_capture_options *options);
/* Closes the file and fills in `counts`. Returns false if no capture was running. */
NEAP_EXPORT bool neap_capture_stop(struct neap_world *world, struct neap_capture_counts *counts);

/* Records an outgoing datagram of `len` bytes, if a capture is running. */
void neap_capture_sent(struct neap_world *world, const struct neap_addr *from,
  const struct neap_addr *to, const uint8_t *at, uint32_t len);
/* Writes an incoming datagram to the capture file, if received packets are being captured. If the
 * packet has the multicast flag, the group's address is recorded as its destination. Otherwise the
 * local address of `port` is recorded. */
void neap_capture_received(
  struct neap_port *port, const struct neap_addr *from, const uint8_t *at, uint32_t len);

#endif
