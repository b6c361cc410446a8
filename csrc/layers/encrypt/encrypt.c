/* Sealing and unsealing, and the handlers of encrypt. See encrypt.h. */

#include "layers/encrypt/encrypt.h"

#include "base/minmax.h"
#include "base/path.h"
#include "config/reconfig.h"
#include "core/guarantee.h"

#include <stdio.h>
#include <stdlib.h>

/* The time between warnings with the same reason doubles from the first value to the second. */
#define MIN_WARNING_DELAY NEAP_S(10)
#define MAX_WARNING_DELAY NEAP_S(3600)

static const char *const fault_names[ENCRYPT_FAULTS] = {"plaintext", "unknown_key", "bad_tag"};

static const char *validate_key_id(const char *text)
{
  uint32_t id;
  bool valid = !strcmp(text, "auto") || encrypt_parse_id(text, strlen(text), &id);
  return valid ? NULL : "a key id in quotes such as \"3f2a9c1e\", or \"auto\"";
}

/* Rejects the contents of a key file, which errors and tools would show if they were a path. */
static const char *validate_key_file(const char *text)
{
  for (const char *word = text; *word; word += strspn(word, " \t\r\n")) {
    size_t len = strcspn(word, " \t\r\n");
    bool is_key = len == 2 * NEAP_KEY_BYTES && strspn(word, "0123456789abcdefABCDEF") == len;
    if (is_key) return "the path of a key file, not a key";
    word += len;
  }
  return NULL;
}

#define AT(member) offsetof(struct encrypt, member)
#define DROPPED(fault) (AT(dropped) + sizeof(uint64_t) * (fault))
static const struct neap_attr encrypt_attrs[] = {
  {NEAP_PARAM, "key_file", AT(key_file), "", .type = NEAP_TEXT, .text = "", .is_path = true,
    .validate_text = validate_key_file, .hides_invalid = true, .visibility = NEAP_COMMON,
    .doc = "Path of the file with the group's keys, as written by `neap keygen`. It is read at "
           "each join, by stack:apply and by the `reload` operation. Only a simulation can run "
           "without one."},
  {NEAP_PARAM, "key_id", AT(key_id), "", .type = NEAP_TEXT, .text = "auto", .live = NEAP_NOW,
    .validate_text = validate_key_id, .hides_invalid = true,
    .doc = "Id of the key that seals outgoing packets; all keys of the file are accepted. "
           "`auto` is the first key of the file that all members have. With an id, a process that "
           "lacks the key is cut off. A member refuses an id that it has not loaded."},
  {NEAP_GAUGE, "key_in_use", AT(key_in_use_text), "", .type = NEAP_TEXT,
    .doc = "Id of the key that seals outgoing packets."},
  {NEAP_GAUGE, "keys", AT(key_count), "keys", .doc = "Number of keys that are accepted."},
  {NEAP_GAUGE, "sessions", AT(confirmed), "sessions",
    .doc = "Number of confirmed sessions of current and former members, at most 2048."},
  {NEAP_GAUGE, "unconfirmed_sessions", AT(unconfirmed), "sessions",
    .doc = "Number of sessions that have not answered a challenge, at most 1024."},
  {NEAP_COUNTER, "sealed", AT(sealed), "packets",
    .doc = "Number of packets sealed, including copies with other keys."},
  {NEAP_COUNTER, "accepted", AT(accepted), "packets",
    .doc = "Number of packets that were authentic and not replayed."},
  {NEAP_COUNTER, "challenges_sent", AT(challenges_sent), "packets",
    .doc = "Number of challenges sent to unconfirmed sessions."},
  {NEAP_COUNTER, "replies_sent", AT(replies_sent), "packets",
    .doc = "Number of challenges answered."},
  {NEAP_COUNTER, "confirmations", AT(confirmations), "sessions",
    .doc = "Number of sessions confirmed."},
  {NEAP_COUNTER, "evictions", AT(evictions), "sessions",
    .doc = "Number of sessions forgotten to make room for others."},
  {NEAP_COUNTER, "dropped_plaintext", DROPPED(ENCRYPT_PLAINTEXT), "packets",
    .doc = "Number of packets dropped because they were not sealed."},
  {NEAP_COUNTER, "dropped_unknown_key", DROPPED(ENCRYPT_UNKNOWN_KEY), "packets",
    .doc = "Number of packets dropped because this member lacks their key."},
  {NEAP_COUNTER, "dropped_bad_tag", DROPPED(ENCRYPT_BAD_TAG), "packets",
    .doc = "Number of packets dropped because they were forged, damaged or for another group."},
  {NEAP_COUNTER, "dropped_replay", AT(dropped_replay), "packets",
    .doc = "Number of packets dropped as duplicates, as too old, or as meant for another session."},
  {NEAP_COUNTER, "dropped_unconfirmed", AT(dropped_unconfirmed), "packets",
    .doc = "Number of packets dropped or held because their session was not confirmed. A few are "
           "normal when two members first meet."},
  {NEAP_COUNTER, "dropped_own", AT(dropped_own), "packets",
    .doc = "Number of packets dropped because they name this member's own session."},
  {NEAP_COUNTER, "malformed", AT(malformed), "packets",
    .doc = "Number of authentic packets dropped as invalid, or as sent to the wrong socket."},
  {NEAP_END},
};

