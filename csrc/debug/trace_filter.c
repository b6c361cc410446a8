#include "debug/trace_filter.h"

#include "base/text.h"
#include "base/error.h"
#include "core/event.h"
#include "core/layer.h"
#include "wire/packet.h"

#include <stdio.h>
#include <stdlib.h>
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

/* ---- does it fit? ---- */

static bool called(const struct neap_peer *peer, const char *name)
{
  char text[NEAP_ADDR_TEXT];
  return !strcmp(peer->name, name) || !strcmp(neap_addr_text(&peer->addr, text), name);
}

static bool address_of(const void *context, const char *name, struct neap_addr *addr)
{
  const struct neap_stack *stack = context;
  const struct neap_view *view = stack->view;
  const struct neap_peer *found = called(stack->self, name) ? stack->self : NULL;
  for (uint32_t i = 0; view && i < view->count && !found; i++)
    if (called(view->members[i], name)) found = view->members[i];
  if (found) *addr = found->addr;
  return found != NULL;
}

bool neap_filter_matches_msg(const struct neap_filter *filter, const struct neap_msg *m)
{
  const struct neap_rule *rule = &filter->rule;
  struct neap_rule_context scene = {&m->stack->registry, address_of, m->stack};
  if (rule->from && !called(m->from, rule->from)) return false;
  if (rule->to && !(m->to && called(m->to, rule->to))) return false;
  return neap_rule_matches(rule, &scene, m);
}

/* Could it?  What mostly decides is looked at before all else. */
static inline bool may_fit(const struct neap_rule *rule, const struct neap_msg *m)
{
  const struct neap_registry *registry = &m->stack->registry;
  if (!rule->seqno) return true;
  for (uint64_t left = m->present & registry->seqno_mask; left; left &= left - 1) {
    const struct neap_slot *slot = &registry->slots[__builtin_ctzll(left)];
    int64_t seqno = neap_field_number(&slot->fields[slot->seqno - 1u], neap_slot_at(slot, m));
    if (seqno >= rule->seqno_first && seqno <= rule->seqno_last) return true;
  }
  return false;
}

static bool event_fits(const struct neap_filter *filter, const struct neap_trace_point *moving)
{
  if (filter->event && strcmp(filter->event, moving->name) != 0) return false;
  if (!filter->views) return true;
  if (moving->event->kind != NEAP_EVENT_VIEW) return false;
  return !filter->view || moving->event->view.view->number == filter->view;
}

bool neap_filter_matches(
  const struct neap_filter *filter, const struct neap_trace_point *moving, uint32_t *place)
{
  *place = 0;
  if (!(filter->kinds >> moving->kind & 1)) return false;
  if (filter->member && strcmp(filter->member, moving->member) != 0) return false;
  if (filter->layer && strcmp(filter->layer, moving->layer) != 0) return false;
  if (moving->event) return event_fits(filter, moving);
  if (filter->has_rule && moving->packet)
    return moving->matcher && moving->matcher(moving->world, &filter->rule, moving->packet);
  if (!filter->has_rule || !moving->batch) return true;
  for (const struct neap_msg *m = moving->batch->first; m; m = m->next) {
    ++*place;
    if (may_fit(&filter->rule, m) && neap_filter_matches_msg(filter, m)) return true;
  }
  *place = 0;
  return false;
}

/* ---- making ---- */

struct making {
  struct neap_filter *filter;
  uint32_t kinds, ways; /* bits of moves that were asked for; 0: no such row */
  struct neap_rule_term rows[NEAP_RULE_TERMS_MAX];
  uint32_t count; /* of those that are the rule's */
};

static int refuse(char *why, size_t size, const char *what)
{
  snprintf(why, size, "%s", what);
  return NEAP_CONFIG;
}

static int text_row(char **to, const struct neap_rule_term *row, char *why, size_t size)
{
  if (!row->text) {
    snprintf(why, size, "%s: a name is expected", row->name);
    return NEAP_CONFIG;
  }
  free(*to);
  *to = strdup(row->text);
  NEAP_ASSERT(*to);
  return 1;
}

