/* The codec fast path, which caches the encoded headers of a message as a pattern and reuses them
 * for similar messages. fastpath.h describes the algorithm. */

#include "wire/fastpath.h"

#include "wire/packet.h"

enum {
  SLACK = 32,         /* Spare output bytes, because copying in blocks writes past the data. */
  MAX_SEQNO_SIZE = 9, /* Longest encoding of a variable-length 64-bit integer. */
  LENGTH = 4,         /* Size of the body length field. */
  /* Bytes before a message's addresses: type (2), address presence bits (1) and flags (2). */
  LEAD = 5,
  /* Usual lengths in words: of a prefix or suffix, and of a prefix that contains a counter. */
  SHORT_WORDS = 2,
  LONG_WORDS = 4,
};

_Static_assert(8 * NEAP_PATTERN_BLOCK <= NEAP_SLOT_MIN_ROOM,
  "copying a header must not write past its part of the descriptor");

/* The parameter `has_counter` of these functions tells whether the pattern has a counter. The batch
 * loops pass a constant, so that other patterns do not pay for it. */
#define ALWAYS_INLINE inline __attribute__((always_inline))

static const uint64_t low_bytes[] = {0, 0xff, 0xffff, 0xffffff, 0xffffffff, 0xffffffffff,
  0xffffffffffff, 0xffffffffffffff, UINT64_MAX};

/* ---- matching ---- */

static inline uint64_t word_at(const uint8_t *at)
{
  uint64_t word;
  memcpy(&word, at, sizeof word);
  return word;
}

/* Compares words `first` and up of `len` bytes, under a mask. */
static __attribute__((noinline)) bool tail_matches(
  const uint8_t *at, const uint64_t *expected, const uint64_t *mask, uint32_t len, size_t first)
{
  for (size_t i = first; 8 * i < len; i++)
    if ((word_at(at + 8 * i) ^ expected[i]) & mask[i]) return false;
  return true;
}

/* Compares `len` bytes under a mask. `words` is a constant that covers the usual length. That many
 * words are always loaded, and compared without a loop. */
static ALWAYS_INLINE bool bytes_match(
  const uint8_t *at, const uint64_t *expected, const uint64_t *mask, uint32_t len, size_t words)
{
  uint64_t differs = 0;
#pragma GCC unroll 4
  for (size_t i = 0; i < words; i++) differs |= (word_at(at + 8 * i) ^ expected[i]) & mask[i];
  if (differs) return false;
  return __builtin_expect(len <= 8 * words, 1) || tail_matches(at, expected, mask, len, words);
}

/* Copies `len` bytes, rounded up to whole blocks of 16. */
static inline void copy_blocks(uint8_t *to, const void *from, uint32_t len)
{
  memcpy(to, from, 16);
  for (uint32_t i = 16; i < len; i += 16) memcpy(to + i, (const uint8_t *)from + i, 16);
}

static inline uint32_t load_be32(const uint8_t *at)
{
  uint32_t value;
  memcpy(&value, at, sizeof value);
  return __builtin_bswap32(value);
}

/* Updates the pointer fields of the cached headers, such as the cluster name, to point into the
 * current packet. */
static void rebase_slices(struct neap_pattern *p, const uint8_t *prefix, const uint8_t *suffix)
{
  for (uint32_t i = 0; i < p->slice_count; i++) {
    const struct neap_pattern_slice *slice = &p->slices[i];
    const uint8_t *at = (slice->in_suffix ? suffix : prefix) + slice->to;
    memcpy(&p->headers[slice->word], &at, sizeof at);
  }
  p->rebased = true;
}

/* Copies the cached headers into `m`. A fixed block size lets the compiler inline each copy. */
static inline void copy_slots(const struct neap_pattern *p, struct neap_msg *m)
{
  const struct neap_pattern_slot *s = p->slots, *end = s + p->slot_count;
  for (; s < end; s++) memcpy((uint8_t *)m + s->at, p->headers + s->first, 8 * NEAP_PATTERN_BLOCK);
}

/* The variable parts of a received message whose headers match a cached encoding. `number` is the
 * seqno, `suffix` points to the header bytes after the seqno, and `body` has `len` bytes. */
struct match {
  uint64_t number;
  const uint8_t *suffix, *body;
  uint32_t len;
};

