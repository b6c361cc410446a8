/* Lua functions for line editing in the REPL, based on libedit.
 *
 * The event loop must keep running while the user types, so libedit is fed one key at a time.
 * lua/neap/repl/editor.lua reads input with core.line_bytes and splits it into keys. It handles
 * completion, searching the input history and pasted text itself, and passes the other keys to
 * core.line_key.
 *
 * Output appears above the line being edited, or above the frame that `watch` redraws in place. At
 * most one of the two is on the screen, and it is erased and drawn again around each output.
 *
 * The state is static, because a process has only one terminal. */

#include "base/alloc.h"
#include "base/input.h"
#include "bind/bind.h"
#include "real/real.h"

#include <dirent.h>
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <locale.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/ioctl.h>
#include <termios.h>
#include <unistd.h>
#include <wchar.h>

#include <histedit.h>

enum { CHUNK = 65536, PROMPT_MAX = 128, KEY_MAX = 64, HISTORY = 1000, FILES_MAX = 1000 };

/* Encloses the parts of a prompt that have no width, such as colour codes. */
static const char ESCAPE = '\1';

static struct {
  EditLine *el;
  History *history;
  bool started;
  char prompt[PROMPT_MAX];
  char key[KEY_MAX]; /* The byte sequence of the key that is being fed to libedit. */
  size_t key_at, key_len;
} line;

static struct {
  char *text;    /* Owned; lines that each end in a newline, or NULL if no frame is shown. */
  bool had_echo; /* The terminal echoed input before the frame was shown. */
} frame;

static struct winsize drawn_for; /* The terminal size when the line or the frame was last drawn. */

static struct winsize terminal_size(void)
{
  struct winsize size = {0};
  ioctl(STDOUT_FILENO, TIOCGWINSZ, &size);
  if (!size.ws_col) size.ws_col = 80;
  if (!size.ws_row) size.ws_row = 24;
  return size;
}

/* libedit, mbrtowc() and wcwidth() follow the locale, which may be unset and belongs to the host
 * program. Neap's text is UTF-8, so a function that calls them starts with USE_UTF8, which switches
 * this thread to C.UTF-8 until the end of the block. */
#define USE_UTF8 [[gnu::cleanup(restore_locale)]] locale_t host_locale = enter_utf8()

static locale_t utf8_locale;

static void create_locale(void)
{
  utf8_locale = newlocale(LC_CTYPE_MASK, "C.UTF-8", (locale_t)0);
}

static locale_t enter_utf8(void)
{
  static pthread_once_t once = PTHREAD_ONCE_INIT;
  pthread_once(&once, create_locale);
  return uselocale(utf8_locale);
}

static void restore_locale(const locale_t *locale)
{
  uselocale(*locale);
}

/* Borrowed. While an event loop watches stdin, no read of it may block. */
static struct neap_watch *stdin_watch;

/* ---- Signals during editing ---- */

/* The handlers of SIGINT and SIGWINCH write to this pipe to wake up poll(). */
static int signal_pipe[2] = {-1, -1};
/* Lua normally consumes a SIGINT soon. If a callback is in an endless loop, the signal stays
 * pending, and interrupt.c aborts the callback. */
static volatile sig_atomic_t sigint_pending;
static struct sigaction saved_sigint, saved_sigwinch;
/* True while our handlers are installed: from core.line_start until neap_bind_line_end(). */
static bool handler_installed;
static lua_State *editing; /* The Lua thread that edits a line, or NULL. */

static void on_signal(int signum)
{
  int error = errno;
  if (signum == SIGINT) {
    sigint_pending = 1;
    neap_bind_interrupt_callbacks(editing);
  }
  ssize_t written = write(signal_pipe[1], "", 1);
  (void)written; /* If the pipe is full, a wake-up is already pending. */
  errno = error;
}

/* Empties the pipe. Returns true if a SIGINT was pending. */
static bool consume_signals(void)
{
  char bytes[16];
  while (signal_pipe[0] >= 0 && read(signal_pipe[0], bytes, sizeof bytes) > 0) continue;
  if (!sigint_pending) return false;
  sigint_pending = 0;
  neap_bind_interrupt_callbacks(NULL);
  return true;
}

static bool open_signal_pipe(void)
{
  return signal_pipe[0] >= 0 || pipe2(signal_pipe, O_NONBLOCK | O_CLOEXEC) == 0;
}

