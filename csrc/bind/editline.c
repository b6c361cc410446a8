/* bind_line: the line that is edited at a prompt, on libedit.
 *
 * The terminal is the process's, and so is libedit's state; nothing of Lua is kept between calls.
 * Bytes are read here and taken apart in Lua (lua/neap/repl/editor.lua): completion, search and
 * pasted text are its business, the rest it gives back, key by key.
 *
 *     line_start(prompt)   a line is being edited      line_stop()   the terminal is as it was
 *     line_end()           no more lines: libedit is put away, and ^C is what it was before
 *     line_bytes()         what was typed; false: its end; true: ^C, the line is given up
 *     line_key(bytes)      one key, for libedit; the line, when that key ended it
 *     line_text()          what stands there, and how many bytes of it are left of the cursor
 *     line_insert(text), line_clear()
 *     line_print_above(text)     prints above it
 *     line_history(text)   what the arrow keys bring back
 *
 * line_watch(world): from now on a step of the real world comes back when input is there;
 * line_watch(world, true): when there was a ^C.  line_input() says whether it was. */

#include "bind/bind.h"
#include "real/real.h"

#include <dirent.h>
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <locale.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <unistd.h>
#include <wchar.h>

#include <histedit.h>

enum { CHUNK = 65536, PROMPT_MAX = 128, KEY_MAX = 64, HISTORY = 1000, FILES_MAX = 1000 };

/* In a prompt, around what takes no room. */
static const char ESCAPE = '\1';

static struct {
  EditLine *el;
  History *history;
  bool started;
  char prompt[PROMPT_MAX];
  char key[KEY_MAX]; /* bytes of the key that libedit is given */
  size_t key_at, key_len;
} line;

/* ---- ^C while a line is edited ---- */

/* It comes out of this pipe, so that whoever waits for input wakes.  Code that runs meanwhile (a
 * callback of a member) and does not let that happen is stopped. */
static int breaks[2] = {-1, -1};
static struct sigaction before_edit;
static bool owned; /* ^C is ours, from the first line to the last, also between two of them */
static lua_State *editing;  /* NULL: nobody edits */
enum { PATIENCE = 200000 }; /* instructions of Lua */

static bool break_waits(void)
{
  struct pollfd pipe = {.fd = breaks[0], .events = POLLIN};
  return poll(&pipe, 1, 0) > 0;
}

static void stuck_hook(lua_State *L, lua_Debug *ar)
{
  if (!break_waits()) {
    lua_sethook(L, NULL, 0, 0);
  } else if (L != editing && neap_bind_is_user_code(L, ar)) {
    luaL_error(L, "interrupted");
  } else {
    lua_sethook(L, stuck_hook, LUA_MASKCOUNT, 1); /* Soon it is. */
  }
}

static void on_break(int number)
{
  (void)number;
  int error = errno;
  ssize_t put = write(breaks[1], "", 1);
  (void)put; /* Full: there is one in it already. */
  if (editing) lua_sethook(editing, stuck_hook, LUA_MASKCOUNT, PATIENCE);
  errno = error;
}

static bool take_break(void)
{
  char bytes[16];
  bool any = false;
  while (breaks[0] >= 0 && read(breaks[0], bytes, sizeof bytes) > 0) any = true;
  return any;
}

static bool has_breaks(void)
{
  return breaks[0] >= 0 || pipe2(breaks, O_NONBLOCK | O_CLOEXEC) == 0;
}

static void edit_begins(lua_State *L)
{
  if (!has_breaks()) return;
  struct sigaction on = {.sa_handler = on_break};
  sigemptyset(&on.sa_mask);
  editing = L;
  if (!owned) sigaction(SIGINT, &on, &before_edit);
  owned = true;
}

static void edit_ends(lua_State *L)
{
  editing = NULL;
  lua_sethook(L, NULL, 0, 0);
  take_break();
}

/* ---- libedit ---- */

static char *prompt_of(EditLine *el)
{
  (void)el;
  return line.prompt;
}

/* One byte of the key; beyond it what is typed, for keys that libedit takes two of. */
static int next_byte(unsigned char *byte)
{
  if (line.key_at < line.key_len) {
    *byte = (unsigned char)line.key[line.key_at++];
    return 1;
  }
  ssize_t got;
  do got = read(STDIN_FILENO, byte, 1);
  while (got < 0 && errno == EINTR);
  return got == 1;
}

static int next_char(EditLine *el, wchar_t *c)
{
  mbstate_t state = {0};
  unsigned char byte;
  (void)el;
  for (int n = 0; n < 8 && next_byte(&byte); n++) {
    size_t got = mbrtowc(c, (char *)&byte, 1, &state);
    if (got == (size_t)-2) continue;
    if (got == (size_t)-1) *c = L'?';
    return 1;
  }
  return 0;
}

static const char *const keys[][2] = {
  {"\\e[3~", "ed-delete-next-char"},
  {"\\e[H", "ed-move-to-beg"},
  {"\\e[F", "ed-move-to-end"},
  {"\\e[1~", "ed-move-to-beg"},
  {"\\e[4~", "ed-move-to-end"},
  {"\\e[1;5C", "em-next-word"},
  {"\\e[1;5D", "ed-prev-word"},
};