/* Finishes comparing the message at `prefix` with the cached encoding `p`. The caller has compared
 * the bytes before the seqno. Returns true, with `match` filled in, if the header bytes after the
 * seqno match too and the body fits in the packet. */
static ALWAYS_INLINE bool matches_after_prefix(const struct neap_pattern *p,
  const struct neap_reader *r, const uint8_t *prefix, struct match *match)
{
  const uint8_t *at = prefix + p->prefix_len;
  uint32_t width = *at;
  if (width > 8) return false;
  match->number = word_at(at + 1) & low_bytes[width];
  match->suffix = at + 1 + width;
  match->body = match->suffix + p->suffix_len + LENGTH;
  if (!bytes_match(match->suffix, p->suffix, p->suffix_mask, p->suffix_len, SHORT_WORDS))
    return false;
  match->len = load_be32(match->body - LENGTH);
  return match->len <= (size_t)(r->end - match->body); /* Also rejects a null body (-1). */
}

static ALWAYS_INLINE bool matches(
  const struct neap_pattern *p, const struct neap_reader *r, struct match *match, bool has_counter)
{
  if (neap_reader_remaining(r) < p->min_input) return false;
  size_t words = has_counter ? LONG_WORDS : SHORT_WORDS;
  if (!bytes_match(r->at, p->prefix, p->prefix_mask, p->prefix_len, words)) return false;
  return matches_after_prefix(p, r, r->at, match);
}

static ALWAYS_INLINE void fill_message(struct neap_pattern *p, struct neap_reader *r,
  struct neap_msg *m, const uint8_t *prefix, const struct match *match, bool has_counter)
{
  if (!p->rebased) rebase_slices(p, prefix, match->suffix);
  copy_slots(p, m);
  memcpy((uint8_t *)m + p->seqno_at, &match->number, sizeof match->number);
  if (has_counter) {
    uint32_t counter = load_be32(prefix + p->counter_offset);
    memcpy((uint8_t *)m + p->counter_at, &counter, sizeof counter);
  }
  m->present = p->attached;
  m->flags = p->flags;
  m->type = NEAP_TYPE_BYTES;
  m->marks = m->stray_slot = 0;
  m->body = match->body;
  m->len = match->len;
  r->at = match->body + match->len;
}

static ALWAYS_INLINE uint32_t read_batch(struct neap_pattern *p, struct neap_reader *r,
  uint32_t max, const struct neap_batch_origin *origin, struct neap_batch *batch, bool has_counter)
{
  struct neap_msg *last = NULL;
  struct match match;
  uint32_t count = 0, bytes = 0;
  while (count < max && matches(p, r, &match, has_counter)) {
    struct neap_msg *m = neap_msg_new_received(origin->from, origin->to, origin->slab);
    fill_message(p, r, m, r->at, &match, has_counter);
    count++;
    if (!last) {
      neap_batch_push(batch, m);
    } else {
      /* Same sender, destination and flags as the first message, so the checks in neap_batch_push
       * are unnecessary. */
      last->next = m;
      bytes += m->len;
    }
    last = m;
  }
  if (count < 2) return count;
  batch->last = last;
  batch->count += count - 1;
  batch->bytes += bytes;
  return count;
}

uint32_t neap_fastpath_read_batch(struct neap_fastpath *cache, struct neap_reader *r, uint32_t max,
  const struct neap_batch_origin *origin, struct neap_batch *batch)
{
  struct neap_pattern *p = &cache->pattern[cache->current];
  if (!p->learned) return 0;
  if (p->counter_at) return read_batch(p, r, max, origin, batch, true);
  return read_batch(p, r, max, origin, batch, false);
}

static ALWAYS_INLINE bool read_message(
  struct neap_pattern *p, struct neap_reader *r, struct neap_msg *m, uint8_t *order, uint8_t *count)
{
  struct match match;
  if (!p->learned || !matches(p, r, &match, p->counter_at)) return false;
  fill_message(p, r, m, r->at, &match, p->counter_at);
  memcpy(order, p->order, NEAP_PATTERN_SLOTS);
  *count = p->order_count;
  return true;
}

/* Tries to decode with the less recently used of the two cached header patterns, and makes it the
 * current one if it matches. */
