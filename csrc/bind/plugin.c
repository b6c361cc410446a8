/* The plug-in loader; see plugin/plugin.h.
 *
 * The loader checks the ABI version and the checksum, and validates the layer class before any
 * handler runs. An accepted plug-in is never unloaded, because stacks may still contain instances
 * of its layer. */

#include "bind/bind.h"

#include "base/alloc.h"
#include "plugin/plugin.h"
#include "core/custody.h"
#include "layers/builtin.h"

#include <dlfcn.h>
#include <pthread.h>
#include <string.h>

/* Writes a message to `error` for the first invalid attribute or operation, if any. */
static void validate_attrs_and_ops(const struct neap_class *class, struct neap_text *error)
{
  for (const struct neap_attr *def = class->attrs; def && def->kind != NEAP_END; def++) {
    const char *name = def->name ? def->name : "?";
    size_t size = def->type == NEAP_BOOL ? sizeof(bool) : sizeof(uint64_t);
    if (!def->name || !def->doc)
      neap_text_add(error, "attribute %s.%s must have a name and a .doc string", class->name, name);
    else if (!def->unit)
      neap_text_add(error, "%s.%s has a NULL unit; use \"\" for an attribute without a unit",
        class->name, name);
    else if (def->at < sizeof(struct neap_layer) || def->at + size > class->size)
      neap_text_add(error, "%s.%s has an offset outside the layer's own fields", class->name, name);
    if (error->len) return;
  }
  for (const struct neap_op *op = class->ops; op && op->name; op++) {
    if (op->doc && op->run) continue;
    neap_text_add(error, "operation %s:%s() must have a .doc string and a .run function",
      class->name, op->name);
    return;
  }
}

/* A limit replaces that of the lower layers, so only a layer that splits bodies may have one. */
static bool may_have_max_body(const struct neap_class *class)
{
  return class->provides &&
         (strstr(class->provides, "frag") || strstr(class->provides, "consensus"));
}

/* Writes a message to `error` for the first problem with a class, if any. */
static void validate_class(const struct neap_class *class, struct neap_text *error)
{
  if (!class)
    neap_text_add(error, "the plug-in's layer class is NULL");
  else if (!class->name || !*class->name || strlen(class->name) >= NEAP_NAME_MAX)
    neap_text_add(
      error, "the plug-in's layer class needs a .name of 1 to %d bytes", NEAP_NAME_MAX - 1);
  else if (!class->doc)
    neap_text_add(error, "layer class %s must have a .doc string", class->name);
  else if ((class->max_body || class->max_body_param) && !may_have_max_body(class))
    neap_text_add(error, "%s: only a provider of frag or consensus has a max_body", class->name);
  else if (class->max_body_param && !neap_attr_find(class, class->max_body_param))
    neap_text_add(error, "%s: .max_body_param must name one of its parameters", class->name);
  else if (class->size < sizeof(struct neap_layer))
    neap_text_add(error,
      "%s: .size is too small; the layer's struct must start with a struct neap_layer",
      class->name);
  if (!error->len) validate_attrs_and_ops(class, error);
  if (error->len) return;
  for (const struct neap_constraint *c = class->constraints; c && c->lower; c++) {
    if (c->upper && c->reason) continue;
    neap_text_add(
      error, "%s: the constraint on %s must have .upper and .reason", class->name, c->lower);
    return;
  }
}

static unsigned count_entries(const struct neap_header *table)
{
  unsigned count = 0;
  while (table && table[count].name) count++;
  return count;
}

/* Writes a message to `error` if the headers that the plug-in's author has declared are invalid. */
static void validate_headers(const struct neap_plugin *plugin, struct neap_text *error)
{
  const struct neap_class *class = plugin->class;
  const struct neap_header *own = plugin->added_headers ? plugin->added_headers : class->headers;
  for (const struct neap_header *def = own; def && def->name; def++) {
    if (def->protocol >= NEAP_USER_HEADERS && def->class >= NEAP_USER_HEADERS) continue;
    neap_text_add(error,
      "%s: the header id %u (class %u) is below %u, the first id available to plug-ins",
      class->name, def->protocol, def->class, NEAP_USER_HEADERS);
    return;
  }
  unsigned count = count_entries(class->headers) + count_entries(plugin->added_headers);
  if (count > NEAP_LAYER_HEADERS)
    neap_text_add(error, "layer %s declares %u headers; the maximum is %u", class->name, count,
      NEAP_LAYER_HEADERS);
}

/* Writes a message to `error` if a variant lacks something of its original on which the tools and
 * the other members rely. */
static void validate_variant(const struct neap_class *class, struct neap_text *error)
{
  const struct neap_class *const *built_in = neap_classes;
  while (*built_in && strcmp((*built_in)->name, class->name)) built_in++;
  if (!*built_in) {
    neap_text_add(error, "a variant must keep the name of a built-in layer, got '%s'", class->name);
    return;
  }
  if (class->headers != (*built_in)->headers) {
    neap_text_add(
      error, "a variant of %s must keep .headers; pass your own to NEAP_VARIANT", class->name);
    return;
  }
  for (const struct neap_attr *def = (*built_in)->attrs; def && def->kind != NEAP_END; def++) {
    if (neap_attr_find(class, def->name)) continue;
    neap_text_add(error, "a variant of %s must keep the attribute %s", class->name, def->name);
    return;
  }
}

