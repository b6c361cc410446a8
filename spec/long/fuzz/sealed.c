/* libFuzzer target for the decryption path of the encrypt layer (`make long WHAT=fuzz-sealed`).
 *
 * A fuzzer cannot guess a tag, so the input is a script for an attacker who has the keys. Each step
 * starts with a byte that selects one of the actions in enum step. The layer must accept only
 * unchanged packets, each at most once and with the right plaintext, and must not send more answers
 * than it gets packets. Sanitizers detect invalid reads. */

#include "layers/encrypt/encrypt.h"

#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

enum step {
  STEP_RAW,    /* Passes bytes of the input as they are. */
  STEP_SEAL,   /* Seals bytes of the input under a header from the input. */
  STEP_REPLY,  /* Answers the last challenge. */
  STEP_REPLAY, /* Passes the last sealed packet again, possibly changed or cut. */
  STEP_KEY,    /* Selects the attacker's key. */
  STEP_SWITCH, /* Sets the member's key_id. */
  STEP_RELOAD, /* Gives the member another set of keys. */
  STEP_WAIT,
  STEPS
};

enum { MAX_PLAIN = 255, MAX_ACCEPTED = 4096, TARGET_AT = 1, CHALLENGE_AT = 17, ECHO_AT = 33 };
enum { COUNTERS_AT = 49, HANDSHAKE_BYTES = 65, REPLY_BYTES = 82, AGE_BYTES = 8 };
enum { KEYS = 3, ID_BYTES = 4, KEY_LINE_BYTES = ENCRYPT_ID_DIGITS + 2 * NEAP_KEY_BYTES + 2 };

extern const struct neap_class neap_encrypt;

static const char CLUSTER[] = "fuzz";
static const struct neap_class null_transport = {
  .name = "null", .provides = "unicast", .size = sizeof(struct neap_layer)};

/* The member's key file, and the keys that it can have. */
static struct {
  int fd;
  char path[32], lines[KEYS][128], id_texts[KEYS][ENCRYPT_ID_TEXT];
  uint32_t ids[KEYS];
} keys;

static struct {
  struct neap_world world;
  struct neap_stack_owner owner;
  struct neap_stack *stack;
  unsigned key_index, loaded_keys; /* The attacker's key, and the set of the member's. */
  unsigned last_key_index;
  uint8_t key[NEAP_KEY_BYTES]; /* Of the last sealed packet. */
  uint8_t last[MAX_PLAIN + NEAP_SEAL_OVERHEAD], last_plain[MAX_PLAIN];
  uint32_t last_len;
  uint8_t member[NEAP_SESSION_BYTES], handshake[MAX_PLAIN]; /* From the last answer. */
  struct neap_sealed_header accepted[MAX_ACCEPTED];
  uint32_t accepted_count;
} run;

static void entropy(struct neap_world *world, uint8_t *bytes, size_t len)
{
  for (size_t i = 0; i < len; i++) bytes[i] = (uint8_t)neap_random_next(&world->random);
}

static void check_accepted(struct neap_slice packet, struct neap_buffer plain)
{
  struct neap_sealed_header *header = &run.accepted[run.accepted_count];
  NEAP_ASSERT(packet.len == run.last_len && !memcmp(packet.at, run.last, packet.len));
  NEAP_ASSERT(run.loaded_keys >> run.last_key_index & 1);
  NEAP_ASSERT(plain.len + NEAP_SEAL_OVERHEAD == packet.len);
  NEAP_ASSERT(!memcmp(plain.at, run.last_plain, plain.len));
  NEAP_ASSERT(++run.accepted_count < MAX_ACCEPTED && neap_sealed_read(packet, header));
  for (const struct neap_sealed_header *old = run.accepted; old < header; old++)
    NEAP_ASSERT(
      old->counter != header->counter || memcmp(old->session, header->session, NEAP_SESSION_BYTES));
}

