/* Encrypts and decrypts sealed packets; see sealed.h. */

#include "wire/sealed.h"

#include "base/assert.h"
#include "core/peer.h"
#include "wire/packet.h"

#include <sodium.h>

enum { NONCE_OFFSET = 6, MAX_ASSOCIATED = NONCE_OFFSET + NEAP_NAME_MAX };

static_assert(
  NEAP_KEY_BYTES == crypto_aead_xchacha20poly1305_ietf_KEYBYTES &&
    NEAP_SEALED_HEADER_BYTES == NONCE_OFFSET + crypto_aead_xchacha20poly1305_ietf_NPUBBYTES &&
    NEAP_SEAL_OVERHEAD == NEAP_SEALED_HEADER_BYTES + crypto_aead_xchacha20poly1305_ietf_ABYTES,
  "the format must match the cipher");

bool neap_sealed_read(struct neap_slice packet, struct neap_sealed_header *header)
{
  if (packet.len < NEAP_SEAL_OVERHEAD) return false;
  struct neap_reader r = neap_reader_of(packet.at, packet.len);
  header->marker = neap_read_u16(&r);
  if (header->marker < NEAP_SEALED_PACKET || header->marker > NEAP_SEALED_BARE) return false;
  header->key_id = neap_read_u32(&r);
  memcpy(header->session, neap_read_slice(&r, NEAP_SESSION_BYTES).at, NEAP_SESSION_BYTES);
  header->counter = neap_read_u64(&r);
  return true;
}

/* Writes the associated data of `packet` to `out` and returns their length. */
static size_t associated_data(
  const uint8_t *packet, const char *cluster, uint8_t out[MAX_ASSOCIATED])
{
  size_t len = strnlen(cluster, NEAP_NAME_MAX);
  memcpy(out, packet, NONCE_OFFSET);
  memcpy(out + NONCE_OFFSET, cluster, len);
  return NONCE_OFFSET + len;
}

void neap_sealed_write(const struct neap_sealed_header *header, const uint8_t key[NEAP_KEY_BYTES],
  const char *cluster, struct neap_slice plain, uint8_t *out)
{
  NEAP_ASSERT(out);
  uint8_t associated[MAX_ASSOCIATED];
  struct neap_writer w = {out, out + NEAP_SEALED_HEADER_BYTES, false};
  neap_write_u16(&w, header->marker);
  neap_write_u32(&w, header->key_id);
  neap_write_bytes(&w, header->session, NEAP_SESSION_BYTES);
  neap_write_u64(&w, header->counter);
  size_t len = associated_data(out, cluster, associated);
  crypto_aead_xchacha20poly1305_ietf_encrypt(
    w.at, NULL, plain.at, plain.len, associated, len, NULL, out + NONCE_OFFSET, key);
}

bool neap_sealed_decrypt(
  struct neap_slice packet, const uint8_t key[NEAP_KEY_BYTES], const char *cluster, uint8_t *out)
{
  uint8_t associated[MAX_ASSOCIATED];
  size_t len = associated_data(packet.at, cluster, associated);
  return !crypto_aead_xchacha20poly1305_ietf_decrypt(out, NULL, NULL,
    packet.at + NEAP_SEALED_HEADER_BYTES, packet.len - NEAP_SEALED_HEADER_BYTES, associated, len,
    packet.at + NONCE_OFFSET, key);
}

void neap_sealed_simulation_key(uint32_t key_id, uint8_t key[NEAP_KEY_BYTES])
{
  static const char label[NEAP_KEY_BYTES - sizeof key_id] = "neap simulation key";
  struct neap_writer w = {key, key + NEAP_KEY_BYTES, false};
  neap_write_bytes(&w, label, sizeof label);
  neap_write_u32(&w, key_id);
}

void neap_sealed_peek(struct neap_slice packet, uint32_t key_id, uint8_t *out)
{
  uint8_t key[NEAP_KEY_BYTES];
  neap_sealed_simulation_key(key_id, key);
  /* Block 0 of the keystream is the key of the tag. */
  crypto_stream_xchacha20_xor_ic(out, packet.at + NEAP_SEALED_HEADER_BYTES,
    packet.len - NEAP_SEAL_OVERHEAD, packet.at + NONCE_OFFSET, 1, key);
}

bool neap_is_multicast_packet(struct neap_slice packet)
{
  struct neap_sealed_header sealed;
  if (neap_sealed_read(packet, &sealed)) return sealed.counter & NEAP_SEALED_MULTICAST;
  /* The packet flags follow the two bytes of the version. */
  return packet.len > 2 && packet.at[2] & NEAP_PACKET_MULTICAST;
}
