/* Rules that select messages by sender, destination, payload and header fields.
 *
 * A rule is a list of name=value terms, all of which must match:
 *
 *     layer=nakack type=msg seqno=5 from=ann body="x y" times=1
 *
 *     from, to      name of the sender and of the destination
 *     layer         the message has a header of this layer
 *     body          the exact payload; see debug/fragments.h if it is fragmented
 *     times         maximum number of hits
 *     probability   probability that a matching message is a hit
 *     by            the delay, for rules that delay or duplicate messages
 *
 * Any other name is a header field. All field terms must match within one header, which must belong
 * to `layer` if that is given. `type` accepts a type name such as xmit_req, an address field
 * accepts a member name, and a numeric field accepts an inclusive range such as seqno=5..9. A list
 * matches if one of its items (of a record: its first field) does, and a map if one of its keys
 * does.
 *
 * The simulator (sim/faults.c), the fault injection layers (layers/fault) and trace filters use
 * rules. Each rule has its own random generator, so adding one does not shift the random numbers
 * that the others draw. */

#ifndef NEAP_DEBUG_MATCH_H
#define NEAP_DEBUG_MATCH_H

#include "base/random.h"
#include "core/registry.h"

enum { NEAP_RULE_TERMS_MAX = 32, NEAP_RULE_TEXT = 512 };

struct neap_rule_term {
  const char *name;
  const char *text; /* The value, or NULL if the value is `number`. */
  size_t len;       /* Length of `text`, which may contain NUL bytes. */
  double number;
  /* The remaining fields are set by neap_rule_init(). */
  double last; /* If `range` is set, the term matches from `number` to `last`. */
  bool range, is_seqno;
};

struct neap_rule {
  /* Generator that decides, with `probability`, whether the rule fires for a matching message. The
   * caller seeds it after neap_rule_init(). */
  struct neap_random random;
  uint64_t times, hits; /* How often the rule may fire, and how often it has fired. */
  /* Time in ns by which a fault rule delays a matching message or its duplicate. */
  uint64_t by;
  double probability;
  /* The sender, destination, header (by layer name) and payload that a message must have to match.
   * NULL matches anything. The rule owns the strings. */
  char *from, *to, *layer, *body;
  size_t body_len;
  struct neap_fragments *fragments; /* Owned; set with `body`. Matching updates it. */
  /* Conditions on header fields, such as seqno=5. The rule owns the array and its strings. */
  struct neap_rule_term *fields;
  uint32_t field_count;
  bool seqno; /* True if the rule has a condition on the header field "seqno". */
  /* Inclusive range of a condition such as seqno=5..9. Trace filters test this range first, to
   * reject most messages without evaluating the whole rule. */
  int64_t seqno_first, seqno_last;
};

/* Provides the header layout and the member names needed to evaluate a rule. */
struct neap_rule_context {
  const struct neap_registry *registry;
  /* Resolves a member name to its address. Returns false if the name is unknown. */
  bool (*address)(const void *context, const char *name, struct neap_addr *addr);
  const void *context;
  const struct neap_addr *sender; /* Of a decoded message, which has no `from`. */
};

/* Returns the context in which a name means the member of `stack` or a member of its view. */
struct neap_rule_context neap_rule_context_of(const struct neap_stack *stack);

/* Builds a rule from copies of `terms`, validating their names and types against the headers in
 * `registry`. Returns 0, or a negative code with a message in `error` and nothing to free. */
int neap_rule_init(struct neap_rule *rule, const struct neap_registry *registry,
  const struct neap_rule_term *terms, uint32_t count, char *error, size_t size);

/* Splits the text form of a rule into terms. Modifies `text`, into which the terms then point.
 * A string must be in double quotes if it contains spaces or looks like a number; the escapes \",
 * \\ and \xHH are recognized there. Returns the number of terms, or a negative code with a message
 * in `error`. */
int neap_rule_parse(
  char *text, struct neap_rule_term terms[NEAP_RULE_TERMS_MAX], char *error, size_t size);

/* Frees the memory that a rule owns and zeroes the struct. */
void neap_rule_free(struct neap_rule *rule);

/* Returns true if the headers and payload of `m` match the rule. Does not test the sender and
 * destination; the caller must check rule->from and rule->to. `m` is NULL for an undecodable
 * packet, and then matches only if the rule has no condition on headers or payload. */
bool neap_rule_matches(
  const struct neap_rule *rule, const struct neap_rule_context *ctx, const struct neap_msg *m);

/* Decides whether a rule fires for a message that matches it, given the rule's `probability` and
 * its limit of `times` hits. If so, counts the hit and returns true. */
bool neap_rule_hit(struct neap_rule *rule);

#endif
