/* Rules of the simulated network: which message on which way.
 *
 * A rule fits a message when the ends of its way fit, and its headers and body do (debug/match.h).
 * It hits when it fits, has times left, and chance says so. */

#include "sim/net.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define RULE_SALT 0x3c6ef372fe94f82bu /* Rules and lines draw from different streams. */

/* ---- does it fit? ---- */

static bool address_of(const void *context, const char *name, struct neap_addr *addr)
{
  const struct host *host = neap_sim_host_find(context, name);
  if (host) *addr = host->member;
  return host != NULL;
}

static bool way_fits(const struct rule *rule, const struct host *from, const struct host *to)
{
  return !rule->cleared && rule->rule.hits < rule->rule.times &&
         (!rule->rule.from || !strcmp(rule->rule.from, from->name)) &&
         (!rule->rule.to || !strcmp(rule->rule.to, to->name));
}

bool neap_sim_rules_for(const struct sim *sim, const struct host *from, const struct host *to)
{
  for (uint32_t r = 0; r < sim->rule_count; r++)
    if (way_fits(&sim->rules[r], from, to)) return true;
  return false;
}

const struct rule *neap_sim_rule_hit(
  struct sim *sim, const struct host *from, const struct host *to, const struct neap_msg *m)
{
  struct neap_rule_context scene = {&sim->registry, address_of, sim};
  for (uint32_t r = 0; r < sim->rule_count; r++) {
    struct rule *rule = &sim->rules[r];
    if (!way_fits(rule, from, to) || !neap_rule_matches(&rule->rule, &scene, m)) continue;
    if (!neap_rule_hit(&rule->rule)) continue;
    neap_sim_event(sim, SIM_RULE, to, (uint64_t)rule->id << 32 ^ rule->rule.hits);
    return rule;
  }
  return NULL;
}

bool neap_sim_packet_fits(
  struct neap_world *world, const struct neap_rule *rule, const struct neap_trace_packet *packet)
{
  struct sim *sim = neap_sim_of(world);
  struct neap_rule_context scene = {&sim->registry, address_of, sim};
  struct reading reading;
  const struct neap_msg *m;
  if (rule->from && strcmp(rule->from, packet->from) != 0) return false;
  if (rule->to && *packet->to && strcmp(rule->to, packet->to) != 0) return false;
  if (!neap_sim_read(sim, &reading, packet->at, packet->bytes)) return false;
  while ((m = neap_sim_read_next(sim, &reading)))
    if (neap_rule_matches(rule, &scene, m)) return true;
  return false;
}

/* ---- making and clearing ---- */

uint32_t neap_sim_rule(
  struct neap_world *world, const struct neap_rule_rows *given, char *why, size_t size)
{
  struct sim *sim = neap_sim_of(world);
  struct rule rule = {.id = sim->rule_count + 1, .act = (uint8_t)given->act};
  if (sim->rule_count == RULES_MAX) {
    snprintf(why, size, "a world has at most %d rules", RULES_MAX);
    return 0;
  }
  if (neap_rule_init(&rule.rule, &sim->registry, given->rows, given->count, why, size) < 0)
    return 0;
  if (rule.act == NEAP_RULE_DELAY && !rule.rule.by) {
    snprintf(why, size, "by: how long? a time such as \"50ms\" is expected");
    neap_rule_free(&rule.rule);
    return 0;
  }
  neap_random_seed(&rule.rule.random, sim->world.seed ^ ((uint64_t)rule.id << 56) ^ RULE_SALT);
  sim->rules = realloc(sim->rules, rule.id * sizeof *sim->rules);
  NEAP_ASSERT(sim->rules);
  sim->rules[sim->rule_count++] = rule;
  sim->rules_live++;
  neap_sim_event(sim, SIM_RULE, NULL, rule.id);
  return rule.id;
}

int64_t neap_sim_rule_hits(const struct neap_world *world, uint32_t id)
{
  const struct sim *sim = neap_sim_of(world);
  return id && id <= sim->rule_count ? (int64_t)sim->rules[id - 1].rule.hits : -1;
}

bool neap_sim_rule_clear(struct neap_world *world, uint32_t id)
{
  struct sim *sim = neap_sim_of(world);
  if (!id || id > sim->rule_count || sim->rules[id - 1].cleared) return false;
  sim->rules[id - 1].cleared = true;
  sim->rules_live--;
  return true;
}

void neap_sim_rules_done(struct sim *sim)
{
  for (uint32_t r = 0; r < sim->rule_count; r++) neap_rule_free(&sim->rules[r].rule);
  free(sim->rules);
}

