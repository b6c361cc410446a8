/* Matching and construction of trace filters. trace_filter.h describes the terms.
 *
 * Filters run on the data path, so the kind and location are tested first, once per batch.
 * Individual messages are examined only if those match. */

#include "debug/trace_filter.h"

#include "base/alloc.h"
#include "base/text.h"
#include "core/event.h"
#include "core/layer.h"

#include <stdio.h>
#include <string.h>

enum {
  MESSAGES = 1 << NEAP_TRACE_UP | 1 << NEAP_TRACE_DOWN,
  EVENTS = 1 << NEAP_TRACE_EVENT_UP | 1 << NEAP_TRACE_EVENT_DOWN,
  TIMERS = 1 << NEAP_TRACE_TIMER,
  PACKETS = 1 << NEAP_TRACE_SENT | 1 << NEAP_TRACE_ARRIVED | 1 << NEAP_TRACE_LOST,
  DROPS = 1 << NEAP_TRACE_DROPPED,
  UP = 1 << NEAP_TRACE_UP | 1 << NEAP_TRACE_EVENT_UP,
  DOWN = 1 << NEAP_TRACE_DOWN | 1 << NEAP_TRACE_EVENT_DOWN,
  ALL = (1 << NEAP_TRACE_KINDS) - 1,
};

/* ---- Matching ---- */

/* Returns true if `m` meets the filter's conditions on sender, destination, headers and payload. */
static bool msg_matches(const struct neap_filter *filter, const struct neap_msg *m)
{
  const struct neap_rule *rule = &filter->rule;
  struct neap_rule_context ctx = neap_rule_context_of(m->stack);
  if (rule->from && !neap_peer_has_name(m->from, rule->from)) return false;
  if (rule->to && !(m->to && neap_peer_has_name(m->to, rule->to))) return false;
  return neap_rule_matches(rule, &ctx, m);
}

/* Tests only the rule's seqno condition. This cheaply rejects most messages before a full match. */
static inline bool seqno_matches(const struct neap_rule *rule, const struct neap_msg *m)
{
  const struct neap_registry *registry = &m->stack->registry;
  if (!rule->seqno || rule->body) return true; /* A body is recognized by all its fragments. */
  for (uint64_t mask = m->present & registry->seqno_mask; mask; mask &= mask - 1) {
    const struct neap_slot *slot = &registry->slots[__builtin_ctzll(mask)];
    if (!slot->seqno) return true; /* Only the full match can find the field. */
    int64_t seqno = neap_field_number(&slot->fields[slot->seqno - 1u], neap_slot_at(slot, m));
    if (seqno >= rule->seqno_first && seqno <= rule->seqno_last) return true;
  }
  return false;
}

static bool event_matches(const struct neap_filter *filter, const struct neap_trace_point *point)
{
  if (filter->event && strcmp(filter->event, point->name) != 0) return false;
  if (!filter->views) return true;
  if (point->event->kind != NEAP_EVENT_VIEW) return false;
  return filter->view == UINT64_MAX || point->event->view.view->number == filter->view;
}

bool neap_filter_matches(
  const struct neap_filter *filter, const struct neap_trace_point *point, uint32_t *index)
{
  *index = 0;
  if (!(filter->kinds >> point->kind & 1)) return false;
  if (filter->member && strcmp(filter->member, point->member) != 0) return false;
  if (filter->group && (!point->group || strcmp(filter->group, point->group) != 0)) return false;
  if (filter->layer && strcmp(filter->layer, point->layer) != 0) return false;
  if (point->event) return event_matches(filter, point);
  if (filter->has_rule && point->packet)
    return point->matcher && point->matcher(point->world, &filter->rule, point->packet);
  if (!filter->has_rule || !point->batch) return true;
  for (const struct neap_msg *m = point->batch->first; m; m = m->next) {
    ++*index;
    if (seqno_matches(&filter->rule, m) && msg_matches(filter, m)) return true;
  }
  *index = 0;
  return false;
}

/* ---- Construction ---- */

struct builder {
  struct neap_filter *filter;
  /* Bit masks of enum neap_trace_kind. Filter terms such as `timer` add to `kinds`, and
   * direction=up or direction=down adds to `directions`. An entry must be in both masks to match; 0
   * allows all. */
  uint32_t kinds, directions;
  struct neap_rule_term terms[NEAP_RULE_TERMS_MAX];
  uint32_t count; /* Number of `terms`: the conditions on message contents, such as seqno=5. */
};

static int fail(char *error, size_t size, const char *message)
{
  snprintf(error, size, "%s", message);
  return NEAP_CONFIG;
}

static int set_name(char **to, const struct neap_rule_term *term, char *error, size_t size)
{
  if (!term->text) {
    snprintf(error, size, "filter option '%s' must be a string", term->name);
    return NEAP_CONFIG;
  }
  free(*to);
  *to = neap_strdup(term->text);
  return 1;
}

