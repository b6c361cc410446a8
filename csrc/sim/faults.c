/* Fault rules: drop, delay, duplicate or hold selected messages in the simulated network.
 *
 * A rule matches on sender, receiver, headers and payload (debug/match.h). A matching rule fires
 * with its configured probability, until it has fired `times` times. */

#include "base/alloc.h"
#include "sim/net.h"

#include <stdio.h>
#include <string.h>

/* Mixed into the random seed of each fault rule, so that it differs from the seeds of links. */
#define RULE_SALT 0x3c6ef372fe94f82bu

/* ---- Matching ---- */

static bool address_of(const void *context, const char *name, struct neap_addr *addr)
{
  const struct host *host = neap_sim_host_find(context, name);
  if (host) *addr = host->member;
  return host != NULL;
}

static bool applies_to_link(const struct rule *rule, const struct host *from, const struct host *to)
{
  if (rule->action == NEAP_RULE_HOLD && from == to) return false;
  return !rule->cleared && rule->rule.hits < rule->rule.times &&
         (!rule->rule.from || !strcmp(rule->rule.from, from->name)) &&
         (!rule->rule.to || !strcmp(rule->rule.to, to->name));
}

static bool link_has_rules(const struct sim *sim, const struct host *from, const struct host *to)
{
  for (uint32_t r = 0; r < sim->rule_count; r++)
    if (applies_to_link(&sim->rules[r], from, to)) return true;
  return false;
}

/* Returns the first fault rule that fires for message `m` and counts its hit, or returns NULL. `m`
 * is NULL if the packet could not be decoded. */
static const struct rule *fire_rule(struct sim *sim, const struct host *from, const struct host *to,
  const struct decoder *decoder, const struct neap_msg *m, bool only_delays)
{
  struct neap_rule_context context = {&sim->registry, address_of, sim, &decoder->arrival.src};
  for (uint32_t r = 0; r < sim->rule_count; r++) {
    struct rule *rule = &sim->rules[r];
    if (only_delays && rule->action != NEAP_RULE_DELAY) continue;
    if (!applies_to_link(rule, from, to) || !neap_rule_matches(&rule->rule, &context, m)) continue;
    if (!neap_rule_hit(&rule->rule)) continue;
    neap_sim_hash_event(sim, SIM_RULE, to, (uint64_t)rule->id << 32 ^ rule->rule.hits);
    return rule;
  }
  return NULL;
}

bool neap_sim_packet_matches(
  struct neap_world *world, const struct neap_rule *rule, const struct neap_trace_packet *packet)
{
  struct sim *sim = neap_sim_of(world);
  struct decoder decoder;
  struct neap_rule_context context = {&sim->registry, address_of, sim, &decoder.arrival.src};
  const struct neap_msg *m;
  if (rule->from && strcmp(rule->from, packet->from) != 0) return false;
  if (rule->to && *packet->to && strcmp(rule->to, packet->to) != 0) return false;
  if (!neap_sim_decode_begin(sim, &decoder, packet->at, packet->bytes)) return false;
  while ((m = neap_sim_decode_next(sim, &decoder)))
    if (neap_rule_matches(rule, &context, m)) return true;
  return false;
}

/* ---- Adding and clearing rules ---- */

uint32_t neap_sim_rule(
  struct neap_world *world, const struct neap_sim_rule_spec *spec, char *reason, size_t size)
{
  struct sim *sim = neap_sim_of(world);
  struct rule rule = {.id = sim->rule_count + 1, .action = (uint8_t)spec->action};
  if (sim->rule_count == RULES_MAX) {
    snprintf(reason, size, "too many fault rules: a simulation allows %d, including cleared ones",
      RULES_MAX);
    return 0;
  }
  if (neap_rule_init(&rule.rule, &sim->registry, spec->terms, spec->count, reason, size) < 0)
    return 0;
  if (rule.action == NEAP_RULE_DELAY && !rule.rule.by) {
    snprintf(
      reason, size, "a delay rule requires option 'by', a positive duration such as \"50ms\"");
    neap_rule_free(&rule.rule);
    return 0;
  }
  neap_random_seed(&rule.rule.random, sim->world.seed ^ ((uint64_t)rule.id << 56) ^ RULE_SALT);
  sim->rules = neap_realloc(sim->rules, rule.id * sizeof *sim->rules);
  sim->rules[sim->rule_count++] = rule;
  sim->active_rules++;
  neap_sim_hash_event(sim, SIM_RULE, NULL, rule.id);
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
  sim->active_rules--;
  return true;
}

