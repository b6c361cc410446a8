/* The mark of the functions that plug-ins and Lua can call. */

#ifndef NEAP_BASE_EXPORT_H
#define NEAP_BASE_EXPORT_H

/* Exports a function from neap/core.so and libneap, whose other symbols are hidden. Plug-ins link
 * against it when they are loaded (plugin/plugin.h), and Lua gets an FFI declaration for it
 * (bind/cdef.lua). Increment NEAP_ABI when you change or remove one that a plug-in can see. */
#define NEAP_EXPORT __attribute__((visibility("default")))

#endif