/* ---- Sealing ---- */

/* Returns the address of `len` free bytes in *slab, which is replaced if it has too few. */
static uint8_t *free_space(struct encrypt *e, struct neap_slab **slab, uint32_t len)
{
  if (!*slab || (*slab)->size - (*slab)->used < len) {
    if (*slab) neap_slab_free(neap_world_of(&e->layer), *slab);
    *slab = neap_slab_new(neap_world_of(&e->layer), len);
  }
  return (*slab)->at + (*slab)->used;
}

/* Allocates the first `len` free bytes of `slab`. */
static struct neap_buffer take_bytes(struct neap_slab *slab, uint32_t len)
{
  struct neap_buffer buffer = {neap_slab_ref(slab), slab->at + slab->used, len};
  slab->used += len;
  return buffer;
}

static struct neap_buffer write_sealed(struct encrypt *e, struct neap_sealed_header header,
  const struct encrypt_key *key, struct neap_slice plain)
{
  uint32_t len = plain.len + NEAP_SEAL_OVERHEAD;
  header.key_id = key->id;
  neap_sealed_write(
    &header, key->secret, e->layer.stack->cluster, plain, free_space(e, &e->send_slab, len));
  e->sealed++;
  return take_bytes(e->send_slab, len);
}

/* Seals `plain` with the next unicast or multicast counter. The caller must free the result. */
struct neap_buffer encrypt_seal(struct encrypt *e, const struct encrypt_key *key,
  enum neap_sealed_marker marker, bool is_multicast, struct neap_slice plain)
{
  struct neap_sealed_header header = {
    .marker = (uint16_t)marker, .counter = ++e->counters[is_multicast]};
  NEAP_ASSERT(header.counter < NEAP_SEALED_MULTICAST); /* Centuries away at any packet rate. */
  e->sealed_at[is_multicast][header.counter % ENCRYPT_SEAL_TIMES] = neap_now(&e->layer);
  if (is_multicast) header.counter |= NEAP_SEALED_MULTICAST;
  memcpy(header.session, e->session, sizeof e->session);
  return write_sealed(e, header, key, plain);
}

static struct neap_buffer seal(
  struct neap_sealer *sealer, enum neap_seal_kind kind, struct neap_slice plain)
{
  struct encrypt *e = NEAP_CONTAINER_OF(sealer, struct encrypt, sealer);
  return encrypt_seal(e, &e->keyring->keys[e->order[0]],
    kind == NEAP_SEAL_BARE ? NEAP_SEALED_BARE : NEAP_SEALED_PACKET, kind == NEAP_SEAL_MULTICAST,
    plain);
}

