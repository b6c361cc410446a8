/* The interface through which packets are encrypted and authenticated.
 *
 * A layer with the trait NEAP_SEALS, normally `encrypt`, sets stack->sealer. It opens before all
 * other layers and closes after them. Do not copy the pointer: a checker wraps it. If it is set, a
 * layer that owns a socket must seal all that it sends, and use only what `unseal` accepts:
 *
 *     struct neap_buffer plain, answer;
 *     sealer->unseal(sealer, NEAP_EXPECT_PACKET, packet, from, &plain, &answer);
 *     if (answer.slab) send(from, answer);
 *     if (plain.slab) decode(plain);
 *     neap_buffer_free(world, &plain);
 *     neap_buffer_free(world, &answer);
 *
 * An answer is a challenge or a reply, with which two members confirm each other's sessions. It is
 * already sealed, and goes back the way that the packet came: as a unicast to its source address,
 * or on its connection, even if that is not identified yet. Any socket of a member can receive it.
 * Packets are dropped until then; the event repeat_request tells when to repeat a request.
 *
 * The source address of a packet is not authenticated, even if the packet is accepted. */

#ifndef NEAP_CORE_SEALER_H
#define NEAP_CORE_SEALER_H

#include "base/addr.h"
#include "core/msg.h"

/* Bytes that sealing adds to a packet. */
enum { NEAP_SEAL_OVERHEAD = 46 };

/* `len` bytes at `at`, inside `slab`. */
struct neap_buffer {
  struct neap_slab *slab; /* Owned reference, or NULL if there are no bytes. */
  const uint8_t *at;
  uint32_t len;
};

enum neap_seal_kind {
  NEAP_SEAL_UNICAST,   /* A packet for one member. */
  NEAP_SEAL_MULTICAST, /* A packet for several members. It is sealed once for all of them. */
  NEAP_SEAL_BARE,      /* A bare message (wire/packet.h), as fd_sock and mping send. */
};

/* What a socket receives, besides challenges and replies. The other kind is rejected. */
enum neap_expect { NEAP_EXPECT_PACKET, NEAP_EXPECT_BARE };

enum neap_unseal_result {
  NEAP_UNSEAL_ACCEPTED, /* Authentic, and not accepted before. */
  /* A challenge, a reply, or a packet of a session that is not confirmed yet. It may be a replay
   * attack, so it proves nothing about the connection on which it came. */
  NEAP_UNSEAL_HANDSHAKE,
  /* Plaintext, forged, replayed by an attacker or this member's own. The sealer has counted and
   * reported it. */
  NEAP_UNSEAL_REJECTED,
  NEAP_UNSEAL_CONFIRMED, /* A reply that has confirmed its session. */
};

struct neap_seal_copies {
  uint32_t for_all;
  uint32_t for_search; /* At least for_all. For a packet that looks for members outside the view. */
};

struct neap_sealer {
  /* Returns a sealed copy of `plain`, NEAP_SEAL_OVERHEAD bytes longer. The caller must free it. */
  struct neap_buffer (*seal)(
    struct neap_sealer *sealer, enum neap_seal_kind kind, struct neap_slice plain);
  /* Returns how many copies must follow a packet, for receivers that may lack its key. There are
   * none, except while keys are rotated. */
  struct neap_seal_copies (*copies)(struct neap_sealer *sealer);
  /* Returns copy number `index`, from 0, of `sealed`, which `seal` has made from `plain`. It has
   * the same counter, so that a receiver accepts only one of them. The caller must free it. */
  struct neap_buffer (*seal_copy)(
    struct neap_sealer *sealer, struct neap_buffer sealed, struct neap_slice plain, uint32_t index);
  /* Verifies and decrypts `sealed`, which may be any bytes. `from` is used only in warnings and
   * events, and may be the null address. Always sets `plain` and `answer`, which the caller must
   * free. `plain` has bytes only if the result is NEAP_UNSEAL_ACCEPTED, and `answer` only if it is
   * NEAP_UNSEAL_HANDSHAKE or NEAP_UNSEAL_CONFIRMED. */
  enum neap_unseal_result (*unseal)(struct neap_sealer *sealer, enum neap_expect expect,
    struct neap_slice sealed, const struct neap_addr *from, struct neap_buffer *plain,
    struct neap_buffer *answer);
  /* Returns true if a handshake may still be delaying another member's answer. */
  bool (*has_handshake)(struct neap_sealer *sealer);
  /* Returns a key's position in the key file, from 1, or 0 if `key_id` names no loaded key. */
  int (*key_position)(struct neap_sealer *sealer, const char *key_id);
  /* A packet that came before its session's confirmation may be accepted at a second attempt. */
  bool recovers_packets;
};

/* Returns the bytes that `sealer`, which may be NULL, adds to each packet. */
static inline uint32_t neap_seal_overhead(const struct neap_sealer *sealer)
{
  return sealer ? NEAP_SEAL_OVERHEAD : 0;
}

/* Releases the bytes of `buffer`, if any. */
static inline void neap_buffer_free(struct neap_world *world, struct neap_buffer *buffer)
{
  if (buffer->slab) neap_slab_free(world, buffer->slab);
  *buffer = (struct neap_buffer){0};
}

#endif
