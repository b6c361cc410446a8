/* The file system functions that Lua's standard library lacks; lua/neap/base/fs.lua wraps them.
 *
 * A module such as LuaFileSystem cannot provide them, because the Lua state of libneap cannot load
 * modules that are written in C; see api/luajit.c. */

#include "bind/bind.h"

#include "layers/encrypt/keys.h"
#include "layers/raft/recover.h"

#include <dirent.h>
#include <sys/stat.h>

/* core.file_type(path) -> "file" | "directory" | "other", permissions
 * Follows symbolic links. Returns nothing if `path` does not exist. */
static int file_type(lua_State *L)
{
  struct stat status;
  if (stat(luaL_checkstring(L, 1), &status) < 0) return 0;
  if (S_ISDIR(status.st_mode))
    lua_pushliteral(L, "directory");
  else
    lua_pushstring(L, S_ISREG(status.st_mode) ? "file" : "other");
  lua_pushinteger(L, status.st_mode & (S_IRWXU | S_IRWXG | S_IRWXO));
  return 2;
}

/* core.list_directory(path) -> names
 * Lists the names that do not start with a dot, in any order; none if `path` cannot be read. */
static int list_directory(lua_State *L)
{
  const char *path = luaL_checkstring(L, 1);
  lua_newtable(L);
  DIR *directory = opendir(path);
  if (!directory) return 1;
  int count = 0;
  for (struct dirent *entry; (entry = readdir(directory));) {
    if (entry->d_name[0] == '.') continue;
    lua_pushstring(L, entry->d_name);
    lua_rawseti(L, -2, ++count);
  }
  closedir(directory);
  return 1;
}

/* core.keygen(path) -> key id | nil, message: see neap_encrypt_keygen(). */
static int keygen(lua_State *L)
{
  struct neap_error err = {""};
  char text[ENCRYPT_ID_TEXT];
  uint32_t id;
  if (neap_encrypt_keygen(luaL_checkstring(L, 1), &id, &err)) return neap_bind_fail(L, err.text);
  lua_pushstring(L, encrypt_id_text(id, text));
  return 1;
}

/* See neap_raft_recover(). */
NEAP_EXPORT int neap_bind_raft_recover(struct neap_world *world, struct neap_store *store,
  struct neap_raft_summary *summary, struct neap_error *err)
{
  uint64_t random;
  world->class->entropy(world, (uint8_t *)&random, sizeof random);
  return neap_raft_recover(store, random, summary, err);
}

const luaL_Reg neap_bind_fs_functions[] = {
  {"file_type", file_type},
  {"keygen", keygen},
  {"list_directory", list_directory},
  {NULL, NULL},
};
