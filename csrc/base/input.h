/* What users type: environment variables, lists and text files. Lua reads them through the same
 * functions; see lua/neap/base/input.lua. */

#ifndef NEAP_BASE_INPUT_H
#define NEAP_BASE_INPUT_H

#include "base/export.h"

#include <stdbool.h>
#include <stddef.h>

/* Removes the white space, which includes CR, around the *len bytes at `text`. Returns the start of
 * the rest, and stores its length in *len. */
NEAP_EXPORT const char *neap_input_trim(const char *text, size_t *len);

/* Returns a copy of an environment variable without the white space around it, or NULL if it is
 * unset or blank. The caller releases it with free(). */
char *neap_input_variable(const char *name);

/* Returns the next item of the list at *at, or NULL at its end. Stores the item's length in *len,
 * and advances *at past it. Commas and white space separate the items. */
NEAP_EXPORT const char *neap_input_next_item(const char **at, size_t *len);

/* Tests whether a string has a double quote, or a typographic one as from a word processor. */
NEAP_EXPORT bool neap_input_has_quotes(const char *text);

/* Examines the first `len` bytes of a file. Returns NULL and stores the offset of its text, after
 * any UTF-8 byte order mark, in *start. Otherwise returns a static string that says why it is not
 * such a text. */
NEAP_EXPORT const char *neap_input_find_text(const char *bytes, size_t len, size_t *start);

#endif