static struct neap_seal_copies copies(struct neap_sealer *sealer)
{
  return NEAP_CONTAINER_OF(sealer, struct encrypt, sealer)->copies;
}

static bool has_handshake(struct neap_sealer *sealer)
{
  const struct encrypt *e = NEAP_CONTAINER_OF(sealer, struct encrypt, sealer);
  return e->unconfirmed || neap_now(&e->layer) < e->answers_due;
}

static struct neap_buffer seal_copy(
  struct neap_sealer *sealer, struct neap_buffer sealed, struct neap_slice plain, uint32_t index)
{
  struct encrypt *e = NEAP_CONTAINER_OF(sealer, struct encrypt, sealer);
  struct neap_sealed_header header;
  bool is_sealed = neap_sealed_read((struct neap_slice){sealed.at, sealed.len}, &header);
  NEAP_ASSERT(is_sealed && index + 1 < e->keyring->count);
  return write_sealed(e, header, &e->keyring->keys[e->order[index + 1]], plain);
}

/* ---- Unsealing ---- */

static void warn_rejected(struct encrypt *e, enum encrypt_fault fault)
{
  const struct encrypt_rejection *r = &e->rejections[fault];
  char text[NEAP_ADDR_TEXT];
  const char *from = neap_addr_none(&r->from) ? "a connection" : neap_addr_text(&r->from, text);
  if (fault == ENCRYPT_PLAINTEXT)
    neap_warn(&e->layer, NULL,
      "dropping unencrypted packets from %s; all members of a group need the encrypt layer", from);
  else if (fault == ENCRYPT_UNKNOWN_KEY)
    neap_warn(&e->layer, NULL,
      "dropping packets from %s: they need key %08x, which is not loaded; compare the key files",
      from, r->key_id);
  else
    neap_warn(&e->layer, NULL,
      "dropping packets from %s: they are forged, damaged or for another group with key %08x; "
      "compare the group names and NEAP_CLUSTER_LABEL",
      from, r->key_id);
  neap_stack_ready(e->layer.stack);
}

/* Counts a rejected packet, and warns at a limited rate. */
static enum neap_unseal_result reject(
  struct encrypt *e, enum encrypt_fault fault, const struct neap_addr *from, uint32_t key_id)
{
  struct encrypt_rejection *r = &e->rejections[fault];
  e->dropped[fault]++;
  r->from = *from;
  r->key_id = key_id;
  r->at = neap_now(&e->layer);
  if (!neap_rate_limit_is_due(&r->warning_limit, r->at)) return NEAP_UNSEAL_REJECTED;
  r->warning_delay = neap_min(neap_max(2 * r->warning_delay, MIN_WARNING_DELAY), MAX_WARNING_DELAY);
  neap_rate_limit_allow(&r->warning_limit, r->at, r->warning_delay);
  warn_rejected(e, fault);
  return NEAP_UNSEAL_REJECTED;
}

/* Groups may share a port, so plaintext is reported only if it has this group's name near its
 * start, where the first message's headers are. */
static enum neap_unseal_result reject_plaintext(
  struct encrypt *e, struct neap_slice packet, const struct neap_addr *from)
{
  enum { SEARCH_BYTES = 512 };
  const char *cluster = e->layer.stack->cluster;
  if (packet.len && memmem(packet.at, neap_min(packet.len, SEARCH_BYTES), cluster, strlen(cluster)))
    return reject(e, ENCRYPT_PLAINTEXT, from, 0);
  e->dropped[ENCRYPT_PLAINTEXT]++;
  return NEAP_UNSEAL_REJECTED;
}

