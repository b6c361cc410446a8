/* drop: drops the messages that match a rule, for testing (compare DROP in JGroups).
 *
 * Rules have the syntax of sim:drop. They match on layer, type, header fields, payload, sender,
 * destination or direction, optionally a limited number of times. The stack file can set one rule,
 * and more can be added at run time. Only the first matching rule counts a hit.
 *
 *     drop { when = "layer=nakack type=msg seqno=5 direction=up times=1" }
 *     ann.drop:rule { layer = "unicast", type = "ack", to = "bob" }    -- returns the id, 2
 *     ann.drop:list()
 *     ann.drop:clear(2)
 *
 * Invariant: the rules are sorted by ascending id. */

#include "layers/fault/selector.h"

#include "base/text.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

enum { RULES_MAX = 32 }; /* Arbitrary limit; the rules are searched linearly for each message. */

struct entry {
  struct neap_selector selector;
  uint32_t id;
  char text[NEAP_RULE_TEXT];
};

struct drop {
  struct neap_layer layer;
  char *when; /* params */
  uint64_t declare_breaks;
  uint64_t rules, dropped; /* metrics */
  struct entry entries[RULES_MAX];
  uint32_t last_id;
};

#define AT(member) offsetof(struct drop, member)
static const struct neap_attr drop_attrs[] = {
  {NEAP_PARAM, "when", AT(when), "", .type = NEAP_TEXT, .text = "", .live = NEAP_NOW,
    .doc = "Rule that selects the messages to drop, for example `layer=nakack type=msg seqno=5 "
           "times=1`. Setting it replaces all existing rules. Empty means no rule."},
  NEAP_FAULT_ATTR_DECLARE_BREAKS(struct drop),
  {NEAP_GAUGE, "rules", AT(rules), "rules",
    .doc = "Number of installed drop rules, including those that no longer apply because they "
           "have matched as often as their `times` term allows."},
  {NEAP_COUNTER, "dropped", AT(dropped), "messages",
    .doc = "Number of messages dropped because they matched a rule."},
  {NEAP_END},
};

/* ---- Rules ---- */

static void remove_rule(struct drop *d, uint32_t at)
{
  neap_selector_free(&d->entries[at].selector);
  d->rules--;
  memmove(&d->entries[at], &d->entries[at + 1], (d->rules - at) * sizeof *d->entries);
}

/* Adds a rule and returns its id, or a negative code with an explanation in `reason`. */
static int add_rule(struct drop *d, const char *text, char *reason, size_t size)
{
  if (d->rules == RULES_MAX) {
    snprintf(reason, size, "cannot add a drop rule: the limit of %d rules is reached", RULES_MAX);
    return NEAP_REFUSED;
  }
  if (strlen(text) >= NEAP_RULE_TEXT) {
    snprintf(reason, size, "a drop rule must be at most %d bytes long, got %zu", NEAP_RULE_TEXT - 1,
      strlen(text));
    return NEAP_CONFIG;
  }
  struct entry *entry = &d->entries[d->rules];
  int code = neap_selector_parse(&d->layer, &entry->selector, text, reason, size);
  if (code < 0) return code;
  snprintf(entry->text, sizeof entry->text, "%s", text);
  entry->id = ++d->last_id;
  d->rules++;
  return (int)entry->id;
}

static int op_rule(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  int id = add_rule((struct drop *)layer, argument, result->error, sizeof result->error);
  if (id > 0) neap_result_int(result, NULL, id);
  return id < 0 ? id : 0;
}

static int op_list(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  const struct drop *d = (const struct drop *)layer;
  neap_result_list(result, NULL);
  for (uint32_t r = 0; r < d->rules; r++) {
    neap_result_record(result, NULL);
    neap_result_uint(result, "id", d->entries[r].id);
    neap_result_uint(result, "hits", d->entries[r].selector.rule.hits);
    neap_result_string(result, "match", d->entries[r].text);
    neap_result_end(result);
  }
  return 0;
}

static int op_clear(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct drop *d = (struct drop *)layer;
  unsigned long id = strtoul(argument, NULL, 10);
  uint64_t before = d->rules;
  for (uint32_t r = (uint32_t)d->rules; r--;)
    if (!*argument || d->entries[r].id == id) remove_rule(d, r);
  if (!*argument || d->rules < before) return 0;
  snprintf(
    result->error, sizeof result->error, "cannot clear drop rule '%s': no such rule id", argument);
  return NEAP_REFUSED;
}