static __attribute__((noinline)) bool read_other(struct neap_fastpath *cache, struct neap_reader *r,
  struct neap_msg *m, uint8_t *order, uint8_t *count)
{
  struct neap_pattern *p = &cache->pattern[!cache->current];
  if (!read_message(p, r, m, order, count)) return false;
  cache->current = !cache->current;
  return true;
}

bool neap_fastpath_read(struct neap_fastpath *cache, struct neap_reader *r, struct neap_msg *m,
  uint8_t *order, uint8_t *count)
{
  struct neap_pattern *p = &cache->pattern[cache->current];
  return read_message(p, r, m, order, count) || read_other(cache, r, m, order, count);
}

static bool read_rest(struct neap_pattern *p, struct neap_reader *r, struct neap_msg *m,
  uint16_t flags, uint8_t *order, uint8_t *count)
{
  struct match match;
  const uint8_t *prefix = r->at - LEAD;
  if (!p->learned || p->flags != flags || neap_reader_remaining(r) + LEAD < p->min_input)
    return false;
  if (!bytes_match(r->at, p->rest, p->rest_mask, p->prefix_len - LEAD, SHORT_WORDS)) return false;
  if (!matches_after_prefix(p, r, prefix, &match)) return false;
  fill_message(p, r, m, prefix, &match, p->counter_at);
  memcpy(order, p->order, NEAP_PATTERN_SLOTS);
  *count = p->order_count;
  return true;
}

bool neap_fastpath_read_rest(struct neap_fastpath *cache, struct neap_reader *r, struct neap_msg *m,
  uint16_t flags, uint8_t *order, uint8_t *count)
{
  uint32_t current = cache->current;
  if (read_rest(&cache->pattern[current], r, m, flags, order, count)) return true;
  if (!read_rest(&cache->pattern[!current], r, m, flags, order, count)) return false;
  cache->current = !current;
  return true;
}

static inline bool headers_match(
  const struct neap_pattern *p, const struct neap_msg *m, uint64_t implicit)
{
  uint64_t differs = ((m->present ^ p->present) & ~implicit) | (uint64_t)(m->flags ^ p->flags);
  const struct neap_pattern_check *c = p->checks, *end = c + p->check_count;
  for (; c < end; c++) differs |= (word_at((const uint8_t *)m + c->at) & c->mask) ^ c->expected;
  return !differs;
}

static ALWAYS_INLINE bool write_message(const struct neap_pattern *p, struct neap_writer *w,
  const struct neap_msg *m, uint64_t implicit, bool has_counter)
{
  if (!headers_match(p, m, implicit)) return false;
  if ((size_t)(w->end - w->at) < (size_t)p->min_input + SLACK + m->len) return false;
  uint64_t number = word_at((const uint8_t *)m + p->seqno_at);
  uint32_t width = neap_compressed_width(number), len = __builtin_bswap32(m->len);
  uint8_t *at = w->at;
  copy_blocks(at, p->prefix, p->prefix_len);
  if (has_counter) {
    uint32_t swapped = load_be32((const uint8_t *)m + p->counter_at);
    memcpy(at + p->counter_offset, &swapped, sizeof swapped);
  }
  at += p->prefix_len;
  *at++ = (uint8_t)width;
  memcpy(at, &number, sizeof number);
  at += width;
  copy_blocks(at, p->suffix, p->suffix_len);
  at += p->suffix_len;
  memcpy(at, &len, sizeof len);
  at += LENGTH;
  if (m->len) memcpy(at, m->body, m->len);
  w->at = at + m->len;
  return true;
}

static ALWAYS_INLINE uint32_t write_batch(const struct neap_pattern *p, struct neap_writer *w,
  const struct neap_msg *m, uint64_t implicit, bool *background, bool has_counter)
{
  struct neap_writer local = *w; /* A local copy can stay in registers. */
  uint32_t count = 0;
  uint16_t all = NEAP_BACKGROUND;
  for (; m; m = m->next, count++) {
    if (m->type != NEAP_TYPE_BYTES ||
        m->marks & (NEAP_NULL_BODY | NEAP_TO_SEEDS | NEAP_OWN_PACKET | NEAP_EXPEDITED))
      break;
    if (!write_message(p, &local, m, implicit, has_counter)) break;
    all &= m->marks;
  }
  if (count) *background &= all != 0;
  *w = local;
  return count;
}

