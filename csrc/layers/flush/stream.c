/* Copies of one sender's multicasts, kept until all members have them.
 *
 * A copy normally shares the slab in which the multicast arrived. A slab can also contain other
 * traffic, so a few small multicasts could keep much memory allocated. When the stream moves on to
 * another slab and has used little of the previous one, the bodies in that one are compacted. */

#include <string.h>

#include "base/alloc.h"
#include "base/minmax.h"
#include "layers/flush/flush.h"
#include "wire/nested.h"

enum {
  MIN_CAPACITY = 64,
  /* Copies keep sharing a slab if they occupy at least 1 / MIN_SLAB_SHARE of it. */
  MIN_SLAB_SHARE = 3,
};

static uint64_t size_of(const struct flush_copy *copy)
{
  return sizeof *copy + copy->len;
}

/* Moves the bodies of the latest `count` copies to one new slab that has just their size. */
static void compact(struct flush *f, struct flush_stream *s, uint64_t count)
{
  struct neap_world *world = neap_world_of(&f->layer);
  uint32_t size = 0;
  for (uint64_t i = 0; i < count; i++) size += flush_stream_at(s, s->stored - i)->len;
  struct neap_slab *slab = neap_slab_new_exact(world, size);
  for (uint64_t i = 0; i < count; i++) {
    struct flush_copy *copy = flush_stream_at(s, s->stored - i);
    if (copy->len) memcpy(slab->at + slab->used, copy->body, copy->len);
    if (copy->slab) neap_slab_free(world, copy->slab);
    copy->slab = neap_slab_ref(slab);
    copy->body = slab->at + slab->used;
    slab->used += copy->len;
  }
  neap_slab_free(world, slab);
}

/* Called when no further copy will share the slab of the latest ones. */
static __attribute__((noinline)) void end_sharing(struct flush *f, struct flush_stream *s)
{
  uint64_t count = neap_min(s->sharing_count, s->stored - s->stable);
  if (count && s->sharing_bytes < flush_stream_at(s, s->stored)->slab->size / MIN_SLAB_SHARE)
    compact(f, s, count);
  s->sharing_count = s->sharing_bytes = 0;
}

static __attribute__((noinline)) void grow(struct flush_stream *s)
{
  uint64_t capacity = neap_max(2 * s->capacity, MIN_CAPACITY);
  struct flush_copy *copies = neap_malloc(capacity * sizeof *copies);
  for (uint64_t position = s->stable + 1; position <= s->stored; position++)
    copies[position & (capacity - 1)] = *flush_stream_at(s, position);
  free(s->copies);
  s->copies = copies;
  s->capacity = capacity;
}

/* Replaces the body of `copy` with the encoding of `m` and the headers of the upper layers. */
static void nest(struct flush *f, struct flush_copy *copy, struct neap_msg *m)
{
  uint64_t present = m->present;
  m->present &= f->upper_headers;
  copy->slab = neap_nested_encode(m);
  m->present = present;
  copy->body = copy->slab->at;
  copy->len = copy->slab->used;
  copy->is_nested = true;
}

/* Stores a copy of `m` as the stream's next multicast. `m` is unchanged afterwards. */
void flush_stream_store(struct flush *f, struct flush_stream *s, struct neap_msg *m)
{
  bool is_nested = m->present & f->upper_headers, shares = m->slab && !is_nested;
  if (s->stored == s->stable || !shares || flush_stream_at(s, s->stored)->slab != m->slab)
    end_sharing(f, s);
  if (s->stored - s->stable == s->capacity) grow(s);

  struct flush_copy *copy = flush_stream_at(s, ++s->stored);
  *copy = (struct flush_copy){.body = m->body,
    .len = m->len,
    .seqno = m->seqno,
    .extra_seqnos = (uint32_t)(neap_msg_last_seqno(m) - m->seqno),
    .flags = m->flags,
    .type = m->type,
    .marks = m->marks & (NEAP_NULL_BODY | NEAP_DIRECT_BODY)};
  if (shares) {
    copy->slab = neap_slab_ref(m->slab);
    s->sharing_count++;
    s->sharing_bytes += size_of(copy);
  } else {
    if (is_nested) nest(f, copy, m);
    compact(f, s, 1);
  }
  f->retained++;
  f->retained_bytes += copy->len;
}

/* Frees the copies up to `position`, or up to the last one. Returns the memory that they used. */
uint64_t flush_stream_purge(struct flush *f, struct flush_stream *s, uint64_t position)
{
  uint64_t size = 0;
  while (s->stable < neap_min(position, s->stored)) {
    struct flush_copy *copy = flush_stream_at(s, ++s->stable);
    size += size_of(copy);
    f->retained--;
    f->retained_bytes -= copy->len;
    neap_slab_free(neap_world_of(&f->layer), copy->slab);
  }
  return size;
}

/* Sets the body of `carrier` to the nested encoding of `copy`. */
void flush_copy_encode(const struct flush_copy *copy, struct neap_msg *carrier)
{
  if (copy->is_nested) {
    neap_msg_init_body(carrier, copy->body, copy->len);
    return;
  }
  struct neap_msg *m = neap_msg_new(carrier->stack);
  m->body = copy->body;
  m->len = copy->len;
  m->flags = copy->flags;
  m->type = copy->type;
  m->marks = copy->marks;
  struct neap_slab *slab = neap_nested_encode(m);
  neap_msg_init_body(carrier, slab->at, slab->used);
  neap_slab_free(carrier->stack->world, slab);
  neap_msg_free(m);
}

/* Frees the stream's copies and held messages. */
void flush_stream_close(struct flush *f, struct flush_stream *s)
{
  flush_stream_purge(f, s, s->stored);
  neap_batch_free(&s->held);
  for (unsigned i = 0; s->forwards && i < FLUSH_FETCH_COUNT; i++)
    if (s->forwards[i]) neap_msg_free(s->forwards[i]);
  free(s->forwards);
  free(s->forwarded);
  free(s->copies);
}
