/* check_sealed: checks the guarantees of encryption in a simulation.
 *
 * The layer puts itself between the stack and its sealer (core/sealer.h), and records a checksum of
 * everything that a member seals. It reports to the oracle (debug/oracle.h) if
 *
 *   - a sealed packet contains its plaintext, or repeats a session id or a counter;
 *   - a member accepts a packet that its session has not sealed, or with other contents;
 *   - a member accepts a packet twice, or one that was sealed before the member started.
 *
 * The simulator itself reports a member with a sealer that sends an unsealed packet. The records
 * grow with every packet, so the layer does nothing on a real network. */

#include "base/array.h"
#include "base/fnv.h"
#include "debug/oracle.h"
#include "wire/sealed.h"

#include <inttypes.h>
#include <stdlib.h>

/* A shorter plaintext could appear in its ciphertext by chance. */
enum { MIN_TELLING_BYTES = 8 };

/* A growing array that is indexed by a packet counter. Missing elements are 0. */
struct by_counter {
  uint32_t *values; /* Owned. */
  uint32_t count, capacity;
};

/* What one session has sealed, for unicasts and multicasts. It outlives its member. */
struct session {
  uint8_t id[NEAP_SESSION_BYTES];
  bool is_closed; /* Its checker has closed, so later packets are not recorded. */
  struct by_counter checksums[2];
};

struct sessions {
  struct session *list; /* Owned. */
  uint32_t count, capacity;
};

/* What this member may accept from one session. */
struct received {
  uint32_t first[2]; /* Lower counters were used before this member started. */
  struct by_counter accepted[2];
};

struct check_sealed {
  struct neap_layer layer;
  uint64_t recorded, checked; /* counters */
  struct neap_sealer wrapper;
  struct neap_sealer *sealer; /* The real one; NULL on a real network. */
  struct sessions *sessions;  /* Shared by all members. */
  int64_t own;                /* Index of this member's session, or -1 before its first packet. */
  struct received *received;  /* Owned; indexed like sessions->list. */
  uint32_t received_count, received_capacity;
};

#define AT(member) offsetof(struct check_sealed, member)
static const struct neap_attr check_sealed_attrs[] = {
  {NEAP_COUNTER, "recorded", AT(recorded), "packets",
    .doc = "Number of sealed packets whose nonce and contents were recorded."},
  {NEAP_COUNTER, "checked", AT(checked), "packets",
    .doc = "Number of accepted packets that were compared with the sender's record."},
  {NEAP_END},
};

static uint32_t *element(struct by_counter *array, uint64_t counter)
{
  NEAP_ARRAY_RESERVE(array->values, array->capacity, (uint32_t)counter + 1);
  while (array->count <= counter) array->values[array->count++] = 0;
  return &array->values[counter];
}

/* FNV-1a, made nonzero. */
static uint32_t checksum(const uint8_t *at, uint32_t len)
{
  return neap_fnv32(NEAP_FNV32_BASIS, at, len) | 1;
}

static int64_t find_session(const struct sessions *sessions, const uint8_t *id)
{
  for (uint32_t i = 0; i < sessions->count; i++)
    if (!memcmp(sessions->list[i].id, id, NEAP_SESSION_BYTES)) return i;
  return -1;
}

static struct received *received_from(struct check_sealed *c, uint32_t session)
{
  NEAP_ARRAY_RESERVE(c->received, c->received_capacity, session + 1);
  while (c->received_count <= session) c->received[c->received_count++] = (struct received){0};
  return &c->received[session];
}

/* Records a packet that this member has sealed. `plain` is null for a challenge or a reply. */
static void record(struct check_sealed *c, struct neap_buffer sealed, struct neap_slice plain)
{
  struct sessions *sessions = c->sessions;
  struct neap_sealed_header header;
  if (!neap_sealed_read((struct neap_slice){sealed.at, sealed.len}, &header) ||
      (plain.len >= MIN_TELLING_BYTES && memmem(sealed.at, sealed.len, plain.at, plain.len))) {
    neap_checker_violation(&c->layer, "a packet of %u bytes is not encrypted", sealed.len);
    return;
  }
  if (c->own < 0) {
    if (find_session(sessions, header.session) >= 0)
      neap_checker_violation(&c->layer, "the session id was used before");
    NEAP_ARRAY_RESERVE(sessions->list, sessions->capacity, sessions->count + 1);
    c->own = sessions->count++;
    sessions->list[c->own] = (struct session){0};
    memcpy(sessions->list[c->own].id, header.session, NEAP_SESSION_BYTES);
  }
  uint64_t counter = header.counter & ~NEAP_SEALED_MULTICAST;
  uint32_t *sum = element(&sessions->list[c->own].checksums[counter != header.counter], counter);
  if (*sum) neap_checker_violation(&c->layer, "counter %" PRIu64 " is used twice", counter);
  *sum = checksum(plain.at, plain.len);
  c->recorded++;
}