uint32_t neap_fastpath_write_batch(
  struct neap_fastpath *cache, struct neap_writer *w, const struct neap_msg *m, bool *background)
{
  const struct neap_pattern *p = &cache->pattern[cache->current];
  if (!p->learned || p->flags & NEAP_DONT_BUNDLE) return 0;
  if (p->counter_at) return write_batch(p, w, m, cache->implicit, background, true);
  return write_batch(p, w, m, cache->implicit, background, false);
}

static __attribute__((noinline)) bool write_other(
  struct neap_fastpath *cache, struct neap_writer *w, const struct neap_msg *m)
{
  const struct neap_pattern *p = &cache->pattern[!cache->current];
  if (!p->learned || !write_message(p, w, m, cache->implicit, p->counter_at)) return false;
  cache->current = !cache->current;
  return true;
}

bool neap_fastpath_write(
  struct neap_fastpath *cache, struct neap_writer *w, const struct neap_msg *m)
{
  if (m->type != NEAP_TYPE_BYTES || m->marks & NEAP_NULL_BODY) return false;
  const struct neap_pattern *p = &cache->pattern[cache->current];
  if (p->learned && write_message(p, w, m, cache->implicit, p->counter_at)) return true;
  return write_other(cache, w, m);
}

/* ---- learning ---- */

#define X(name, type) [NEAP_FIELD_##name] = sizeof(type),
static const uint8_t type_size[] = {NEAP_FIELD_TYPES(X)};
#undef X
#define X(name, type) [NEAP_FIELD_##name] = __builtin_types_compatible_p(type, struct neap_slice),
static const bool type_is_slice[] = {NEAP_FIELD_TYPES(X)};
#undef X
#define X(name, type) [NEAP_FIELD_##name] = __builtin_types_compatible_p(type, struct neap_addr),
static const bool type_is_addr[] = {NEAP_FIELD_TYPES(X)};
#undef X

/* State for building a pattern (a cached header encoding) from a message that the generic codec has
 * accepted. */
struct learner {
  struct neap_pattern *p;
  const struct neap_msg *m;
  const uint8_t *begin, *number, *constant;
  struct neap_reader r;
};

/* Requires outgoing messages to equal the cached headers in a range of bytes; a message that
 * differs there cannot use the cached encoding `p`. The range is `len` bytes long and starts `at`
 * bytes into p->headers[word]. */
static void require_match(struct neap_pattern *p, uint32_t word, uint32_t at, uint32_t len)
{
  uint8_t *mask = (uint8_t *)&p->mask[word] + at;
  memset(mask, 0xff, len);
}

/* Adds a pointer-and-length field, such as a string, to the headers being cached. Returns false if
 * the pointer could dangle when the cache is reused. When encoding, only NULL and the cluster name
 * (l->constant) are safe. When decoding, pointers into the packet are recorded, so that they can be
 * updated for each new packet. */
static bool learn_slice(struct learner *l, uint32_t word, uint32_t at, const void *field)
{
  struct neap_pattern *p = l->p;
  struct neap_slice slice;
  memcpy(&slice, field, sizeof slice);
  require_match(p, word, at, sizeof slice.at + sizeof slice.len);
  if (!slice.at) return true;
  if (l->constant) return slice.at == l->constant;
  if (p->slice_count == NEAP_PATTERN_SLICES || slice.at < l->begin) return false;
  bool in_suffix = l->number && slice.at > l->number;
  const uint8_t *from = in_suffix ? l->number + 1 + *l->number : l->begin;
  p->slices[p->slice_count++] =
    (struct neap_pattern_slice){word + at / 8, (uint32_t)(slice.at - from), in_suffix};
  return true;
}

/* Reads one encoded header field and adds it to l->p, the cached pattern against which later
 * messages are matched. Returns false if the field cannot be cached. */
