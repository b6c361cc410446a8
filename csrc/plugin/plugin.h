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
 * every function of base/, schema/, core/, config/, wire/, reliable/ and debug/, which the dynamic
 * linker resolves when the loader (bind/plugin.c) opens it.
 *
 * A *variant* is a plug-in that is a changed copy of a built-in layer, as `neap new layer --from`
 * writes it. It keeps the original's name, headers and attributes, so that the tools treat it like
 * the original, and a stack selects it by its file. Like the original, it does the accounting for
 * its messages itself, without core/custody.h.
 *
 * The loader rejects a plug-in that was built against other headers than its own, so rebuild yours
 * after each update of Neap. If a process has both the Lua module and libneap, only the first of
 * them can load plug-ins. */

#ifndef NEAP_PLUGIN_PLUGIN_H
#define NEAP_PLUGIN_PLUGIN_H

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/text.h"
#include "config/reconfig.h"
#include "core/layer.h"
#include "debug/oracle.h"
#include "plugin/checksum.def"
#include "reliable/window.h"
#include "wire/nested.h"
#include "wire/payload.h"

/* The descriptor that a plug-in exports. The first two fields must stay the same in all versions,
 * because the loader reads them to check compatibility. */
struct neap_plugin {
  uint32_t abi;      /* The value of NEAP_ABI when the plug-in was compiled. */
  uint32_t checksum; /* NEAP_CHECKSUM, which covers all headers that a plug-in can include. */
  const struct neap_class *class;
  /* neap_pass_up, which shows the loader to which copy of Neap the plug-in was linked. */
  void (*pass_up)(struct neap_layer *layer, struct neap_batch *batch);
  /* The headers that a variant adds to the original's; NULL if the plug-in is not a variant. */
  const struct neap_header *added_headers;
};

/* Exports a struct neap_class as the plug-in's layer. Use it once, at file scope. */
#define NEAP_PLUGIN(layer_class) NEAP_VARIANT(layer_class, NULL)

/* Like NEAP_PLUGIN, for a variant. `added_headers` is a table that ends with a zeroed entry, which
 * may be its only one. NEAP_HEADER_ACCESSORS numbers these headers after those of the original. */
#define NEAP_VARIANT(layer_class, added_headers)                                                   \
  NEAP_EXPORT extern const struct neap_plugin neap_plugin;                                         \
  const struct neap_plugin neap_plugin = {                                                         \
    NEAP_ABI, NEAP_CHECKSUM, &layer_class, neap_pass_up, added_headers}

#endif
