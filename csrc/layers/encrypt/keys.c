/* Reads and extends key files; see keys.h. */

#include "layers/encrypt/keys.h"

#include "base/input.h"

#include <errno.h>
#include <fcntl.h>
#include <sodium.h>
#include <stdio.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <unistd.h>

enum {
  KEY_DIGITS = 2 * NEAP_KEY_BYTES,
  LINE_LEN = ENCRYPT_ID_DIGITS + 1 + KEY_DIGITS,
  MAX_FILE_BYTES = 8192, /* Leaves ample space for comments. */
};

/* The contents of a key file, in guarded memory. */
struct key_file {
  struct encrypt_keyring keyring;
  uid_t owner;
  size_t len;
  char text[MAX_FILE_BYTES + 1];
};

static uint32_t compute_id(const uint8_t secret[NEAP_KEY_BYTES])
{
  static const uint8_t label[] = "neap key id";
  uint8_t hash[crypto_generichash_BYTES_MIN];
  crypto_generichash(hash, sizeof hash, label, sizeof label - 1, secret, NEAP_KEY_BYTES);
  struct neap_reader r = neap_reader_of(hash, sizeof hash);
  return neap_read_u32(&r);
}

/* Returns the key with the given id (borrowed), or NULL. */
const struct encrypt_key *encrypt_keyring_find(const struct encrypt_keyring *keyring, uint32_t id)
{
  for (uint32_t i = 0; i < keyring->count; i++)
    if (keyring->keys[i].id == id) return &keyring->keys[i];
  return NULL;
}

/* Decodes exactly `size` bytes from twice as many hexadecimal digits. */
static bool parse_hex(const char *text, uint8_t *bytes, size_t size)
{
  return !sodium_hex2bin(bytes, size, text, 2 * size, NULL, NULL, NULL);
}

/* Parses a key id from the `len` characters at `text`. Returns false if they are not one. */
bool encrypt_parse_id(const char *text, size_t len, uint32_t *id)
{
  uint8_t bytes[sizeof *id];
  if (len != ENCRYPT_ID_DIGITS || !parse_hex(text, bytes, sizeof bytes)) return false;
  struct neap_reader r = neap_reader_of(bytes, sizeof bytes);
  *id = neap_read_u32(&r);
  return true;
}

/* Writes a key id to `text`, and returns `text`. */
char *encrypt_id_text(uint32_t id, char text[ENCRYPT_ID_TEXT])
{
  snprintf(text, ENCRYPT_ID_TEXT, "%08x", id);
  return text;
}

/* Adds the key in a line to the keyring. Returns NULL, or what is wrong with the line. */
static const char *parse_line(struct encrypt_keyring *keyring, const char *line, size_t len)
{
  line = neap_input_trim(line, &len);
  if (!len || line[0] == '#') return NULL;
  if (keyring->count == ENCRYPT_MAX_KEYS) return "too many keys; remove those no longer in use";
  struct encrypt_key *key = &keyring->keys[keyring->count];
  if (len != LINE_LEN || !encrypt_parse_id(line, ENCRYPT_ID_DIGITS, &key->id) ||
      line[ENCRYPT_ID_DIGITS] != ' ' ||
      !parse_hex(line + ENCRYPT_ID_DIGITS + 1, key->secret, NEAP_KEY_BYTES))
    return "expected a key id and a key, as written by `neap keygen`";
  if (key->id != compute_id(key->secret)) return "the key does not match its id";
  if (encrypt_keyring_find(keyring, key->id)) return "the key is listed twice";
  keyring->count++;
  return NULL;
}

static int system_error(struct neap_error *err)
{
  return neap_error(err, NEAP_SYSTEM, "%s", strerror(errno));
}

/* Reads and parses the open file `fd`. It may have no keys. */
static int read_file(int fd, struct key_file *file, struct neap_error *err)
{
  struct stat status;
  ssize_t count;
  if (fstat(fd, &status)) return system_error(err);
  if (!S_ISREG(status.st_mode)) return neap_error(err, NEAP_CONFIG, "not a regular file");
  file->owner = status.st_uid;
  file->keyring.is_exposed = status.st_mode & (S_IWGRP | S_IROTH | S_IWOTH);
  while ((count = read(fd, file->text + file->len, sizeof file->text - file->len)) > 0)
    file->len += (size_t)count;
  if (count < 0) return system_error(err);
  if (file->len > MAX_FILE_BYTES)
    return neap_error(err, NEAP_CONFIG, "larger than %d bytes", MAX_FILE_BYTES);

  size_t start;
  const char *not_text = neap_input_find_text(file->text, file->len, &start);
  if (not_text) return neap_error(err, NEAP_CONFIG, "%s", not_text);
  const char *line = file->text + start, *end = file->text + file->len;
  for (unsigned number = 1; line < end; number++) {
    const char *newline = line;
    while (newline < end && *newline != '\n' && *newline != '\r') newline++;
    if (end - newline >= 2 && !memcmp(newline, "\r\n", 2)) newline++;
    const char *problem = parse_line(&file->keyring, line, (size_t)(newline - line));
    if (problem) return neap_error(err, NEAP_CONFIG, "line %u: %s", number, problem);
    line = newline + 1;
  }
  return 0;
}

