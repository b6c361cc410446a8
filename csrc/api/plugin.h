/* The API for plug-ins: C layers that are built outside Neap and loaded at run time.
 *
 *     #define NEAP_LAYER
 *     #include <neap.h>
 *     ...
 *     static const struct neap_class crc = {.name = "crc", ...};
 *     NEAP_PLUGIN(crc);
 *
 *     cc -O2 -fPIC -shared $(pkg-config --cflags neap-plugin) -o crc.so crc.c
 *
 * A plug-in is written like a built-in layer; see core/layer.h and examples/11-plugin. It is a
 * shared object that exports one symbol, `neap_plugin`, and is not linked against Neap. Instead,
 * the loader (bind/plugin.c) gives it a table of the functions listed in api/plugin.def, and this
 * header defines a stub for each that calls through the table:
 *
 *     neap_pass_up(layer, batch)  ->  neap_core_table->neap_pass_up(layer, batch)
 *
 * The loader rejects a plug-in that was built with a different NEAP_ABI or NEAP_LAYOUT_HASH. */

#ifndef NEAP_API_PLUGIN_H
#define NEAP_API_PLUGIN_H

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* A plug-in gets its own forwarding stub for each Neap function. It must not export them. */
#pragma GCC visibility push(hidden)

#include "base/text.h"
#include "config/reconfig.h"
#include "core/layer.h"
#include "debug/oracle.h"
#include "reliable/window.h"
#include "wire/nested.h"
#include "wire/payload.h"

/* A checksum of the sizes of the structs that plug-ins access directly. It detects most layout
 * changes even if NEAP_ABI, which is maintained by hand, was not incremented. */
#define NEAP_LAYOUT_HASH                                                                           \
  (sizeof(struct neap_layer) + 3 * sizeof(struct neap_class) + 5 * sizeof(struct neap_msg) +       \
    7 * sizeof(struct neap_event) + 11 * sizeof(struct neap_attr) +                                \
    13 * sizeof(struct neap_header) + 17 * sizeof(struct neap_field) +                             \
    19 * sizeof(struct neap_stack) + 23 * sizeof(struct neap_world) +                              \
    29 * sizeof(struct neap_peer) + 31 * sizeof(struct neap_view) + 37 * sizeof(struct neap_op) +  \
    41 * sizeof(struct neap_window) + 43 * NEAP_EVENTS + 47 * NEAP_FIELD_TYPE_COUNT +              \
    53 * sizeof(struct neap_slab) + 59 * sizeof(struct neap_result) +                              \
    61 * sizeof(struct neap_world_class))

/* The table of Neap functions that a plug-in can call. The first ones are variadic or do not
 * return, so they cannot be generated from plugin.def. */
struct neap_core {
  void (*neap_assert_failed)(const char *expression, const char *file, int line);
  void (*neap_warn)(struct neap_layer *layer, struct neap_peer *peer, const char *format, ...);
  int (*neap_error)(struct neap_error *err, int code, const char *format, ...);
  void (*neap_text_add)(struct neap_text *text, const char *format, ...);
  void (*neap_checker_violation)(const struct neap_layer *layer, const char *format, ...);
#define CALL(type, name, parameters, arguments) type(*name) parameters;
#define VOID(name, parameters, arguments) void(*name) parameters;
#include "api/plugin.def"
#undef CALL
#undef VOID
};

/* The descriptor that a plug-in exports. The first two fields must stay the same in all versions,
 * because the loader reads them to check compatibility. */
struct neap_plugin {
  uint32_t abi;         /* The value of NEAP_ABI when the plug-in was compiled. */
  uint32_t layout_hash; /* The value of NEAP_LAYOUT_HASH when the plug-in was compiled. */
  const struct neap_class *class;
  const struct neap_core **core; /* The loader stores the address of the function table here. */
};

#ifdef NEAP_LAYER

/* A plug-in calls Neap through the forwarding functions defined below. They are weak symbols, so
 * several source files of a plug-in can include this header without duplicate definitions. */

#define NEAP_STUB __attribute__((weak))

NEAP_STUB const struct neap_core *neap_core_table;

NEAP_STUB void neap_assert_failed(const char *expression, const char *file, int line)
{
  neap_core_table->neap_assert_failed(expression, file, line);
  __builtin_unreachable();
}

/* Formats the arguments of a printf-style function into the local buffer `message`, truncating at
 * NEAP_ERROR_MAX bytes. A plug-in passes that text to Neap, because C cannot forward `...`. */
#define NEAP_FORMAT_ARGS(message)                                                                  \
  char message[NEAP_ERROR_MAX];                                                                    \
  va_list arguments;                                                                               \
  va_start(arguments, format);                                                                     \
  vsnprintf(message, sizeof message, format, arguments);                                           \
  va_end(arguments)

NEAP_STUB void neap_warn(struct neap_layer *layer, struct neap_peer *peer, const char *format, ...)
{
  NEAP_FORMAT_ARGS(message);
  neap_core_table->neap_warn(layer, peer, "%s", message);
}

NEAP_STUB int neap_error(struct neap_error *err, int code, const char *format, ...)
{
  NEAP_FORMAT_ARGS(message);
  return neap_core_table->neap_error(err, code, "%s", message);
}

NEAP_STUB void neap_text_add(struct neap_text *text, const char *format, ...)
{
  NEAP_FORMAT_ARGS(message);
  neap_core_table->neap_text_add(text, "%s", message);
}

NEAP_STUB void neap_checker_violation(const struct neap_layer *layer, const char *format, ...)
{
  NEAP_FORMAT_ARGS(message);
  neap_core_table->neap_checker_violation(layer, "%s", message);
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

/* Exports a struct neap_class as the plug-in's layer. Use it once, at file scope. */
#define NEAP_PLUGIN(layer_class)                                                                   \
  extern const struct neap_plugin neap_plugin __attribute__((visibility("default")));              \
  const struct neap_plugin neap_plugin = {                                                         \
    NEAP_ABI, (uint32_t)(NEAP_LAYOUT_HASH), &layer_class, &neap_core_table}

#endif

#pragma GCC visibility pop

#endif