static void check_accepted(
  struct check_sealed *c, struct neap_slice sealed, struct neap_buffer plain)
{
  struct neap_sealed_header header;
  if (!neap_sealed_read(sealed, &header)) {
    neap_checker_violation(&c->layer, "accepted a packet that is not sealed");
    return;
  }
  int64_t index = find_session(c->sessions, header.session);
  if (index < 0) return; /* The sender has no checker. */
  struct session *session = &c->sessions->list[index];
  struct received *received = received_from(c, (uint32_t)index);
  uint64_t counter = header.counter & ~NEAP_SEALED_MULTICAST;
  bool is_multicast = counter != header.counter;
  const struct by_counter *sums = &session->checksums[is_multicast];
  if (counter >= sums->count && session->is_closed) return;
  if (counter < sums->count && !sums->values[counter]) return; /* Its checker came later. */
  const char *problem = NULL;
  if (counter >= sums->count || sums->values[counter] != checksum(plain.at, plain.len))
    problem = "that its session has not sealed";
  else if (counter < received->first[is_multicast])
    problem = "that was sealed before this member started";
  else if ((*element(&received->accepted[is_multicast], counter))++)
    problem = "twice";
  if (problem)
    neap_checker_violation(
      &c->layer, "accepted a packet %s (counter %" PRIu64 ")", problem, counter);
  c->checked++;
}

static struct neap_buffer seal(
  struct neap_sealer *wrapper, enum neap_seal_kind kind, struct neap_slice plain)
{
  struct check_sealed *c = NEAP_CONTAINER_OF(wrapper, struct check_sealed, wrapper);
  struct neap_buffer sealed = c->sealer->seal(c->sealer, kind, plain);
  record(c, sealed, plain);
  return sealed;
}

static struct neap_seal_copies copies(struct neap_sealer *wrapper)
{
  struct check_sealed *c = NEAP_CONTAINER_OF(wrapper, struct check_sealed, wrapper);
  return c->sealer->copies(c->sealer);
}

static int key_position(struct neap_sealer *wrapper, const char *key_id)
{
  struct check_sealed *c = NEAP_CONTAINER_OF(wrapper, struct check_sealed, wrapper);
  return c->sealer->key_position(c->sealer, key_id);
}

static bool has_handshake(struct neap_sealer *wrapper)
{
  struct check_sealed *c = NEAP_CONTAINER_OF(wrapper, struct check_sealed, wrapper);
  return c->sealer->has_handshake(c->sealer);
}

/* The record of the original serves for its copies, so that accepting two of them is reported. */
static struct neap_buffer seal_copy(
  struct neap_sealer *wrapper, struct neap_buffer sealed, struct neap_slice plain, uint32_t index)
{
  struct check_sealed *c = NEAP_CONTAINER_OF(wrapper, struct check_sealed, wrapper);
  return c->sealer->seal_copy(c->sealer, sealed, plain, index);
}

static enum neap_unseal_result unseal(struct neap_sealer *wrapper, enum neap_expect expect,
  struct neap_slice sealed, const struct neap_addr *from, struct neap_buffer *plain,
  struct neap_buffer *answer)
{
  struct check_sealed *c = NEAP_CONTAINER_OF(wrapper, struct check_sealed, wrapper);
  enum neap_unseal_result result =
    c->sealer->unseal(c->sealer, expect, sealed, from, plain, answer);
  if (answer->slab) record(c, *answer, (struct neap_slice){0});
  if (plain->slab) check_accepted(c, sealed, *plain);
  return result;
}

static void free_sessions(void *data)
{
  struct sessions *sessions = data;
  for (uint32_t i = 0; i < sessions->count; i++)
    for (int kind = 0; kind < 2; kind++) free(sessions->list[i].checksums[kind].values);
  free(sessions->list);
}

static int check_sealed_open(struct neap_layer *layer, struct neap_error *err)
{
  struct check_sealed *c = (struct check_sealed *)layer;
  if (!neap_world_of(layer)->class->is_simulated || !layer->stack->sealer) return 0;
  /* Two wrappers could be removed in an order that leaves the stack with a closed one. */
  if (layer->stack->sealer->seal == seal)
    return neap_error(err, NEAP_CONFIG, "the stack already has this checker");
  c->sessions = neap_checker_shared(layer, sizeof *c->sessions, free_sessions);
  c->own = -1;
  for (uint32_t i = 0; i < c->sessions->count && !layer->inserted; i++)
    for (int kind = 0; kind < 2; kind++)
      received_from(c, i)->first[kind] = c->sessions->list[i].checksums[kind].count;
  c->wrapper = (struct neap_sealer){.seal = seal,
    .copies = copies,
    .seal_copy = seal_copy,
    .unseal = unseal,
    .key_position = key_position,
    .has_handshake = has_handshake};
  c->sealer = layer->stack->sealer;
  layer->stack->sealer = &c->wrapper;
  return 0;
}

static void check_sealed_close(struct neap_layer *layer)
{
  struct check_sealed *c = (struct check_sealed *)layer;
  if (!c->sealer) return;
  layer->stack->sealer = c->sealer;
  if (c->own >= 0) c->sessions->list[c->own].is_closed = true;
  for (uint32_t i = 0; i < c->received_count; i++)
    for (int kind = 0; kind < 2; kind++) free(c->received[i].accepted[kind].values);
  free(c->received);
}

const struct neap_class neap_check_sealed = {
  .name = "check_sealed",
  .doc = "Checks that no nonce is reused, and no forged or replayed packet is accepted.",
  .requires = "sealed",
  .size = sizeof(struct check_sealed),
  .bypass = NEAP_BYPASS_UP_MCAST | NEAP_BYPASS_UP_UCAST,
  .attrs = check_sealed_attrs,
  .open = check_sealed_open,
  .close = check_sealed_close,
};