static const struct neap_op drop_ops[] = {
  {"rule", "Adds a rule, such as { layer = \"nakack\", seqno = 5, times = 1 }, and returns its id.",
    op_rule},
  {"list", "Lists the rules: id, hits (messages dropped) and match (empty matches everything).",
    op_list},
  {"clear", "Removes the rule with the given id, or all rules if no id is given.", op_clear},
  {0},
};

/* ---- Handlers ---- */

static int drop_open(struct neap_layer *layer, struct neap_error *err)
{
  struct drop *d = (struct drop *)layer;
  char reason[256] = "";
  int code = *d->when ? add_rule(d, d->when, reason, sizeof reason) : 0;
  return code < 0 ? neap_error(err, code, "when: %s", reason) : 0;
}

static bool should_drop(struct drop *d, const struct neap_msg *m, bool up)
{
  for (uint32_t r = 0; r < d->rules; r++) {
    if (!neap_selector_match(&d->layer, &d->entries[r].selector, m, up)) continue;
    d->dropped++;
    return true;
  }
  return false;
}

/* Drops the messages that match a rule and moves the others to `out`. */
static void filter_batch(struct drop *d, struct neap_batch *batch, bool up, struct neap_batch *out)
{
  struct neap_msg *m;
  while ((m = neap_batch_pop(batch))) {
    if (should_drop(d, m, up))
      neap_drop_msg(&d->layer, m);
    else
      neap_batch_push(out, m);
  }
}

static void drop_down(struct neap_layer *layer, struct neap_batch *batch)
{
  struct drop *d = (struct drop *)layer;
  struct neap_batch out = {0};
  if (d->rules) filter_batch(d, batch, false, &out);
  neap_pass_down(layer, d->rules ? &out : batch);
}

static void drop_up(struct neap_layer *layer, struct neap_batch *batch)
{
  struct drop *d = (struct drop *)layer;
  struct neap_batch out = {0};
  if (d->rules) filter_batch(d, batch, true, &out);
  neap_pass_up(layer, d->rules ? &out : batch);
}

static void drop_changed(struct neap_layer *layer, const struct neap_attr *attr)
{
  struct drop *d = (struct drop *)layer;
  char reason[256];
  while (d->rules) remove_rule(d, 0);
  int code = *d->when ? add_rule(d, d->when, reason, sizeof reason) : 0;
  NEAP_ASSERT(code >= 0); /* drop_validate has accepted the rule. */
}

static int drop_validate(const struct neap_layer *layer, const struct neap_attr *attr,
  const struct neap_value *value, char *reason, size_t size)
{
  if (strlen(value->text) < NEAP_RULE_TEXT)
    return neap_selector_validate(layer, attr, value, reason, size);
  snprintf(reason, size, "a drop rule must be at most %d bytes long, got %zu", NEAP_RULE_TEXT - 1,
    strlen(value->text));
  return NEAP_CONFIG;
}

static void drop_close(struct neap_layer *layer)
{
  struct drop *d = (struct drop *)layer;
  while (d->rules) remove_rule(d, 0);
}

static void drop_check(const struct neap_layer *layer)
{
  const struct drop *d = (const struct drop *)layer;
  NEAP_ASSERT(d->rules <= RULES_MAX);
  for (uint32_t r = 1; r < d->rules; r++) NEAP_ASSERT(d->entries[r].id > d->entries[r - 1].id);
}

const struct neap_class neap_drop = {
  .name = "drop",
  .doc = "Drops the messages that match a rule, for testing.",
  .breaks = "mcast_reliable(declare_breaks=true) mcast_fifo(declare_breaks=true) "
            "ucast_reliable(declare_breaks=true) "
            "ucast_fifo(declare_breaks=true) rsvp(declare_breaks=true) total(declare_breaks=true) "
            "sync(declare_breaks=true)",
  .size = sizeof(struct drop),
  .attrs = drop_attrs,
  .ops = drop_ops,
  .readonly = "list",
  .open = drop_open,
  .down = drop_down,
  .up = drop_up,
  .validate = drop_validate,
  .changed = drop_changed,
  .close = drop_close,
  .check = drop_check,
};
