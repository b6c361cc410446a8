/* check_raft: checks that the members of a group deliver one log.
 *
 * The checkers of a group share a record of every delivered entry, which outlives their crashes.
 *
 *   - An index has the same entry at all members, for ever, and no member skips an entry unless it
 *     installs a snapshot. A confirmed entry that is lost therefore shows at the next delivery.
 *   - The proposals of one process are delivered at most once, and in order. They are recognized by
 *     their proposer's name and their body, so this is checked only in a simulation, and only for
 *     proposers that have this layer.
 *   - A synchronous send succeeds with the index of its own entry. A withdrawn one is never
 *     delivered.
 *   - A read barrier includes all entries that any member had delivered when it began.
 *   - A term has one leader.
 *
 * The layer has no header. It belongs directly above raft, and reports violations to the oracle
 * (debug/oracle.h). */

#include "base/alloc.h"
#include "base/array.h"
#include "base/fnv.h"
#include "debug/oracle.h"

#include <inttypes.h>

enum {
  MAX_RECORDS =
    1 << 20, /* Of entries, and of the proposals of a process. Later ones are ignored. */
  MAX_REQUESTS = 1 << 12,
  MAX_TERMS = 1 << 10, /* A collision in these two tables only omits a check. */
};

struct entry {
  uint64_t index, hash;
};

/* The proposals of one process. */
struct proposer {
  struct proposer *next;
  char name[NEAP_NAME_MAX];
  uint64_t *hashes; /* Owned; 0 for a withdrawn one. */
  uint32_t count, capacity;
  uint32_t settled; /* This many have been delivered, or overtaken by a later one. */
};

struct group {
  struct group *next;
  char name[NEAP_NAME_MAX];
  struct entry *entries; /* Owned; by ascending index. */
  uint32_t count, capacity;
  struct proposer *proposers; /* Owned. */
  bool is_unordered;          /* Some proposals have not been recorded. */
  struct {
    uint64_t term;
    char name[NEAP_NAME_MAX];
  } leaders[MAX_TERMS];
};

struct check_raft {
  struct neap_layer layer;
  uint64_t delivered;        /* counter */
  struct group *group;       /* Borrowed. */
  struct proposer *proposer; /* Borrowed. */
  uint32_t position;         /* The number of the group's entries that this member has passed. */
  bool may_skip;             /* A snapshot has been installed since the last delivery. */
  struct request {
    uint32_t id;
    uint64_t hash, min_index; /* `hash` is 0 for a read barrier. */
    uint32_t position;        /* Of a send, in proposer->hashes. */
  } requests[MAX_REQUESTS];
};

static const struct neap_attr check_raft_attrs[] = {
  {NEAP_COUNTER, "delivered", offsetof(struct check_raft, delivered), "messages",
    .doc = "Number of entries that were compared with those of the other members."},
  {NEAP_END},
};

static uint64_t hash_of(const struct neap_msg *m)
{
  uint64_t hash = neap_fnv64(NEAP_FNV64_BASIS, m->from->name, strlen(m->from->name) + 1);
  return neap_fnv64(hash, m->body, m->len) | 1;
}

/* Returns the number of the group's entries below `index`. */
static uint32_t position_of(const struct group *group, uint64_t index)
{
  uint32_t low = 0, high = group->count;
  while (low < high) {
    uint32_t middle = low + (high - low) / 2;
    if (group->entries[middle].index < index)
      low = middle + 1;
    else
      high = middle;
  }
  return low;
}

/* Matches a new entry with the proposal that it overtakes the fewest others to be. */
static bool settle_proposal(struct group *group, uint64_t hash)
{
  struct proposer *best = NULL;
  uint32_t fewest = UINT32_MAX, position = 0;
  for (struct proposer *p = group->proposers; p; p = p->next) {
    for (uint32_t i = p->settled, overtaken = 0; i < p->count && overtaken <= fewest; i++) {
      if (p->hashes[i] == hash) {
        best = p;
        fewest = overtaken;
        position = i;
      }
      if (p->hashes[i]) overtaken++;
    }
  }
  if (best) best->settled = position + 1;
  return best;
}

static bool has_checker(const struct group *group, const struct neap_peer *member)
{
  for (const struct proposer *p = group->proposers; p; p = p->next)
    if (!strcmp(p->name, member->name)) return true;
  return false;
}

static void on_delivery(struct check_raft *c, const struct neap_msg *m)
{
  struct group *group = c->group;
  uint64_t hash = hash_of(m);
  uint32_t at = position_of(group, m->seqno);
  if (at == MAX_RECORDS) return;
  c->delivered++;
  if (at < c->position || (at > c->position && !c->may_skip))
    neap_checker_violation(&c->layer, "entry %" PRIu64 " was delivered, but %s entry %" PRIu64,
      m->seqno, at < c->position ? "after" : "not",
      group->entries[c->position - (at < c->position)].index);
  c->position = at + 1;
  c->may_skip = false;
  if (at < group->count) {
    if (group->entries[at].index != m->seqno || group->entries[at].hash != hash)
      neap_checker_violation(&c->layer,
        "entry %" PRIu64 ", from %s, differs from what was delivered there before", m->seqno,
        m->from->name);
    return;
  }
  NEAP_ARRAY_RESERVE(group->entries, group->capacity, group->count + 1);
  group->entries[group->count++] = (struct entry){m->seqno, hash};
  if (!group->is_unordered && has_checker(group, m->from) && !settle_proposal(group, hash))
    neap_checker_violation(&c->layer,
      "entry %" PRIu64 " repeats a proposal of %s, follows a later one, was withdrawn, "
      "or was never proposed",
      m->seqno, m->from->name);
}

