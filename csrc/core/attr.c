/* Lookup, parsing, range checking and formatting of attribute values. */

#include "core/attr.h"

#include "base/alloc.h"
#include "base/assert.h"
#include "base/text.h"
#include "core/layer.h"

#include <math.h>
#include <stdio.h>
#include <string.h>
#include <strings.h>

/* Returns the next token of a space-separated list and advances *list, or returns NULL at the end.
 * The token is not NUL-terminated; its length is stored in *len. */
static const char *next_token(const char **list, size_t *len)
{
  if (!*list) return NULL;
  const char *word = *list + strspn(*list, " ");
  *len = strcspn(word, " ");
  *list = word + *len;
  return *len ? word : NULL;
}

/* ---- Lookup ---- */

const struct neap_attr *neap_attr_find(const struct neap_class *class, const char *name)
{
  for (const struct neap_attr *a = class->attrs; a && a->kind != NEAP_END; a++)
    if (!strcmp(a->name, name)) return a;
  return NULL;
}

/* JGroups properties and common guesses that have another name in Neap. Only for suggestions. */
static const struct {
  const char *property, *name;
} other_names[] = {
  {"desired_avg_gossip", "interval"},
  {"ack_on_delivery", "ack_on"},
  {"mcast_addr", "group"},
  {"mcast_port", "group"},
  {"port", "bind_port"},
};

/* Suggests a parameter for an unknown name: the equivalent of a JGroups property, or else one with
 * a similar spelling. Returns NULL if there is no good candidate. */
static const char *nearest_parameter(const struct neap_class *class, const char *name)
{
  for (size_t i = 0; i < sizeof other_names / sizeof *other_names; i++)
    if (!strcmp(other_names[i].property, name) && neap_attr_find(class, other_names[i].name))
      return other_names[i].name;
  struct neap_suggestion nearest = neap_suggestion_for(name);
  for (const struct neap_attr *a = class->attrs; a && a->kind != NEAP_END; a++)
    if (a->kind == NEAP_PARAM && a->visibility != NEAP_HIDDEN)
      neap_suggestion_consider(&nearest, a->name);
  return nearest.word;
}

/* Returns a parameter that has `word` among its choices, or NULL. */
static const struct neap_attr *find_by_choice(const struct neap_class *class, const char *word)
{
  for (const struct neap_attr *a = class->attrs; a && a->kind != NEAP_END; a++) {
    const char *list = a->kind == NEAP_PARAM ? a->choices : NULL, *choice;
    size_t len;
    while ((choice = next_token(&list, &len)))
      if (len == strlen(word) && !strncmp(choice, word, len)) return a;
  }
  return NULL;
}

bool neap_class_has_secret(const struct neap_class *class)
{
  for (const struct neap_attr *a = class->attrs; a && a->kind != NEAP_END; a++)
    if (a->secret) return true;
  return false;
}

/* Returns true if `name` is a parameter that can be set to `text`. */
static bool accepts(const struct neap_class *class, const char *name, const char *text)
{
  struct neap_value value;
  char unused[NEAP_NAME_MAX];
  return neap_attr_parse(neap_attr_find(class, name), text, &value, unused, sizeof unused) == 0;
}

/* Appends the names of the first few parameters, and where to find the others. */
static void append_parameters(struct neap_text *text, const struct neap_class *class)
{
  enum { MAX_LISTED = 8 }; /* About one line. */
  unsigned count = 0;
  for (const struct neap_attr *a = class->attrs; a && a->kind != NEAP_END; a++) {
    if (a->kind != NEAP_PARAM || a->visibility == NEAP_HIDDEN) continue;
    if (count < MAX_LISTED) neap_text_add(text, "%s %s", count ? "," : "; it has", a->name);
    count++;
  }
  if (!count) neap_text_add(text, "; it needs none");
  if (count > MAX_LISTED) neap_text_add(text, " and more (see `neap help %s`)", class->name);
}

