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

/* Returns what is wrong with the path of a directory that has no store yet, or NULL. */
static const char *find_mistake(const char *path)
{
  const char *last = strrchr(path, '/');
  if (*path == '~') return "only a shell expands '~'; give the absolute path";
  if (strchr(path, '"') || *path == '\'' || path[strlen(path) - 1] == '\'')
    return "its path has quotes; remove them";
  if (!is_trimmed(path) || strchr(path, '\r') || !neap_text_is_printable(last ? last : path))
    return "its path has white space around it, or an invisible character";
  return NULL;
}

/* A search for a store whose path differs from a given one only by white space around its
 * components, or by components that are blank. */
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
 * has had white space. Returns true if it has set search->found. */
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
    const char *trimmed = neap_input_trim(entry->d_name, &len);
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
 * front has made even an absolute path relative, and a blank value was the whole path. */
static bool find_untrimmed(struct search *search, const char *base, const char *path)
{
  if (*path == '/' && find_padded(search, "/", path, false)) return true;
  return find_padded(search, base, path, false) || find_padded(search, base, "", false);
}

/* `path` is as the user has given it, and `directory` is resolved against spec->base. `member` is
 * NULL unless the path is made from that name. */
static int check_path(const struct neap_store_spec *spec, const char *member, const char *path,
  const char *directory, struct neap_error *err)
{
  const char *mistake = member ? NULL : find_mistake(path);
  if (member && !is_trimmed(member)) mistake = "the member's name has white space around it";
  if (mistake && has_any_store(directory)) return 0;
  if (mistake)
    return neap_error(err, NEAP_REFUSED, "refusing the new directory '%s': %s", path, mistake);

  struct search search = {spec->name};
  if (!find_untrimmed(&search, spec->base ? spec->base : ".", path)) return 0;
  if (member && strstr(search.found, "/" DEFAULT_PARENT "/"))
    return neap_error(err, NEAP_REFUSED,
      "it is in the directory '%s'; to keep it, join with that name, white space included",
      search.found);
  bool has_both = neap_store_path_has_store(directory, spec->name);
  return neap_error(err, NEAP_REFUSED,
    "it is in the directory '%s', whose path has white space; to keep it, %smove its files to '%s'",
    search.found, has_both ? "put aside the second store in the target, and " : "", directory);
}

int neap_store_path_choose(struct real *real, const char *member,
  const struct neap_store_spec *spec, char **directory, struct neap_error *err)
{
  bool is_given = spec->directory && *spec->directory;
  char *path = is_given ? neap_strdup(spec->directory) : neap_input_variable("NEAP_DATA_DIR");
  bool is_default = !path;
  if (is_default && neap_real_is_generated_name(real, member))
    return neap_error(err, NEAP_REFUSED,
      "this member's name is generated, so its data would be lost at the next start; join with the "
      "option 'name', or set NEAP_DATA_DIR");
  if (is_default && !strcmp(member, ".."))
    return neap_error(err, NEAP_REFUSED, "the name '..' cannot be a directory; set NEAP_DATA_DIR");
  if (is_default) {
    char name[NEAP_NAME_MAX];
    snprintf(name, sizeof name, "%s", member);
    for (char *at = name; (at = strchr(at, '/'));) *at = '_';
    path = *name ? neap_path_resolve(DEFAULT_PARENT, name) : neap_strdup(DEFAULT_PARENT);
  }
  *directory = neap_path_resolve(spec->base, path);
  int code =
    spec->is_read_only ? 0 : check_path(spec, is_default ? member : NULL, path, *directory, err);
  free(path);
  if (code) free(*directory);
  return code;
}