void neap_sim_rules_free(struct sim *sim)
{
  for (uint32_t r = 0; r < sim->rule_count; r++) neap_rule_free(&sim->rules[r].rule);
  free(sim->rules);
}

/* ---- Applying rules to a packet ----
 *
 * Messages are decoded only to find their boundaries and headers. New packets are assembled from
 * the original bytes. If a rule delays message B:
 *
 *     [header, count 3][A][B][C]    as sent
 *     [header, count 2][A][C]       arrives on time
 *     [header, count 1][B]          arrives later
 *
 * A copy that is not delayed arrives next to its original, so that it overtakes no message:
 *
 *     [header, count 1][A]   [header, count 1][copy of B]   [header, count 2][B][C]
 *
 * Only the oldest rule that fires applies to a message, except that a duplicated message can also
 * be delayed. An undecodable packet is treated as one message without headers. An undecodable tail
 * stays with the messages that arrive on time.
 *
 * If the packet was sealed (encrypted), each new packet is sealed again with the sender's sealer. A
 * packet that a test has injected has no sealer, so if it is sealed, it counts as undecodable. */

struct rewrite {
  struct sim *sim;
  struct packet *packet;
  struct endpoint *to;
  uint64_t at;
  struct decoder decoder;
  /* Number of the packet's messages that have been tested against the fault rules so far. */
  uint32_t examined;
  /* Owned buffer in which the packet is rebuilt without the messages that fault rules drop or
   * delay. NULL until a rule removes the first message. */
  struct neap_slab *slab;
  struct neap_writer w;
  /* The same for the messages that rules drop, which the packet log shows as a lost packet. */
  struct neap_slab *dropped_slab;
  struct neap_writer dropped_w;
  uint32_t dropped;
  uint32_t kept;  /* Messages written to `slab`. */
  bool split_off; /* A delayed or duplicated message was scheduled as a separate packet. */
  /* The simulated link duplicates this packet, but must not reorder. A copy of the whole packet
   * would repeat its first message after its last, so each message is copied separately. */
  bool copies_each;
  uint32_t ids;                 /* The position of the current message's id; see core/send_ids.h. */
  struct neap_id_list kept_ids; /* Of the earlier messages that are still in the packet. */
};

static size_t bytes_between(const uint8_t *from, const uint8_t *to)
{
  return (size_t)(to - from);
}

static struct neap_writer slab_writer(struct neap_slab *slab, const struct decoder *decoder)
{
  struct neap_writer w = {slab->at, slab->at + slab->size, false};
  neap_write_bytes(&w, decoder->head, bytes_between(decoder->head, decoder->first));
  return w;
}

/* Completes a packet that a fault rule has rebuilt. Its bytes run from the start of `slab` to `end`
 * and hold `count` messages. Writes that count into the packet header and points `packet` at the
 * bytes. Takes ownership of `slab`; the caller must free packet->slab. */
