/* Encrypts and authenticates whole packets with a shared key, and rejects replay attacks.
 *
 *   encrypt.c   sealing and unsealing, and the layer's handlers
 *   choice.c    the choice of the keys that seal
 *   session.c   anti-replay windows, challenges and replies
 *   keys.c      key files
 *
 * Messages pass the layer untouched. It works through stack->sealer (core/sealer.h), which the
 * transport and other layers with sockets call for each packet. wire/sealed.h has the format.
 *
 * Each time the layer opens, it draws a random session id. The nonce of a packet is that id and a
 * counter, so no nonce is used twice with one key. Multicasts and unicasts count separately,
 * because a receiver sees only some of the unicasts. A receiver keeps an anti-replay window for
 * each session and counter.
 *
 * A packet of an unknown session may be a recording. The receiver drops it and sends a challenge
 * with a random value. The reply echoes the value and gives the sender's counters, and only later
 * packets are accepted. A reply carries the opposite challenge if that is needed, so both sessions
 * are confirmed at the cost of one round trip:
 *
 *     ann                                    bob
 *      | -- request -------------------------> |   dropped
 *      | <------------------- challenge b ---- |
 *      | -- reply b, challenge a ------------> |   ann's session is confirmed
 *      | -- request, repeated ---------------> |
 *      | <----------------------- reply a ---- |   bob's session is confirmed
 *      | <---------------------- response ---- |
 *
 * Restarts and evictions are thus safe without clocks or disks. Source addresses can be forged, so
 * only a packet with a higher counter than any before it is answered, and at a limited rate.
 *
 * Without views or consensus, nothing repeats the dropped packet, so the transport holds it
 * (transport/first_contact.c). The challenge then gives an "age": the time since the receiver
 * started or last forgot a session. The reply gives the counters of that long ago. Delaying the
 * challenge only makes them later, and the two clocks need to agree only in their rates.
 *
 * A member accepts every key of its key file, and seals with one that choice.c picks. Sessions do
 * not depend on the key, so a change of keys loses nothing. Any key holder can impersonate any
 * member, and there is no forward secrecy.
 *
 * The holder of a leaked key can advance an anti-replay window so far that it rejects the real
 * sender. Each window therefore records the key that last advanced it. If a window rejects a packet
 * after that key was removed, the session is forgotten and challenged again. In a normal rotation
 * this does not happen, because the packets with the new key have the higher counters.
 *
 * Source: the replay protection of Babel (RFC 8967 and RFC 9467), with the window of RFC 6479.
 *
 * Invariants:
 *   - No session changes because of a packet whose tag is wrong.
 *   - Only the confirmation of a session or the removal of a key can end a confirmed session.
 *   - The key in use is in the keyring.
 *   - Packets with the same nonce have the same plaintext. */

#ifndef NEAP_LAYERS_ENCRYPT_H
#define NEAP_LAYERS_ENCRYPT_H

#include "core/layer.h"
#include "core/rate_limit.h"
#include "layers/encrypt/keys.h"

enum {
  /* Twice the largest view, so that only sessions of former members are evicted. */
  ENCRYPT_MAX_CONFIRMED = 2 * NEAP_MEMBERS_MAX,
  ENCRYPT_MAX_UNCONFIRMED = NEAP_MEMBERS_MAX,
  ENCRYPT_BUCKETS = 512,
  ENCRYPT_SEAL_TIMES = 1024, /* Packets per counter whose time of sealing is remembered. */
};

/* The reasons for rejecting a packet that point to a wrong configuration or an attack. */
enum encrypt_fault { ENCRYPT_PLAINTEXT, ENCRYPT_UNKNOWN_KEY, ENCRYPT_BAD_TAG, ENCRYPT_FAULTS };

/* The latest packet that was rejected for one reason. */
struct encrypt_rejection {
  struct neap_addr from;
  uint32_t key_id;
  uint64_t at;
  struct neap_rate_limit warning_limit;
  uint64_t warning_delay; /* Time from the last warning to the next; 0 before the first. */
};

struct encrypt_session;