static void begin(void)
{
  HistEvent event;
  if (line.el) return;
  setlocale(LC_CTYPE, ""); /* Without it letters beyond ASCII vanish. */
  /* What it and the library of terminals below it keep is theirs until the process ends. */
  dlopen("libedit.so.2", RTLD_NOLOAD | RTLD_NODELETE | RTLD_LAZY);
  line.el = el_init("neap", stdin, stdout, stderr);
  line.history = history_init();
  NEAP_ASSERT(line.el && line.history);
  history(line.history, &event, H_SETSIZE, HISTORY);
  el_set(line.el, EL_PROMPT_ESC, prompt_of, ESCAPE);
  el_set(line.el, EL_EDITOR, "emacs");
  el_set(line.el, EL_HIST, history, line.history);
  el_set(line.el, EL_GETCFN, next_char);
  for (size_t k = 0; k < sizeof keys / sizeof *keys; k++)
    el_set(line.el, EL_BIND, keys[k][0], keys[k][1], NULL);
}

/* Pasted text comes between marks, where the terminal knows them. */
static void mark_pastes(bool on)
{
  const char *term = getenv("TERM");
  if (term && strcmp(term, "dumb") != 0) fputs(on ? "\033[?2004h" : "\033[?2004l", stdout);
  fflush(stdout);
}

/* What is no text in the terminal's encoding, as letters that are typed to be looked for may be, or
 * the half of one, would be no prompt to libedit but the end of the process. */
static void prompt_is(const char *text)
{
  snprintf(line.prompt, sizeof line.prompt, "%s", text);
  if (mbstowcs(NULL, line.prompt, 0) != (size_t)-1) return;
  for (char *c = line.prompt; *c; c++)
    if (*c & 0x80) *c = '?';
}

static int line_start(lua_State *L)
{
  begin();
  prompt_is(luaL_checkstring(L, 1));
  if (line.started) return 0;
  edit_begins(L); /* Before anybody sees a prompt. */
  mark_pastes(true);
  el_resize(line.el);
  el_set(line.el, EL_UNBUFFERED, 1);
  line.started = true;
  line.key_len = line.key_at = 0;
  fflush(stdout);
  return 0;
}

static int line_stop(lua_State *L)
{
  if (!line.started) return 0;
  el_set(line.el, EL_UNBUFFERED, 0);
  mark_pastes(false);
  edit_ends(L);
  line.started = false;
  return 0;
}

static int line_end(lua_State *L)
{
  line_stop(L);
  if (owned) sigaction(SIGINT, &before_edit, NULL);
  owned = false;
  if (!line.el) return 0;
  el_end(line.el);
  history_end(line.history);
  line.el = NULL;
  line.history = NULL;
  return 0;
}

static int line_key(lua_State *L)
{
  size_t len;
  const char *bytes = luaL_checklstring(L, 1, &len);
  if (len > KEY_MAX || !len || !line.started) return 0;
  memcpy(line.key, bytes, len);
  line.key_len = len;
  line.key_at = 0;
  int count = 0;
  const char *text = NULL;
  while (line.key_at < line.key_len) text = el_gets(line.el, &count);
  bool enter = len == 1 && (*bytes == '\n' || *bytes == '\r');
  if (!enter) return 0;
  if (!text || count < 1)
    lua_pushliteral(L, "");
  else
    lua_pushlstring(L, text, (size_t)count - (text[count - 1] == '\n'));
  return 1;
}

static int line_text(lua_State *L)
{
  if (!line.started) {
    lua_pushliteral(L, "");
    lua_pushinteger(L, 0);
    return 2;
  }
  const LineInfo *info = el_line(line.el);
  lua_pushlstring(L, info->buffer, (size_t)(info->lastchar - info->buffer));
  lua_pushinteger(L, (lua_Integer)(info->cursor - info->buffer));
  return 2;
}

static int line_insert(lua_State *L)
{
  if (line.started && el_insertstr(line.el, luaL_checkstring(L, 1)) == 0)
    el_set(line.el, EL_REFRESH);
  fflush(stdout);
  return 0;
}

static int line_history(lua_State *L)
{
  HistEvent event;
  begin();
  history(line.history, &event, H_ENTER, luaL_checkstring(L, 1));
  return 0;
}

/* ---- printing ---- */

static unsigned width(void)
{
  struct winsize size;
  return ioctl(STDOUT_FILENO, TIOCGWINSZ, &size) == 0 && size.ws_col ? size.ws_col : 80;
}

/* Where the cursor is after `len` bytes, from row 0 and this column on. */
static void advance(const char *text, size_t len, unsigned *row, unsigned *column)
{
  mbstate_t state = {0};
  unsigned wide = width();
  bool escaped = false;
  for (size_t at = 0; at < len;) {
    wchar_t c;
    size_t got = mbrtowc(&c, text + at, len - at, &state);
    if (got == 0 || got > len - at) got = 1, c = L'?', state = (mbstate_t){0};
    at += got;
    if (c == (wchar_t)ESCAPE) {
      escaped = !escaped;
    } else if (c == L'\n') {
      (*row)++;
      *column = 0;
    } else if (!escaped) {
      int cells = c < L' ' ? 2 : wcwidth(c); /* ^A */
      *column += cells > 0 ? (unsigned)cells : 0;
      if (*column >= wide) (*row)++, *column -= wide;
    }
  }
}

