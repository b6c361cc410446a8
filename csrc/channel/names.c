/* Finds members by name, and warns about live members that share one.
 *
 * A member that restarts is in the view twice until its predecessor is excluded. The name then
 * means the newest incarnation, as defined by neap_peer_is_newer. That is not worth a warning, so
 * a shared name is reported only when two of its owners have been heard well after the view that
 * brought them together.
 *
 * Invariant: the timer is running whenever a shared name has not been reported yet, or a name is
 * unknown. */

#include "channel/private.h"

#include "base/alloc.h"
#include "base/fnv.h"

#include <stdio.h>
#include <string.h>

/* Time after a view change in which packets from a dead member can still arrive. It is also the
 * interval between checks. The value is a guess. */
#define GRACE_PERIOD NEAP_S(1)

enum { UUID_TEXT_LEN = 36 };

/* Returns the bucket at which the search for `name` starts. */
static uint32_t first_bucket(const struct neap_names *names, const char *name)
{
  return neap_fnv32(NEAP_FNV32_BASIS, name, strlen(name)) & names->mask;
}

static uint32_t next_bucket(const struct neap_names *names, uint32_t bucket)
{
  return (bucket + 1) & names->mask;
}

/* Returns the newest member called `name`, other than `except`, or NULL. */
static struct neap_peer *find_newest(
  const struct neap_names *names, const char *name, const struct neap_peer *except)
{
  struct neap_peer *newest = NULL, *peer;
  for (uint32_t i = first_bucket(names, name); (peer = names->buckets[i]);
    i = next_bucket(names, i)) {
    if (peer == except || strcmp(peer->name, name)) continue;
    if (!newest || neap_peer_is_newer(peer, newest)) newest = peer;
  }
  return newest;
}

static void build_index(struct neap_names *names, const struct neap_view *view)
{
  uint32_t size = 8;
  while (size < 2 * view->count) size *= 2;
  free(names->buckets);
  names->buckets = neap_calloc(size, sizeof *names->buckets);
  names->mask = size - 1;
  names->unnamed = 0;
  for (uint32_t rank = 0; rank < view->count; rank++) {
    struct neap_peer *peer = view->members[rank];
    if (!peer->name[0]) {
      names->unnamed++;
      continue;
    }
    uint32_t i = first_bucket(names, peer->name);
    while (names->buckets[i]) i = next_bucket(names, i);
    names->buckets[i] = peer;
  }
}

/* Indexes the names that have become known since the view was installed. */
static void add_late_names(struct neap_channel *channel)
{
  const struct neap_view *view = channel->stack->view;
  uint32_t unnamed = 0;
  for (uint32_t rank = 0; rank < view->count; rank++) unnamed += !view->members[rank]->name[0];
  if (unnamed != channel->names.unnamed) build_index(&channel->names, view);
}

/* ---- Shared names ---- */

static bool is_alive(const struct neap_peer *peer, uint64_t since)
{
  return peer->self || peer->heard_at > since;
}

static void warn_shared_name(
  struct neap_channel *channel, struct neap_peer *newest, const struct neap_peer *other)
{
  char newest_text[NEAP_ADDR_TEXT], other_text[NEAP_ADDR_TEXT];
  struct neap_event event = NEAP_EVENT(warning, .peer = neap_peer_ref(newest));
  snprintf(event.warning.text, sizeof event.warning.text,
    "two live members are named '%s'; sends go to %s, not %s", newest->name,
    neap_addr_text(&newest->addr, newest_text), neap_addr_text(&other->addr, other_text));
  neap_channel_handle_event(channel, &event);
  neap_event_release(&event);
}

/* Reports each member that is alive although its name means another live member. Keeps the timer
 * running while it is unknown whether such a member is alive, or what a member's name is. */
static void check_shared_names(struct neap_channel *channel)
{
  struct neap_names *names = &channel->names;
  struct neap_world *world = channel->world;
  const struct neap_view *view = channel->stack->view;
  add_late_names(channel);
  bool is_undecided = names->unnamed > 0;
  for (uint32_t rank = 0; rank < view->count; rank++) {
    struct neap_peer *peer = view->members[rank];
    struct neap_peer *newest = find_newest(names, peer->name, peer);
    if (!newest || neap_peer_is_newer(peer, newest) || peer->name_reported) continue;
    if (!peer->shadowed_at) peer->shadowed_at = neap_stack_now(channel->stack);
    uint64_t since = peer->shadowed_at + GRACE_PERIOD;
    peer->name_reported = is_alive(peer, since) && is_alive(newest, since);
    if (peer->name_reported)
      warn_shared_name(channel, newest, peer);
    else
      is_undecided = true;
  }
  if (is_undecided && !names->timer.armed)
    neap_timers_start(&world->timers, &names->timer, world->now + GRACE_PERIOD);
}

static void on_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  check_shared_names(NEAP_CONTAINER_OF(timer, struct neap_channel, names.timer));
}

/* ---- Interface ---- */

void neap_names_init(struct neap_channel *channel)
{
  channel->names.timer =
    (struct neap_timer){.world = channel->world, .fire = on_timer, .background_now = true};
}

void neap_names_on_view(struct neap_channel *channel)
{
  struct neap_names *names = &channel->names;
  const struct neap_view *view = channel->stack->view;
  build_index(names, view);
  /* A member whose namesake has gone starts afresh when the next one arrives. */
  for (uint32_t rank = 0; rank < view->count; rank++) {
    struct neap_peer *peer = view->members[rank];
    if (!peer->shadowed_at || find_newest(names, peer->name, peer)) continue;
    peer->shadowed_at = 0;
    peer->name_reported = false;
  }
  check_shared_names(channel);
}

void neap_names_clear(struct neap_channel *channel)
{
  neap_timer_stop(&channel->names.timer);
  free(channel->names.buckets);
  channel->names.buckets = NULL;
}

struct neap_peer *neap_channel_find_member(
  struct neap_channel *channel, const char *name_or_address)
{
  struct neap_addr addr;
  if (!channel->names.buckets) return NULL;
  if (strlen(name_or_address) == UUID_TEXT_LEN && neap_addr_parse(name_or_address, &addr)) {
    struct neap_peer *peer = neap_peer_find(channel->stack, &addr);
    if (peer && neap_in_view(channel->stack->view, peer)) return peer;
  }
  if (channel->names.unnamed) add_late_names(channel);
  return find_newest(&channel->names, name_or_address, NULL);
}