/* What rules leave of a packet.
 *
 * It is decoded message by message, only to find out where each begins and ends and what its
 * headers say.  What is left is put together from the bytes as they came:
 *
 *     [head, count 3][message][message][message]        the second fits a rule:
 *     [head, count 2][message]         [message]        arrives as if nothing had been there
 *     [head, count 1][message]                          if it is only delayed: flies by itself
 *
 * The first rule, in order of ids, that hits a message decides about it.  A packet that cannot be
 * read at all is one message without headers; what cannot be read behind the first messages of a
 * packet stays with the rest. */

struct sifting {
  struct sim *sim;
  struct packet *packet;
  struct place *to;
  uint64_t at;
  struct reading reading;
  uint32_t passed;        /* messages looked at */
  struct neap_slab *slab; /* what is left goes here; NULL: still all of it */
  struct neap_writer w;
  uint32_t kept; /* messages in it */
  bool later;    /* a message flies by itself */
};

static size_t bytes_between(const uint8_t *from, const uint8_t *to)
{
  return (size_t)(to - from);
}

static struct neap_writer slab_writer(struct neap_slab *slab, const struct reading *reading)
{
  struct neap_writer w = {slab->at, slab->at + slab->size, false};
  neap_write_bytes(&w, reading->head, bytes_between(reading->head, reading->first));
  return w;
}

/* Makes what was written the packet; the slab is its own from now on. */
static void packet_of(struct packet *packet, const struct reading *reading, struct neap_slab *slab,
  const uint8_t *end, uint32_t count)
{
  if (reading->list)
    neap_packet_end_list(slab->at + bytes_between(reading->head, reading->first) - 4, count);
  packet->slab = slab;
  packet->bytes = slab->at;
  packet->len = slab->used = (uint32_t)bytes_between(slab->at, end);
  packet->digest = neap_sim_digest(packet->bytes, packet->len);
  packet->ruled = true;
}

static void fly_alone(struct sifting *s, uint64_t by)
{
  struct packet alone = *s->packet;
  struct neap_slab *slab = neap_slab_new(&s->sim->world, s->packet->len);
  struct neap_writer w = slab_writer(slab, &s->reading);
  neap_write_bytes(&w, s->reading.begin, bytes_between(s->reading.begin, s->reading.end));
  packet_of(&alone, &s->reading, slab, w.at, 1);
  neap_sim_fly(s->sim, &alone, s->to, s->at + by);
  neap_slab_free(&s->sim->world, slab);
  s->later = true;
}

/* The first that is taken out: all before it go into a slab of their own. */
static void part(struct sifting *s)
{
  if (s->slab) return;
  s->slab = neap_slab_new(&s->sim->world, s->packet->len);
  s->w = slab_writer(s->slab, &s->reading);
  neap_write_bytes(&s->w, s->reading.first, bytes_between(s->reading.first, s->reading.begin));
  s->kept = s->passed;
}

static void sift(struct sifting *s, const struct neap_msg *m)
{
  const struct rule *rule = neap_sim_rule_hit(s->sim, s->packet->from, s->to->host, m);
  if (rule && rule->act == NEAP_RULE_DELAY) s->sim->counts.delayed++;
  if (rule && rule->act == NEAP_RULE_DUPLICATE) s->sim->counts.duplicated++;
  if (rule && rule->act != NEAP_RULE_DROP) fly_alone(s, rule->rule.by);
  if (rule && rule->act != NEAP_RULE_DUPLICATE) {
    part(s);
  } else if (s->slab) {
    neap_write_bytes(&s->w, s->reading.begin, bytes_between(s->reading.begin, s->reading.end));
    s->kept++;
  }
  s->passed++;
}

enum rules_left neap_sim_rules(
  struct sim *sim, struct packet *packet, struct place *to, uint64_t at)
{
  if (!neap_sim_rules_for(sim, packet->from, to->host)) return RULES_LEFT_REST;
  struct sifting s = {.sim = sim, .packet = packet, .to = to, .at = at};
  const uint8_t *end = packet->bytes + packet->len;
  if (neap_sim_read(sim, &s.reading, packet->bytes, packet->len)) {
    uint32_t count = s.reading.list ? (uint32_t)s.reading.packet.left : 1;
    for (const struct neap_msg *m; (m = neap_sim_read_next(sim, &s.reading));) sift(&s, m);
    if (s.slab && s.passed < count) {
      neap_write_bytes(&s.w, s.reading.begin, bytes_between(s.reading.begin, end));
      s.kept += count - s.passed;
    }
  } else {
    s.reading = (struct reading){
      .head = packet->bytes, .first = packet->bytes, .begin = packet->bytes, .end = end};
    sift(&s, NULL);
  }
  if (!s.slab) return RULES_LEFT_REST;
  if (s.kept) {
    packet_of(packet, &s.reading, s.slab, s.w.at, s.kept);
    return RULES_LEFT_REST;
  }
  neap_slab_free(&sim->world, s.slab);
  return s.later ? RULES_LEFT_LATER : RULES_LEFT_NOTHING;
}
