/* plugin: a C layer outside the tree.
 *
 *     #define NEAP_LAYER
 *     #include <neap.h>                     this file, and core/layer.h
 *     ...
 *     static const struct neap_class crc = {.name = "crc", ...};
 *     NEAP_PLUGIN(crc)
 *
 *     cc -O2 -fPIC -shared $(pkg-config --cflags neap) -o crc.so crc.c
 *
 * A shared object with one exported constant, `neap_plugin`.  It does not link with anything: what
 * it calls of the core it reaches by a table of functions (api/plugin.def), which it is given when
 * it is loaded.  Here each of these functions is a jump through the table, so a layer is written as
 * one in the tree is.
 *
 *     neap_pass_up(layer, batch)  ->  neap_core_table->neap_pass_up(layer, batch)
 *
 * Two things must be equal on both sides, and are compared before anything is called: NEAP_ABI,
 * which is counted by hand, and NEAP_LAYOUT_HASH, which comes from the sizes of what both look into. */

#ifndef NEAP_API_PLUGIN_H
#define NEAP_API_PLUGIN_H

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#pragma GCC visibility push(hidden) /* What a plug-in has is its own. */

#include "base/text.h"
#include "core/layer.h"
#include "debug/oracle.h"
#include "wire/payload.h"
#include "core/window.h"

#define NEAP_LAYOUT_HASH                                                                           \
  (sizeof(struct neap_layer) + 3 * sizeof(struct neap_class) + 5 * sizeof(struct neap_msg) +       \
    7 * sizeof(struct neap_event) + 11 * sizeof(struct neap_attr) +                                \
    13 * sizeof(struct neap_header) + 17 * sizeof(struct neap_field) +                             \
    19 * sizeof(struct neap_stack) + 23 * sizeof(struct neap_world) +                              \
    29 * sizeof(struct neap_peer) + 31 * sizeof(struct neap_view) + 37 * sizeof(struct neap_op) +  \
    41 * sizeof(struct neap_window) + 43 * NEAP_EVENTS + 47 * NEAP_FIELD_TYPE_COUNT +              \
    53 * sizeof(struct neap_slab) + 59 * sizeof(struct neap_result))

/* These have a list of arguments of any length, or do not return. */
struct neap_core {
  void (*neap_assert_failed)(const char *belief, const char *file, int line);
  void (*neap_warn)(struct neap_layer *layer, struct neap_peer *peer, const char *format, ...);
  int (*neap_error)(struct neap_error *trail, int code, const char *format, ...);
  void (*neap_text_add)(struct neap_text *text, const char *format, ...);
  void (*neap_checker_violation)(const struct neap_layer *layer, const char *format, ...);
#define CALL(type, name, parameters, arguments) type(*name) parameters;
#define VOID(name, parameters, arguments) void(*name) parameters;
#include "api/plugin.def"
#undef CALL
#undef VOID
};

/* What a plug-in exports.  Its beginning never changes. */
struct neap_plugin {
  uint32_t abi;   /* NEAP_ABI */
  uint32_t shape; /* NEAP_LAYOUT_HASH */
  const struct neap_class *class;
  const struct neap_core **core; /* to be set before anything else is done */
};

#ifdef NEAP_LAYER

/* ---- the jumps: weak, so each file of a plug-in may have them ---- */

#define NEAP_STUB __attribute__((weak))

NEAP_STUB const struct neap_core *neap_core_table;

NEAP_STUB void neap_assert_failed(const char *belief, const char *file, int line)
{
  neap_core_table->neap_assert_failed(belief, file, line);
  __builtin_unreachable();
}

/* A sentence for those whose arguments cannot be handed on: as long as the longest trail. */
#define NEAP_FORMAT_ARGS(said)                                                                     \
  char said[NEAP_ERROR_MAX];                                                                       \
  va_list arguments;                                                                               \
  va_start(arguments, format);                                                                     \
  vsnprintf(said, sizeof said, format, arguments);                                                 \
  va_end(arguments)

NEAP_STUB void neap_warn(struct neap_layer *layer, struct neap_peer *peer, const char *format, ...)
{
  NEAP_FORMAT_ARGS(said);
  neap_core_table->neap_warn(layer, peer, "%s", said);
}

NEAP_STUB int neap_error(struct neap_error *trail, int code, const char *format, ...)
{
  NEAP_FORMAT_ARGS(said);
  return neap_core_table->neap_error(trail, code, "%s", said);
}

NEAP_STUB void neap_text_add(struct neap_text *text, const char *format, ...)
{
  NEAP_FORMAT_ARGS(said);
  neap_core_table->neap_text_add(text, "%s", said);
}

NEAP_STUB void neap_checker_violation(const struct neap_layer *layer, const char *format, ...)
{
  NEAP_FORMAT_ARGS(said);
  neap_core_table->neap_checker_violation(layer, "%s", said);
}

#define CALL(type, name, parameters, arguments)                                                    \
  NEAP_STUB type name parameters                                                                   \
  {                                                                                                \
    return neap_core_table->name arguments;                                                        \
  }
#define VOID(name, parameters, arguments)                                                          \
  NEAP_STUB void name parameters                                                                   \
  {                                                                                                \
    neap_core_table->name arguments;                                                               \
  }
#include "api/plugin.def"
#undef CALL
#undef VOID

/* The last line of the layer's file. */
#define NEAP_PLUGIN(the_class)                                                                     \
  extern const struct neap_plugin neap_plugin __attribute__((visibility("default")));              \
  const struct neap_plugin neap_plugin = {                                                         \
    NEAP_ABI, (uint32_t)(NEAP_LAYOUT_HASH), &the_class, &neap_core_table}

#endif

#pragma GCC visibility pop

#endif
