/* The codec fast path, which caches the encoded headers of a message as a pattern and reuses them
 * for similar messages. fastpath.h describes the algorithm. */

#include "wire/fastpath.h"

#include "wire/packet.h"

enum {
  /* Segments are compared and copied in steps of this many bytes, which reach past their end. */
  STEP = 16,
  SLACK = 2 * STEP, /* Spare output bytes for that, and for an integer after the segment. */
  LENGTH = 4,       /* Size of the body length field. */
  /* Bytes before a message's addresses: type (2), address presence bits (1) and flags (2). */
  LEAD = 5,
};

static_assert(8 * NEAP_PATTERN_BLOCK <= NEAP_SLOT_MIN_ROOM,
  "copying a header must not write past its part of the descriptor");

/* The parameter `is_plain` of these functions is false or that field of the pattern. The callers
 * pass a constant, so that the usual pattern does not pay for the others. */
#define ALWAYS_INLINE inline __attribute__((always_inline))

static const uint64_t low_bytes[] = {0, 0xff, 0xffff, 0xffffff, 0xffffffff, 0xffffffffff,
  0xffffffffffff, 0xffffffffffffff, UINT64_MAX};

static inline uint64_t word_at(const uint8_t *at)
{
  uint64_t word;
  memcpy(&word, at, sizeof word);
  return word;
}

static inline void store_word(uint8_t *at, uint64_t word)
{
  memcpy(at, &word, sizeof word);
}

/* Switches to the other pattern, which has matched. */
static void switch_pattern(struct neap_fastpath *cache)
{
  cache->current = !cache->current;
  cache->misses = 0;
}

/* ---- decoding ---- */

/* Compares the bytes at `at` with a segment. Reads fewer than STEP bytes past its end. */
static ALWAYS_INLINE bool segment_matches(
  const struct neap_pattern *p, struct neap_pattern_segment segment, const uint8_t *at)
{
  const uint8_t *bytes = p->bytes + segment.at, *mask = p->mask + segment.at;
  size_t i = 0;
  do {
    uint64_t low = (word_at(at + i) ^ word_at(bytes + i)) & word_at(mask + i);
    uint64_t high = (word_at(at + i + 8) ^ word_at(bytes + i + 8)) & word_at(mask + i + 8);
    if (low | high) return false;
  } while (__builtin_expect((i += STEP) < segment.len, 0));
  return true;
}

/* Returns the end of the segment before field `f`, or NULL unless the input at `at` has it and at
 * least STEP further bytes. Leaves out the first `skipped` bytes of the segment. */
static ALWAYS_INLINE const uint8_t *match_before(const struct neap_pattern *p,
  const struct neap_pattern_field *f, const uint8_t *at, const uint8_t *end, uint32_t skipped)
{
  struct neap_pattern_segment segment = {f->before.at + skipped, f->before.len - skipped};
  if ((size_t)(end - at) < segment.len + STEP || !segment_matches(p, segment, at)) return NULL;
  return at + segment.len;
}

static __attribute__((noinline)) const uint8_t *read_any_field(
  const struct neap_pattern_field *f, const uint8_t *at, const uint8_t *end, struct neap_msg *m)
{
  struct neap_reader r = {at, end, NEAP_FAULT_NONE};
  neap_fields_read(&r, f->def, 1, (uint8_t *)m + f->at - f->def->at);
  return r.fault ? NULL : r.at;
}

/* Reads a varying field into `m`. Returns its end, or NULL if it is malformed. */
static ALWAYS_INLINE const uint8_t *read_field(const struct neap_pattern_field *f,
  const uint8_t *at, const uint8_t *end, struct neap_msg *m, bool is_plain)
{
  uint8_t *value = (uint8_t *)m + f->at;
  size_t size = is_plain ? sizeof(uint64_t) : f->size;
  uint64_t number;
  if (is_plain || f->is_compressed) {
    size_t width = *at++;
    if (width > size) return NULL;
    number = word_at(at) & low_bytes[width];
    at += width;
  } else if (size) {
    number = __builtin_bswap64(word_at(at)) >> (64 - 8 * size);
    at += size;
  } else {
    return read_any_field(f, at, end, m);
  }
  store_word(value, size == sizeof number ? number : number | (word_at(value) & ~low_bytes[size]));
  return at;
}

