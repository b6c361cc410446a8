/* Attributes: the parameters and metrics of a layer.
 *
 * A layer declares its attributes in one table, from which validation, help, the reference pages,
 * metrics and run-time changes are derived. The values are fields of the layer's instance struct:
 *
 *   NEAP_NUMBER   uint64_t; durations are in nanoseconds and sizes in bytes
 *   NEAP_BOOL     bool
 *   NEAP_CHOICE   uint64_t, an index into `choices`
 *   NEAP_TEXT     char *; for a parameter, the core allocates and frees the string
 *   NEAP_REAL     double
 *
 * Stack files and run-time changes use the same syntax: "500ms", "4MB", "on", "nak". */

#ifndef NEAP_CORE_ATTR_H
#define NEAP_CORE_ATTR_H

#include "base/quantity.h"

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

struct neap_layer;
struct neap_class;

enum neap_attr_kind { NEAP_END, NEAP_PARAM, NEAP_GAUGE, NEAP_COUNTER };
enum neap_attr_type { NEAP_NUMBER, NEAP_BOOL, NEAP_CHOICE, NEAP_TEXT, NEAP_REAL };

/* When a run-time change to a parameter takes effect. */
enum neap_live {
  NEAP_NEVER, /* The parameter can be set only in the stack file. */
  /* A change takes effect the next time the layer reads the parameter. */
  NEAP_NOW,
  /* A change takes effect the next time the layer's periodic timer fires. */
  NEAP_TICK,
  /* A change takes effect immediately, because the layer reschedules its timer. */
  NEAP_TIMER,
};

/* Where help and the reference list a parameter. All parameters are set in the same way. */
enum neap_visibility {
  NEAP_ADVANCED, /* After the common parameters of its layer. */
  NEAP_COMMON,   /* First, and in the overview: many users need to set it. */
  NEAP_HIDDEN,   /* Nowhere: it exists only so that tests can reach a rare case. */
};

struct neap_attr {
  uint8_t kind; /* enum neap_attr_kind; NEAP_END terminates the table. */
  const char *name;
  uint16_t at;      /* Offset of the value in the instance struct. */
  const char *unit; /* "ns", "bytes", a label such as "messages", or "". */
  /* `value` is the default, and `min` and `max` are inclusive bounds. A `max` of 0 means no upper
   * bound. For a NEAP_REAL attribute, all three are in millionths: 500000 means 0.5. */
  uint64_t value, min, max;
  uint8_t type;        /* enum neap_attr_type */
  uint8_t live;        /* enum neap_live */
  uint8_t visibility;  /* enum neap_visibility */
  const char *choices; /* NEAP_CHOICE: space-separated names of the alternatives. */
  /* NEAP_NUMBER: space-separated names for special values, such as "auto=0". A named value may be
   * below `min` or above `max`. */
  const char *words;
  /* Default value of a NEAP_TEXT attribute. */
  const char *text;
  /* Help text: what the attribute controls, what 0 means and when a change applies. */
  const char *doc;
  /* NEAP_TEXT, optional: returns NULL if `text` is valid, otherwise a description of the expected
   * value, for example "an address such as 127.0.0.1". */
  const char *(*validate_text)(const char *text);
  /* Accept 0, meaning disabled, even though it is below `min`. Used for intervals that need a
   * minimum to avoid a busy loop. */
  bool or_zero;
  bool required; /* NEAP_TEXT: a stack must set the parameter to a text that is not empty. */
  bool is_path;  /* NEAP_TEXT: a path on this host, which stack:save leaves out. */
  /* NEAP_GAUGE in "ns": the field is a struct neap_histogram (base/histogram.h). The value is its
   * moving average, and the Prometheus text has the whole histogram. */
  bool is_histogram;
  bool is_list; /* NEAP_TEXT: items separated by commas. A stack file may give them as a table. */
  /* NEAP_PARAM: the value stays in this process. It is shown as neap_attr_mask(), is neither saved
   * nor sent, and cannot be changed for the group. */
  bool secret;
  /* NEAP_TEXT: the value is no secret, but is easily confused with one, as a key's id is with the
   * key. An error therefore does not quote what `validate_text` rejects. */
  bool hides_invalid;
  /* A metric, optional: the total in stack:effect, comparisons and reports that includes it, such
   * as "retransmissions". The guide "Writing a layer" lists the totals. */
  const char *adds_to;
};

/* The value of an attribute. `type` selects the field that is valid. */
struct neap_value {
  uint8_t type;    /* enum neap_attr_type */
  uint64_t number; /* For NEAP_NUMBER, NEAP_CHOICE and NEAP_BOOL. */
  double real;
  const char *text; /* Borrowed. */
};

/* Returns the attribute with the given name, or NULL. */
NEAP_EXPORT const struct neap_attr *neap_attr_find(
  const struct neap_class *class, const char *name);

/* Returns true if the class declares a secret parameter. */
NEAP_EXPORT bool neap_class_has_secret(const struct neap_class *class);

/* Writes an error message to `reason` after an attempt to set `name`. The message says either that
 * `name` is a read-only metric, or that the layer has no such parameter. `value` is the text
 * that was to be set, or NULL; it helps to suggest the parameter that was meant. */
NEAP_EXPORT void neap_attr_unknown(const struct neap_class *class, const char *layer,
  const char *name, const char *value, char *reason, size_t size);

/* Returns the attribute's default value. */
struct neap_value neap_attr_default(const struct neap_attr *attr);

/* Parses `text` as a value of `attr` and checks its range. A NEAP_TEXT value points into `text`.
 * Returns 0, or a negative error code with an explanation in `reason`. */
NEAP_EXPORT int neap_attr_parse(const struct neap_attr *attr, const char *text,
  struct neap_value *value, char *reason, size_t size);

/* Converts `number` to a value for `attr` and checks its range. Returns 0, or NEAP_CONFIG with a
 * message in `reason`. For a duration or size, only 0 is accepted: other values need a unit. */
NEAP_EXPORT int neap_attr_number(
  const struct neap_attr *attr, double number, struct neap_value *value, char *reason, size_t size);

/* Returns the text that is shown in place of a secret. No secret can be set to it. */
NEAP_EXPORT const char *neap_attr_mask(void);

/* Formats `value`, even a secret, in the syntax that neap_attr_parse() accepts. Returns `text`. */
NEAP_EXPORT const char *neap_attr_text(
  const struct neap_attr *attr, const struct neap_value *value, char *text, size_t size);

/* Returns the attribute's current value. A string is valid until the attribute changes. */
NEAP_EXPORT struct neap_value neap_attr_get(
  const struct neap_layer *layer, const struct neap_attr *attr);

/* Stores a value, copying a string. Does not validate it or call the `changed` callback. */
void neap_attr_put(
  struct neap_layer *layer, const struct neap_attr *attr, const struct neap_value *value);

/* Returns "no", "now", "tick" or "timer" for an enum neap_live value, which says when a run-time
 * change to a parameter takes effect. */
NEAP_EXPORT const char *neap_live_text(unsigned live);

#endif