/* The edited line goes from the screen. */
static void wipe(void)
{
  const LineInfo *info = el_line(line.el);
  unsigned row = 0, column = 0;
  advance(line.prompt, strlen(line.prompt), &row, &column);
  advance(info->buffer, (size_t)(info->cursor - info->buffer), &row, &column);
  if (row) fprintf(stdout, "\033[%uA", row);
  fputs("\r\033[J", stdout);
}

static int line_clear(lua_State *L)
{
  if (!line.started) return 0;
  wipe();
  fflush(stdout);
  return line_stop(L);
}

static int line_print_above(lua_State *L)
{
  size_t len;
  const char *text = luaL_checklstring(L, 1, &len);
  if (line.started) wipe();
  fwrite(text, 1, len, stdout);
  fflush(stdout);
  if (line.started) el_set(line.el, EL_REFRESH);
  fflush(stdout);
  return 0;
}

static int line_width(lua_State *L)
{
  lua_pushinteger(L, (lua_Integer)width());
  return 1;
}

/* ---- reading ---- */

/* Bytes that can be read from a descriptor now; false at its end. */
static int read_bytes(lua_State *L, int fd)
{
  char *bytes = malloc(CHUNK);
  ssize_t got = bytes ? read(fd, bytes, CHUNK) : -1;
  if (got > 0)
    lua_pushlstring(L, bytes, (size_t)got);
  else if (got == 0 || errno != EINTR)
    lua_pushboolean(L, 0);
  else
    lua_pushliteral(L, "");
  free(bytes);
  return 1;
}

static int line_read(lua_State *L)
{
  return read_bytes(L, luaL_checkint(L, 1));
}

/* Waits for input or ^C; also, if given, for a descriptor, and comes back with nothing then. */
static int line_bytes(lua_State *L)
{
  int other = luaL_optint(L, 1, -1);
  struct pollfd wanted[] = {
    {.fd = STDIN_FILENO, .events = POLLIN},
    {.fd = breaks[0], .events = POLLIN},
    {.fd = other, .events = POLLIN},
  };
  while (poll(wanted, 3, -1) < 0 && errno == EINTR) continue;
  if (take_break()) {
    lua_pushboolean(L, 1);
    return 1;
  }
  if (!wanted[0].revents) return 0;
  return read_bytes(L, STDIN_FILENO);
}

/* Names in a folder, those of folders with a slash behind: for completion. */
static int line_files(lua_State *L)
{
  DIR *folder = opendir(luaL_checkstring(L, 1));
  struct dirent *entry;
  int n = 0;
  lua_newtable(L);
  while (folder && n < FILES_MAX && (entry = readdir(folder))) {
    if (!strcmp(entry->d_name, ".") || !strcmp(entry->d_name, "..")) continue;
    lua_pushfstring(L, "%s%s", entry->d_name, entry->d_type == DT_DIR ? "/" : "");
    lua_rawseti(L, -2, ++n);
  }
  if (folder) closedir(folder);
  return 1;
}

static int is_tty(lua_State *L)
{
  lua_pushboolean(L, isatty(luaL_checkint(L, 1)));
  return 1;
}

static bool input_there;

static void on_input(void *context, int fd)
{
  (void)context;
  (void)fd;
  input_there = true;
}

static int line_watch(lua_State *L)
{
  int fd = STDIN_FILENO;
  if (lua_toboolean(L, 2)) fd = has_breaks() ? breaks[0] : -1;
  if (fd < 0) return 0;
  struct neap_bind *bind = neap_bind_enter(L);
  bool real = !strcmp(bind->world->class->name, "real"); /* In a simulation nothing goes on. */
  struct neap_watch *watch = real ? neap_real_watch(bind->world, fd, on_input, NULL) : NULL;
  neap_bind_leave(bind);
  if (!watch) return 0;
  lua_pushlightuserdata(L, watch);
  return 1;
}

static int line_unwatch(lua_State *L)
{
  neap_real_unwatch(lua_touserdata(L, 1));
  return 0;
}

/* Whether input came since the last question. */
static int line_input(lua_State *L)
{
  lua_pushboolean(L, input_there);
  input_there = false;
  return 1;
}

const luaL_Reg neap_bind_line_functions[] = {
  {"line_start", line_start},
  {"line_stop", line_stop},
  {"line_end", line_end},
  {"line_key", line_key},
  {"line_text", line_text},
  {"line_insert", line_insert},
  {"line_clear", line_clear},
  {"line_print_above", line_print_above},
  {"line_width", line_width},
  {"line_history", line_history},
  {"line_read", line_read},
  {"line_bytes", line_bytes},
  {"line_files", line_files},
  {"is_tty", is_tty},
  {"line_watch", line_watch},
  {"line_unwatch", line_unwatch},
  {"line_input", line_input},
  {NULL, NULL},
};
