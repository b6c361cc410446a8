/* Checks constraints between parameters; see constraint.h. */

#include "config/constraint.h"

#include "base/text.h"
#include "core/layer.h"

#include <ctype.h>
#include <stdio.h>
#include <string.h>

enum { VALUE_TEXT = 64, PROBLEM_TEXT = 640 };

/* One side of a constraint. */
struct operand {
  const struct neap_layer_config *layer; /* NULL if the stack does not have the layer. */
  const char *name;
  bool is_unknown; /* The layer has no integer parameter of this name. */
  uint64_t value;  /* 0 if there is no value to compare. */
  char text[VALUE_TEXT];
};

/* Looks up `path`, which is "name" for a parameter of `owner` or "class.name" for one of the
 * topmost layer of that class. */
static struct operand read_operand(const struct neap_layer_config *layers, unsigned count,
  const struct neap_layer_config *owner, const char *path)
{
  const char *dot = strchr(path, '.');
  struct operand operand = {.layer = dot ? NULL : owner, .name = dot ? dot + 1 : path};
  for (unsigned i = 0; dot && !operand.layer && i < count; i++) {
    const char *class = layers[i].class->name;
    size_t len = (size_t)(dot - path);
    if (!strncmp(class, path, len) && !class[len]) operand.layer = &layers[i];
  }
  if (!operand.layer) return operand;

  const struct neap_attr *attr = neap_attr_find(operand.layer->class, operand.name);
  operand.is_unknown = !attr || attr->kind != NEAP_PARAM || attr->type != NEAP_NUMBER;
  if (operand.is_unknown) return operand;

  const char *text = operand.layer->value(operand.layer->context, operand.name);
  snprintf(operand.text, sizeof operand.text, "%s", attr->secret ? neap_attr_mask() : text);
  struct neap_value value;
  char unused[VALUE_TEXT];
  bool is_keyword = !isdigit((unsigned char)text[0]);
  if (!is_keyword && neap_attr_parse(attr, text, &value, unused, sizeof unused) == 0)
    operand.value = value.number;
  return operand;
}

/* Returns the line of `spec` that sets an operand, or 0 if the operand has its default value. */
static uint32_t line_of(const struct neap_stack_spec *spec, const struct neap_layer_config *layers,
  const struct operand *operand)
{
  if (!spec || !operand->layer) return 0;
  const struct neap_layer_spec *layer = &spec->layers[operand->layer - layers];
  for (uint32_t s = layer->setting_count; s-- > 0;)
    if (!strcmp(layer->settings[s].attr, operand->name)) return layer->settings[s].line;
  return 0;
}

unsigned neap_constraints_check(const struct neap_layer_config *layers, unsigned count,
  const struct neap_stack_spec *spec, neap_problem_fn *problem, void *context)
{
  unsigned problems = 0;
  for (const struct neap_layer_config *layer = layers; layer < layers + count; layer++) {
    for (const struct neap_constraint *c = layer->class->constraints; c && c->lower; c++) {
      struct operand lower = read_operand(layers, count, layer, c->lower);
      struct operand upper = read_operand(layers, count, layer, c->upper);
      char buffer[PROBLEM_TEXT];
      struct neap_text text = neap_text_of(buffer, sizeof buffer);
      uint32_t first = line_of(spec, layers, &lower), second = line_of(spec, layers, &upper);
      if (first && second && first != second)
        neap_text_add(&text, "%s:%u and %s:%u: ", spec->file, first, spec->file, second);
      else if (first || second)
        neap_text_add(&text, "%s:%u: ", spec->file, first ? first : second);
      else if (*layer->where)
        neap_text_add(&text, "%s: ", layer->where);
      if (lower.is_unknown || upper.is_unknown)
        neap_text_add(&text, "%s declares a constraint on '%s', which is not an integer parameter",
          layer->name, lower.is_unknown ? c->lower : c->upper);
      else if (upper.value && lower.value > upper.value)
        neap_text_add(&text, "%s.%s (%s) must not exceed %s.%s (%s); otherwise %s",
          lower.layer->name, lower.name, lower.text, upper.layer->name, upper.name, upper.text,
          c->reason);
      else
        continue;
      problem(context, buffer);
      problems++;
    }
  }
  return problems;
}