static enum neap_unseal_result unseal(struct neap_sealer *sealer, enum neap_expect expect,
  struct neap_slice sealed, const struct neap_addr *from, struct neap_buffer *plain,
  struct neap_buffer *answer)
{
  struct encrypt *e = NEAP_CONTAINER_OF(sealer, struct encrypt, sealer);
  struct encrypt_packet packet = {.from = from};
  const struct neap_sealed_header *header = &packet.header;
  *plain = *answer = (struct neap_buffer){0};
  if (!neap_sealed_read(sealed, &packet.header)) return reject_plaintext(e, sealed, from);
  if (!memcmp(header->session, e->session, sizeof e->session)) {
    e->dropped_own++;
    return NEAP_UNSEAL_REJECTED;
  }
  packet.key = encrypt_keyring_find(e->keyring, header->key_id);
  /* A sender that does not know this member's keys adds copies with others; see choice.c. */
  if (!packet.key && encrypt_is_heard(e, header->session)) {
    e->dropped[ENCRYPT_UNKNOWN_KEY]++;
    return NEAP_UNSEAL_REJECTED;
  }
  if (!packet.key) return reject(e, ENCRYPT_UNKNOWN_KEY, from, header->key_id);

  /* The sealed bytes may be shared, so they are decrypted into another buffer. */
  uint32_t len = sealed.len - NEAP_SEAL_OVERHEAD;
  uint8_t *out = free_space(e, &e->receive_slab, len);
  if (!neap_sealed_decrypt(sealed, packet.key->secret, e->layer.stack->cluster, out))
    return reject(e, ENCRYPT_BAD_TAG, from, header->key_id);
  if (header->marker == (expect == NEAP_EXPECT_BARE ? NEAP_SEALED_PACKET : NEAP_SEALED_BARE)) {
    e->malformed++;
    return NEAP_UNSEAL_REJECTED;
  }
  packet.plain = (struct neap_slice){out, len};
  enum neap_unseal_result result = encrypt_on_packet(e, &packet, answer);
  if (result != NEAP_UNSEAL_ACCEPTED) return result;
  e->accepted++;
  *plain = take_bytes(e->receive_slab, len);
  return NEAP_UNSEAL_ACCEPTED;
}

static int key_position(struct neap_sealer *sealer, const char *key_id)
{
  const struct encrypt *e = NEAP_CONTAINER_OF(sealer, struct encrypt, sealer);
  uint32_t id;
  if (!encrypt_parse_id(key_id, strlen(key_id), &id)) return 0;
  const struct encrypt_key *key = encrypt_keyring_find(e->keyring, id);
  return key ? (int)(key - e->keyring->keys) + 1 : 0;
}

/* ---- Operations ---- */

static int load_keyring(struct encrypt *e, struct encrypt_keyring **keyring, struct neap_error *err)
{
  bool is_simulated = neap_world_of(&e->layer)->class->is_simulated;
  char *path = neap_path_resolve(e->layer.stack->owner->directory, e->key_file);
  int code = encrypt_keyring_load(path, is_simulated, keyring, err);
  free(path);
  return code;
}

/* Replaces the keyring. Takes ownership of `keyring`. */
static void install_keyring(struct encrypt *e, struct encrypt_keyring *keyring)
{
  encrypt_translate_holders(e, keyring);
  encrypt_keyring_free(e->keyring);
  e->keyring = keyring;
  e->key_count = keyring->count;
  encrypt_choose_keys(e);
  if (!keyring->is_exposed) return;
  neap_warn(&e->layer, NULL, "other users can access the key file; run chmod 600 %s", e->key_file);
  neap_stack_ready(e->layer.stack);
}

static void add_key_id(struct neap_result *result, const char *name, uint32_t id)
{
  char text[ENCRYPT_ID_TEXT];
  neap_result_string(result, name, encrypt_id_text(id, text));
}