/* Opens an exact copy of the bytes, so that the sanitizer notices a read beyond them. */
static void deliver(const uint8_t *bytes, uint32_t len, enum neap_expect expect)
{
  struct neap_sealer *sealer = run.stack->sealer;
  struct neap_buffer plain, answer;
  struct neap_sealed_header header;
  uint8_t *copy = memcpy(malloc(len ? len : 1), bytes, len);
  struct neap_slice packet = {copy, len};
  enum neap_unseal_result result =
    sealer->unseal(sealer, expect, packet, &(struct neap_addr){0}, &plain, &answer);
  NEAP_ASSERT((result == NEAP_UNSEAL_ACCEPTED) == (plain.slab != NULL));
  if (plain.slab) check_accepted(packet, plain);
  if (answer.slab) {
    struct neap_slice sealed = {answer.at, answer.len};
    NEAP_ASSERT(result == NEAP_UNSEAL_HANDSHAKE || result == NEAP_UNSEAL_CONFIRMED);
    uint32_t ids_len = ID_BYTES * (__builtin_popcount(run.loaded_keys) - 1);
    NEAP_ASSERT(answer.len <= REPLY_BYTES + AGE_BYTES + ids_len + NEAP_SEAL_OVERHEAD);
    NEAP_ASSERT(neap_sealed_read(sealed, &header));
    NEAP_ASSERT(neap_sealed_decrypt(sealed, run.key, CLUSTER, run.handshake));
    uint32_t expected =
      run.handshake[0] & NEAP_HANDSHAKE_REPLY ? REPLY_BYTES + ids_len : HANDSHAKE_BYTES;
    if (run.handshake[0] & NEAP_HANDSHAKE_AGE) expected += AGE_BYTES;
    NEAP_ASSERT(answer.len == expected + NEAP_SEAL_OVERHEAD);
    memcpy(run.member, header.session, sizeof run.member);
  }
  neap_buffer_free(&run.world, &plain);
  neap_buffer_free(&run.world, &answer);
  free(copy);
}

static void seal_and_deliver(
  const struct neap_sealed_header *header, struct neap_slice plain, enum neap_expect expect)
{
  run.last_key_index = run.key_index;
  neap_sealed_simulation_key(header->key_id, run.key);
  neap_sealed_write(header, run.key, CLUSTER, plain, run.last);
  memcpy(run.last_plain, plain.at, plain.len);
  run.last_len = plain.len + NEAP_SEAL_OVERHEAD;
  deliver(run.last, run.last_len, expect);
}

/* Reads a counter of up to eight bytes. Short ones are likely to fall into one window. */
static uint64_t read_counter(struct neap_reader *r)
{
  uint8_t bits = neap_read_u8(r);
  return neap_read_be(r, bits % 8 + 1) ^ (bits & 8 ? NEAP_SEALED_MULTICAST : 0);
}

static void write_key_file(unsigned set)
{
  NEAP_ASSERT(!ftruncate(keys.fd, 0) && !lseek(keys.fd, 0, SEEK_SET));
  for (int i = 0; i < KEYS; i++)
    if (set >> i & 1) NEAP_ASSERT(write(keys.fd, keys.lines[i], KEY_LINE_BYTES) == KEY_LINE_BYTES);
}

static void reload_keys(unsigned set)
{
  struct neap_result result = {0};
  const struct neap_op *op = neap_encrypt.ops;
  while (strcmp(op->name, "reload")) op++;
  write_key_file(set);
  int code = op->run(run.stack->layers[0], "", &result);
  neap_result_clear(&result);
  if (code) return;
  /* The removal of a key may end sessions. In the next handshake, the attacker can then claim
   * counters that it has used before. */
  if (run.loaded_keys & ~set) run.accepted_count = 0;
  run.loaded_keys = set;
}

static void set_text(char **parameter, const char *text)
{
  free(*parameter);
  *parameter = strdup(text);
}

static void switch_key(unsigned index)
{
  struct encrypt *e = (struct encrypt *)run.stack->layers[0];
  set_text(&e->key_id, run.loaded_keys >> index & 1 ? keys.id_texts[index] : "auto");
  neap_encrypt.changed(&e->layer, NULL);
}

/* Opens the layer with the key file. */
static int open_with_keys(struct neap_layer *layer, struct neap_error *err)
{
  set_text(&((struct encrypt *)layer)->key_file, keys.path);
  run.loaded_keys = 1;
  write_key_file(run.loaded_keys);
  return neap_encrypt.open(layer, err);
}

/* The engine requires this callback of an owner. */
static void on_closed(struct neap_stack_owner *owner, struct neap_stack *stack)
{
  run.stack = NULL;
}

