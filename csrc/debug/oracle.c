/* State shared by the checker layers of all members: the list of checkers and the guarantee
 * violations that they report. It is created on first use. See oracle.h. */

#include "debug/oracle.h"

#include "base/alloc.h"
#include "base/array.h"
#include "base/fnv.h"
#include "base/text.h"

#include <stdarg.h>
#include <stdio.h>

/* Maximum number of guarantee violations whose text is stored. Later ones are only counted, because
 * they usually follow from the first ones. */
enum { MAX_STORED = 1024 };

/* A view that some member has installed: its id and a hash of its members and parts. Used to
 * detect two views with the same id but different members. */
struct view_seen {
  struct view_seen *next;
  struct neap_addr creator;
  uint64_t number, members;
  bool is_flushed; /* The flush layer builds its own view with the same id, but other parts. */
};

/* The result of neap_checker_shared() for one class. */
struct shared {
  struct shared *next;
  const struct neap_class *class;
  void *data; /* Owned. */
  void (*release)(void *data);
};

struct neap_oracle {
  struct neap_link checkers;
  struct shared *shared;
  struct view_seen *views;
  uint64_t violations;
  struct neap_violation *stored; /* Owned array of the first MAX_STORED violations. */
  uint32_t capacity;
};

static struct neap_oracle *oracle_of(struct neap_world *world)
{
  if (!world->oracle) {
    world->oracle = neap_calloc(1, sizeof *world->oracle);
    neap_link_init(&world->oracle->checkers);
  }
  return world->oracle;
}

void neap_oracle_free(struct neap_world *world)
{
  struct neap_oracle *oracle = world->oracle;
  if (!oracle) return;
  NEAP_ASSERT(neap_list_empty(&oracle->checkers));
  while (oracle->views) {
    struct view_seen *next = oracle->views->next;
    free(oracle->views);
    oracle->views = next;
  }
  while (oracle->shared) {
    struct shared *shared = oracle->shared;
    oracle->shared = shared->next;
    if (shared->release) shared->release(shared->data);
    free(shared->data);
    free(shared);
  }
  free(oracle->stored);
  free(oracle);
  world->oracle = NULL;
}

/* ---- Checkers ---- */

void neap_checker_open(struct neap_checker *checker, struct neap_layer *layer)
{
  checker->layer = layer;
  neap_link_insert_before(&oracle_of(neap_world_of(layer))->checkers, &checker->link);
}

void neap_checker_close(struct neap_checker *checker)
{
  neap_link_remove(&checker->link);
}

struct neap_checker *neap_checker_next(
  const struct neap_layer *layer, struct neap_checker *previous)
{
  struct neap_link *head = &oracle_of(neap_world_of(layer))->checkers;
  for (struct neap_link *link = previous ? previous->link.next : head->next; link != head;
    link = link->next) {
    struct neap_checker *checker = NEAP_CONTAINER_OF(link, struct neap_checker, link);
    if (checker->layer->class == layer->class) return checker;
  }
  return NULL;
}

struct neap_checker *neap_checker_find(const struct neap_layer *layer, const struct neap_addr *addr)
{
  struct neap_checker *checker = NULL;
  while ((checker = neap_checker_next(layer, checker)))
    if (neap_addr_equal(&neap_self(checker->layer)->addr, addr)) return checker;
  return NULL;
}

void *neap_checker_shared(const struct neap_layer *layer, size_t size, void (*release)(void *))
{
  struct neap_oracle *oracle = oracle_of(neap_world_of(layer));
  for (struct shared *shared = oracle->shared; shared; shared = shared->next)
    if (shared->class == layer->class) return shared->data;
  struct shared *shared = neap_malloc(sizeof *shared);
  void *data = neap_calloc(1, size);
  *shared = (struct shared){oracle->shared, layer->class, data, release};
  oracle->shared = shared;
  return data;
}

/* ---- Violations ---- */

void neap_checker_violation(const struct neap_layer *layer, const char *format, ...)
{
  struct neap_oracle *oracle = oracle_of(neap_world_of(layer));
  char member[NEAP_ADDR_TEXT], message[256];
  va_list list;
  va_start(list, format);
  vsnprintf(message, sizeof message, format, list);
  va_end(list);
  if (++oracle->violations > MAX_STORED) return;
  NEAP_ARRAY_RESERVE(oracle->stored, oracle->capacity, (uint32_t)oracle->violations);
  struct neap_violation *v = &oracle->stored[oracle->violations - 1];
  const char *name = neap_peer_text(neap_self(layer), member);
  v->time = neap_world_of(layer)->now;
  snprintf(v->member, sizeof v->member, "%s", name);
  snprintf(v->layer, sizeof v->layer, "%s", layer->name);
  struct neap_text text = neap_text_of(v->text, sizeof v->text);
  neap_text_add(&text, "%s %s: %s, at %.6f s", name, layer->name, message,
    (double)neap_world_of(layer)->now / 1e9);
}

const struct neap_violation *neap_oracle_violation(const struct neap_world *world, uint64_t index)
{
  if (index >= neap_oracle_violations(world) || index >= MAX_STORED) return NULL;
  return &world->oracle->stored[index];
}

uint64_t neap_oracle_violations(const struct neap_world *world)
{
  return world->oracle ? world->oracle->violations : 0;
}

/* ---- Views ---- */

static uint64_t members_hash(const struct neap_view *view)
{
  uint64_t hash = NEAP_FNV64_BASIS;
  for (uint32_t i = 0; i < view->count; i++)
    for (unsigned w = 0; w < 2; w++) hash = neap_fnv64_step(hash, view->members[i]->addr.words[w]);
  for (uint32_t i = 0; i < view->part_count; i++)
    for (uint32_t k = 0; k < view->parts[i].count; k++)
      hash = neap_fnv64_step(hash, i << 16 | (uint32_t)neap_rank(view, view->parts[i].members[k]));
  return hash;
}

bool neap_checker_record_view(const struct neap_layer *layer, const struct neap_view *view)
{
  struct neap_oracle *oracle = oracle_of(neap_world_of(layer));
  uint64_t members = members_hash(view);
  bool is_flushed = view->transitional != NULL;
  for (const struct view_seen *seen = oracle->views; seen; seen = seen->next)
    if (!neap_view_compare(view, seen->number, &seen->creator) && seen->is_flushed == is_flushed)
      return seen->members == members;
  struct view_seen *seen = neap_calloc(1, sizeof *seen);
  *seen = (struct view_seen){oracle->views, view->creator, view->number, members, is_flushed};
  oracle->views = seen;
  return true;
}
