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
 * A plug-in is written like a built-in layer; see core/layer.h and examples/layers/plugin. It is a
 * shared object that exports the symbol `neap_plugin`, and is not linked against Neap. It can call
 * the functions that are marked NEAP_EXPORT in the headers below, which the dynamic linker resolves
 * when the loader (bind/plugin.c) opens it.
 *
 * The loader rejects a plug-in that was built with a different NEAP_ABI or NEAP_LAYOUT_HASH. If a
 * process has both the Lua module and libneap, only the first of them can load plug-ins. */

#ifndef NEAP_PLUGIN_PLUGIN_H
#define NEAP_PLUGIN_PLUGIN_H

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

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

/* The descriptor that a plug-in exports. The first two fields must stay the same in all versions,
 * because the loader reads them to check compatibility. */
struct neap_plugin {
  uint32_t abi;         /* The value of NEAP_ABI when the plug-in was compiled. */
  uint32_t layout_hash; /* The value of NEAP_LAYOUT_HASH when the plug-in was compiled. */
  const struct neap_class *class;
  /* neap_pass_up, which shows the loader to which copy of Neap the plug-in was linked. */
  void (*pass_up)(struct neap_layer *layer, struct neap_batch *batch);
};

/* Exports a struct neap_class as the plug-in's layer. Use it once, at file scope. */
#define NEAP_PLUGIN(layer_class)                                                                   \
  NEAP_EXPORT extern const struct neap_plugin neap_plugin;                                         \
  const struct neap_plugin neap_plugin = {                                                         \
    NEAP_ABI, (uint32_t)(NEAP_LAYOUT_HASH), &layer_class, neap_pass_up}

#endif
