/* The layers that are built into the library. */

#ifndef NEAP_LAYERS_BUILTIN_H
#define NEAP_LAYERS_BUILTIN_H

#include "core/layer.h"

/* The classes listed in builtin.def, terminated by NULL. */
NEAP_EXPORT extern const struct neap_class *const neap_classes[];

#endif
