/* The mark of the functions that Lua can call. */

#ifndef NEAP_BASE_EXPORT_H
#define NEAP_BASE_EXPORT_H

/* Exports a function from neap/core.so and libneap, and gives Lua an FFI declaration for it
 * (bind/cdef.lua). The functions that plug-ins can call (plugin/plugin.h) need no mark. */
#define NEAP_EXPORT __attribute__((visibility("default")))

#endif
