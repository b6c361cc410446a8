/* The baseline for encryption: the CPU time that libsodium takes for packets of `size` bytes.
 *
 * It seals one packet repeatedly for `seconds`, opens it for as long, and prints the seconds per
 * byte of each. The packet stays in the CPU cache, so no member can be faster than this. */

#include "harness.h"

#include <sodium.h>
#include <stdio.h>

enum { MAX_SIZE = 65536, PACKETS_PER_CLOCK_READ = 16 };

static uint8_t key[crypto_aead_xchacha20poly1305_ietf_KEYBYTES];
static uint8_t nonce[crypto_aead_xchacha20poly1305_ietf_NPUBBYTES];
static uint8_t plain[MAX_SIZE], sealed[MAX_SIZE + crypto_aead_xchacha20poly1305_ietf_ABYTES];
static size_t size;

static int seal_packet(void)
{
  return crypto_aead_xchacha20poly1305_ietf_encrypt(
    sealed, NULL, plain, size, NULL, 0, NULL, nonce, key);
}

static int open_packet(void)
{
  return crypto_aead_xchacha20poly1305_ietf_decrypt(plain, NULL, NULL, sealed,
    size + crypto_aead_xchacha20poly1305_ietf_ABYTES, NULL, 0, nonce, key);
}

static double seconds_per_byte(int (*process)(void))
{
  double start = harness_cpu(), seconds = harness_number("seconds"), elapsed, packets = 0;
  do {
    for (int i = 0; i < PACKETS_PER_CLOCK_READ; i++, packets++)
      if (process()) harness_fail("cipher", "the operation failed");
    elapsed = harness_cpu() - start;
  } while (elapsed < seconds);
  return elapsed / (packets * (double)size);
}

int main(int argc, char **argv)
{
  harness_init(argv);
  size = (size_t)harness_number("size");
  if (!size || size > MAX_SIZE) harness_fail("size", "out of range");
  if (sodium_init() < 0) harness_fail("libsodium", "cannot be initialized");
  crypto_aead_xchacha20poly1305_ietf_keygen(key);
  double seal = seconds_per_byte(seal_packet);
  printf("result seal=%g open=%g\n", seal, seconds_per_byte(open_packet));
}
