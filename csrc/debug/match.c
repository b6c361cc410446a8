/* Matching, validation and parsing of message rules. match.h describes the syntax. */

#include "debug/match.h"

#include "base/alloc.h"
#include "base/text.h"
#include "core/stack.h"
#include "debug/fragments.h"
#include "schema/items.h"
#include "schema/protocols.h"
#include "schema/value.h"

#include <ctype.h>
#include <stdio.h>
#include <string.h>

/* ---- Matching ---- */

static bool is_address(unsigned type)
{
  return type == NEAP_FIELD_addr || type == NEAP_FIELD_ip || type == NEAP_FIELD_ip_opt;
}

static bool is_text(unsigned type)
{
  return type == NEAP_FIELD_str || type == NEAP_FIELD_utf || type == NEAP_FIELD_ascii ||
         type == NEAP_FIELD_bytes;
}

/* Returns true if `addr` is the address given in a rule's name=value term. The value may be a
 * member name, or a logical or physical address in text form. */
static bool address_matches(const struct neap_rule_context *ctx, const struct neap_addr *addr,
  const struct neap_rule_term *term)
{
  struct neap_addr wanted;
  return (ctx->address(ctx->context, term->text, &wanted) ||
           neap_addr_parse(term->text, &wanted)) &&
         neap_addr_equal(&wanted, addr);
}

static bool text_matches(struct neap_slice text, const struct neap_rule_term *term)
{
  return term->text && text.len == term->len &&
         (!text.len || !memcmp(text.at, term->text, text.len));
}

/* Matches the next value of a `value` field. A table matches if a value or string key does. */
static bool lua_value_matches(struct neap_reader *r, const struct neap_rule_term *term)
{
  struct neap_value_token token = neap_value_next(r);
  for (uint32_t i = 0; i < token.count; i++) {
    struct neap_value_token key = neap_value_next(r);
    if ((key.tag == 's' && text_matches(key.text, term)) || lua_value_matches(r, term)) return true;
  }
  if (token.tag == 's') return text_matches(token.text, term);
  double number = neap_value_number(token);
  if (term->range) return number >= term->number && number <= term->last;
  return !term->text && number == term->number;
}

static bool value_matches(const struct neap_rule_context *ctx, const struct neap_header *header,
  const struct neap_field *field, const void *hdr, const struct neap_rule_term *term)
{
  const void *at = (const char *)hdr + field->at;
  if (neap_field_is_number(field->type)) {
    int64_t number = neap_field_number(field, hdr);
    if (term->range) return number >= (int64_t)term->number && number <= (int64_t)term->last;
    if (!term->text) return number == (int64_t)term->number;
    const struct neap_field *names = neap_header_enum(header, term->name);
    int64_t named;
    if (!neap_field_parse_name(names, term->text, &named)) return false;
    return names->is_bits ? (number & named) != 0 : number == named;
  }
  const struct neap_slice *slice = at;
  if (field->type == NEAP_FIELD_value) {
    struct neap_reader r = neap_reader_of(slice->at, slice->len);
    return lua_value_matches(&r, term);
  }
  if (!term->text) return false;
  if (is_address(field->type)) return address_matches(ctx, at, term);
  return is_text(field->type) && text_matches(*slice, term);
}

/* A list or map matches if the first value of one of its items does. */
static bool field_matches(const struct neap_rule_context *ctx, const struct neap_header *header,
  const struct neap_field *field, const void *hdr, const struct neap_rule_term *term)
{
  struct neap_item_type item;
  if (!neap_field_present(field, hdr)) return false;
  if (!neap_item_type_of(field, &item)) return value_matches(ctx, header, field, hdr, term);
  const struct neap_slice *items = (const void *)((const char *)hdr + field->at);
  struct neap_reader r = neap_reader_of(items->at, items->len);
  const struct neap_field first = {.type = item.types[0]};
  for (unsigned count = neap_read_u16(&r); count && !r.fault; count--) {
    union neap_field_value value;
    neap_field_read(&r, first.type, &value);
    if (value_matches(ctx, header, &first, &value, term)) return true;
    for (unsigned n = 1; n < item.count; n++) neap_field_read(&r, item.types[n], &value);
  }
  return false;
}

