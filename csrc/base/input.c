/* What users type; see input.h. */

#include "base/input.h"

#include "base/alloc.h"

#include <stdlib.h>
#include <string.h>

#define WHITE_SPACE " \t\n\v\f\r"

static bool is_white_space(char c)
{
  return c && strchr(WHITE_SPACE, c);
}

const char *neap_input_trim(const char *text, size_t *len)
{
  const char *end = text + *len;
  while (text < end && is_white_space(*text)) text++;
  while (text < end && is_white_space(end[-1])) end--;
  *len = (size_t)(end - text);
  return text;
}

char *neap_input_variable(const char *name)
{
  const char *value = getenv(name);
  if (!value) return NULL;
  size_t len = strlen(value);
  value = neap_input_trim(value, &len);
  if (!len) return NULL;
  char *copy = neap_strdup(value);
  copy[len] = 0;
  return copy;
}

const char *neap_input_next_item(const char **at, size_t *len)
{
  const char *item = *at + strspn(*at, "," WHITE_SPACE);
  *len = strcspn(item, "," WHITE_SPACE);
  *at = item + *len;
  return *len ? item : NULL;
}

bool neap_input_has_quotes(const char *text)
{
  /* U+2019 is left out, because it is also the apostrophe. Its partner U+2018 is enough. */
  static const char *const QUOTES[] = {"\"", "\u2018", "\u201C", "\u201D", "\u201E"};
  for (size_t i = 0; i < sizeof QUOTES / sizeof *QUOTES; i++)
    if (strstr(text, QUOTES[i])) return true;
  return false;
}

const char *neap_input_find_text(const char *bytes, size_t len, size_t *start)
{
  static const char UTF8_MARK[] = "\xEF\xBB\xBF";
  size_t mark_len = sizeof UTF8_MARK - 1;
  *start = len >= mark_len && !memcmp(bytes, UTF8_MARK, mark_len) ? mark_len : 0;
  if (len < 2) return NULL;
  if (!bytes[0] && !bytes[1]) return "the file is not a text in UTF-8";
  /* Without a mark, one byte of the first character is zero if that is ASCII. */
  if (!memcmp(bytes, "\xFF\xFE", 2) || !memcmp(bytes, "\xFE\xFF", 2) || !bytes[0] || !bytes[1])
    return "the file is encoded in UTF-16; save it as UTF-8";
  return NULL;
}