static void finish_packet(struct sim *sim, struct packet *packet, const struct decoder *decoder,
  struct neap_slab *slab, const uint8_t *end, uint32_t count)
{
  if (decoder->list)
    neap_packet_end_list(slab->at + bytes_between(decoder->head, decoder->first) - 4, count);
  slab->used = (uint32_t)bytes_between(slab->at, end);
  struct neap_buffer result = {slab, slab->at, slab->used};
  if (decoder->is_sealed) {
    result = packet->sealer->seal(
      packet->sealer, decoder->seal_kind, (struct neap_slice){slab->at, slab->used});
    neap_slab_free(&sim->world, slab);
  }
  packet->slab = result.slab;
  packet->bytes = result.at;
  packet->len = result.len;
  packet->checksum = neap_sim_checksum(packet->bytes, packet->len);
  packet->modified = true;
}

/* Schedules the current message as a packet of its own, or holds it if `rule` says so. `rule` is
 * NULL if the link has duplicated the message (see copies_each). */
static void schedule_separately(struct rewrite *s, const struct rule *rule)
{
  struct packet alone = *s->packet;
  alone.ids = s->ids;
  alone.duplicate |= !rule || rule->action == NEAP_RULE_DUPLICATE;
  size_t len = bytes_between(s->decoder.begin, s->decoder.end);
  struct neap_slab *slab = neap_slab_new_exact(
    &s->sim->world, (uint32_t)(bytes_between(s->decoder.head, s->decoder.first) + len));
  struct neap_writer w = slab_writer(slab, &s->decoder);
  neap_write_bytes(&w, s->decoder.begin, len);
  finish_packet(s->sim, &alone, &s->decoder, slab, w.at, 1);
  alone.modified = rule != NULL;
  if (rule && rule->action == NEAP_RULE_HOLD)
    neap_sim_hold(s->sim, alone, s->to);
  else
    neap_sim_schedule(s->sim, &alone, s->to, s->at + (rule ? rule->rule.by : 0));
  neap_slab_free(&s->sim->world, alone.slab);
  s->split_off = true;
}

/* Called when a fault rule removes a message from a packet. The first call starts the replacement
 * packet by copying the packet header and all earlier messages; later calls do nothing. */
static void begin_rewrite(struct rewrite *s)
{
  if (s->slab) return;
  s->slab = neap_slab_new_exact(&s->sim->world, s->packet->len);
  s->w = slab_writer(s->slab, &s->decoder);
  neap_write_bytes(&s->w, s->decoder.first, bytes_between(s->decoder.first, s->decoder.begin));
  s->kept = s->examined;
}

/* Schedules a copy of the current message. A copy without a delay must not overtake the earlier
 * messages of the packet, so those are first scheduled as a packet of their own. A TCP frame is not
 * split, because it is delivered at once, before any scheduled packet. */
static void schedule_copy(struct rewrite *s, const struct rule *rule)
{
  uint32_t earlier = s->slab ? s->kept : s->examined;
  bool is_frame = s->to->port && s->to->port->port.spec.for_tcp;
  if (earlier && !is_frame && !(rule && rule->rule.by)) {
    begin_rewrite(s);
    struct packet part = *s->packet;
    part.ids = s->kept_ids.first;
    s->kept_ids = (struct neap_id_list){0};
    finish_packet(s->sim, &part, &s->decoder, s->slab, s->w.at, earlier);
    neap_sim_schedule(s->sim, &part, s->to, s->at);
    neap_slab_free(&s->sim->world, part.slab);
    s->slab = neap_slab_new_exact(&s->sim->world, s->packet->len);
    s->w = slab_writer(s->slab, &s->decoder);
    s->kept = 0;
  }
  schedule_separately(s, rule);
}

static void collect_dropped(struct rewrite *s)
{
  if (!s->dropped++) {
    s->dropped_slab = neap_slab_new_exact(&s->sim->world, s->packet->len);
    s->dropped_w = slab_writer(s->dropped_slab, &s->decoder);
  }
  neap_write_bytes(
    &s->dropped_w, s->decoder.begin, bytes_between(s->decoder.begin, s->decoder.end));
}