/* Returns the header field that a filter term such as seqno=5 names, or NULL if there is none. The
 * field "seqno" is used most often, so its index is cached to avoid a search by name. */
static const struct neap_field *field_of(
  const struct neap_slot *slot, const struct neap_header *header, const struct neap_rule_term *term)
{
  if (term->is_seqno && slot->seqno) return &slot->fields[slot->seqno - 1u];
  return neap_header_field(header, term->name);
}

/* Returns true if the term selects one of a user-defined layer's headers, as in type=ping. */
static bool names_header(const struct neap_rule_term *term, const struct neap_header *header)
{
  return header->label && term->text && !strcmp(term->name, "type") &&
         !strcmp(term->text, header->label);
}

static bool header_matches(const struct neap_rule_context *ctx, const struct neap_rule *rule,
  const struct neap_slot *slot, const struct neap_msg *m)
{
  const struct neap_header *header = neap_slot_header(slot, m);
  const void *hdr = neap_slot_at(slot, m);
  if (rule->layer && strcmp(rule->layer, header->name) != 0) return false;
  for (uint32_t r = 0; r < rule->field_count; r++) {
    if (names_header(&rule->fields[r], header)) continue;
    const struct neap_field *field = field_of(slot, header, &rule->fields[r]);
    if (!field || !field_matches(ctx, header, field, hdr, &rule->fields[r])) return false;
  }
  return true;
}

static bool body_matches(
  const struct neap_rule *rule, const struct neap_rule_context *ctx, const struct neap_msg *m)
{
  if (m->len == rule->body_len) return !m->len || !memcmp(m->body, rule->body, m->len);
  struct neap_slice body = {(const uint8_t *)rule->body, (uint32_t)rule->body_len};
  const struct neap_addr *sender = m->from ? &m->from->addr : ctx->sender;
  return sender && neap_fragments_match(rule->fragments, body, ctx->registry, sender, m);
}

bool neap_rule_matches(
  const struct neap_rule *rule, const struct neap_rule_context *ctx, const struct neap_msg *m)
{
  if (rule->body && !(m && body_matches(rule, ctx, m))) return false;
  if (!rule->layer && !rule->field_count) return true;
  uint64_t mask = m ? m->present : 0;
  if (rule->seqno) mask &= ctx->registry->seqno_mask;
  for (; mask; mask &= mask - 1)
    if (header_matches(ctx, rule, &ctx->registry->slots[__builtin_ctzll(mask)], m)) return true;
  return false;
}

bool neap_rule_hit(struct neap_rule *rule)
{
  if (rule->hits >= rule->times) return false;
  if (rule->probability < 1 && !neap_random_bool(&rule->random, rule->probability)) return false;
  rule->hits++;
  return true;
}

/* ---- Construction and validation ---- */

/* Returns true if the value of a name=value term has a type that suits the header field. */
static bool comparable(const struct neap_field *field, const struct neap_rule_term *term)
{
  struct neap_item_type item;
  unsigned type = neap_item_type_of(field, &item) ? item.types[0] : field->type;
  if (neap_field_is_number(type)) return !term->text || term->range || !strcmp(term->name, "type");
  return type == NEAP_FIELD_value || (term->text && (is_address(type) || is_text(type)));
}

/* Returns true if the term gives a field of `header` one of its named values, as in mode=ack. */
static bool names_value(const struct neap_rule_term *term, const struct neap_header *header)
{
  int64_t value;
  return term->text &&
         neap_field_parse_name(neap_header_enum(header, term->name), term->text, &value);
}

/* Returns true if a header of `layer` (NULL: any layer) has a field whose name and type suit the
 * name=value term. */
static bool field_known(
  const struct neap_registry *registry, const char *layer, const struct neap_rule_term *term)
{
  for (uint32_t s = 0; s < registry->count; s++) {
    const struct neap_slot *slot = &registry->slots[s];
    for (unsigned f = 0; f < slot->count; f++) {
      if (layer && strcmp(layer, slot->forms[f].name) != 0) continue;
      const struct neap_field *field = neap_header_field(&slot->forms[f], term->name);
      if (field && comparable(field, term)) return true;
      if (names_value(term, &slot->forms[f])) return true;
      if (slot->forms[f].label && term->text && !strcmp(term->name, "type")) return true;
    }
  }
  return false;
}

