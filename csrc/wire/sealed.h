/* The format of sealed packets, which the encrypt layer sends.
 *
 *     | marker 2 | key id 4 | session id 16 | counter 8 | ciphertext | tag 16 |
 *                           |<-------- nonce -------->|
 *
 * The cipher is XChaCha20-Poly1305 (libsodium's crypto_aead_xchacha20poly1305_ietf). The associated
 * data are the marker, the key id and the cluster name. The marker takes the place of a JGroups
 * packet's version, and tells what the plaintext is. The top bit of the counter is set in a
 * multicast. Integers are big-endian. */

#ifndef NEAP_WIRE_SEALED_H
#define NEAP_WIRE_SEALED_H

#include "core/sealer.h"

enum neap_sealed_marker {
  NEAP_SEALED_PACKET = 0xfe01,
  NEAP_SEALED_HANDSHAKE = 0xfe02, /* A challenge, a reply or both. */
  NEAP_SEALED_BARE = 0xfe03,      /* A bare message; see packet.h. */
};

/* Flags in the first byte of a handshake's plaintext. */
enum { NEAP_HANDSHAKE_CHALLENGE = 1, NEAP_HANDSHAKE_REPLY = 2, NEAP_HANDSHAKE_AGE = 4 };

enum { NEAP_KEY_BYTES = 32, NEAP_SESSION_BYTES = 16, NEAP_SEALED_HEADER_BYTES = 30 };

#define NEAP_SEALED_MULTICAST ((uint64_t)1 << 63)

struct neap_sealed_header {
  uint16_t marker; /* enum neap_sealed_marker */
  uint32_t key_id;
  uint8_t session[NEAP_SESSION_BYTES];
  uint64_t counter;
};

/* Reads the header of `packet`, without verifying it. Returns false if the packet has no marker or
 * is shorter than NEAP_SEAL_OVERHEAD. */
bool neap_sealed_read(struct neap_slice packet, struct neap_sealed_header *header);

/* Tests whether a packet, sealed or not, is marked as a multicast. Nothing is verified. */
bool neap_is_multicast_packet(struct neap_slice packet);

/* Writes the sealed form of `plain` to `out`, which has space for NEAP_SEAL_OVERHEAD more bytes. */
void neap_sealed_write(const struct neap_sealed_header *header, const uint8_t key[NEAP_KEY_BYTES],
  const char *cluster, struct neap_slice plain, uint8_t *out);

/* Verifies a packet that neap_sealed_read() has accepted, and writes its plaintext to `out`.
 * Returns false if the tag is wrong. */
bool neap_sealed_decrypt(
  struct neap_slice packet, const uint8_t key[NEAP_KEY_BYTES], const char *cluster, uint8_t *out);

/* Returns the key that stands for `key_id` in a simulation. It depends only on the id, which is a
 * hash of the real key, so it is no secret and reveals nothing. */
void neap_sealed_simulation_key(uint32_t key_id, uint8_t key[NEAP_KEY_BYTES]);

/* Like neap_sealed_decrypt() with the simulation key of `key_id`, but verifies nothing. */
void neap_sealed_peek(struct neap_slice packet, uint32_t key_id, uint8_t *out);

#endif
