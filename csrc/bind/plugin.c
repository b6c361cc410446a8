/* The plug-in loader; see api/plugin.h.
 *
 * The loader checks the ABI version and validates the layer class before any handler runs. An
 * accepted plug-in is never unloaded, because stacks may still contain instances of its layer. */

#include "bind/bind.h"

#include "api/plugin.h"

#include <dlfcn.h>
#include <stdio.h>
#include <string.h>

static const struct neap_core core = {
  .neap_assert_failed = neap_assert_failed,
  .neap_warn = neap_warn,
  .neap_error = neap_error,
  .neap_text_add = neap_text_add,
  .neap_checker_violation = neap_checker_violation,
#define CALL(type, name, parameters, arguments) .name = name,
#define VOID(name, parameters, arguments) .name = name,
#include "api/plugin.def"
#undef CALL
#undef VOID
};

/* Writes a message to `error` for the first invalid attribute or operation, if any. */
static void validate_attrs_and_ops(const struct neap_class *class, struct neap_text *error)
{
  for (const struct neap_attr *def = class->attrs; def && def->kind != NEAP_END; def++) {
    const char *name = def->name ? def->name : "?";
    size_t size = def->type == NEAP_BOOL ? sizeof(bool) : sizeof(uint64_t);
    if (!def->name || !def->doc)
      neap_text_add(error, "%s.%s needs a doc line", class->name, name);
    else if (!def->unit)
      neap_text_add(error, "%s.%s needs a unit, \"\" where it has none", class->name, name);
    else if (def->at < sizeof(struct neap_layer) || def->at + size > class->size)
      neap_text_add(error, "%s.%s lies outside of its struct", class->name, name);
    if (error->len) return;
  }
  for (const struct neap_op *op = class->ops; op && op->name; op++) {
    if (op->doc && op->run) continue;
    neap_text_add(error, "%s:%s() needs a doc line and a function", class->name, op->name);
    return;
  }
}

/* Writes a message to `error` for the first problem with a class, if any. */
static void validate_class(const struct neap_class *class, struct neap_text *error)
{
  unsigned headers = 0;
  if (!class)
    neap_text_add(error, "it has no class");
  else if (!class->name || !*class->name || strlen(class->name) >= NEAP_NAME_MAX)
    neap_text_add(error, "its class has no name");
  else if (!class->doc)
    neap_text_add(error, "%s does not say in doc what it promises", class->name);
  else if (class->size < sizeof(struct neap_layer))
    neap_text_add(
      error, "%s is smaller than a struct neap_layer: is that its first member?", class->name);
  if (!error->len) validate_attrs_and_ops(class, error);
  if (error->len) return;
  for (const struct neap_header *def = class->headers; def && def->name; def++, headers++) {
    if (def->protocol >= NEAP_USER_HEADERS && def->class >= NEAP_USER_HEADERS) continue;
    neap_text_add(error, "%s: the header id %u (class %u) is below %u, where ids of users begin",
      class->name, def->protocol, def->class, NEAP_USER_HEADERS);
    return;
  }
  if (headers > NEAP_LAYER_HEADERS)
    neap_text_add(error, "%s has %u headers, at most %u are possible", class->name, headers,
      NEAP_LAYER_HEADERS);
}

/* Loads the plug-in at `path` and returns its layer class, or NULL with a message in `error`.
 * Loading the same file again returns the same class. */
const struct neap_class *neap_bind_plugin(const char *path, char *error, int size)
{
  struct neap_text text = neap_text_of(error, (size_t)size);
  void *object = dlopen(path, RTLD_NOW | RTLD_LOCAL);
  if (!object) {
    neap_text_add(&text, "%s", dlerror());
    return NULL;
  }
  const struct neap_plugin *plugin = dlsym(object, "neap_plugin");
  if (!plugin)
    neap_text_add(
      &text, "it exports no neap_plugin: a layer's file ends in NEAP_PLUGIN(its class)");
  else if (plugin->abi != NEAP_ABI)
    neap_text_add(&text, "it is built for version %u of layers, this is version %u: build it anew",
      plugin->abi, NEAP_ABI);
  else if (plugin->layout_hash != (uint32_t)NEAP_LAYOUT_HASH)
    neap_text_add(&text, "it is built with headers of another neap: build it anew");
  else if (!plugin->core)
    neap_text_add(&text, "it has no place for the core's functions");
  else
    validate_class(plugin->class, &text);
  if (text.len) {
    dlclose(object);
    return NULL;
  }
  *plugin->core = &core;
  return plugin->class;
}
