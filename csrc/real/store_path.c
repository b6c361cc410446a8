/* The directory of a store; see store_path.h.
 *
 * A store that starts empty by mistake loses data without any error, for example by issuing an id
 * again. Two mistakes are refused. One is a new directory whose name has what a shell or an editor
 * should have removed. The other is to pass over a store that Neap 0.3 has created from a variable
 * with white space around its value. That store is found on the disk, because the variable may have
 * been corrected since. */

#include "real/store_path.h"

#include "base/alloc.h"
#include "base/input.h"
#include "base/path.h"
#include "base/text.h"
#include "real/private.h"

#include <dirent.h>
#include <limits.h>
#include <stdio.h>
#include <unistd.h>

#define DEFAULT_PARENT "neap-data"

bool neap_store_path_has_store(const char *directory, const char *name)
{
  char path[PATH_MAX];
  int len = snprintf(path, sizeof path, "%s/%s.db", directory, name);
  return len < PATH_MAX && !access(path, F_OK);
}

static bool has_any_store(const char *directory)
{
  DIR *list = opendir(directory);
  bool is_found = false;
  for (const struct dirent *entry; list && !is_found && (entry = readdir(list));)
    is_found = strstr(entry->d_name, ".db-lock");
  if (list) closedir(list);
  return is_found;
}

static bool is_trimmed(const char *text)
{
  size_t len = strlen(text);
  return neap_input_trim(text, &len) == text && !text[len];
}

/* Tests the first and last character of each component. Within a word, some scripts need them. */
static bool has_invisible_edge(const char *path)
{
  size_t len;
  for (const char *at = path; *at; at += len ? len : 1) {
    uint32_t code;
    len = neap_text_decode_utf8(at, &code);
    bool is_edge = at == path || at[-1] == '/' || !at[len] || at[len] == '/';
    if (len && is_edge && neap_text_is_invisible(code)) return true;
  }
  return false;
}

/* Returns what is wrong with the path of a directory that has no store yet, or NULL. */
static const char *find_mistake(const char *path)
{
  if (strchr("~$", *path)) return "only a shell expands '~' and '$'; give the absolute path";
  if (neap_input_has_quotes(path) || *path == '\'' || path[strlen(path) - 1] == '\'')
    return "its path has quotes; remove them";
  if (!is_trimmed(path) || has_invisible_edge(path))
    return "its path has white space or an invisible character; remove that";
  return NULL;
}

/* Like neap_input_trim(), and also removes the quotes that a user may since have taken away. */
static const char *strip_padding(const char *name, size_t *len)
{
  const char *start = neap_input_trim(name, len), *end = start + *len;
  if (start < end && strchr("\"'", *start)) start++;
  if (start < end && strchr("\"'", end[-1])) end--;
  *len = (size_t)(end - start);
  return start;
}

/* A search for a store whose path differs from a given one only by padding around its components,
 * or by components that are nothing else. */
struct search {
  const char *name; /* Of the store. */
  char found[PATH_MAX];
};

static bool find_padded(struct search *, const char *directory, const char *rest, bool is_padded);

/* Like find_padded(), for the subdirectory whose name is the `len` bytes at `name`. */
static bool find_below(struct search *search, const char *directory, const char *name, size_t len,
  const char *rest, bool is_padded)
{
  char path[PATH_MAX];
  const char *parent = strcmp(directory, "/") ? directory : "";
  if (snprintf(path, sizeof path, "%s/%.*s", parent, (int)len, name) >= PATH_MAX) return false;
  return !access(path, F_OK) && find_padded(search, path, rest, is_padded);
}

/* Searches `directory` for the relative path `rest`. `is_padded` says that the way to `directory`
 * has had padding. Returns true if it has set search->found. */