static int report_unknown_field(const struct neap_registry *registry, const char *layer,
  const struct neap_rule_term *term, char *error, size_t size)
{
  static const char *const reserved[] = {
    "from", "to", "layer", "body", "times", "probability", "by", NULL};
  struct neap_text text = neap_text_of(error, size);
  struct neap_suggestion suggestion = neap_suggestion_for(term->name);
  for (unsigned r = 0; reserved[r]; r++) neap_suggestion_consider(&suggestion, reserved[r]);
  for (uint32_t s = 0; s < registry->count; s++) {
    for (unsigned v = 0; v < registry->slots[s].count; v++) {
      const struct neap_header *header = &registry->slots[s].forms[v];
      unsigned count;
      const struct neap_field *fields = neap_header_fields(header, &count);
      if (layer && strcmp(layer, header->name) != 0) continue;
      for (unsigned f = 0; f < count; f++) neap_suggestion_consider(&suggestion, fields[f].name);
      const struct neap_field *names = neap_header_enum(header, term->name);
      if (!names || !term->text) continue;
      neap_text_add(&text, "%s: unknown value '%s'; %s has", term->name, term->text, header->name);
      for (unsigned i = 0; names->values[i].name; i++)
        neap_text_add(&text, "%s %s", i ? "," : "", names->values[i].name);
      return NEAP_CONFIG;
    }
  }
  if (suggestion.word && !strcmp(suggestion.word, term->name)) {
    neap_text_add(&text, "%s: this header field cannot be compared with a %s", term->name,
      term->text ? "string" : "number");
    return NEAP_CONFIG;
  }
  neap_text_add(
    &text, "no header%s%s has a field '%s'", layer ? " of " : "", layer ? layer : "", term->name);
  neap_suggestion_append(&text, &suggestion);
  return NEAP_CONFIG;
}

static int validate_layer(
  const struct neap_registry *registry, const char *layer, char *error, size_t size)
{
  struct neap_suggestion suggestion = neap_suggestion_for(layer);
  for (uint32_t s = 0; s < registry->count; s++) {
    for (unsigned f = 0; f < registry->slots[s].count; f++) {
      const char *name = registry->slots[s].forms[f].name;
      if (!strcmp(name, layer)) return 0;
      neap_suggestion_consider(&suggestion, name);
    }
  }
  struct neap_text text = neap_text_of(error, size);
  neap_text_add(&text, "no layer called '%s' has a header", layer);
  neap_suggestion_append(&text, &suggestion);
  return NEAP_CONFIG;
}

static int validate_type(const struct neap_registry *registry, const char *layer,
  const struct neap_rule_term *term, char *error, size_t size)
{
  struct neap_suggestion suggestion = neap_suggestion_for(term->text);
  for (uint32_t s = 0; s < registry->count; s++) {
    const struct neap_slot *slot = &registry->slots[s];
    for (unsigned f = 0; f < slot->count; f++) {
      if (layer && strcmp(layer, slot->forms[f].name) != 0) continue;
      if (names_header(term, &slot->forms[f]) || names_value(term, &slot->forms[f])) return 0;
      if (slot->forms[f].label) neap_suggestion_consider(&suggestion, slot->forms[f].label);
      const struct neap_value_name *types = neap_header_types(&slot->forms[f]);
      for (unsigned i = 0; types[i].name; i++) neap_suggestion_consider(&suggestion, types[i].name);
    }
  }
  struct neap_text text = neap_text_of(error, size);
  neap_text_add(&text, "type: no header%s%s has a type '%s'", layer ? " of " : "",
    layer ? layer : "", term->text);
  neap_suggestion_append(&text, &suggestion);
  return NEAP_CONFIG;
}

static char *copy_value(const struct neap_rule_term *term)
{
  char *text = neap_malloc(term->len + 1);
  memcpy(text, term->text, term->len);
  text[term->len] = 0;
  return text;
}

/* Stores the value of a name=value term in `rule` if the name is reserved: from, to, layer, body,
 * times, probability or by. Returns 1 if the value was stored, 0 for any other name, or a negative
 * code with a message in `error` if the value is invalid. */