void neap_attr_unknown(const struct neap_class *class, const char *layer, const char *name,
  const char *value, char *reason, size_t size)
{
  struct neap_text text = neap_text_of(reason, size);
  if (neap_attr_find(class, name)) {
    neap_text_add(&text, "%s.%s is a read-only metric and cannot be set", layer, name);
    return;
  }
  const char *nearest = nearest_parameter(class, name);
  const struct neap_attr *by_name = find_by_choice(class, name);
  if (neap_class_has_secret(class)) value = NULL; /* `name` may be a misspelled secret. */
  const struct neap_attr *by_value = value ? find_by_choice(class, value) : NULL;
  neap_text_add(&text, "%s has no parameter '", layer);
  neap_text_add_printable(&text, (const uint8_t *)name, strlen(name));
  neap_text_add(&text, "'");
  if (by_name)
    neap_text_add(&text, " (did you mean %s = \"%s\"?)", by_name->name, name);
  else if (by_value && !(nearest && accepts(class, nearest, value)))
    neap_text_add(&text, " (did you mean %s = \"%s\"?)", by_value->name, value);
  else if (nearest)
    neap_text_add(&text, " (did you mean '%s'?)", nearest);
  else
    append_parameters(&text, class);
}

struct neap_value neap_attr_default(const struct neap_attr *attr)
{
  struct neap_value value = {.type = attr->type, .number = attr->value, .text = attr->text};
  /* Attribute tables store real numbers in millionths. */
  if (attr->type == NEAP_REAL) value.real = (double)attr->value / 1e6;
  return value;
}

/* ---- Parsing and formatting ---- */

/* Searches attr->words for the name `word`, or for the value *number if `word` is NULL. Returns the
 * matching "name=value" entry and stores its value in *number, or returns NULL. */
static const char *find_named_value(
  const struct neap_attr *attr, const char *word, size_t len, uint64_t *number)
{
  const char *list = attr->words, *entry;
  size_t entry_len;
  while ((entry = next_token(&list, &entry_len))) {
    size_t name = strcspn(entry, "=");
    NEAP_ASSERT(name < entry_len);
    uint64_t value = strtoull(entry + name + 1, NULL, 10);
    if (word ? len == name && !strncasecmp(entry, word, name) : value == *number) {
      *number = value;
      return entry;
    }
  }
  return NULL;
}

static void append_named_values(struct neap_text *text, const struct neap_attr *attr)
{
  const char *list = attr->words, *entry;
  size_t len;
  while ((entry = next_token(&list, &len)))
    neap_text_add(text, " (or \"%.*s\")", (int)strcspn(entry, "="), entry);
}

static int check_range(const struct neap_attr *attr, uint64_t number, char *reason, size_t size)
{
  uint64_t max = attr->max ? attr->max : UINT64_MAX;
  if ((number >= attr->min && number <= max) || find_named_value(attr, NULL, 0, &number)) return 0;
  if (attr->or_zero && !number) return 0;
  char actual[48], low[48], high[48];
  struct neap_text text = neap_text_of(reason, size);
  neap_quantity_text(number, attr->unit, actual, sizeof actual);
  neap_quantity_text(attr->min, attr->unit, low, sizeof low);
  if (attr->max)
    neap_text_add(&text, "%s is outside %s .. %s", actual, low,
      neap_quantity_text(attr->max, attr->unit, high, sizeof high));
  else
    neap_text_add(&text, "%s is below the minimum of %s", actual, low);
  if (attr->or_zero) neap_text_add(&text, " (0 is also allowed)");
  return NEAP_CONFIG;
}

static int check_real_range(const struct neap_attr *attr, double real, char *reason, size_t size)
{
  double min = (double)attr->min / 1e6, max = attr->max ? (double)attr->max / 1e6 : INFINITY;
  if (isfinite(real) && real >= min && real <= max) return 0;
  char text[NEAP_NUMBER_TEXT];
  neap_text_number(real, text, sizeof text);
  struct neap_text out = neap_text_of(reason, size);
  neap_text_add(&out, "%s is outside %.14g .. %.14g", text, min, max);
  return NEAP_CONFIG;
}

static int parse_number(
  const struct neap_attr *attr, const char *text, uint64_t *number, char *reason, size_t size)
{
  if (find_named_value(attr, text, strlen(text), number)) return 0;
  int code = neap_quantity_parse(text, attr->unit, number, reason, size);
  if (!code) return check_range(attr, *number, reason, size);
  struct neap_text more = {.at = reason, .size = size, .len = strlen(reason)};
  append_named_values(&more, attr);
  return code;
}

