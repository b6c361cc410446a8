/* Encoding, and decoding by Gauss-Jordan elimination; see erasure.h. */

#include "reliable/erasure.h"

#include "base/alloc.h"

#include <string.h>

/* The unit of the XOR loop, which compilers do not vectorize by themselves at -O2. */
typedef uint8_t chunk __attribute__((vector_size(16), aligned(1), may_alias));

struct neap_symbol *neap_symbol_new(uint32_t len)
{
  struct neap_symbol *symbol = neap_calloc(1, sizeof *symbol + len);
  symbol->len = len;
  return symbol;
}

/* Adds `term` to `sum`, and returns the new address of `sum`. */
static struct neap_symbol *add_term(struct neap_symbol *sum, const struct neap_symbol *term)
{
  size_t at = 0, len = term->len;
  if (len > sum->len) {
    sum = neap_realloc(sum, sizeof *sum + len);
    memset(sum->bytes + sum->len, 0, len - sum->len);
    sum->len = term->len;
  }
  for (unsigned w = 0; w < NEAP_BLOCK_WORDS; w++) sum->sources[w] ^= term->sources[w];
#pragma GCC unroll 4
  for (; at + sizeof(chunk) <= len; at += sizeof(chunk))
    *(chunk *)(sum->bytes + at) ^= *(const chunk *)(term->bytes + at);
  for (; at < len; at++) sum->bytes[at] ^= term->bytes[at];
  return sum;
}

/* Adds to `sum` those rows of `block` that exist and are in the bitmap `rows`. */
static struct neap_symbol *add_rows(
  struct neap_symbol *sum, const struct neap_block *block, const uint64_t *rows)
{
  for (unsigned w = 0; w < NEAP_BLOCK_WORDS; w++) {
    for (uint64_t bits = rows[w]; bits; bits &= bits - 1) {
      const struct neap_symbol *row = block->rows[64 * w + (unsigned)__builtin_ctzll(bits)];
      if (row) sum = add_term(sum, row);
    }
  }
  return sum;
}

/* Marks the unsolved row `index` as known if it includes no other source symbol. */
static void check_solved(struct neap_block *block, unsigned index)
{
  uint64_t bit = (uint64_t)1 << index % 64;
  for (unsigned w = 0; w < NEAP_BLOCK_WORDS; w++)
    if (block->rows[index]->sources[w] != (w == index / 64 ? bit : 0)) return;
  block->known[index / 64] |= bit;
  block->unsolved--;
}

bool neap_block_add(struct neap_block *block, struct neap_symbol *symbol)
{
  uint64_t sources[NEAP_BLOCK_WORDS];
  memcpy(sources, symbol->sources, sizeof sources);
  symbol = add_rows(symbol, block, sources);
  unsigned word = 0;
  while (word < NEAP_BLOCK_WORDS && !symbol->sources[word]) word++;
  if (word == NEAP_BLOCK_WORDS) {
    free(symbol);
    return false;
  }
  unsigned bit = (unsigned)__builtin_ctzll(symbol->sources[word]), pivot = 64 * word + bit;
  for (unsigned i = 0; i < pivot && block->unsolved; i++) {
    if (!block->rows[i] || neap_block_source(block, i)) continue;
    if (!(block->rows[i]->sources[word] >> bit & 1)) continue;
    block->bytes -= block->rows[i]->len;
    block->rows[i] = add_term(block->rows[i], symbol);
    block->bytes += block->rows[i]->len;
    check_solved(block, i);
  }
  block->rows[pivot] = symbol;
  block->bytes += symbol->len;
  block->unsolved++;
  check_solved(block, pivot);
  return true;
}

struct neap_symbol *neap_block_encode(const struct neap_block *block, struct neap_random *random)
{
  uint64_t rows[NEAP_BLOCK_WORDS];
  for (unsigned w = 0; w < NEAP_BLOCK_WORDS; w++) rows[w] = neap_random_next(random);
  return add_rows(neap_symbol_new(0), block, rows);
}

void neap_block_clear(struct neap_block *block)
{
  for (unsigned i = 0; i < NEAP_BLOCK_SIZE; i++) free(block->rows[i]);
  *block = (struct neap_block){0};
}
