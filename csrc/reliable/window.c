/* The ring buffer behind struct neap_window. Seqno s is stored at index s mod size, and every ring
 * entry outside (low, high] is NULL. */

#include "reliable/window.h"

#include "base/alloc.h"
#include "base/seqno.h"

/* Initial ring size. It is small because a member has a window per peer, and most are idle. */
enum { RING_MIN = 32 };

static struct neap_msg **ring_entry(const struct neap_window *w, uint64_t seqno)
{
  return &w->ring[seqno & (w->size - 1)];
}

void neap_window_init(struct neap_window *w, uint64_t at, uint32_t max)
{
  NEAP_ASSERT(max && !(max & (max - 1)));
  *w = (struct neap_window){.low = at, .hd = at, .high = at, .max = max};
}

void neap_window_deinit(struct neap_window *w)
{
  neap_window_purge(w, w->high);
  NEAP_ASSERT(!w->stored && !w->waiting && !w->bytes);
  free(w->ring);
  w->ring = NULL;
  w->size = 0;
}

/* Moves the messages to a new ring of `size` entries, which must be at least high - low. */
static void resize(struct neap_window *w, uint32_t size)
{
  NEAP_ASSERT(w->high - w->low <= size);
  struct neap_msg **ring = neap_calloc(size, sizeof *ring);
  for (uint64_t s = w->low + 1; w->size && !neap_seqno_after(s, w->high); s++)
    ring[s & (size - 1)] = *ring_entry(w, s);
  free(w->ring);
  w->ring = ring;
  w->size = size;
}

static void grow(struct neap_window *w, uint64_t distance)
{
  uint32_t size = w->size ? w->size : RING_MIN;
  while (size < distance) size *= 2;
  if (size > w->max) size = w->max; /* Callers ensure that distance <= max. */
  resize(w, size);
}

/* Shrinks the ring to release the memory of a past burst. `steps` is the number of seqnos just
 * removed. To avoid repeated resizing, the ring shrinks only after it has stayed at most 1/8 full
 * while w->size seqnos were removed. */
static void maybe_shrink(struct neap_window *w, uint64_t steps)
{
  if (w->high - w->low > w->size / 8) {
    w->sparse_steps = 0;
    return;
  }
  uint64_t total = w->sparse_steps + steps;
  w->sparse_steps = total < w->size ? (uint32_t)total : w->size;
  if (w->sparse_steps < w->size || w->size <= RING_MIN) return;
  w->sparse_steps = 0;
  resize(w, w->size / 4 > RING_MIN ? w->size / 4 : RING_MIN);
}

enum neap_add_result neap_window_add(struct neap_window *w, uint64_t seqno, struct neap_msg *m)
{
  NEAP_ASSERT(m);
  if (!neap_seqno_after(seqno, w->hd)) return NEAP_TOO_OLD;
  uint64_t distance = seqno - w->low;
  if (distance > w->max) return NEAP_OUT_OF_WINDOW;
  if (distance > w->size) grow(w, distance);

  struct neap_msg **at = ring_entry(w, seqno);
  if (*at) return NEAP_DUPLICATE;
  *at = m;
  w->stored++;
  w->waiting++;
  w->bytes += m->len;
  if (neap_seqno_after(seqno, w->high)) w->high = seqno;
  if (distance > w->size / 8) w->sparse_steps = 0;
  return NEAP_ADDED;
}

/* Removes and returns the message stored under `seqno`, or returns NULL if there is none. */
static struct neap_msg *remove_message(struct neap_window *w, uint64_t seqno)
{
  struct neap_msg **at = ring_entry(w, seqno), *m = *at;
  if (!m) return NULL;
  *at = NULL;
  w->stored--;
  w->bytes -= m->len;
  if (neap_seqno_after(seqno, w->hd)) w->waiting--;
  return m;
}

struct neap_msg *neap_window_next(struct neap_window *w, bool keep)
{
  struct neap_msg *m = neap_window_get(w, w->hd + 1);
  if (!m) return NULL;
  if (keep) {
    w->hd++;
    w->waiting--;
    return m;
  }
  NEAP_ASSERT(w->low == w->hd); /* Advancing low past a retained message would leak it. */
  remove_message(w, w->hd + 1);
  w->low = ++w->hd;
  maybe_shrink(w, 1);
  return m;
}

