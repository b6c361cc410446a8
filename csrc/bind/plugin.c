/* bind_plugin: loads C layers from outside the tree (api/plugin.h).
 *
 * A plug-in is looked at before anything of it runs: is it a shared object, does it export
 * `neap_plugin`, was it built for this core, does its class make sense.  It stays loaded for the
 * life of the process, since stacks may have layers of it. */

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

/* A row that would be read or written where there is nothing; "" when there is none. */
static void look_at_rows(const struct neap_class *class, struct neap_text *why)
{
  for (const struct neap_attr *row = class->attrs; row && row->kind != NEAP_END; row++) {
    const char *name = row->name ? row->name : "?";
    size_t size = row->type == NEAP_BOOL ? sizeof(bool) : sizeof(uint64_t);
    if (!row->name || !row->doc)
      neap_text_add(why, "%s.%s needs a doc line", class->name, name);
    else if (!row->unit)
      neap_text_add(why, "%s.%s needs a unit, \"\" where it has none", class->name, name);
    else if (row->at < sizeof(struct neap_layer) || row->at + size > class->size)
      neap_text_add(why, "%s.%s lies outside of its struct", class->name, name);
    if (why->len) return;
  }
  for (const struct neap_op *op = class->ops; op && op->name; op++) {
    if (op->doc && op->run) continue;
    neap_text_add(why, "%s:%s() needs a doc line and a function", class->name, op->name);
    return;
  }
}

/* The first thing that is wrong with its class; "" when nothing is. */
static void look(const struct neap_class *class, struct neap_text *why)
{
  unsigned headers = 0;
  if (!class)
    neap_text_add(why, "it has no class");
  else if (!class->name || !*class->name || strlen(class->name) >= NEAP_NAME_MAX)
    neap_text_add(why, "its class has no name");
  else if (!class->doc)
    neap_text_add(why, "%s does not say in doc what it promises", class->name);
  else if (class->size < sizeof(struct neap_layer))
    neap_text_add(
      why, "%s is smaller than a struct neap_layer: is that its first member?", class->name);
  if (!why->len) look_at_rows(class, why);
  if (why->len) return;
  for (const struct neap_header *row = class->headers; row && row->name; row++, headers++) {
    if (row->protocol >= NEAP_USER_HEADERS && row->class >= NEAP_USER_HEADERS) continue;
    neap_text_add(why, "%s: the header id %u (class %u) is below %u, where ids of users begin",
      class->name, row->protocol, row->class, NEAP_USER_HEADERS);
    return;
  }
  if (headers > NEAP_LAYER_HEADERS)
    neap_text_add(
      why, "%s has %u headers, at most %u are possible", class->name, headers, NEAP_LAYER_HEADERS);
}

/* The class in the shared object at `path`, or NULL and why not.  Twice is fine. */
const struct neap_class *neap_bind_plugin(const char *path, char *why, int size)
{
  struct neap_text text = neap_text_of(why, (size_t)size);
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
    look(plugin->class, &text);
  if (text.len) {
    dlclose(object);
    return NULL;
  }
  *plugin->core = &core;
  return plugin->class;
}