static int parse_choice(
  const struct neap_attr *attr, const char *text, uint64_t *number, char *reason, size_t size)
{
  struct neap_suggestion nearest = neap_suggestion_for(text);
  char candidate[NEAP_WORD_MAX + 1], best[NEAP_WORD_MAX + 1];
  const char *list = attr->choices, *word;
  size_t len, count = 0;
  while ((word = next_token(&list, &len))) {
    if (strlen(text) == len && !strncasecmp(text, word, len)) {
      *number = count;
      return 0;
    }
    count++;
    snprintf(candidate, sizeof candidate, "%.*s", (int)len, word);
    /* Suggest neither of two equally close choices, such as "ack" and "nak" for "nack". */
    if (neap_text_distance(text, candidate) == nearest.distance) nearest.word = NULL;
    neap_suggestion_consider(&nearest, candidate);
    /* `nearest` only points to its best match. Copy that, because the next iteration overwrites
     * `candidate`. */
    if (nearest.word == candidate) nearest.word = strcpy(best, candidate);
  }
  struct neap_text message = neap_text_of(reason, size);
  neap_text_add(&message, "\"%.40s\" is not one of: %s", text, attr->choices);
  neap_suggestion_append(&message, &nearest);
  return NEAP_CONFIG;
}

static int parse_bool(const char *text, uint64_t *number, char *reason, size_t size)
{
  bool on = !strcasecmp(text, "true") || !strcasecmp(text, "on");
  bool off = !strcasecmp(text, "false") || !strcasecmp(text, "off");
  *number = on;
  if (on || off) return 0;
  snprintf(
    reason, size, "cannot read \"%.40s\" as a boolean: expected true, false, on or off", text);
  return NEAP_CONFIG;
}

static int parse_real(
  const struct neap_attr *attr, const char *text, double *real, char *reason, size_t size)
{
  char *end;
  *real = neap_text_read_number(text, &end);
  if (end != text && !end[strspn(end, " ")]) return check_real_range(attr, *real, reason, size);
  snprintf(reason, size, "cannot read \"%.40s\" as a number such as 0.5", text);
  return NEAP_CONFIG;
}

static int check_text(const struct neap_attr *attr, const char *text, char *reason, size_t size)
{
  const char *expected = attr->validate_text ? attr->validate_text(text) : NULL;
  if (expected && attr->hides_invalid)
    snprintf(reason, size, "expected %s", expected);
  else if (strstr(text, "${"))
    snprintf(
      reason, size, "${} is not expanded in \"%.40s\"; use env(\"NAME\", default) instead", text);
  else if (expected)
    snprintf(reason, size, "cannot read \"%.40s\" as %s", text, expected);
  else
    return 0;
  return NEAP_CONFIG;
}

static int parse_value(const struct neap_attr *attr, const char *text, struct neap_value *value,
  char *reason, size_t size)
{
  *value = (struct neap_value){.type = attr->type};
  switch ((enum neap_attr_type)attr->type) {
  case NEAP_NUMBER:
    return parse_number(attr, text, &value->number, reason, size);
  case NEAP_BOOL:
    return parse_bool(text, &value->number, reason, size);
  case NEAP_CHOICE:
    return parse_choice(attr, text, &value->number, reason, size);
  case NEAP_TEXT:
    value->text = text;
    return check_text(attr, text, reason, size);
  case NEAP_REAL:
    return parse_real(attr, text, &value->real, reason, size);
  }
  NEAP_ASSERT(false && "unknown attribute type");
  return NEAP_CONFIG;
}

static int convert_number(
  const struct neap_attr *attr, double number, struct neap_value *value, char *reason, size_t size)
{
  *value = (struct neap_value){.type = attr->type};
  if (attr->type == NEAP_REAL) {
    value->real = number;
    return check_real_range(attr, number, reason, size);
  }
  char text[32];
  neap_text_number(number, text, sizeof text);
  if (attr->type == NEAP_TEXT) {
    snprintf(reason, size, "expected a string, got the number %s", text);
    return NEAP_CONFIG;
  }
  if (attr->type == NEAP_BOOL && number == 0) return 0;
  if (attr->type != NEAP_NUMBER) return neap_attr_parse(attr, text, value, reason, size);
  bool unitless = number == 0 || (strcmp(attr->unit, "ns") && strcmp(attr->unit, "bytes"));
  if (!unitless || !(number >= 0) || number >= 0x1p64 || number != floor(number))
    /* Parse the number as text, only to get the parser's error message. */
    return neap_attr_parse(attr, text, value, reason, size);
  value->number = (uint64_t)number;
  return check_range(attr, value->number, reason, size);
}