static void add_key_ids(
  struct neap_result *result, const char *name, const struct encrypt_keyring *keyring)
{
  neap_result_list(result, name);
  for (uint32_t i = 0; i < keyring->count; i++) add_key_id(result, NULL, keyring->keys[i].id);
  neap_result_end(result);
}

/* Returns 0 if `keyring` has the key of key_id, or with `auto` the key in use, and the key of a
 * group-wide change that this member has voted for. Otherwise returns NEAP_REFUSED with a message
 * in `err`. */
static int check_needed_keys(
  const struct encrypt *e, const struct encrypt_keyring *keyring, struct neap_error *err)
{
  const struct neap_set *prepared = e->layer.stack->prepared;
  const char *needed = strcmp(e->key_id, "auto") ? e->key_id : e->key_in_use_text;
  if (!encrypt_select_key(keyring, needed))
    return neap_error(err, NEAP_REFUSED, "%s lacks key %s, which is in use; change key_id first",
      e->key_file, needed);
  for (unsigned i = 0; prepared && i < prepared->count; i++) {
    const struct neap_change *change = &prepared->changes[i];
    if (change->layer == &e->layer && !encrypt_select_key(keyring, change->value.text))
      return neap_error(err, NEAP_REFUSED, "%s lacks key %s, to which the group is changing",
        e->key_file, change->value.text);
  }
  return 0;
}

static bool removes_key(const struct encrypt *e, const struct encrypt_keyring *keyring)
{
  for (uint32_t i = 0; i < e->keyring->count; i++)
    if (!encrypt_keyring_find(keyring, e->keyring->keys[i].id)) return true;
  return false;
}

static int op_reload(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct encrypt *e = (struct encrypt *)layer;
  struct encrypt_keyring *keyring = NULL;
  struct neap_error err = {""};
  int code = load_keyring(e, &keyring, &err);
  if (!code) code = check_needed_keys(e, keyring, &err);
  if (code) {
    encrypt_keyring_free(keyring);
    snprintf(result->error, sizeof result->error, "%s; the keys are unchanged", err.text);
    return code;
  }
  if (removes_key(e, keyring)) encrypt_reset_handshakes(e);
  install_keyring(e, keyring);
  add_key_ids(result, NULL, keyring);
  return 0;
}

static int op_check_file(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct encrypt *e = (struct encrypt *)layer;
  struct encrypt_keyring *keyring = NULL;
  struct neap_error err = {""};
  int code = load_keyring(e, &keyring, &err);
  neap_result_record(result, NULL);
  if (!code) add_key_ids(result, "keys", keyring);
  if (!code) code = check_needed_keys(e, keyring, &err);
  if (code) neap_result_string(result, "problem", err.text);
  encrypt_keyring_free(keyring);
  return 0;
}

static int op_status(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  const struct encrypt *e = (const struct encrypt *)layer;
  char text[NEAP_ADDR_TEXT];
  neap_result_record(result, NULL);
  add_key_ids(result, "keys", e->keyring);
  neap_result_list(result, "rejected");
  for (int fault = 0; fault < ENCRYPT_FAULTS; fault++) {
    const struct encrypt_rejection *r = &e->rejections[fault];
    if (!r->warning_delay) continue;
    neap_result_record(result, NULL);
    neap_result_string(result, "reason", fault_names[fault]);
    neap_result_string(result, "from", neap_addr_text(&r->from, text));
    if (fault != ENCRYPT_PLAINTEXT) add_key_id(result, "key_id", r->key_id);
    neap_result_duration(result, "age", neap_now(layer) - r->at);
    neap_result_end(result);
  }
  return 0;
}

static const struct neap_op encrypt_ops[] = {
  {"reload",
    "Reads the key file again and lists the ids of its keys. Fails and changes nothing if the file "
    "is invalid or lacks the key in use.",
    op_reload},
  {"check_file",
    "Reads the key file without loading it. Returns the ids of its `keys` if it is valid, and the "
    "`problem` if a reload would fail.",
    op_check_file},
  {"status",
    "Returns the ids of all `keys`, and as `rejected` the last packet dropped for each "
    "reason (plaintext, unknown_key or bad_tag), with from, key_id and age.",
    op_status},
  {0},
};