void neap_window_end_pop(struct neap_window *w, uint64_t count)
{
  maybe_shrink(w, count);
}

void neap_window_extend(struct neap_window *w, uint64_t last)
{
  uint64_t distance = last - w->low;
  NEAP_ASSERT(neap_seqno_after(last, w->high) && distance <= w->max);
  if (distance > w->size) grow(w, distance);
  if (distance > w->size / 8) w->sparse_steps = 0;
}

void neap_window_skip(struct neap_window *w, uint64_t count)
{
  NEAP_ASSERT(!w->stored);
  w->high += count;
  w->low = w->hd = w->high;
  maybe_shrink(w, count);
}

void neap_window_release(struct neap_window *w, uint64_t seqno, uint64_t *bytes, uint64_t *messages)
{
  uint64_t steps = seqno - w->low, charged_bytes = 0, charged_messages = 0, body_bytes = 0;
  uint32_t mask = w->size - 1;
  NEAP_ASSERT(!neap_seqno_after(seqno, w->hd) && !neap_seqno_after(w->low, seqno));
  for (uint64_t s = w->low + 1; s != seqno + 1; s++) {
    struct neap_msg *m = w->ring[s & mask];
    NEAP_ASSERT(m);
    neap_msg_prefetch(w->ring[(s + NEAP_PREFETCH_DISTANCE) & mask]);
    w->ring[s & mask] = NULL;
    charged_bytes += m->charge;
    charged_messages += m->charge_count;
    body_bytes += m->len;
    neap_msg_free(m);
  }
  w->stored -= (uint32_t)steps;
  w->bytes -= body_bytes;
  w->low = seqno;
  *bytes += charged_bytes;
  *messages += charged_messages;
  maybe_shrink(w, steps);
}

void neap_window_purge(struct neap_window *w, uint64_t seqno)
{
  if (!neap_seqno_after(seqno, w->low)) return;
  uint64_t last = neap_seqno_after(seqno, w->high) ? w->high : seqno;
  for (uint64_t s = w->low + 1; !neap_seqno_after(s, last); s++) {
    struct neap_msg *m = remove_message(w, s);
    if (m) neap_msg_free(m);
  }
  uint64_t steps = seqno - w->low;
  w->low = seqno;
  if (neap_seqno_after(seqno, w->hd)) w->hd = seqno;
  if (neap_seqno_after(seqno, w->high)) w->high = seqno;
  maybe_shrink(w, steps);
}

uint64_t neap_window_missing(const struct neap_window *w, uint64_t from, uint64_t to)
{
  if (!neap_seqno_after(from, w->hd)) from = w->hd + 1;
  uint64_t last = neap_seqno_after(to, w->high) ? w->high : to;
  while (!neap_seqno_after(from, last) && *ring_entry(w, from)) from++;
  return neap_seqno_after(from, to) ? 0 : from;
}

void neap_window_check(const struct neap_window *w)
{
  NEAP_ASSERT(!neap_seqno_after(w->low, w->hd) && !neap_seqno_after(w->hd, w->high));
  NEAP_ASSERT(w->high - w->low <= w->size && w->size <= w->max);
  uint32_t stored = 0, waiting = 0;
  uint64_t bytes = 0;
  for (uint64_t s = w->low + 1; !neap_seqno_after(s, w->high); s++) {
    const struct neap_msg *m = *ring_entry(w, s);
    if (!m) continue;
    stored++;
    waiting += neap_seqno_after(s, w->hd);
    bytes += m->len;
  }
  NEAP_ASSERT(stored == w->stored && waiting == w->waiting && bytes == w->bytes);
  /* Ring entries outside (low, high] must be empty. */
  for (uint32_t i = 0, used = 0; i < w->size; i++) {
    used += w->ring[i] != NULL;
    NEAP_ASSERT(used <= stored);
  }
}
