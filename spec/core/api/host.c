/* A program that uses libneap beside another Lua. Prints "works", or the error of neap_new().
 *
 * Each argument is a library to load with dlopen(): "global:PATH" or "local:PATH". The functions of
 * both libraries may also be linked in. The word "neap" among the arguments starts Neap at that
 * point. In the end, the program checks that its own Lua still works. */

#include <dlfcn.h>
#include <neap.h>
#include <stdio.h>
#include <string.h>

static void *handles[8] = {RTLD_DEFAULT};
static int handle_count = 1;

/* Searches the libraries that were loaded last first. */
static void *find(const char *name)
{
  void *symbol = NULL;
  for (int i = handle_count - 1; i >= 0 && !symbol; i--) symbol = dlsym(handles[i], name);
  return symbol;
}

#define CALL(function, ...) ((typeof(function) *)find(#function))(__VA_ARGS__)

static void use_neap(struct neap *neap)
{
  if (!neap) {
    puts(CALL(neap_last_error));
    return;
  }
  if (CALL(neap_join, neap, "host", "spec/core/api/scripted_stack.lua", NULL, NULL, NULL) &&
      !CALL(neap_join, neap, "host", "unknown", NULL, NULL, NULL) && CALL(neap_step, neap, 0) == 1)
    puts("works");
  CALL(neap_free, neap);
}

void *luaL_newstate(void);
void luaL_openlibs(void *L);
int luaL_loadstring(void *L, const char *text);
void lua_close(void *L);

static int use_lua(void)
{
  void *L = CALL(luaL_newstate);
  CALL(luaL_openlibs, L);
  int status = CALL(luaL_loadstring, L, "return 1");
  CALL(lua_close, L);
  return status;
}

int main(int argc, char **argv)
{
  struct neap *neap = NULL;
  for (int i = 1; i < argc; i++) {
    if (!strcmp(argv[i], "neap")) {
      neap = CALL(neap_new);
      continue;
    }
    int scope = argv[i][0] == 'g' ? RTLD_GLOBAL : RTLD_LOCAL;
    if (!(handles[handle_count++] = dlopen(strchr(argv[i], ':') + 1, RTLD_NOW | scope))) return 2;
  }
  use_neap(neap);
  return use_lua();
}