/* Decodes a message into `m`, from its first varying field at `at` on. Advances `r` past the
 * message, or returns false if it does not match. */
static ALWAYS_INLINE bool read_fields(const struct neap_pattern *p, struct neap_reader *r,
  const uint8_t *at, struct neap_msg *m, bool is_plain)
{
  const uint8_t *end = r->end, *length_at = at;
  /* A fixed block size lets the compiler inline each copy. */
  for (const struct neap_pattern_block *b = p->blocks, *last = b + p->block_count; b < last; b++)
    memcpy((uint8_t *)m + b->at, p->headers + b->first, 8 * NEAP_PATTERN_BLOCK);
  for (const struct neap_pattern_field *f = p->fields;;) {
    if (!is_plain && f->after_length) length_at = at - f->after_length;
    if (!(at = read_field(f, at, end, m, is_plain))) return false;
    if (is_plain) break;
    if (f->ends_header && at - length_at - 2 + f->before_end != (length_at[0] << 8 | length_at[1]))
      return false;
    if (++f == p->fields + p->field_count) break;
    if (!(at = match_before(p, f, at, end, 0))) return false;
  }
  size_t left = (size_t)(end - at), headers = p->suffix.len + LENGTH;
  if (left < p->suffix.len + STEP || !segment_matches(p, p->suffix, at)) return false;
  uint32_t len = __builtin_bswap32((uint32_t)word_at(at + p->suffix.len));
  if (len > left - headers) return false; /* Also rejects a null body (-1). */
  m->present = p->attached;
  m->flags = p->flags;
  m->type = NEAP_TYPE_BYTES;
  m->marks = m->stray_slot = 0;
  m->body = at + headers;
  m->len = len;
  r->at = at + headers + len;
  return true;
}