static void on_proposal(struct check_raft *c, const struct neap_msg *m)
{
  struct proposer *p = c->proposer;
  uint64_t hash = hash_of(m);
  if (m->request_id)
    c->requests[m->request_id % MAX_REQUESTS] = (struct request){m->request_id, hash, 0, p->count};
  c->group->is_unordered |= p->count == MAX_RECORDS;
  if (c->group->is_unordered) return;
  NEAP_ARRAY_RESERVE(p->hashes, p->capacity, p->count + 1);
  p->hashes[p->count++] = hash;
}

static void on_read_barrier(struct check_raft *c, uint32_t id)
{
  const struct group *group = c->group;
  c->requests[id % MAX_REQUESTS] =
    (struct request){id, 0, group->count ? group->entries[group->count - 1].index : 0};
}

static void on_withdrawn(struct check_raft *c, const struct request *request)
{
  if (c->group->is_unordered) return;
  c->proposer->hashes[request->position] = 0;
  /* The entry that was matched with it may have been an equal proposal of an earlier process. */
  if (request->position < c->proposer->settled && !settle_proposal(c->group, request->hash))
    neap_checker_violation(&c->layer, "a send was withdrawn after its delivery");
}

static void on_done(struct check_raft *c, const struct neap_rsvp_done_event *done)
{
  const struct group *group = c->group;
  const struct request *request = &c->requests[done->request_id % MAX_REQUESTS];
  uint32_t at = position_of(group, request->hash ? done->index : request->min_index);
  if (done->withdrawn && request->hash && request->id == done->request_id) on_withdrawn(c, request);
  if (done->code || request->id != done->request_id || at == MAX_RECORDS) return;
  if (!request->hash) {
    if (done->index < request->min_index ||
        (request->min_index && at >= c->position && !c->may_skip))
      neap_checker_violation(&c->layer,
        "a read barrier has ended without entry %" PRIu64 ", which was delivered before it began",
        request->min_index);
  } else if (at == group->count || group->entries[at].index != done->index ||
             group->entries[at].hash != request->hash) {
    neap_checker_violation(
      &c->layer, "a send was confirmed as entry %" PRIu64 ", which it is not", done->index);
  }
}

static void on_leader(struct check_raft *c, const struct neap_leader_event *event)
{
  char *name = c->group->leaders[event->term % MAX_TERMS].name;
  uint64_t *term = &c->group->leaders[event->term % MAX_TERMS].term;
  if (*term == event->term && strcmp(name, event->name))
    neap_checker_violation(
      &c->layer, "both %s and %.63s lead term %" PRIu64, name, event->name, event->term);
  *term = event->term;
  memcpy(name, event->name, NEAP_NAME_MAX);
}

/* ---- Handlers ---- */

static void free_groups(void *shared)
{
  for (struct group *group = *(struct group **)shared, *next; group; group = next) {
    for (struct proposer *p; (p = group->proposers); free(p)) {
      group->proposers = p->next;
      free(p->hashes);
    }
    next = group->next;
    free(group->entries);
    free(group);
  }
}

static int check_raft_open(struct neap_layer *layer, struct neap_error *err)
{
  struct check_raft *c = (struct check_raft *)layer;
  struct group **at = neap_checker_shared(layer, sizeof *at, free_groups);
  while (*at && strcmp((*at)->name, layer->stack->cluster)) at = &(*at)->next;
  c->group = *at = *at ? *at : neap_calloc(1, sizeof **at);
  c->proposer = neap_calloc(1, sizeof *c->proposer);
  strcpy(c->group->name, layer->stack->cluster);
  strcpy(c->proposer->name, neap_self(layer)->name);
  c->proposer->next = c->group->proposers;
  c->group->proposers = c->proposer;
  c->group->is_unordered |= !layer->stack->host || layer->inserted;
  c->may_skip = layer->inserted;
  return 0;
}

static void check_raft_down(struct neap_layer *layer, struct neap_batch *batch)
{
  for (const struct neap_msg *m = batch->first; m; m = m->next)
    if (!m->to) on_proposal((struct check_raft *)layer, m);
  neap_pass_down(layer, batch);
}

static void check_raft_up(struct neap_layer *layer, struct neap_batch *batch)
{
  for (const struct neap_msg *m = batch->first; m; m = m->next)
    if (!m->to) on_delivery((struct check_raft *)layer, m);
  neap_pass_up(layer, batch);
}

static enum neap_verdict check_raft_event(
  struct neap_layer *layer, struct neap_event *event, bool up)
{
  struct check_raft *c = (struct check_raft *)layer;
  if (event->kind == NEAP_EVENT_STATE_INSTALLED) c->may_skip = true;
  if (event->kind == NEAP_EVENT_READ_BARRIER) on_read_barrier(c, event->read_barrier.request_id);
  if (event->kind == NEAP_EVENT_RSVP_DONE) on_done(c, &event->rsvp_done);
  if (event->kind == NEAP_EVENT_LEADER && *event->leader.name) on_leader(c, &event->leader);
  return NEAP_PASS;
}

const struct neap_class neap_check_raft = {
  .name = "check_raft",
  .doc = "Checks that all members deliver one log, with each proposal at most once and in order.",
  .requires = "consensus",
  .size = sizeof(struct check_raft),
  .attrs = check_raft_attrs,
  .open = check_raft_open,
  .down = check_raft_down,
  .up = check_raft_up,
  .event = check_raft_event,
};
