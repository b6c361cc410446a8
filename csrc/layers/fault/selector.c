/* Parses and evaluates the rules that select messages for fault injection. See selector.h. */

#include "layers/fault/selector.h"

#include "base/alloc.h"

#include <stdio.h>

enum { REASON_MAX = 256 };

/* ---- Matching ---- */

static bool endpoints_match(
  const struct neap_layer *layer, const struct neap_rule *rule, const struct neap_msg *m, bool up)
{
  if (rule->from && !neap_peer_has_name(m->from, rule->from)) return false;
  if (!rule->to) return true;
  const struct neap_peer *to = m->to ? m->to : up ? neap_self(layer) : NULL;
  return to && neap_peer_has_name(to, rule->to);
}

/* Returns true if `m` matches the selector's rule. `up` is true for an incoming message. Each match
 * is counted, because a rule with the term `times=N` matches only N messages. */
bool neap_selector_match(
  struct neap_layer *layer, struct neap_selector *selector, const struct neap_msg *m, bool up)
{
  struct neap_rule_context context = neap_rule_context_of(layer->stack);
  if (!(up ? selector->up : selector->down)) return false;
  if (selector->all) return true;
  return endpoints_match(layer, &selector->rule, m, up) &&
         neap_rule_matches(&selector->rule, &context, m) && neap_rule_hit(&selector->rule);
}

/* ---- Parsing ---- */

/* Stores a rule's `direction=up|down` term in the selector and removes it from `terms`, because
 * debug/match.h does not know that key. Returns the number of remaining terms, or a negative
 * code. */
static int extract_direction(struct neap_selector *selector, struct neap_rule_term *terms,
  int count, char *reason, size_t size)
{
  int kept = 0;
  for (int r = 0; r < count; r++) {
    if (strcmp(terms[r].name, "direction") != 0) {
      terms[kept++] = terms[r];
      continue;
    }
    bool up = terms[r].text && !strcmp(terms[r].text, "up");
    if (!up && (!terms[r].text || strcmp(terms[r].text, "down") != 0)) {
      snprintf(reason, size, "rule key 'direction' must be 'up' or 'down', got %.40s",
        terms[r].text ? terms[r].text : "a number");
      return NEAP_CONFIG;
    }
    selector->up = up;
    selector->down = !up;
  }
  return kept;
}

/* Initializes `selector` from a rule such as "layer=nakack seqno=5". An empty rule matches every
 * message. Returns 0, or a negative code with an explanation in `reason`, a buffer of `size` bytes.
 * After a failure there is nothing to free. */
int neap_selector_parse(struct neap_layer *layer, struct neap_selector *selector, const char *text,
  char *reason, size_t size)
{
  struct neap_rule_term terms[NEAP_RULE_TERMS_MAX];
  char *copy = neap_strdup(text);
  *selector = (struct neap_selector){.up = true, .down = true};
  int count = neap_rule_parse(copy, terms, reason, size), code = count;
  selector->all = count == 0;
  if (code > 0) code = extract_direction(selector, terms, count, reason, size);
  if (code >= 0)
    code =
      neap_rule_init(&selector->rule, &layer->stack->registry, terms, (uint32_t)code, reason, size);
  if (code >= 0) neap_random_seed(&selector->rule.random, neap_random_next(&layer->stack->random));
  free(copy);
  return code;
}

/* Frees the memory owned by a selector, but not the struct itself. */
void neap_selector_free(struct neap_selector *selector)
{
  neap_rule_free(&selector->rule);
}

/* Initializes a selector from the rule in the layer's `when` parameter. Returns 0, or returns a
 * negative code and sets err. */
int neap_selector_open(struct neap_layer *layer, struct neap_selector *selector, const char *when,
  struct neap_error *err)
{
  char reason[REASON_MAX] = "";
  int code = neap_selector_parse(layer, selector, when, reason, sizeof reason);
  return code < 0 ? neap_error(err, code, "when: %s", reason) : 0;
}

/* Replaces the selector's match rule with the rule text `when`. The text must already have been
 * accepted by neap_selector_validate. */
void neap_selector_set(struct neap_layer *layer, struct neap_selector *selector, const char *when)
{
  char reason[REASON_MAX];
  neap_selector_free(selector);
  int code = neap_selector_parse(layer, selector, when, reason, sizeof reason);
  NEAP_ASSERT(code >= 0); /* neap_selector_validate has accepted the rule. */
}

/* Validates a new parameter value for a fault injection layer. The `when` parameter must be a valid
 * match rule; other parameters are not checked. Returns 0, or a negative code with an explanation
 * in `reason`. */
int neap_selector_validate(const struct neap_layer *layer, const struct neap_attr *attr,
  const struct neap_value *value, char *reason, size_t size)
{
  struct neap_selector candidate;
  struct neap_rule_term terms[NEAP_RULE_TERMS_MAX];
  if (strcmp(attr->name, "when") != 0) return 0;
  char *copy = neap_strdup(value->text);
  int code = neap_rule_parse(copy, terms, reason, size);
  if (code > 0) code = extract_direction(&candidate, terms, code, reason, size);
  if (code >= 0) {
    code =
      neap_rule_init(&candidate.rule, &layer->stack->registry, terms, (uint32_t)code, reason, size);
    if (code >= 0) neap_selector_free(&candidate);
  }
  free(copy);
  return code;
}
