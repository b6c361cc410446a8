/* The FNV-1a hash function. Its values are sent and stored, so they must never change. */

#ifndef NEAP_BASE_FNV_H
#define NEAP_BASE_FNV_H

#include <stddef.h>
#include <stdint.h>

/* The hashes of no bytes. Each function continues a `hash`, which starts as one of these. */
#define NEAP_FNV32_BASIS 0x811c9dc5u
#define NEAP_FNV64_BASIS 0xcbf29ce484222325u

static inline uint32_t neap_fnv32(uint32_t hash, const void *bytes, size_t len)
{
  for (size_t i = 0; i < len; i++) hash = (hash ^ ((const uint8_t *)bytes)[i]) * 0x01000193u;
  return hash;
}

/* Adds one byte, or a whole word in place of a byte. */
static inline uint64_t neap_fnv64_step(uint64_t hash, uint64_t value)
{
  return (hash ^ value) * 0x100000001b3u;
}

static inline uint64_t neap_fnv64(uint64_t hash, const void *bytes, size_t len)
{
  for (size_t i = 0; i < len; i++) hash = neap_fnv64_step(hash, ((const uint8_t *)bytes)[i]);
  return hash;
}

#endif