/* ---- The classes that stacks get ---- */

/* A copy of a plug-in's class. For a variant, it has the added headers too. For any other plug-in,
 * its handlers take each message into custody (core/custody.h) and then call the plug-in's own. */
struct loaded_class {
  struct neap_class class;
  const struct neap_class *original;
  struct neap_header headers[NEAP_LAYER_HEADERS + 1]; /* Of a variant. */
  struct loaded_class *next;
};

static struct loaded_class *classes; /* Owned list. */

static __attribute__((destructor)) void free_classes(void)
{
  for (struct loaded_class *next; classes; classes = next) {
    next = classes->next;
    free(classes);
  }
}

static const struct neap_class *original_of(const struct neap_layer *layer)
{
  return ((const struct loaded_class *)layer->class)->original;
}

static int plugin_open(struct neap_layer *layer, struct neap_error *err)
{
  neap_custody_open(layer, false);
  layer->stack->check = neap_bind_check_stack;
  return original_of(layer)->open ? original_of(layer)->open(layer, err) : 0;
}

static void plugin_up(struct neap_layer *layer, struct neap_batch *batch)
{
  neap_custody_take_batch(layer, batch, true);
  if (original_of(layer)->up)
    original_of(layer)->up(layer, batch);
  else
    neap_pass_up(layer, batch);
}

static void plugin_down(struct neap_layer *layer, struct neap_batch *batch)
{
  neap_custody_take_batch(layer, batch, false);
  if (original_of(layer)->down)
    original_of(layer)->down(layer, batch);
  else
    neap_pass_down(layer, batch);
  neap_custody_after_down(layer);
}

static void init_custody(struct neap_class *class)
{
  class->open = plugin_open;
  class->up = plugin_up;
  class->down = plugin_down;
}

static void init_variant(struct loaded_class *loaded, const struct neap_header *added)
{
  struct neap_class *class = &loaded->class;
  class->traits |= NEAP_IS_VARIANT;
  if (!added->name) return;
  struct neap_header *end = loaded->headers;
  for (const struct neap_header *def = class->headers; def && def->name; def++) *end++ = *def;
  while (added->name) *end++ = *added++;
  class->headers = loaded->headers;
  if (!class->breaks) class->breaks = "jgroups5"; /* JGroups cannot parse the added headers. */
}

static const struct neap_class *wrap_class(const struct neap_plugin *plugin)
{
  const struct neap_class *original = plugin->class;
  static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER; /* Each thread can load plug-ins. */
  pthread_mutex_lock(&lock);
  struct loaded_class *loaded = classes;
  while (loaded && loaded->original != original) loaded = loaded->next;
  if (!loaded) {
    loaded = neap_malloc(sizeof *loaded);
    *loaded = (struct loaded_class){.class = *original, .original = original, .next = classes};
    if (plugin->added_headers)
      init_variant(loaded, plugin->added_headers);
    else
      init_custody(&loaded->class);
    classes = loaded;
  }
  pthread_mutex_unlock(&lock);
  return &loaded->class;
}

/* ---- Loading ---- */

/* Loads the plug-in at `path` and returns its layer class, or NULL with a message in `error`.
 * Loading the same file again returns the same class. */
NEAP_EXPORT const struct neap_class *neap_bind_plugin(const char *path, char *error, int size)
{
  struct neap_text text = neap_text_of(error, (size_t)size);
  /* The plug-in needs Neap's functions in the global scope, where `require` does not put them. */
  void *library = dlopen(neap_bind_library_path(), RTLD_NOW | RTLD_NOLOAD | RTLD_GLOBAL);
  if (library) dlclose(library);
  void *object = dlopen(path, RTLD_NOW | RTLD_LOCAL);
  if (!object) {
    neap_text_add(&text, "%s", dlerror());
    return NULL;
  }
  const struct neap_plugin *plugin = dlsym(object, "neap_plugin");
  if (!plugin)
    neap_text_add(&text, "symbol neap_plugin not found; export the layer with NEAP_PLUGIN(class)");
  else if (plugin->abi != NEAP_ABI)
    neap_text_add(
      &text, "plug-in has ABI version %u, expected %u; rebuild it", plugin->abi, NEAP_ABI);
  else if (plugin->checksum != NEAP_CHECKSUM)
    neap_text_add(&text, "plug-in was built against the headers of another Neap; rebuild it");
  else if (plugin->pass_up != neap_pass_up)
    neap_text_add(&text, "plug-in was linked to another copy of Neap in this process");
  else
    validate_class(plugin->class, &text);
  if (!text.len && plugin->added_headers) validate_variant(plugin->class, &text);
  if (!text.len) validate_headers(plugin, &text);
  if (text.len) {
    dlclose(object);
    return NULL;
  }
  return wrap_class(plugin);
}