/* Returns zeroed, guarded memory, or NULL with a message in `err`. */
static void *allocate(size_t size, struct neap_error *err)
{
  void *memory = sodium_init() < 0 ? NULL : sodium_malloc(size);
  if (memory) return memset(memory, 0, size);
  neap_error(err, NEAP_MEMORY, "cannot allocate guarded memory for keys");
  return NULL;
}

static int read_keyring(const char *path, struct encrypt_keyring *keyring, struct neap_error *err)
{
  /* The path may come from a recording, and merely opening a device can have an effect. */
  struct stat status;
  if (!stat(path, &status) && !S_ISREG(status.st_mode))
    return neap_error(err, NEAP_CONFIG, "key file %s: not a regular file", path);
  struct key_file *file = allocate(sizeof *file, err);
  if (!file) return NEAP_MEMORY;
  /* Without O_NONBLOCK, opening a FIFO would block the event loop. */
  int fd = open(path, O_RDONLY | O_CLOEXEC | O_NONBLOCK | O_NOCTTY);
  int code = fd < 0 ? system_error(err) : read_file(fd, file, err);
  if (fd >= 0) close(fd);
  if (!code && !file->keyring.count)
    code = neap_error(err, NEAP_CONFIG, "has no key; add one with `neap keygen`");
  if (!code) memcpy(keyring, &file->keyring, sizeof *keyring);
  sodium_free(file);
  return code ? neap_error(err, code, "key file %s", path) : 0;
}

/* Reads the key file `path` into a new, read-only keyring. Returns 0, or a negative error code with
 * a message in `err`. For a simulation, each key is replaced by its simulation key, and an empty
 * `path` gives one built-in key. */
int encrypt_keyring_load(
  const char *path, bool is_simulated, struct encrypt_keyring **result, struct neap_error *err)
{
  if (!*path && !is_simulated)
    return neap_error(err, NEAP_CONFIG,
      "no key file: create one with `neap keygen FILE`, and name it in key_file, or in "
      "NEAP_KEY_FILE if the stack uses encrypted {}");
  struct encrypt_keyring *keyring = allocate(sizeof *keyring, err);
  if (!keyring) return NEAP_MEMORY;
  keyring->count = 1; /* The built-in key has the id 0. */
  int code = *path ? read_keyring(path, keyring, err) : 0;
  if (code) {
    sodium_free(keyring);
    return code;
  }
  /* A simulation repeats its session ids, so it must never seal with a real key. */
  for (uint32_t i = 0; is_simulated && i < keyring->count; i++)
    neap_sealed_simulation_key(keyring->keys[i].id, keyring->keys[i].secret);
  sodium_mprotect_readonly(keyring);
  *result = keyring;
  return 0;
}

/* Wipes and frees a keyring. Accepts NULL. */
void encrypt_keyring_free(struct encrypt_keyring *keyring)
{
  sodium_free(keyring);
}

/* Appends a new key to the open file `fd`. After a failure, the file is unchanged. */
static int append_key(int fd, struct key_file *file, uint32_t *id, struct neap_error *err)
{
  struct encrypt_keyring *keyring = &file->keyring;
  int code = flock(fd, LOCK_EX) ? system_error(err) : read_file(fd, file, err);
  if (code) return code;
  if (file->owner != geteuid())
    return neap_error(err, NEAP_CONFIG, "belongs to another user; run `neap keygen` as its owner");
  if (keyring->is_exposed)
    return neap_error(err, NEAP_CONFIG, "other users can access it; run `chmod 600` first");
  if (keyring->count == ENCRYPT_MAX_KEYS || file->len + LINE_LEN + 2 > MAX_FILE_BYTES)
    return neap_error(err, NEAP_CONFIG, "full; remove the keys that are no longer in use");

  uint8_t *secret = keyring->keys[keyring->count].secret;
  do randombytes_buf(secret, NEAP_KEY_BYTES);
  while (encrypt_keyring_find(keyring, *id = compute_id(secret)));
  char *start = file->text + file->len, *at = start;
  if (file->len && start[-1] != '\n') *at++ = '\n';
  encrypt_id_text(*id, at);
  at[ENCRYPT_ID_DIGITS] = ' ';
  sodium_bin2hex(at + ENCRYPT_ID_DIGITS + 1, KEY_DIGITS + 1, secret, NEAP_KEY_BYTES);
  at[LINE_LEN] = '\n';
  ssize_t len = at + LINE_LEN + 1 - start;
  errno = ENOSPC; /* The reason for a short write. */
  if (write(fd, start, (size_t)len) == len && !fsync(fd)) return 0;
  code = system_error(err);
  if (ftruncate(fd, (off_t)file->len)) neap_error(err, code, "its last line may be incomplete");
  return code;
}

/* Appends a new random key to the key file `path`, and stores its id in *id. Creates the file with
 * mode 0600 if it does not exist. Refuses a file that is malformed, full or exposed.
 * Returns 0, or a negative error code with a message in `err`. */
int neap_encrypt_keygen(const char *path, uint32_t *id, struct neap_error *err)
{
  struct key_file *file = allocate(sizeof *file, err);
  if (!file) return NEAP_MEMORY;
  int fd = open(path, O_RDWR | O_CREAT | O_APPEND | O_CLOEXEC | O_NONBLOCK | O_NOCTTY, 0600);
  int code = fd < 0 ? system_error(err) : append_key(fd, file, id, err);
  if (fd >= 0) close(fd);
  sodium_free(file);
  return code ? neap_error(err, code, "key file %s", path) : 0;
}