/* Counts and logs the dropped messages as a lost packet, if others of the packet have gone on. */
static void finish_dropped(struct rewrite *s)
{
  if (s->kept || s->split_off) {
    struct packet lost = *s->packet;
    struct decoder decoder = s->decoder;
    decoder.is_sealed = false; /* Sealing would use up a nonce, and so change the run. */
    finish_packet(s->sim, &lost, &decoder, s->dropped_slab, s->dropped_w.at, s->dropped);
    lost.modified = s->kept > 0;
    s->sim->counts.lost[NEAP_LOST_RULE]++;
    if (s->sim->log) neap_sim_log_add(s->sim, &lost, s->to->host, NEAP_LOST_RULE, 0);
  }
  neap_slab_free(&s->sim->world, s->dropped_slab);
}

static void apply_to_message(struct rewrite *s, const struct neap_msg *m)
{
  const struct rule *rule = fire_rule(s->sim, s->packet->from, s->to->host, &s->decoder, m, false);
  if (rule && rule->action == NEAP_RULE_DUPLICATE) {
    s->sim->counts.duplicated++;
    schedule_copy(s, rule);
    rule = fire_rule(s->sim, s->packet->from, s->to->host, &s->decoder, m, true);
  }
  if (!rule && s->copies_each) schedule_copy(s, NULL);
  if (rule && rule->action == NEAP_RULE_DELAY) s->sim->counts.delayed++;
  if (rule && rule->action != NEAP_RULE_DROP) schedule_separately(s, rule);
  if (rule && rule->action == NEAP_RULE_DROP) collect_dropped(s);
  if (rule) {
    begin_rewrite(s);
  } else if (s->slab) {
    neap_write_bytes(&s->w, s->decoder.begin, bytes_between(s->decoder.begin, s->decoder.end));
    s->kept++;
  }
  struct neap_send_ids *ids = s->sim->world.send_ids;
  uint32_t id = neap_send_ids_next(ids, &s->ids);
  if (ids && !rule) neap_send_ids_append(ids, &s->kept_ids, id);
  s->examined++;
}

enum rule_verdict neap_sim_apply_rules(
  struct sim *sim, struct packet *packet, struct endpoint *to, uint64_t at, uint64_t *copy_at)
{
  if (!copy_at && !link_has_rules(sim, packet->from, to->host)) return VERDICT_FORWARD;
  struct rewrite s = {.sim = sim, .packet = packet, .to = to, .at = at, .ids = packet->ids};
  const uint8_t *end = packet->bytes + packet->len;
  if (neap_sim_decode_begin(sim, &s.decoder, packet->bytes, packet->len) &&
      (!s.decoder.is_sealed || packet->sealer)) {
    end = s.decoder.packet.r.end;
    uint32_t count = s.decoder.list ? (uint32_t)s.decoder.packet.left : 1;
    /* The receiver discards a repeated sealed packet as a whole, so such a copy cannot reorder
     * messages and need not be split. */
    s.copies_each = copy_at && count > 1 && !s.decoder.is_sealed;
    if (s.copies_each) *copy_at = 0;
    for (const struct neap_msg *m; (m = neap_sim_decode_next(sim, &s.decoder));)
      apply_to_message(&s, m);
    if (s.slab && s.examined < count) {
      neap_write_bytes(&s.w, s.decoder.begin, bytes_between(s.decoder.begin, end));
      s.kept += count - s.examined;
    }
  } else {
    s.decoder = (struct decoder){
      .head = packet->bytes, .first = packet->bytes, .begin = packet->bytes, .end = end};
    apply_to_message(&s, NULL);
  }
  if (!s.slab) return VERDICT_FORWARD;
  if (s.dropped) finish_dropped(&s);
  if (s.kept) {
    finish_packet(sim, packet, &s.decoder, s.slab, s.w.at, s.kept);
    packet->ids = s.kept_ids.first;
    return VERDICT_FORWARD;
  }
  neap_slab_free(&sim->world, s.slab);
  return s.split_off ? VERDICT_DELAYED : VERDICT_DROPPED;
}
