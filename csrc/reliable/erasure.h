/* A random linear erasure code over GF(2) (MacKay, "Fountain codes", 2005, section 3).
 *
 * A block has NEAP_BLOCK_SIZE source symbols, which are byte strings. Any other symbol is the XOR
 * of a set of them, with the shorter ones padded by zeros. A decoder that lacks k source symbols
 * needs fewer than k + 2 random symbols on average, whichever ones it lacks.
 *
 * Each symbol is a linear equation. A block keeps its equations in reduced row echelon form, so a
 * source symbol is known as soon as it can be.
 *
 * Invariant: if rows[i] exists, its lowest source symbol is i, which no other row includes. */

#ifndef NEAP_RELIABLE_ERASURE_H
#define NEAP_RELIABLE_ERASURE_H

#include "base/random.h"

#include <stddef.h>

/* A larger block evens out the losses of different receivers better, but takes longer to send and
 * to decode. */
enum { NEAP_BLOCK_SIZE = 256, NEAP_BLOCK_WORDS = NEAP_BLOCK_SIZE / 64 };

/* Released with free(). */
struct neap_symbol {
  uint64_t sources[NEAP_BLOCK_WORDS]; /* A bitmap of the source symbols that it includes. */
  uint32_t len;
  uint8_t bytes[];
};

/* A zeroed struct is an empty block. */
struct neap_block {
  struct neap_symbol *rows[NEAP_BLOCK_SIZE]; /* Owned, or NULL. */
  uint64_t known[NEAP_BLOCK_WORDS];          /* The rows that are source symbols. */
  uint32_t unsolved;                         /* The number of other rows. */
  uint32_t bytes;                            /* The total length of the rows. */
};

/* Returns a new symbol of `len` zeros, which includes no source symbol. */
struct neap_symbol *neap_symbol_new(uint32_t len);

/* Returns source symbol `index`, possibly padded, or NULL if it is not known. It is borrowed. */
static inline const struct neap_symbol *neap_block_source(
  const struct neap_block *block, unsigned index)
{
  return block->known[index / 64] >> index % 64 & 1 ? block->rows[index] : NULL;
}

/* Adds `symbol`, taking ownership. Returns false if the block could already derive it. */
bool neap_block_add(struct neap_block *block, struct neap_symbol *symbol);

/* Returns a new symbol that includes each row with probability 1/2. */
struct neap_symbol *neap_block_encode(const struct neap_block *block, struct neap_random *random);

/* Frees the symbols. The block remains usable. */
void neap_block_clear(struct neap_block *block);

#endif