static void begin_edit(lua_State *L)
{
  if (!open_signal_pipe()) return;
  struct sigaction on = {.sa_handler = on_signal};
  sigemptyset(&on.sa_mask);
  editing = L;
  if (handler_installed) return;
  sigaction(SIGINT, &on, &saved_sigint);
  on.sa_flags = SA_RESTART;
  sigaction(SIGWINCH, &on, &saved_sigwinch);
  handler_installed = true;
}

/* ---- libedit ---- */

static char *prompt_of(EditLine *el)
{
  return line.prompt;
}

/* Gives libedit the next byte of the current keystroke. Once those are used up, reads from stdin,
 * because some editing commands wait for a second keystroke. */
static int next_byte(unsigned char *byte)
{
  if (line.key_at < line.key_len) {
    *byte = (unsigned char)line.key[line.key_at++];
    return 1;
  }
  ssize_t nread;
  do nread = neap_real_read_stdin(byte, 1, !stdin_watch);
  while (nread < 0 && errno == EAGAIN && !stdin_watch);
  return nread == 1;
}

static int next_char(EditLine *el, wchar_t *c)
{
  mbstate_t state = {0};
  unsigned char byte;
  for (int n = 0; n < 8 && next_byte(&byte); n++) {
    size_t nread = mbrtowc(c, (char *)&byte, 1, &state);
    if (nread == (size_t)-2) continue;
    if (nread == (size_t)-1) *c = L'?';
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

static void init_editor(void)
{
  HistEvent event;
  if (line.el) return;
  /* Keep libedit loaded until exit. Unloading it would leak its global allocations and
   * terminfo's. */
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

/* Turns the terminal's bracketed paste mode on or off. */
static void set_bracketed_paste(bool on)
{
  char *term = neap_input_variable("TERM");
  if (term && strcmp(term, "dumb") != 0) fputs(on ? "\033[?2004h" : "\033[?2004l", stdout);
  free(term);
  fflush(stdout);
}

/* libedit crashes on a prompt that is not valid UTF-8. A search prompt contains
 * raw user input and can be invalid; its non-ASCII bytes are then replaced with '?'. */
static void set_prompt(const char *text)
{
  snprintf(line.prompt, sizeof line.prompt, "%s", text);
  if (mbstowcs(NULL, line.prompt, 0) != (size_t)-1) return;
  for (char *c = line.prompt; *c; c++)
    if (*c & 0x80) *c = '?';
}

/* core.line_start(prompt): starts editing a line, or changes the prompt of the current one. */
static int line_start(lua_State *L)
{
  USE_UTF8;
  init_editor();
  set_prompt(luaL_checkstring(L, 1));
  if (line.started) return 0;
  begin_edit(L); /* Install the SIGINT handler before the user can see the prompt. */
  set_bracketed_paste(true);
  drawn_for = terminal_size();
  el_resize(line.el);
  el_set(line.el, EL_UNBUFFERED, 1);
  line.started = true;
  line.key_len = line.key_at = 0;
  fflush(stdout);
  return 0;
}

/* Stops editing the current line and restores the terminal mode. */
NEAP_EXPORT void neap_bind_line_stop(void)
{
  USE_UTF8;
  if (!line.started) return;
  el_set(line.el, EL_UNBUFFERED, 0);
  set_bracketed_paste(false);
  editing = NULL;
  consume_signals();
  line.started = false;
}

/* Turns the echo of typed keys on or off. Returns true if it was on. */
static bool set_echo(bool on)
{
  struct termios mode;
  if (tcgetattr(STDOUT_FILENO, &mode) < 0) return false;
  bool was_on = mode.c_lflag & ECHO;
  mode.c_lflag = on ? mode.c_lflag | ECHO : mode.c_lflag & ~(tcflag_t)ECHO;
  tcsetattr(STDOUT_FILENO, TCSANOW, &mode);
  return was_on;
}

/* Stops redrawing the frame, which stays on the screen as ordinary output. */
static void end_frame(void)
{
  if (frame.text) set_echo(frame.had_echo);
  free(frame.text);
  frame.text = NULL;
}

/* Frees the editor and its input history, and restores the signal handlers. */
NEAP_EXPORT void neap_bind_line_end(void)
{
  neap_bind_line_stop();
  end_frame();
  if (handler_installed) {
    sigaction(SIGINT, &saved_sigint, NULL);
    sigaction(SIGWINCH, &saved_sigwinch, NULL);
  }
  handler_installed = false;
  if (!line.el) return;
  el_end(line.el);
  history_end(line.history);
  line.el = NULL;
  line.history = NULL;
}

/* core.line_key(bytes) -> line | nothing: processes one key. Returns the line if it was Enter. */
static int line_key(lua_State *L)
{
  USE_UTF8;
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

/* core.line_text() -> text, cursor: returns the current line and the cursor's byte offset. */
static int line_text(lua_State *L)
{
  USE_UTF8;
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

/* Adds an entry to the input history. */
NEAP_EXPORT void neap_bind_line_history(const char *text)
{
  USE_UTF8;
  HistEvent event;
  init_editor();
  history(line.history, &event, H_ENTER, text);
}

/* ---- Output ---- */

/* Decodes the first character of the `len` bytes at `text`. Returns its length in bytes. */
static size_t decode_char(const char *text, size_t len, wchar_t *c)
{
  mbstate_t state = {0};
  size_t nread = mbrtowc(c, text, len, &state);
  if (nread > 0 && nread <= len) return nread;
  *c = L'?';
  return 1;
}

static unsigned cells_of(wchar_t c)
{
  int cells = c < L' ' ? 2 : wcwidth(c); /* Control characters are shown as ^X. */
  return cells > 0 ? (unsigned)cells : 0;
}

/* Returns the number of terminal columns that the `len` bytes of `text` take. */
NEAP_EXPORT int neap_bind_text_width(const char *text, size_t len)
{
  USE_UTF8;
  int width = 0;
  for (size_t at = 0; at < len;) {
    wchar_t c;
    at += decode_char(text + at, len - at, &c);
    int cells = wcwidth(c);
    width += cells < 0 ? 1 : cells;
  }
  return width;
}

/* Advances a screen position by the `len` bytes of `text`, wrapping at `width`. */
static void advance(const char *text, size_t len, unsigned width, unsigned *row, unsigned *column)
{
  bool escaped = false;
  for (size_t at = 0; at < len;) {
    wchar_t c;
    size_t char_len = decode_char(text + at, len - at, &c);
    at += char_len;
    if (c == (wchar_t)ESCAPE) {
      escaped = !escaped;
    } else if (c == L'\n') {
      (*row)++;
      *column = 0;
    } else if (!escaped) {
      *column += cells_of(c);
      if (*column >= width) (*row)++, *column -= width;
    }
  }
}

/* Returns the width at which the text on the screen is wrapped. Most terminals wrap it again when
 * they are resized, but xterm and the Linux console do not. */
static unsigned wrap_width(void)
{
  char *term = neap_input_variable("TERM");
  char *xterm = neap_input_variable("XTERM_VERSION");
  bool keeps_rows = term && (!strcmp(term, "linux") || (!strncmp(term, "xterm", 5) && xterm));
  free(term);
  free(xterm);
  return keeps_rows ? drawn_for.ws_col : terminal_size().ws_col;
}

/* Goes through the part of the frame that fits into `drawn_for`, and prints it if `print` is set.
 * Returns the number of rows that it occupies when wrapped at `width`. The last column and two rows
 * stay free, so that the frame neither wraps nor scrolls out of the cursor's reach. */
static unsigned lay_out_frame(bool print, unsigned width)
{
  unsigned max_lines = drawn_for.ws_row > 3 ? drawn_for.ws_row - 2u : 1, lines = 0, rows = 0;
  for (const char *c = frame.text; *c; c++) lines += *c == '\n';
  const char *next = frame.text;
  for (unsigned n = 1; n <= lines && n <= max_lines; n++) {
    char note[48];
    const char *text = next;
    next = strchr(next, '\n') + 1;
    if (n == max_lines && lines > n) {
      snprintf(note, sizeof note, "... %u more lines\n", lines - n + 1);
      text = note;
    }
    size_t len = strcspn(text, "\n"), at = 0;
    unsigned cells = 0;
    while (at < len) {
      wchar_t c;
      size_t nread = decode_char(text + at, len - at, &c);
      if (cells + cells_of(c) >= drawn_for.ws_col) break;
      cells += cells_of(c);
      at += nread;
    }
    if (print) fprintf(stdout, "%.*s\n", (int)at, text);
    rows += cells ? (cells + width - 1) / width : 1;
  }
  return rows;
}

/* Erases the prompt and the current line, or else the frame, from the screen. */
static void erase(void)
{
  USE_UTF8;
  unsigned row = 0, column = 0, width = wrap_width();
  if (line.started) {
    const LineInfo *info = el_line(line.el);
    advance(line.prompt, strlen(line.prompt), width, &row, &column);
    advance(info->buffer, (size_t)(info->cursor - info->buffer), width, &row, &column);
  } else {
    row = lay_out_frame(false, width);
  }
  if (row) fprintf(stdout, "\033[%uA", row);
  fputs("\r\033[J", stdout);
}

static bool was_resized(void)
{
  struct winsize size = terminal_size();
  return size.ws_col != drawn_for.ws_col || size.ws_row != drawn_for.ws_row;
}

/* A terminal discards its pending output at Ctrl-C, so a write that this interrupts is no error. */
static void flush_output(void)
{
  fflush(stdout);
  if (ferror(stdout) && errno == EINTR && isatty(STDOUT_FILENO)) clearerr(stdout);
}

/* Draws what erase() has erased, for the current size of the terminal. */
static void draw(void)
{
  USE_UTF8;
  flush_output();
  if (!line.started && !frame.text) return;
  if (line.started && was_resized()) el_resize(line.el);
  drawn_for = terminal_size();
  if (line.started)
    el_set(line.el, EL_REFRESH);
  else
    lay_out_frame(true, drawn_for.ws_col);
  flush_output();
}

/* Redraws after a resize. Returns true if Ctrl-C was pressed. */
static bool handle_signals(void)
{
  bool interrupted = consume_signals();
  if ((line.started || frame.text) && was_resized()) {
    erase();
    draw();
  }
  return interrupted;
}

/* Erases the current line from the screen and stops editing it. */
NEAP_EXPORT void neap_bind_line_clear(void)
{
  if (!line.started) return;
  erase();
  fflush(stdout);
  neap_bind_line_stop();
}

/* Inserts text at the cursor. */
NEAP_EXPORT void neap_bind_line_insert(const char *text)
{
  USE_UTF8;
  if (!line.started) return;
  erase(); /* libedit redraws the prompt as well, wherever the cursor is. */
  el_insertstr(line.el, text);
  draw();
}

/* core.line_print_above(text) -> boolean
 * Prints text above the line being edited or the frame. Returns false if any output has failed. */
static int line_print_above(lua_State *L)
{
  size_t len;
  const char *text = luaL_checklstring(L, 1, &len);
  if (line.started || frame.text) erase();
  fwrite(text, 1, len, stdout);
  draw();
  lua_pushboolean(L, !ferror(stdout));
  return 1;
}

/* Replaces the frame by `text`, whose lines each end in a newline and have no other control
 * characters. "" ends the frame. Does nothing while a line is being edited. */
NEAP_EXPORT void neap_bind_line_frame(const char *text)
{
  if (!*text || line.started) {
    end_frame();
    return;
  }
  if (frame.text)
    erase();
  else
    frame.had_echo = set_echo(false); /* An echo would move the cursor. */
  free(frame.text);
  frame.text = neap_strdup(text);
  draw();
}

/* Returns the width of the terminal, or 80 if it is unknown. */
NEAP_EXPORT int neap_bind_line_width(void)
{
  return terminal_size().ws_col;
}

/* Returns the height of the terminal, or 24 if it is unknown. */
NEAP_EXPORT int neap_bind_line_height(void)
{
  return terminal_size().ws_row;
}

/* ---- Input ---- */

/* Pushes the result of one read: the bytes, "" if there are none yet, or false on end of file or
 * error. */
static int read_bytes(lua_State *L, int fd)
{
  char *bytes = malloc(CHUNK);
  ssize_t nread = -1;
  if (bytes && fd == STDIN_FILENO)
    nread = neap_real_read_stdin(bytes, CHUNK, !stdin_watch);
  else if (bytes)
    nread = read(fd, bytes, CHUNK);
  if (nread > 0)
    lua_pushlstring(L, bytes, (size_t)nread);
  else if (nread == 0 || (errno != EINTR && errno != EAGAIN))
    lua_pushboolean(L, 0);
  else
    lua_pushliteral(L, "");
  free(bytes);
  return 1;
}

/* core.line_read(fd) -> string | false
 * Reads once. Returns the bytes, "" if there are none yet, or false on end of file or error. */
static int line_read(lua_State *L)
{
  return read_bytes(L, luaL_checkint(L, 1));
}

/* core.line_bytes(other_fd?) -> string | boolean | nothing
 * Blocks until stdin has input and returns it. Returns false at end of file, true on Ctrl-C, and
 * nothing if `other_fd` becomes readable first. Returns "" after handling a resize, and in place of
 * blocking while an event loop watches stdin. */
static int line_bytes(lua_State *L)
{
  int other = luaL_optint(L, 1, -1);
  struct pollfd fds[] = {
    {.fd = STDIN_FILENO, .events = POLLIN},
    {.fd = signal_pipe[0], .events = POLLIN},
    {.fd = other, .events = POLLIN},
  };
  while (poll(fds, 3, stdin_watch ? 0 : -1) < 0 && errno == EINTR) continue;
  if (handle_signals()) {
    lua_pushboolean(L, 1);
    return 1;
  }
  if (fds[0].revents) return read_bytes(L, STDIN_FILENO);
  if (fds[2].revents) return 0;
  lua_pushliteral(L, "");
  return 1;
}

/* For use while no input is read: waits for a signal for up to `timeout_ms`, handles a resize,
 * and returns true once after Ctrl-C. */
NEAP_EXPORT bool neap_bind_line_interrupted(int timeout_ms)
{
  struct pollfd signals = {.fd = signal_pipe[0], .events = POLLIN};
  poll(&signals, 1, timeout_ms);
  return handle_signals();
}

/* core.line_files(directory) -> names
 * Lists up to FILES_MAX directory entries for completion. Subdirectories end in a slash. */
static int line_files(lua_State *L)
{
  DIR *dir = opendir(luaL_checkstring(L, 1));
  struct dirent *entry;
  int n = 0;
  lua_newtable(L);
  while (dir && n < FILES_MAX && (entry = readdir(dir))) {
    if (!strcmp(entry->d_name, ".") || !strcmp(entry->d_name, "..")) continue;
    lua_pushfstring(L, "%s%s", entry->d_name, entry->d_type == DT_DIR ? "/" : "");
    lua_rawseti(L, -2, ++n);
  }
  if (dir) closedir(dir);
  return 1;
}

/* core.is_tty(fd) -> boolean: true if the descriptor is a terminal. */
static int is_tty(lua_State *L)
{
  lua_pushboolean(L, isatty(luaL_checkint(L, 1)));
  return 1;
}

static bool was_readable;

static void on_input(void *context, int fd)
{
  was_readable = true;
}

/* core.line_watch(world, interrupt?) -> watch | nothing
 * Makes core.step return when stdin is readable or, if `interrupt` is true, on Ctrl-C or a
 * resize. Returns nothing for a simulated world or if the descriptor cannot be watched. */
static int line_watch(lua_State *L)
{
  int fd = STDIN_FILENO;
  if (lua_toboolean(L, 2)) fd = open_signal_pipe() ? signal_pipe[0] : -1;
  if (fd < 0) return 0;
  struct neap_bind *bind = neap_bind_enter(L);
  bool real = !strcmp(bind->world->class->name, "real");
  struct neap_watch *watch = real ? neap_real_watch(bind->world, fd, on_input, NULL) : NULL;
  neap_bind_leave(bind);
  if (!watch) return 0;
  if (fd == STDIN_FILENO) stdin_watch = watch;
  lua_pushlightuserdata(L, watch);
  return 1;
}

/* Stops and frees a descriptor watcher that core.line_watch returned. */
NEAP_EXPORT void neap_bind_line_unwatch(struct neap_watch *watch)
{
  if (watch == stdin_watch) stdin_watch = NULL;
  neap_real_unwatch(watch);
}

/* Returns true if a core.line_watch fired since the previous call and its input is unread. */
NEAP_EXPORT bool neap_bind_line_input(void)
{
  struct pollfd fds[] = {
    {.fd = STDIN_FILENO, .events = POLLIN},
    {.fd = signal_pipe[0], .events = POLLIN},
  };
  bool has_input = was_readable && poll(fds, 2, 0) > 0;
  was_readable = false;
  return has_input;
}

const luaL_Reg neap_bind_line_functions[] = {
  {"line_start", line_start},
  {"line_key", line_key},
  {"line_text", line_text},
  {"line_print_above", line_print_above},
  {"line_read", line_read},
  {"line_bytes", line_bytes},
  {"line_files", line_files},
  {"is_tty", is_tty},
  {"line_watch", line_watch},
  {NULL, NULL},
};