static bool learn_field(
  struct learner *l, const struct neap_slot *slot, const struct neap_field *field, uint32_t word)
{
  const uint8_t *value = (const uint8_t *)neap_slot_at(slot, l->m) + field->at;
  _Alignas(8) uint8_t scratch[sizeof(struct neap_addr)];
  const uint8_t *at = l->r.at;
  if (field->of || field->type == NEAP_FIELD_value) return false; /* These rarely repeat. */
  neap_field_read(&l->r, field->type, scratch);
  if (l->r.fault) return false;
  if (field->type == NEAP_FIELD_clong) {
    if (l->number) return false;
    l->number = at;
    l->p->seqno_at = slot->at + field->at;
    return true;
  }
  if (field - slot->fields == slot->counter - 1 && !l->number && !l->p->counter_at) {
    l->p->counter_at = slot->at + field->at;
    l->p->counter_offset = (uint32_t)(at - l->begin);
    return true;
  }
  if (type_is_slice[field->type]) return learn_slice(l, word, 8 + field->at, value);
  if (type_is_addr[field->type]) {
    struct neap_addr addr;
    memcpy(&addr, value, sizeof addr);
    /* Only self-contained addresses can be cached. All other kinds point into the packet. */
    if (addr.kind != NEAP_ADDR_UUID && addr.kind != NEAP_ADDR_IP && addr.kind != NEAP_ADDR_NONE)
      return false;
  }
  require_match(l->p, word, 8 + field->at, type_size[field->type]);
  return true;
}

static bool learn_fields(struct learner *l, const struct neap_slot *slot, uint32_t word)
{
  for (uint32_t f = 0; f < slot->field_count; f++)
    if (neap_field_present(&slot->fields[f], neap_slot_at(slot, l->m)))
      if (!learn_field(l, slot, &slot->fields[f], word)) return false;
  return true;
}

static bool learn_header(struct learner *l, const struct neap_registry *registry)
{
  struct neap_pattern *p = l->p;
  uint16_t protocol = neap_read_u16(&l->r), class = neap_read_u16(&l->r);
  unsigned number, form;
  if (l->r.fault || !neap_registry_find(registry, protocol, class, &number, &form)) return false;
  if (p->slot_count == NEAP_PATTERN_SLOTS) return false;
  const struct neap_slot *slot = &registry->slots[number];
  if (slot->forms[1].is_alternative) return false; /* A pattern needs the fields of its slot. */
  uint32_t words = 1 + (slot->size + 7u) / 8, word = 0;
  if (p->slot_count) word = p->slots[p->slot_count - 1].first + p->slots[p->slot_count - 1].count;
  if (words > NEAP_PATTERN_BLOCK || word + words > NEAP_PATTERN_HDR_WORDS) return false;
  p->order[p->slot_count] = (uint8_t)number;
  p->slots[p->slot_count++] =
    (struct neap_pattern_slot){slot->at - 8, word, (uint16_t)words, (uint16_t)number};
  memcpy(&p->headers[word], (const uint8_t *)l->m + slot->at - 8, 8 * words);
  /* The header's form (for example NAKACK2 or NAKACK3), in its first byte, must match too. */
  require_match(p, word, 0, 1);
  if (!neap_header_is_extension(protocol, class)) return learn_fields(l, slot, word);
  /* The length of an extension header is cached, so the header must not contain the seqno. */
  uint16_t len = neap_read_u16(&l->r);
  const uint8_t *start = l->r.at, *seqno = l->number;
  if (!learn_fields(l, slot, word)) return false;
  if (slot->is_optional) neap_read_slice(&l->r, NEAP_FIELDS_TAG_SIZE);
  if (slot->forms[form].has_fingerprint) {
    require_match(p, word, NEAP_SLOT_PREFIX - sizeof(uint32_t), sizeof(uint32_t));
    neap_read_u32(&l->r);
  }
  return l->number == seqno && l->r.at - start == len;
}

/* Sorts the cached headers by their offset in the message. copy_slots writes past the end of each
 * header, so it must copy them in ascending order. */
static void sort_slots(struct neap_pattern *p)
{
  for (uint32_t i = 1; i < p->slot_count; i++) {
    struct neap_pattern_slot moving = p->slots[i];
    uint32_t at = i;
    for (; at && p->slots[at - 1].at > moving.at; at--) p->slots[at] = p->slots[at - 1];
    p->slots[at] = moving;
  }
}

/* Precomputes the masks and word comparisons that test whether a later message matches the newly
 * cached header encoding `p`. */