static int apply_reserved(
  struct neap_rule *rule, const struct neap_rule_term *term, char *error, size_t size)
{
  struct {
    const char *name;
    char **to;
  } texts[] = {
    {"from", &rule->from}, {"to", &rule->to}, {"layer", &rule->layer}, {"body", &rule->body}};
  for (unsigned t = 0; t < sizeof texts / sizeof *texts; t++) {
    if (strcmp(term->name, texts[t].name) != 0) continue;
    if (!term->text) {
      snprintf(error, size, "%s: expected a string, got a number", term->name);
      return NEAP_CONFIG;
    }
    free(*texts[t].to);
    *texts[t].to = copy_value(term);
    if (texts[t].to == &rule->body) rule->body_len = term->len;
    return 1;
  }
  bool times = !strcmp(term->name, "times"), probability = !strcmp(term->name, "probability");
  if (times || probability) {
    if (term->text || (times ? term->number < 1 : term->number < 0 || term->number > 1)) {
      snprintf(error, size, "%s: %s", term->name,
        times ? "expected a number of at least 1" : "expected a probability between 0 and 1");
      return NEAP_CONFIG;
    }
    if (times)
      rule->times = (uint64_t)term->number;
    else
      rule->probability = term->number;
    return 1;
  }
  if (strcmp(term->name, "by") != 0) return 0;
  char detail[120];
  int code = term->text ? neap_quantity_parse(term->text, "ns", &rule->by, detail, sizeof detail)
                        : NEAP_CONFIG;
  if (code < 0)
    snprintf(error, size, "by: %s", term->text ? detail : "expected a duration such as \"50ms\"");
  return code < 0 ? code : 1;
}

void neap_rule_free(struct neap_rule *rule)
{
  for (uint32_t f = 0; f < rule->field_count; f++) {
    free((char *)(uintptr_t)rule->fields[f].name);
    free((char *)(uintptr_t)rule->fields[f].text);
  }
  free(rule->fields);
  free(rule->from);
  free(rule->to);
  free(rule->layer);
  free(rule->body);
  neap_fragments_free(rule->fragments);
  *rule = (struct neap_rule){0};
}

/* If the term's value is a range such as "5..9", stores its bounds in the term. The text is kept,
 * because the term may refer to a string field. */
static void read_range(struct neap_rule_term *term)
{
  char *end = NULL;
  if (!term->text || !isdigit((unsigned char)*term->text)) return;
  term->number = (double)strtoull(term->text, &end, 10);
  if (strncmp(end, "..", 2) != 0 || !isdigit((unsigned char)end[2])) return;
  term->last = (double)strtoull(end + 2, &end, 10);
  term->range = !*end;
}

/* Copies the terms into the rule and rejects unknown layers, fields and type names. */
static int add_terms(struct neap_rule *rule, const struct neap_registry *registry,
  const struct neap_rule_term *terms, uint32_t count, char *error, size_t size)
{
  for (uint32_t r = 0; r < count; r++) {
    const struct neap_rule_term *term = &terms[r];
    int code = apply_reserved(rule, term, error, size);
    if (code < 0) return code;
    if (code > 0) continue;
    struct neap_rule_term *field = &rule->fields[rule->field_count++];
    *field = *term;
    field->name = neap_strdup(term->name);
    field->text = term->text ? copy_value(term) : NULL;
    read_range(field);
    field->is_seqno = !strcmp(field->name, "seqno");
    if (!field->is_seqno) continue;
    rule->seqno = true;
    rule->seqno_first = (int64_t)field->number;
    rule->seqno_last = (int64_t)(field->range ? field->last : field->number);
  }
  int code = rule->layer ? validate_layer(registry, rule->layer, error, size) : 0;
  for (uint32_t f = 0; f < rule->field_count && !code; f++) {
    const struct neap_rule_term *term = &rule->fields[f];
    if (!field_known(registry, rule->layer, term))
      code = report_unknown_field(registry, rule->layer, term, error, size);
    else if (term->text && !term->range && !strcmp(term->name, "type"))
      code = validate_type(registry, rule->layer, term, error, size);
  }
  return code;
}