static ALWAYS_INLINE uint32_t read_batch(const struct neap_pattern *p, struct neap_reader *r,
  uint32_t max, const struct neap_batch_origin *origin, struct neap_batch *batch, bool is_plain)
{
  struct neap_msg *last = NULL;
  const uint8_t *at;
  uint32_t count = 0, bytes = 0;
  while (count < max && (at = match_before(p, p->fields, r->at, r->end, 0))) {
    struct neap_msg *m = neap_msg_new_received(origin->from, origin->to, origin->slab);
    if (!read_fields(p, r, at, m, is_plain)) {
      neap_msg_free(m);
      break;
    }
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
  const struct neap_pattern *p = &cache->pattern[cache->current];
  if (!p->learned) return 0;
  if (p->is_plain) return read_batch(p, r, max, origin, batch, true);
  return read_batch(p, r, max, origin, batch, false);
}

/* Tries both patterns. `flags` is NULL unless the caller has read up to the header count. */
static ALWAYS_INLINE bool read_message(struct neap_fastpath *cache, struct neap_reader *r,
  struct neap_msg *m, const uint16_t *flags, uint8_t *order, uint8_t *count)
{
  for (uint32_t other = 0; other < NEAP_PATTERNS; other++) {
    const struct neap_pattern *p = &cache->pattern[cache->current ^ other];
    if (!p->learned || (flags && *flags != p->flags)) continue;
    const uint8_t *at = match_before(p, p->fields, r->at, r->end, flags ? LEAD : 0);
    if (!at || !read_fields(p, r, at, m, false)) continue;
    memcpy(order, p->order, NEAP_PATTERN_SLOTS);
    *count = p->order_count;
    if (other) switch_pattern(cache);
    return true;
  }
  return false;
}

bool neap_fastpath_read(struct neap_fastpath *cache, struct neap_reader *r, struct neap_msg *m,
  uint8_t *order, uint8_t *count)
{
  return read_message(cache, r, m, NULL, order, count);
}

bool neap_fastpath_read_rest(struct neap_fastpath *cache, struct neap_reader *r, struct neap_msg *m,
  uint16_t flags, uint8_t *order, uint8_t *count)
{
  return read_message(cache, r, m, &flags, order, count);
}

/* ---- encoding ---- */

static inline bool headers_match(
  const struct neap_pattern *p, const struct neap_msg *m, uint64_t implicit)
{
  uint64_t differs = ((m->present ^ p->present) & ~implicit) | (uint64_t)(m->flags ^ p->flags);
  const struct neap_pattern_check *c = p->checks, *end = c + p->check_count;
  for (; c < end; c++) differs |= (word_at((const uint8_t *)m + c->at) & c->mask) ^ c->expected;
  return !differs;
}

/* Copies a segment to `at` and returns its end. Writes up to STEP bytes past that. */
static inline uint8_t *write_segment(
  const struct neap_pattern *p, struct neap_pattern_segment segment, uint8_t *at)
{
  const uint8_t *bytes = p->bytes + segment.at;
  memcpy(at, bytes, STEP);
  for (size_t i = STEP; i < segment.len; i += STEP) memcpy(at + i, bytes + i, STEP);
  return at + segment.len;
}

static __attribute__((noinline)) uint8_t *write_any_field(
  const struct neap_pattern_field *f, uint8_t *at, uint8_t *end, const struct neap_msg *m)
{
  struct neap_writer w = {at, end, false};
  neap_field_write(&w, f->def->type, (const uint8_t *)m + f->at);
  return w.full ? NULL : w.at;
}

/* Writes a varying field of `m`. Returns its end, or NULL if it does not fit. An integer must. */
static ALWAYS_INLINE uint8_t *write_field(const struct neap_pattern_field *f, uint8_t *at,
  uint8_t *end, const struct neap_msg *m, bool is_plain)
{
  size_t size = is_plain ? sizeof(uint64_t) : f->size;
  if (!size) return write_any_field(f, at, end, m);
  uint64_t number = word_at((const uint8_t *)m + f->at) & low_bytes[size];
  if (!is_plain && !f->is_compressed) {
    store_word(at, __builtin_bswap64(number << (64 - 8 * size)));
    return at + size;
  }
  size_t width = neap_compressed_width(number);
  *at++ = (uint8_t)width;
  store_word(at, number);
  return at + width;
}

static ALWAYS_INLINE bool write_message(const struct neap_pattern *p, struct neap_writer *w,
  const struct neap_msg *m, uint64_t implicit, bool is_plain)
{
  if (!headers_match(p, m, implicit)) return false;
  uint8_t *at = w->at, *length_at = at;
  for (size_t i = 0; i < (is_plain ? 1 : p->field_count); i++) {
    const struct neap_pattern_field *f = &p->fields[i];
    if ((size_t)(w->end - at) < f->before.len + SLACK) return false;
    at = write_segment(p, f->before, at);
    if (!is_plain && f->after_length) length_at = at - f->after_length;
    at = write_field(f, at, w->end, m, is_plain);
    if (is_plain) break;
    if (!at) return false;
    if (!f->ends_header) continue;
    size_t length = (size_t)(at - length_at) - 2 + f->before_end;
    if (length > UINT16_MAX) return false;
    length_at[0] = (uint8_t)(length >> 8);
    length_at[1] = (uint8_t)length;
  }
  if ((size_t)(w->end - at) < (size_t)p->suffix.len + SLACK + m->len) return false;
  at = write_segment(p, p->suffix, at);
  uint32_t len = __builtin_bswap32(m->len);
  memcpy(at, &len, sizeof len);
  at += LENGTH;
  if (m->len) memcpy(at, m->body, m->len);
  w->at = at + m->len;
  return true;
}

static ALWAYS_INLINE uint32_t write_batch(const struct neap_pattern *p, struct neap_writer *w,
  const struct neap_msg *m, uint64_t implicit, bool *background, bool is_plain)
{
  struct neap_writer local = *w; /* A local copy can stay in registers. */
  uint32_t count = 0;
  uint16_t all = NEAP_BACKGROUND;
  for (; m; m = m->next, count++) {
    if (m->type != NEAP_TYPE_BYTES ||
        m->marks & (NEAP_NULL_BODY | NEAP_TO_SEEDS | NEAP_OWN_PACKET | NEAP_EXPEDITED))
      break;
    if (!write_message(p, &local, m, implicit, is_plain)) break;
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
  if (p->is_plain) return write_batch(p, w, m, cache->implicit, background, true);
  return write_batch(p, w, m, cache->implicit, background, false);
}

static __attribute__((noinline)) bool write_any(
  struct neap_fastpath *cache, struct neap_writer *w, const struct neap_msg *m)
{
  for (uint32_t other = 0; other < NEAP_PATTERNS; other++) {
    const struct neap_pattern *p = &cache->pattern[cache->current ^ other];
    if (!p->learned || !write_message(p, w, m, cache->implicit, false)) continue;
    if (other) switch_pattern(cache);
    return true;
  }
  return false;
}

bool neap_fastpath_write(
  struct neap_fastpath *cache, struct neap_writer *w, const struct neap_msg *m)
{
  if (m->type != NEAP_TYPE_BYTES || m->marks & NEAP_NULL_BODY) return false;
  const struct neap_pattern *p = &cache->pattern[cache->current];
  if (p->learned && p->is_plain && write_message(p, w, m, cache->implicit, true)) return true;
  return write_any(cache, w, m);
}

/* ---- learning ---- */

#define X(name, type) [NEAP_FIELD_##name] = sizeof(type),
static const uint8_t type_size[] = {NEAP_FIELD_TYPES(X)};
#undef X

/* State for building a pattern (a cached header encoding) from a message that the generic codec has
 * accepted. */
struct learner {
  struct neap_pattern *p;
  const struct neap_msg *m;
  uint64_t implicit;
  struct neap_reader r;
  const uint8_t *uncached;             /* The input from here to r.at belongs to `segment`. */
  struct neap_pattern_segment segment; /* The one that is being built. */
  uint32_t words;                      /* Used length of p->headers. */
  bool has_number;                     /* An integer field varies. */
};

/* Adds the input up to `end` to the current segment, stores that in `*segment` and starts the next.
 * Returns false if the pattern is full. */
static bool end_segment(struct learner *l, const uint8_t *end, struct neap_pattern_segment *segment)
{
  size_t at = l->segment.at + l->segment.len, len = (size_t)(end - l->uncached);
  if (at + len + STEP > NEAP_PATTERN_BYTES) return false;
  memcpy(l->p->bytes + at, l->uncached, len);
  l->segment.len += (uint32_t)len;
  memset(l->p->mask + l->segment.at, 0xff, l->segment.len);
  *segment = l->segment;
  l->segment = (struct neap_pattern_segment){(uint32_t)(at + len + STEP), 0};
  l->uncached = l->r.at;
  return true;
}

/* Returns true if a pattern allows any value in `field`. A field that decides whether another is
 * present must stay the same. So must the fixed-width fields of built-in headers, which hold types
 * and connection ids, except for counters. */
static bool is_varying(
  const struct neap_slot *slot, const struct neap_msg *m, const struct neap_field *field)
{
  unsigned count;
  const struct neap_field *fields = neap_slot_fields(slot, m, &count);
  for (const struct neap_field *other = field + 1; other < fields + count; other++)
    if (other->when_mask && other->when_at == field->at) return false;
  return field->type > NEAP_FIELD_flag || field - fields == slot->counter - 1 ||
         neap_slot_header(slot, m)->protocol >= NEAP_USER_HEADERS;
}

/* Adds a varying field, which starts at `at` and has just been read. */
static bool learn_varying(
  struct learner *l, const struct neap_slot *slot, const struct neap_field *def, const uint8_t *at)
{
  struct neap_pattern *p = l->p;
  if (p->field_count == NEAP_PATTERN_FIELDS) return false;
  struct neap_pattern_field *f = &p->fields[p->field_count++];
  *f = (struct neap_pattern_field){.def = def, .at = slot->at + def->at};
  f->is_compressed = def->type == NEAP_FIELD_cint || def->type == NEAP_FIELD_clong;
  if (f->is_compressed || def->type < NEAP_FIELD_flag) f->size = type_size[def->type];
  l->has_number |= f->size != 0;
  return end_segment(l, at, &f->before);
}

/* Caches the header struct in `slot`, without its varying fields. An outgoing message must equal it
 * in the bits of `mask`. Both start with the slot's prefix. */
static bool cache_header(
  struct learner *l, const struct neap_slot *slot, const uint64_t *header, const uint64_t *mask)
{
  struct neap_pattern *p = l->p;
  uint32_t words = 1 + (slot->size + 7u) / 8, at = slot->at - NEAP_SLOT_PREFIX;
  if (l->words + words > NEAP_PATTERN_HDR_WORDS) return false;
  memcpy(&p->headers[l->words], header, 8 * words);
  for (uint32_t w = 0; w < words; w++)
    if (mask[w])
      p->checks[p->check_count++] =
        (struct neap_pattern_check){mask[w], header[w] & mask[w], at + 8 * w};
  for (uint32_t w = 0; w < words; w += NEAP_PATTERN_BLOCK) {
    /* The last of several blocks overlaps the one before it, so that it ends with the header. */
    uint32_t first = w && w + NEAP_PATTERN_BLOCK > words ? words - NEAP_PATTERN_BLOCK : w;
    /* Copying writes past the end of a short header, so it must go in ascending order. */
    uint32_t i = p->block_count++;
    for (; i && p->blocks[i - 1].at > at + 8 * first; i--) p->blocks[i] = p->blocks[i - 1];
    p->blocks[i] = (struct neap_pattern_block){at + 8 * first, l->words + first};
  }
  l->words += words;
  return true;
}

/* Reads the fields of the header in `slot`, and adds them to the pattern. */
static bool learn_fields(struct learner *l, const struct neap_slot *slot, bool is_implicit)
{
  enum { WORDS = (NEAP_SLOT_PREFIX + NEAP_HEADER_MAX) / 8 };
  uint64_t header[WORDS] = {0}, mask[WORDS] = {0}, scratch[WORDS];
  unsigned count;
  const struct neap_field *field = neap_slot_fields(slot, l->m, &count);
  const void *hdr = neap_slot_at(slot, l->m);
  memcpy(header, neap_slot_form(slot, l->m), NEAP_SLOT_PREFIX + slot->size);
  memcpy(scratch, hdr, slot->size);
  /* The header's form (for example NAKACK2 or NAKACK3) and its fingerprint must match too. */
  mask[0] = neap_slot_header(slot, l->m)->has_fingerprint ? 0xffffffff000000ff : 0xff;
  for (; count--; field++) {
    if (!neap_field_present(field, hdr)) continue;
    const uint8_t *at = l->r.at;
    neap_fields_read(&l->r, field, 1, scratch);
    if (l->r.fault) return false;
    if (is_implicit) continue;
    size_t offset = NEAP_SLOT_PREFIX + field->at;
    if (is_varying(slot, l->m, field)) {
      memset((uint8_t *)header + offset, 0, type_size[field->type]);
      if (!learn_varying(l, slot, field, at)) return false;
    } else {
      memset((uint8_t *)mask + offset, 0xff, type_size[field->type]);
    }
  }
  return is_implicit || cache_header(l, slot, header, mask);
}

static bool learn_header(struct learner *l, const struct neap_registry *registry)
{
  struct neap_pattern *p = l->p;
  uint16_t protocol = neap_read_u16(&l->r), class = neap_read_u16(&l->r);
  unsigned number, form;
  if (l->r.fault || !neap_registry_find(registry, protocol, class, &number, &form)) return false;
  if (p->order_count == NEAP_PATTERN_SLOTS) return false;
  p->order[p->order_count++] = (uint8_t)number;
  const struct neap_slot *slot = &registry->slots[number];
  bool is_implicit = l->implicit >> number & 1;
  if (!neap_header_is_extension(protocol, class)) return learn_fields(l, slot, is_implicit);

  struct neap_pattern_field *first = p->fields + p->field_count;
  size_t length_offset = l->segment.len + (size_t)(l->r.at - l->uncached);
  uint16_t len = neap_read_u16(&l->r);
  const uint8_t *start = l->r.at;
  if (!learn_fields(l, slot, is_implicit)) return false;
  if (slot->is_optional) neap_read_slice(&l->r, NEAP_FIELDS_TAG_SIZE);
  if (slot->forms[form].has_fingerprint) neap_read_u32(&l->r);
  if (l->r.at - start != len) return false;
  if (first == p->fields + p->field_count) return true;
  struct neap_pattern_field *last = &p->fields[p->field_count - 1];
  memset(p->mask + first->before.at + length_offset, 0, sizeof len);
  first->after_length = (uint16_t)(first->before.len - length_offset);
  last->ends_header = true;
  last->before_end = (uint16_t)(l->r.at - l->uncached);
  return true;
}

static bool learn(struct learner *l, const struct neap_registry *registry)
{
  struct neap_pattern *p = l->p;
  uint16_t type = neap_read_u16(&l->r);
  uint8_t lead = neap_read_u8(&l->r);
  p->flags = neap_read_u16(&l->r);
  if (type != NEAP_TYPE_BYTES || l->m->marks & (NEAP_STRAY | NEAP_NULL_BODY)) return false;
  /* The source and destination addresses are not cached: the pattern is of a message without. */
  struct neap_addr addr;
  if (lead & NEAP_LEAD_DEST) neap_read_addr(&l->r, &addr);
  if (lead & NEAP_LEAD_SRC) neap_read_addr(&l->r, &addr);
  struct neap_writer w = {p->bytes, p->bytes + LEAD, false};
  neap_write_u16(&w, type);
  neap_write_u8(&w, 0);
  neap_write_u16(&w, p->flags);
  l->segment.len = LEAD;
  l->uncached = l->r.at;
  for (uint16_t count = neap_read_u16(&l->r); count; count--)
    if (!learn_header(l, registry)) return false;
  if (l->r.fault || !l->has_number || !end_segment(l, l->r.at, &p->suffix)) return false;
  const struct neap_pattern_field *f = p->fields;
  p->is_plain = p->field_count == 1 && f->def->type == NEAP_FIELD_clong && !f->ends_header;
  p->present = l->m->present;
  p->attached = p->present & ~l->implicit;
  return true;
}

void neap_fastpath_on_miss(struct neap_fastpath *cache, const struct neap_registry *registry,
  const uint8_t *bytes, size_t len, const struct neap_msg *m)
{
  if (m->type != NEAP_TYPE_BYTES || m->present & cache->excluded) return;
  if (cache->missed_present != m->present || cache->missed_flags != m->flags) cache->misses = 0;
  cache->missed_present = m->present;
  cache->missed_flags = m->flags;
  /* Learning costs more than a miss, and is in vain if the messages do not qualify or differ in a
   * constant field. Back off: learn only from the 2nd, 4th, 8th, ... miss. */
  unsigned misses = ++cache->misses;
  if (misses < 2 || misses & (misses - 1)) return;
  uint32_t victim = cache->current; /* Never evict the most recently matched pattern. */
  if (cache->pattern[victim].learned) victim = !victim;
  struct neap_pattern *p = &cache->pattern[victim];
  struct learner learner = {
    .p = p, .m = m, .implicit = cache->implicit, .r = neap_reader_of(bytes, len)};
  *p = (struct neap_pattern){0};
  p->learned = learn(&learner, registry);
}