static void finish(struct neap_pattern *p, uint64_t implicit)
{
  uint32_t kept = 0;
  memset(p->prefix_mask, 0xff, p->prefix_len);
  if (p->counter_at) memset((uint8_t *)p->prefix_mask + p->counter_offset, 0, sizeof(uint32_t));
  memset(p->suffix_mask, 0xff, p->suffix_len);
  memcpy(p->rest_mask, (const uint8_t *)p->prefix_mask + LEAD, p->prefix_len - LEAD);
  memcpy(p->rest, (const uint8_t *)p->prefix + LEAD, p->prefix_len - LEAD);
  /* A whole word covers both the body length and the last comparison of the suffix. */
  uint32_t tail_len = p->suffix_len + sizeof(uint64_t);
  p->min_input = p->prefix_len + MAX_SEQNO_SIZE + (tail_len > 16 ? tail_len : 16);
  NEAP_ASSERT(p->min_input >= 8 * LONG_WORDS); /* A prefix has at least one header's ids. */
  sort_slots(p);
  p->attached = p->present & ~implicit;
  for (uint32_t i = 0; i < p->slot_count; i++) {
    if (implicit >> p->slots[i].number & 1) continue;
    p->slots[kept++] = p->slots[i];
    for (uint32_t w = 0; w < p->slots[i].count; w++) {
      uint32_t word = p->slots[i].first + w;
      if (!p->mask[word]) continue;
      p->checks[p->check_count++] = (struct neap_pattern_check){
        p->mask[word], p->headers[word] & p->mask[word], p->slots[i].at + 8 * w};
    }
  }
  p->slot_count = (uint8_t)kept;
}

static bool learn(struct learner *l, const struct neap_registry *registry, uint64_t implicit)
{
  struct neap_pattern *p = l->p;
  uint16_t type = neap_read_u16(&l->r);
  uint8_t lead = neap_read_u8(&l->r);
  p->flags = neap_read_u16(&l->r);
  struct neap_addr addr;
  if (lead & 1) neap_read_addr(&l->r, &addr);
  if (lead & 2) neap_read_addr(&l->r, &addr);
  const uint8_t *rest = l->r.at;
  /* The source and destination addresses are not cached, so compute offsets as if the message had
   * none. */
  l->begin = rest - LEAD;
  uint16_t header_count = neap_read_u16(&l->r);
  if (type != NEAP_TYPE_BYTES || l->m->marks & (NEAP_STRAY | NEAP_NULL_BODY)) return false;
  for (; header_count; header_count--)
    if (!learn_header(l, registry)) return false;
  if (l->r.fault || !l->number) return false;
  const uint8_t *suffix = l->number + 1 + *l->number;
  p->prefix_len = (uint32_t)(l->number - l->begin);
  p->suffix_len = (uint32_t)(l->r.at - suffix);
  if (p->prefix_len > 8 * NEAP_PATTERN_WORDS || p->suffix_len > 8 * NEAP_PATTERN_WORDS)
    return false;
  struct neap_writer w = {(uint8_t *)p->prefix, (uint8_t *)p->prefix + LEAD, false};
  neap_write_u16(&w, type);
  neap_write_u8(&w, 0);
  neap_write_u16(&w, p->flags);
  memcpy(w.at, rest, p->prefix_len - LEAD);
  memcpy(p->suffix, suffix, p->suffix_len);
  p->order_count = p->slot_count;
  p->present = l->m->present;
  finish(p, implicit);
  return true;
}

void neap_fastpath_on_miss(struct neap_fastpath *cache, const struct neap_registry *registry,
  const uint8_t *bytes, size_t len, const struct neap_msg *m, const uint8_t *constant)
{
  if (m->type != NEAP_TYPE_BYTES || m->present & cache->excluded) return;
  bool repeated = cache->missed_present == m->present && cache->missed_flags == m->flags;
  cache->missed_present = m->present;
  cache->missed_flags = m->flags;
  if (!repeated) return;
  uint32_t victim = cache->current; /* Never evict the most recently matched pattern. */
  if (cache->pattern[victim].learned) victim = !victim;
  struct neap_pattern *p = &cache->pattern[victim];
  struct learner learner = {
    .p = p, .m = m, .begin = bytes, .constant = constant, .r = neap_reader_of(bytes, len)};
  *p = (struct neap_pattern){0};
  p->learned = learn(&learner, registry, cache->implicit);
}