int neap_rule_init(struct neap_rule *rule, const struct neap_registry *registry,
  const struct neap_rule_term *terms, uint32_t count, char *error, size_t size)
{
  *rule = (struct neap_rule){.times = UINT64_MAX, .probability = 1};
  rule->fields = neap_calloc(count + 1, sizeof *rule->fields);
  int code = add_terms(rule, registry, terms, count, error, size);
  if (rule->body) rule->fragments = neap_fragments_new();
  if (code < 0) neap_rule_free(rule);
  return code;
}

/* ---- Parsing ---- */

static bool syntax_error(char *error, size_t size, const char *name, const char *detail)
{
  snprintf(error, size, "%s: %s", name, detail);
  return false;
}

/* Unescapes the quoted string at `*at` in place and advances `*at` past it. */
static bool read_quoted(char **at, struct neap_rule_term *term, char *error, size_t size)
{
  char *from = *at + 1, *to = *at, digits[3] = "";
  term->text = to;
  for (; *from && *from != '"'; from++) {
    if (*from != '\\') {
      *to++ = *from;
      continue;
    }
    from++;
    if (*from == 'x' && isxdigit((unsigned char)from[1]) && isxdigit((unsigned char)from[2])) {
      memcpy(digits, from + 1, 2);
      *to++ = (char)strtol(digits, NULL, 16);
      from += 2;
    } else if (*from == '"' || *from == '\\') {
      *to++ = *from;
    } else {
      return syntax_error(
        error, size, term->name, "invalid escape sequence: expected \\\", \\\\ or \\xHH");
    }
  }
  if (*from != '"') return syntax_error(error, size, term->name, "unterminated quoted string");
  term->len = (size_t)(to - term->text);
  *at = from + 1;
  *to = 0; /* Safe, because the unescaped string is shorter than the quoted one. */
  if (**at && **at != ' ')
    return syntax_error(error, size, term->name, "expected a space after the closing quote");
  return true;
}

/* Reads an unquoted value: a number, true (1), false (0), or else a string. */
static void read_bare(char **at, struct neap_rule_term *term)
{
  char *end;
  term->text = *at;
  term->len = strcspn(*at, " ");
  *at += term->len;
  if (**at) *(*at)++ = 0;
  double number = neap_text_read_number(term->text, &end);
  bool is_true = !strcmp(term->text, "true"), is_false = !strcmp(term->text, "false");
  bool digits = isdigit((unsigned char)term->text[*term->text == '-']) && !*end;
  if (!digits && !is_true && !is_false) return;
  term->number = digits ? number : is_true;
  term->text = NULL;
}

int neap_rule_parse(
  char *text, struct neap_rule_term terms[NEAP_RULE_TERMS_MAX], char *error, size_t size)
{
  int count = 0;
  for (char *at = text; at += strspn(at, " "), *at;) {
    if (count == NEAP_RULE_TERMS_MAX) {
      snprintf(error, size, "a rule may have at most %d name=value terms", NEAP_RULE_TERMS_MAX);
      return NEAP_CONFIG;
    }
    struct neap_rule_term *term = &terms[count++];
    *term = (struct neap_rule_term){.name = at};
    at += strcspn(at, "= ");
    if (*at != '=' || at == term->name) {
      snprintf(error, size,
        "'%.*s': invalid rule term, expected name=value, as in layer=nakack seqno=5",
        (int)strcspn(term->name, " "), term->name);
      return NEAP_CONFIG;
    }
    *at++ = 0;
    if (*at != '"')
      read_bare(&at, term);
    else if (!read_quoted(&at, term, error, size))
      return NEAP_CONFIG;
  }
  return count;
}

static bool address_of(const void *context, const char *name, struct neap_addr *addr)
{
  const struct neap_stack *stack = context;
  const struct neap_view *view = stack->view;
  const struct neap_peer *found = neap_peer_has_name(stack->self, name) ? stack->self : NULL;
  for (uint32_t i = 0; view && i < view->count && !found; i++)
    if (neap_peer_has_name(view->members[i], name)) found = view->members[i];
  if (found) *addr = found->addr;
  return found != NULL;
}

struct neap_rule_context neap_rule_context_of(const struct neap_stack *stack)
{
  return (struct neap_rule_context){&stack->registry, address_of, stack, NULL};
}