/* What is known about the process behind a confirmed session. */
struct encrypt_holder {
  struct neap_addr member; /* Its address, or the null address if its reply had none. */
  unsigned keys;           /* The keys that it has too; bit n stands for key n of the keyring. */
  uint64_t heard_at;       /* Time of the confirmation or of its last accepted packet. */
  struct neap_link link;   /* In encrypt.holders. */
};

struct encrypt {
  struct neap_layer layer;
  struct neap_sealer sealer;

  /* Parameters and metrics, described in encrypt_attrs. */
  char *key_file, *key_id, *key_in_use_text;
  uint64_t key_count, confirmed, unconfirmed;
  uint64_t sealed, accepted, challenges_sent, replies_sent, confirmations, evictions;
  uint64_t dropped[ENCRYPT_FAULTS], dropped_replay, dropped_unconfirmed, dropped_own, malformed;

  struct encrypt_keyring *keyring; /* Owned. */
  /* The indexes of all keys: first the key in use, and then those of the copies. */
  uint8_t order[ENCRYPT_MAX_KEYS];
  struct neap_seal_copies copies;
  unsigned sealing_keys; /* The set of the key in use and those of copies.for_all. */
  char key_in_use_buffer[ENCRYPT_ID_TEXT];
  struct neap_link holders;       /* Borrowed from the confirmed sessions. */
  struct neap_timer choice_timer; /* Chooses the keys again after a non-member has counted. */
  struct neap_rate_limit key_warnings;

  uint8_t session[NEAP_SESSION_BYTES];
  uint64_t counters[2]; /* The last unicast and multicast counter, without the top bit. */
  uint64_t sealed_at[2]
                    [ENCRYPT_SEAL_TIMES]; /* When each was used, at counter % ENCRYPT_SEAL_TIMES. */
  uint64_t remembers_since;               /* The start of the age in a challenge. */
  /* Owned, or NULL. The free space of these receives sealed and unsealed packets. */
  struct neap_slab *send_slab, *receive_slab;

  struct encrypt_session *buckets[ENCRYPT_BUCKETS]; /* Owned. The other members' sessions. */
  struct neap_link unconfirmed_list;                /* Oldest first. */
  uint64_t answers_due; /* Until then, a member whose session is new may still answer a request. */
  struct encrypt_rejection rejections[ENCRYPT_FAULTS];
};

/* An authentic packet from another session. */
struct encrypt_packet {
  struct neap_sealed_header header;
  const struct encrypt_key *key;
  struct neap_slice plain;
  const struct neap_addr *from;
};

/* Returns the set that has only `key`, or the empty set for NULL. */
static inline unsigned encrypt_key_bit(
  const struct encrypt_keyring *keyring, const struct encrypt_key *key)
{
  return key ? 1u << (key - keyring->keys) : 0;
}

/* ---- choice.c ---- */

const struct encrypt_key *encrypt_select_key(
  const struct encrypt_keyring *keyring, const char *key_id);
void encrypt_choose_keys(struct encrypt *e);
void encrypt_on_choice_timer(struct neap_layer *layer, struct neap_timer *timer);
void encrypt_on_heard(
  struct encrypt *e, struct encrypt_holder *h, const struct encrypt_packet *packet);
void encrypt_on_key_id(struct encrypt *e);
void encrypt_translate_holders(struct encrypt *e, const struct encrypt_keyring *keyring);

/* ---- encrypt.c ---- */

struct neap_buffer encrypt_seal(struct encrypt *e, const struct encrypt_key *key,
  enum neap_sealed_marker marker, bool is_multicast, struct neap_slice plain);

/* ---- session.c ---- */

enum neap_unseal_result encrypt_on_packet(
  struct encrypt *e, const struct encrypt_packet *packet, struct neap_buffer *answer);
bool encrypt_is_heard(struct encrypt *e, const uint8_t *session_id);
void encrypt_reset_handshakes(struct encrypt *e);
void encrypt_free_sessions(struct encrypt *e);
void encrypt_check_sessions(const struct encrypt *e);

#endif