static void run_step(struct neap_reader *r)
{
  uint8_t first = neap_read_u8(r), bytes[sizeof run.last] = {0};
  enum neap_expect expect = first & 128 ? NEAP_EXPECT_BARE : NEAP_EXPECT_PACKET;
  struct neap_sealed_header header = {
    .marker = NEAP_SEALED_HANDSHAKE, .key_id = keys.ids[run.key_index]};
  switch ((enum step)(first % 128 % STEPS)) {
  case STEP_RAW: {
    struct neap_slice raw = neap_read_slice(r, neap_read_u8(r));
    deliver(raw.at, raw.len, expect);
    break;
  }
  case STEP_SEAL:
    header.marker = NEAP_SEALED_PACKET + neap_read_u8(r) % 4;
    header.session[neap_read_u8(r) % NEAP_SESSION_BYTES] = 1;
    header.counter = read_counter(r);
    seal_and_deliver(&header, neap_read_slice(r, neap_read_u8(r)), expect);
    break;
  case STEP_REPLY: {
    struct neap_writer w = {bytes + COUNTERS_AT, bytes + MAX_PLAIN, false};
    memcpy(header.session, run.handshake + TARGET_AT, NEAP_SESSION_BYTES);
    header.counter = read_counter(r);
    bytes[0] = neap_read_u8(r);
    memcpy(bytes + TARGET_AT, run.member, NEAP_SESSION_BYTES);
    memcpy(bytes + ECHO_AT, run.handshake + CHALLENGE_AT, ECHO_AT - CHALLENGE_AT);
    for (int i = 0; i < 2; i++) neap_write_u64(&w, read_counter(r));
    uint8_t claimed_keys = neap_read_u8(r);
    if (claimed_keys) neap_write_addr(&w, &(struct neap_addr){.kind = NEAP_ADDR_UUID});
    for (int i = 0; i < 8; i++)
      if (claimed_keys >> i & 1) neap_write_u32(&w, i < KEYS ? keys.ids[i] : (uint32_t)i);
    seal_and_deliver(&header, (struct neap_slice){bytes, (uint32_t)(w.at - bytes)}, expect);
    break;
  }
  case STEP_REPLAY: {
    uint8_t at = neap_read_u8(r), cut = neap_read_u8(r);
    memcpy(bytes, run.last, sizeof bytes);
    bytes[at] ^= neap_read_u8(r);
    deliver(bytes, cut < run.last_len ? run.last_len - cut : run.last_len, expect);
    break;
  }
  case STEP_KEY:
    run.key_index = neap_read_u8(r) % KEYS;
    break;
  case STEP_SWITCH:
    switch_key(neap_read_u8(r) % (KEYS + 1));
    break;
  case STEP_RELOAD:
    reload_keys(neap_read_u8(r) % (1 << KEYS));
    break;
  default:
    run.world.now += NEAP_MS(5) << neap_read_u8(r) % 12;
  }
}

int LLVMFuzzerInitialize(int *argc, char ***argv);
int LLVMFuzzerInitialize(int *argc, char ***argv)
{
  FILE *file = fopen("spec/support/fixtures/swarm.keys", "r");
  for (int i = 0; i < KEYS;) {
    NEAP_ASSERT(file && fgets(keys.lines[i], sizeof keys.lines[i], file));
    memcpy(keys.id_texts[i], keys.lines[i], ENCRYPT_ID_DIGITS);
    if (encrypt_parse_id(keys.lines[i], ENCRYPT_ID_DIGITS, &keys.ids[i])) i++;
  }
  fclose(file);
  keys.fd = memfd_create("keys", 0);
  NEAP_ASSERT(keys.fd >= 0 && !fchmod(keys.fd, 0600));
  snprintf(keys.path, sizeof keys.path, "/proc/self/fd/%d", keys.fd);
  return 0;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);
int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
  static const struct neap_world_class world_class = {.is_simulated = true, .entropy = entropy};
  static const struct neap_stack_owner_ops owner_ops = {.closed = on_closed};
  struct neap_class keyed = neap_encrypt;
  keyed.open = open_with_keys;
  const struct neap_layer_spec layers[] = {{&keyed}, {&null_transport}};
  struct neap_error err = {""};
  memset(&run, 0, sizeof run);
  run.owner.ops = &owner_ops;
  neap_world_init(&run.world, &world_class, NULL, 1);
  run.stack = neap_stack_open(&run.world, &(struct neap_stack_spec){.layers = layers, .count = 2},
    &run.owner, CLUSTER, "ann", &err);
  NEAP_ASSERT(run.stack);
  for (struct neap_reader r = neap_reader_of(data, size); neap_reader_remaining(&r);) run_step(&r);
  neap_encrypt.check(run.stack->layers[0]);
  neap_world_deinit(&run.world);
  return 0;
}
