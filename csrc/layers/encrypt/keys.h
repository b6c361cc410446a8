/* Key files. Each line has a key's id and the key, as 8 and 64 hexadecimal digits with a space
 * between them. Empty lines and lines that start with # are ignored.
 *
 * The id is a hash of the key. Members therefore cannot disagree about which key an id means, and a
 * damaged line is detected. Keys exist only in memory from sodium_malloc, which has guard pages, is
 * kept out of swap and core dumps, and is wiped when freed. No message quotes the file. */

#ifndef NEAP_LAYERS_ENCRYPT_KEYS_H
#define NEAP_LAYERS_ENCRYPT_KEYS_H

#include "base/error.h"
#include "wire/sealed.h"

enum { ENCRYPT_MAX_KEYS = 8, ENCRYPT_ID_DIGITS = 8, ENCRYPT_ID_TEXT = ENCRYPT_ID_DIGITS + 1 };

struct encrypt_key {
  uint32_t id;
  uint8_t secret[NEAP_KEY_BYTES];
};

struct encrypt_keyring {
  uint32_t count; /* At least 1. */
  /* Users besides the owner can change the file, or users outside its group can read it. Reading
   * by the group is how containers and services are usually given a secret. */
  bool is_exposed;
  struct encrypt_key keys[ENCRYPT_MAX_KEYS]; /* In the order of the file. */
};

int encrypt_keyring_load(
  const char *path, bool is_simulated, struct encrypt_keyring **keyring, struct neap_error *err);
void encrypt_keyring_free(struct encrypt_keyring *keyring);
const struct encrypt_key *encrypt_keyring_find(const struct encrypt_keyring *keyring, uint32_t id);
bool encrypt_parse_id(const char *text, size_t len, uint32_t *id);
char *encrypt_id_text(uint32_t id, char text[ENCRYPT_ID_TEXT]);
int neap_encrypt_keygen(const char *path, uint32_t *id, struct neap_error *err);

#endif
