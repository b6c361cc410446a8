/* The NULL-terminated table of built-in layer classes. To add a layer, list it in builtin.def. */

#include "layers/builtin.h"

#define NEAP_BUILTIN(name) extern const struct neap_class neap_##name;
#include "layers/builtin.def"
#undef NEAP_BUILTIN

const struct neap_class *const neap_classes[] = {
#define NEAP_BUILTIN(name) &neap_##name,
#include "layers/builtin.def"
#undef NEAP_BUILTIN
  NULL,
};