static int apply_event_term(
  struct builder *builder, const struct neap_rule_term *term, char *error, size_t size)
{
  struct neap_suggestion suggestion = neap_suggestion_for(term->text ? term->text : "");
  builder->kinds |= EVENTS;
  if (!term->text) return 1;
  for (unsigned kind = 0; neap_event_describe(kind); kind++) {
    if (!strcmp(neap_event_name(kind), term->text))
      return set_name(&builder->filter->event, term, error, size);
    neap_suggestion_consider(&suggestion, neap_event_name(kind));
  }
  struct neap_text text = neap_text_of(error, size);
  neap_text_add(&text, "filter option 'event': unknown event '%s'", term->text);
  neap_suggestion_append(&text, &suggestion);
  return NEAP_CONFIG;
}

static int apply_packet_term(
  struct builder *builder, const struct neap_rule_term *term, char *error, size_t size)
{
  static const char *const names[] = {"sent", "arrived", "lost"};
  for (unsigned w = 0; w < 3; w++)
    if (!term->text || !strcmp(term->text, names[w]))
      builder->kinds |= (uint32_t)1 << (NEAP_TRACE_SENT + w);
  return builder->kinds & PACKETS
           ? 1
           : fail(error, size, "filter option 'packet' must be true, 'sent', 'arrived' or 'lost'");
}

/* Adds a term that selects a location or a kind of trace entry, such as member=bob or direction=up,
 * to the filter being built. Returns 1 if the term was added, or a negative code if its value is
 * invalid. Returns 0 for any other term; the caller treats it as a condition on messages. */
static int apply_term(
  struct builder *builder, const struct neap_rule_term *term, char *error, size_t size)
{
  struct neap_filter *filter = builder->filter;
  if (!strcmp(term->name, "member")) return set_name(&filter->member, term, error, size);
  if (!strcmp(term->name, ":group")) return set_name(&filter->group, term, error, size);
  if (!strcmp(term->name, "layer")) return set_name(&filter->layer, term, error, size);
  if (!strcmp(term->name, "event")) return apply_event_term(builder, term, error, size);
  if (!strcmp(term->name, "packet")) return apply_packet_term(builder, term, error, size);
  if (!strcmp(term->name, "timer")) {
    builder->kinds |= TIMERS;
    return 1;
  }
  if (!strcmp(term->name, "dropped")) {
    builder->kinds |= DROPS;
    return 1;
  }
  if (!strcmp(term->name, "view")) {
    if (term->text ? strcmp(term->text, "any") != 0 : term->number < 0)
      return fail(error, size, "filter option 'view' must be a view number, or true for any view");
    builder->kinds |= EVENTS;
    filter->views = true;
    filter->view = term->text ? UINT64_MAX : (uint64_t)term->number;
    return 1;
  }
  if (strcmp(term->name, "direction") != 0) return 0;
  bool up = term->text && !strcmp(term->text, "up"),
       down = term->text && !strcmp(term->text, "down");
  if (!up && !down) return fail(error, size, "filter option 'direction' must be 'up' or 'down'");
  builder->directions |= up ? UP : DOWN;
  return 1;
}

void neap_filter_free(struct neap_filter *filter)
{
  free(filter->member);
  free(filter->group);
  free(filter->layer);
  free(filter->event);
  neap_rule_free(&filter->rule);
  *filter = (struct neap_filter){0};
}

static int add_terms(struct builder *builder, const struct neap_rule_term *terms, uint32_t count,
  char *error, size_t size)
{
  if (count > NEAP_RULE_TERMS_MAX)
    return fail(error, size, "a filter may have at most 32 name=value terms");
  for (uint32_t r = 0; r < count; r++) {
    int code = apply_term(builder, &terms[r], error, size);
    if (code < 0) return code;
    if (code > 0) continue;
    struct neap_rule_term *term = &builder->terms[builder->count++];
    *term = terms[r];
    /* Translate header=NAME to layer=NAME, which is how neap_rule_init() selects a header. Trace
     * filters cannot use that spelling, because there layer=NAME selects the layer to trace. */
    if (!strcmp(term->name, "header")) term->name = "layer";
  }
  if (builder->count && !builder->kinds) builder->kinds = MESSAGES;
  return 0;
}

int neap_filter_init(struct neap_filter *filter, const struct neap_registry *registry,
  const struct neap_rule_term *terms, uint32_t count, char *error, size_t size)
{
  struct builder builder = {.filter = filter};
  *filter = (struct neap_filter){0};
  int code = add_terms(&builder, terms, count, error, size);
  if (!code && builder.count && builder.kinds & ~(uint32_t)(MESSAGES | PACKETS | DROPS))
    code = fail(
      error, size, "a filter on message fields cannot be combined with 'event', 'view' or 'timer'");
  filter->has_rule = builder.count != 0;
  filter->kinds =
    (builder.kinds ? builder.kinds : ALL) & (builder.directions ? builder.directions : ALL);
  if (!code && !filter->kinds)
    code =
      fail(error, size, "filter option 'direction' does not apply to drops, timers or packets");
  if (!code)
    code = neap_rule_init(&filter->rule, registry, builder.terms, builder.count, error, size);
  if (code < 0) neap_filter_free(filter);
  return code < 0 ? code : 0;
}