static int event_row(
  struct making *making, const struct neap_rule_term *row, char *why, size_t size)
{
  struct neap_suggestion nearest = neap_suggestion_for(row->text ? row->text : "");
  making->kinds |= EVENTS;
  if (!row->text) return 1;
  for (unsigned kind = 0; neap_event_describe(kind); kind++) {
    if (!strcmp(neap_event_name(kind), row->text))
      return text_row(&making->filter->event, row, why, size);
    neap_suggestion_consider(&nearest, neap_event_name(kind));
  }
  struct neap_text text = neap_text_of(why, size);
  neap_text_add(&text, "event: no event is called '%s'", row->text);
  neap_suggestion_append(&text, &nearest);
  return NEAP_CONFIG;
}

static int packet_row(
  struct making *making, const struct neap_rule_term *row, char *why, size_t size)
{
  static const char *const words[] = {"sent", "arrived", "lost"};
  for (unsigned w = 0; w < 3; w++)
    if (!row->text || !strcmp(row->text, words[w]))
      making->kinds |= (uint32_t)1 << (NEAP_TRACE_SENT + w);
  return making->kinds & PACKETS ? 1 : refuse(why, size, "packet: sent, arrived or lost");
}

/* A row that says where: 1 if it was one. */
static int where(struct making *making, const struct neap_rule_term *row, char *why, size_t size)
{
  struct neap_filter *filter = making->filter;
  if (!strcmp(row->name, "member")) return text_row(&filter->member, row, why, size);
  if (!strcmp(row->name, "layer")) return text_row(&filter->layer, row, why, size);
  if (!strcmp(row->name, "event")) return event_row(making, row, why, size);
  if (!strcmp(row->name, "packet")) return packet_row(making, row, why, size);
  if (!strcmp(row->name, "timer")) {
    making->kinds |= TIMERS;
    return 1;
  }
  if (!strcmp(row->name, "dropped")) {
    making->kinds |= DROPS;
    return 1;
  }
  if (!strcmp(row->name, "view")) {
    if (row->text || row->number < 0) return refuse(why, size, "view: a number, or true for any");
    making->kinds |= EVENTS;
    filter->views = true;
    filter->view = row->number > 1 ? (uint64_t)row->number : 0;
    return 1;
  }
  if (strcmp(row->name, "direction") != 0) return 0;
  bool up = row->text && !strcmp(row->text, "up"), down = row->text && !strcmp(row->text, "down");
  if (!up && !down) return refuse(why, size, "direction: up or down");
  making->ways |= up ? UP : DOWN;
  return 1;
}

void neap_filter_free(struct neap_filter *filter)
{
  free(filter->member);
  free(filter->layer);
  free(filter->event);
  neap_rule_free(&filter->rule);
  *filter = (struct neap_filter){0};
}

static int fill(
  struct making *making, const struct neap_rule_term *rows, uint32_t count, char *why, size_t size)
{
  if (count > NEAP_RULE_TERMS_MAX) return refuse(why, size, "a filter has at most 32 rows");
  for (uint32_t r = 0; r < count; r++) {
    int code = where(making, &rows[r], why, size);
    if (code < 0) return code;
    if (code > 0) continue;
    struct neap_rule_term *row = &making->rows[making->count++];
    *row = rows[r];
    if (!strcmp(row->name, "header")) row->name = "layer"; /* as rules call it */
  }
  if (making->count && !making->kinds) making->kinds = MESSAGES;
  return 0;
}

int neap_filter_init(struct neap_filter *filter, const struct neap_registry *registry,
  const struct neap_rule_term *rows, uint32_t count, char *why, size_t size)
{
  struct making making = {.filter = filter};
  *filter = (struct neap_filter){0};
  int code = fill(&making, rows, count, why, size);
  if (!code && making.count && making.kinds & ~(uint32_t)(MESSAGES | PACKETS | DROPS))
    code = refuse(why, size, "what it says of messages does not go with events and timers");
  filter->has_rule = making.count != 0;
  filter->kinds = (making.kinds ? making.kinds : ALL) & (making.ways ? making.ways : ALL);
  if (!code && !filter->kinds)
    code = refuse(why, size, "drops, timers and packets have no direction");
  if (!code) code = neap_rule_init(&filter->rule, registry, making.rows, making.count, why, size);
  if (code < 0) neap_filter_free(filter);
  return code < 0 ? code : 0;
}