static bool find_padded(
  struct search *search, const char *directory, const char *rest, bool is_padded)
{
  rest += strspn(rest, "/");
  if (!*rest && is_padded && neap_store_path_has_store(directory, search->name)) {
    snprintf(search->found, sizeof search->found, "%s", directory);
    return true;
  }
  size_t wanted_len = strcspn(rest, "/");
  DIR *list = opendir(directory);
  bool is_found = false;
  for (const struct dirent *entry; list && !is_found && (entry = readdir(list));) {
    size_t len = strlen(entry->d_name);
    const char *trimmed = strip_padding(entry->d_name, &len);
    bool matches = !len || (len == wanted_len && !memcmp(trimmed, rest, len));
    if (!matches || len == strlen(entry->d_name)) continue;
    is_found =
      find_below(search, directory, entry->d_name, strlen(entry->d_name), rest + len, true);
  }
  if (list) closedir(list);
  if (is_found || !wanted_len) return is_found;

  /* The exact name is not taken from the list, because a directory may not be readable. */
  return find_below(search, directory, rest, wanted_len, rest + wanted_len, is_padded);
}

/* Returns true if the search finds a store where 0.3 would have put that of `path`. White space in
 * front has made even an absolute path relative. */
static bool find_untrimmed(struct search *search, const char *base, const char *path)
{
  if (*path == '/' && find_padded(search, "/", path, false)) return true;
  return find_padded(search, base, path, false);
}

/* `path` is as the user has given it, and `directory` is resolved against spec->base. `member` is
 * NULL unless the path is made from that name. */
static int check_path(const struct neap_store_spec *spec, const char *member, const char *path,
  const char *directory, struct neap_error *err)
{
  const char *mistake = member ? NULL : find_mistake(path);
  if (member && !is_trimmed(member)) mistake = "the member's name has white space around it";
  if (mistake && has_any_store(directory)) return 0;

  struct search search = {spec->name};
  const char *base = spec->base ? spec->base : ".";
  bool exists = neap_store_path_has_store(directory, spec->name);
  /* A blank value was the whole path, where it now selects a default, perhaps the stack file's. */
  bool may_replace_blank = member || !exists;
  if (!find_untrimmed(&search, base, path) &&
      !(may_replace_blank && find_padded(&search, base, "", false))) {
    if (!mistake) return 0;
    return neap_error(err, NEAP_REFUSED, "refusing the new directory '%s': %s", path, mistake);
  }
  if (member && strstr(search.found, "/" DEFAULT_PARENT "/"))
    return neap_error(err, NEAP_REFUSED,
      "it is in the directory '%s'; to keep it, join with that name, white space included",
      search.found);
  if (exists)
    return neap_error(err, NEAP_REFUSED,
      "it exists twice, in the directory '%s', whose path has white space or quotes, and in '%s'; "
      "put the files of the one to keep into the latter, and move the other's elsewhere",
      search.found, directory);
  return neap_error(err, NEAP_REFUSED,
    "it is in the directory '%s', whose path has white space or quotes; to keep it, move its files "
    "to '%s'",
    search.found, directory);
}

int neap_store_path_choose(struct real *real, const char *member,
  const struct neap_store_spec *spec, char **directory, bool *is_default, struct neap_error *err)
{
  bool is_given = spec->directory && *spec->directory;
  char *path = is_given ? neap_strdup(spec->directory) : neap_input_variable("NEAP_DATA_DIR");
  *is_default = !path;
  if (*is_default && neap_real_is_generated_name(real, member))
    return neap_error(err, NEAP_REFUSED,
      "this member's name is generated, so its data would be lost at the next start; join with the "
      "option 'name', or set NEAP_DATA_DIR");
  if (*is_default && !strcmp(member, ".."))
    return neap_error(err, NEAP_REFUSED, "the name '..' cannot be a directory; set NEAP_DATA_DIR");
  if (*is_default) {
    char name[NEAP_NAME_MAX];
    snprintf(name, sizeof name, "%s", member);
    for (char *at = name; (at = strchr(at, '/'));) *at = '_';
    path = *name ? neap_path_resolve(DEFAULT_PARENT, name) : neap_strdup(DEFAULT_PARENT);
  }
  *directory = neap_path_resolve(spec->base, path);
  int code =
    spec->is_read_only ? 0 : check_path(spec, *is_default ? member : NULL, path, *directory, err);
  bool is_refused = *is_default && spec->default_refusal;
  if (!code && is_refused && !neap_store_path_has_store(*directory, spec->name))
    code = neap_error(err, NEAP_REFUSED, "%s", spec->default_refusal);
  free(path);
  if (code) free(*directory);
  return code;
}