/* ---- Handlers ---- */

static int encrypt_open(struct neap_layer *layer, struct neap_error *err)
{
  struct encrypt *e = (struct encrypt *)layer;
  struct neap_world *world = neap_world_of(layer);
  struct encrypt_keyring *keyring;
  int code = load_keyring(e, &keyring, err);
  if (code) return code;
  if (!encrypt_select_key(keyring, e->key_id)) {
    encrypt_keyring_free(keyring);
    return neap_error(err, NEAP_CONFIG, "key file %s has no key %s", e->key_file, e->key_id);
  }
  neap_link_init(&e->holders);
  neap_timer_init_background(layer, &e->choice_timer, encrypt_on_choice_timer);
  install_keyring(e, keyring);
  world->class->entropy(world, e->session, sizeof e->session);
  neap_link_init(&e->unconfirmed_list);
  e->sealer = (struct neap_sealer){.seal = seal,
    .copies = copies,
    .seal_copy = seal_copy,
    .unseal = unseal,
    .has_handshake = has_handshake,
    .key_position = key_position,
    .recovers_packets = !neap_stack_provides(layer->stack, "view") &&
                        !neap_stack_provides(layer->stack, "consensus")};
  e->remembers_since = neap_now(layer);
  layer->stack->sealer = &e->sealer;
  return 0;
}

static int encrypt_validate(const struct neap_layer *layer, const struct neap_attr *attr,
  const struct neap_value *value, char *reason, size_t size)
{
  /* Only key_id can change. */
  if (encrypt_select_key(((const struct encrypt *)layer)->keyring, value->text)) return 0;
  snprintf(reason, size, "key %s is not loaded; add it to the key file and call %s:reload()",
    value->text, layer->name);
  return NEAP_REFUSED;
}

static void encrypt_changed(struct neap_layer *layer, const struct neap_attr *attr)
{
  encrypt_on_key_id((struct encrypt *)layer);
}

static enum neap_verdict encrypt_event(struct neap_layer *layer, struct neap_event *event, bool up)
{
  if (event->kind == NEAP_EVENT_VIEW) encrypt_choose_keys((struct encrypt *)layer);
  return NEAP_PASS;
}

static void encrypt_close(struct neap_layer *layer)
{
  struct encrypt *e = (struct encrypt *)layer;
  layer->stack->sealer = NULL;
  encrypt_keyring_free(e->keyring);
  e->keyring = NULL;
  encrypt_free_sessions(e);
  if (e->send_slab) neap_slab_free(neap_world_of(layer), e->send_slab);
  if (e->receive_slab) neap_slab_free(neap_world_of(layer), e->receive_slab);
}

static void encrypt_check(const struct neap_layer *layer)
{
  const struct encrypt *e = (const struct encrypt *)layer;
  NEAP_ASSERT(layer->stack->sealer && e->order[0] < e->keyring->count);
  encrypt_check_sessions(e);
}

const struct neap_class neap_encrypt = {
  .name = "encrypt",
  .doc = "Encrypts and authenticates all packets with a shared key, and rejects replay attacks.",
  .requires = "unicast",
  .provides = "sealed",
  .breaks = "jgroups5",
  .size = sizeof(struct encrypt),
  .traits = NEAP_SEALS,
  .bypass = NEAP_BYPASS_UP_MCAST | NEAP_BYPASS_UP_UCAST,
  .attrs = encrypt_attrs,
  .ops = encrypt_ops,
  .readonly = "status check_file",
  .open = encrypt_open,
  .event = encrypt_event,
  .validate = encrypt_validate,
  .changed = encrypt_changed,
  .close = encrypt_close,
  .check = encrypt_check,
};