const char *neap_attr_mask(void)
{
  return "<secret>";
}

/* Makes `reason`, which quotes an invalid value, fit to be shown. Returns `code`. */
static int sanitize_reason(const struct neap_attr *attr, int code, char *reason, size_t size)
{
  if (code < 0 && attr->secret) snprintf(reason, size, "the secret value is invalid");
  if (code < 0) neap_text_make_printable(reason, size, "");
  return code;
}

int neap_attr_parse(const struct neap_attr *attr, const char *text, struct neap_value *value,
  char *reason, size_t size)
{
  if (attr->secret && !strcmp(text, neap_attr_mask())) {
    snprintf(reason, size, "%s only hides a secret; give the real value", text);
    return NEAP_CONFIG;
  }
  return sanitize_reason(attr, parse_value(attr, text, value, reason, size), reason, size);
}

int neap_attr_number(
  const struct neap_attr *attr, double number, struct neap_value *value, char *reason, size_t size)
{
  return sanitize_reason(attr, convert_number(attr, number, value, reason, size), reason, size);
}

const char *neap_attr_text(
  const struct neap_attr *attr, const struct neap_value *value, char *text, size_t size)
{
  uint64_t number = value->number;
  const char *list = attr->choices, *word = NULL;
  size_t len = 0;
  switch ((enum neap_attr_type)attr->type) {
  case NEAP_NUMBER:
    word = find_named_value(attr, NULL, 0, &number);
    if (!word) return neap_quantity_text(number, attr->unit, text, size);
    len = strcspn(word, "=");
    break;
  case NEAP_CHOICE:
    for (uint64_t i = 0; i <= number && (word = next_token(&list, &len)); i++) continue;
    NEAP_ASSERT(word);
    break;
  case NEAP_BOOL:
    word = number ? "true" : "false";
    len = strlen(word);
    break;
  case NEAP_TEXT:
    word = value->text ? value->text : "";
    len = strlen(word);
    break;
  case NEAP_REAL:
    return neap_text_number(value->real, text, size);
  }
  snprintf(text, size, "%.*s", (int)len, word);
  return text;
}

/* ---- Access to the values in a layer ---- */

struct neap_value neap_attr_get(const struct neap_layer *layer, const struct neap_attr *attr)
{
  const char *at = (const char *)layer + attr->at;
  struct neap_value value = {.type = attr->type};
  switch ((enum neap_attr_type)attr->type) {
  case NEAP_NUMBER:
  case NEAP_CHOICE:
    memcpy(&value.number, at, sizeof value.number);
    break;
  case NEAP_BOOL:
    value.number = *(const bool *)at;
    break;
  case NEAP_TEXT:
    memcpy(&value.text, at, sizeof value.text);
    break;
  case NEAP_REAL:
    memcpy(&value.real, at, sizeof value.real);
    break;
  }
  return value;
}

void neap_attr_put(
  struct neap_layer *layer, const struct neap_attr *attr, const struct neap_value *value)
{
  char *at = (char *)layer + attr->at, *text;
  NEAP_ASSERT(value->type == attr->type);
  switch ((enum neap_attr_type)attr->type) {
  case NEAP_NUMBER:
  case NEAP_CHOICE:
    memcpy(at, &value->number, sizeof value->number);
    break;
  case NEAP_BOOL:
    *(bool *)at = value->number != 0;
    break;
  case NEAP_TEXT: {
    /* Copy before freeing: the new value may point to the old string. */
    char *copy = neap_strdup(value->text ? value->text : "");
    memcpy(&text, at, sizeof text);
    free(text);
    memcpy(at, &copy, sizeof copy);
    break;
  }
  case NEAP_REAL:
    memcpy(at, &value->real, sizeof value->real);
    break;
  }
}

const char *neap_live_text(unsigned live)
{
  static const char *const text[] = {
    [NEAP_NEVER] = "no", [NEAP_NOW] = "now", [NEAP_TICK] = "tick", [NEAP_TIMER] = "timer"};
  NEAP_ASSERT(live < sizeof text / sizeof *text);
  return text[live];
}
