/* The file of a store (database.h).
 *
 * SQLite's write-ahead log needs one sync per commit, where LMDB needs two and took about twice as
 * long. It also reports damaged pages instead of crashing, and lets `sqlite3` copy a running store.
 *
 *     NAME.db, NAME.db-wal, NAME.db-shm     SQLite's files
 *     NAME.db-lock                          locked while the store is open; counts the commits
 *
 * SQLite checks only the structure of its pages, so each entry has a checksum. It takes a missing
 * or damaged log for one that ends early. To notice that, the database and the lock file both count
 * the commits. The lock file is written after each commit, so it can lag but never lead.
 *
 * Writes to an open file succeed even if it has been deleted, renamed or replaced, but the next
 * open would not find them. Each sync therefore checks that the paths still name the open files.
 *
 * A forked child shares the lock, so it closes its descriptor at once. It would not inherit a lock
 * of fcntl(), but a process loses such a lock when any of its code opens and closes the file. */

#include "real/database.h"

#include "base/alloc.h"
#include "real/private.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <sodium.h>
#include <sqlite3.h>
#include <stdio.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <sys/sysmacros.h>
#include <unistd.h>

#define APPLICATION_ID "1315266928" /* "Neap" */

/* SQLite's user_version. It covers the tables, the lock file, and the records that Neap itself
 * keeps in a store, such as those of raft. Stores from before Neap 0.2 have 0. */
#define FORMAT_VERSION "1"

/* SQLite reads a whole row of `entries` to compare its key, so values that would overflow a page's
 * cell are in the table `large`. */
enum { INLINE_MAX = 700 };

/* How long to wait for another program, such as a backup, that holds one of SQLite's locks. */
enum { BUSY_TIMEOUT_MS = 5000 };

static const char SCHEMA[] =
  "BEGIN; PRAGMA application_id = " APPLICATION_ID "; PRAGMA user_version = " FORMAT_VERSION ";"
  "CREATE TABLE entries (key BLOB PRIMARY KEY, checksum INTEGER, value BLOB) WITHOUT ROWID;"
  "CREATE TABLE large (key BLOB UNIQUE, value BLOB);"
  "CREATE TABLE commits (count INTEGER); INSERT INTO commits VALUES (0); COMMIT";

/* The limit shrinks the log after a large transaction. It is usually 4 MB long. */
static const char SETTINGS[] = "PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL;"
                               "PRAGMA secure_delete = OFF; PRAGMA journal_size_limit = 16777216";

enum statement { BEGIN, PUT, PUT_LARGE, REMOVE, REMOVE_LARGE, COUNT, COMMIT, FIRST, LAST, ALL };

#define SELECT_ENTRIES                                                                             \
  "SELECT key, checksum, coalesce(value, (SELECT value FROM large WHERE key = entries.key)) "      \
  "FROM entries "

/* Those from FIRST on belong to the reading connection. */
static const char *const STATEMENTS[] = {
  [BEGIN] = "BEGIN IMMEDIATE",
  [PUT] = "INSERT OR IGNORE INTO entries (key, value, checksum) VALUES (?, ?, ?)",
  [PUT_LARGE] = "INSERT INTO large VALUES (?, ?)",
  [REMOVE] = "DELETE FROM entries WHERE key >= ? AND key < ?",
  [REMOVE_LARGE] = "DELETE FROM large WHERE key >= ? AND key < ?",
  [COUNT] = "UPDATE commits SET count = count + 1",
  [COMMIT] = "COMMIT",
  [FIRST] = SELECT_ENTRIES "WHERE key >= ? ORDER BY key LIMIT 1",
  [LAST] = SELECT_ENTRIES "WHERE key < ? ORDER BY key DESC LIMIT 1",
  [ALL] = SELECT_ENTRIES,
};

/* An open file, and the path by which the next open would look for it. */
struct named_file {
  char *path; /* Owned. */
  dev_t device;
  ino_t inode; /* Not reused while the file is open. */
};

/* NAME.db-shm is not among them, because SQLite rebuilds it from the log. */
enum { DATABASE_FILE, LOG_FILE, LOCK_FILE, FILE_COUNT };

struct database {
  struct neap_link link; /* In `databases`. */
  bool is_read_only, is_inherited;
  sqlite3 *writer, *reader; /* Each is used by one thread at a time. */
  sqlite3_stmt *statements[ALL + 1];
  int lock_fd;
  int64_t commits;
  uint8_t end[NEAP_STORE_KEY_MAX + 1]; /* Higher than any key. */
  bool has_failed;                     /* A write has failed, as `failure` describes. */
  struct neap_error failure;
  struct named_file files[FILE_COUNT]; /* Unused if `is_read_only`. */
  char path[PATH_MAX + NEAP_STORE_NAME_MAX + sizeof "/.db"];
};

/* ---- Forks ---- */

/* Those of the whole process. The mutex also keeps fork() apart from the changes of a lock_fd. */
static struct neap_link databases = {&databases, &databases};
static pthread_mutex_t databases_mutex = PTHREAD_MUTEX_INITIALIZER;

static void lock_list(void)
{
  pthread_mutex_lock(&databases_mutex);
}

static void unlock_list(void)
{
  pthread_mutex_unlock(&databases_mutex);
}

static void on_fork_in_child(void)
{
  neap_list_each (struct database, db, &databases) {
    if (!db->is_inherited && db->lock_fd >= 0) close(db->lock_fd);
    db->is_inherited = true;
  }
  unlock_list();
}

__attribute__((constructor)) static void watch_forks(void)
{
  NEAP_ASSERT(pthread_atfork(lock_list, unlock_list, on_fork_in_child) == 0);
}

bool neap_database_is_inherited(const struct database *db)
{
  return db->is_inherited;
}

/* ---- Helpers ---- */

static int corrupt(const struct database *db, const char *reason, struct neap_error *err)
{
  return neap_error(err, NEAP_SYSTEM, "%s is corrupt: %s", db->path, reason);
}

/* Describes the latest error of a connection. */
static int sql_error(const struct database *db, sqlite3 *connection, struct neap_error *err)
{
  int code = sqlite3_errcode(connection), error = sqlite3_system_errno(connection);
  if (code == SQLITE_CORRUPT || code == SQLITE_NOTADB || code == SQLITE_ERROR)
    return corrupt(db, sqlite3_errmsg(connection), err);
  if (code == SQLITE_FULL) error = ENOSPC;
  if (error && (code == SQLITE_FULL || code == SQLITE_IOERR || code == SQLITE_CANTOPEN))
    return neap_real_error(err, error, "%s", db->path);
  return neap_error(err, NEAP_SYSTEM, "%s: %s", db->path, sqlite3_errmsg(connection));
}

/* SipHash of the value, keyed with that of the key. */
static int64_t checksum(struct neap_slice key, struct neap_slice value)
{
  uint8_t seed[crypto_shorthash_KEYBYTES] = {0}, hash[crypto_shorthash_BYTES];
  crypto_shorthash(hash, key.at, key.len, seed);
  memcpy(seed, hash, sizeof hash);
  crypto_shorthash(hash, value.len ? value.at : seed, value.len, seed);
  return hash[0] | hash[1] << 8 | hash[2] << 16 | (int64_t)hash[3] << 24;
}

static void bind_bytes(sqlite3_stmt *statement, int index, struct neap_slice bytes)
{
  const void *at = bytes.len ? (const void *)bytes.at : ""; /* NULL would bind SQL's NULL. */
  sqlite3_bind_blob(statement, index, at, (int)bytes.len, SQLITE_STATIC);
}

static struct neap_slice upper_bound(const struct database *db, struct neap_slice to)
{
  return to.len ? to : (struct neap_slice){db->end, sizeof db->end};
}

/* ---- Reading ---- */

static struct neap_slice column_bytes(sqlite3_stmt *statement, int index)
{
  const uint8_t *at = sqlite3_column_blob(statement, index);
  return (struct neap_slice){at, (uint32_t)sqlite3_column_bytes(statement, index)};
}

/* Reads and verifies a statement's next entry, which it owns. Returns like neap_database_seek(). */
static int read_entry(struct database *db, sqlite3_stmt *statement, struct neap_store_entry *entry,
  struct neap_error *err)
{
  int result = sqlite3_step(statement);
  if (result != SQLITE_ROW) return result == SQLITE_DONE ? 0 : sql_error(db, db->reader, err);
  bool has_binary_key = sqlite3_column_type(statement, 0) == SQLITE_BLOB;
  *entry = (struct neap_store_entry){column_bytes(statement, 0), column_bytes(statement, 2)};
  if (!has_binary_key || !entry->key.len || entry->key.len > NEAP_STORE_KEY_MAX ||
      checksum(entry->key, entry->value) != sqlite3_column_int64(statement, 1))
    return corrupt(db, "an entry does not match its checksum", err);
  return 1;
}

int neap_database_seek(struct database *db, struct neap_slice key, bool before,
  struct neap_store_entry *entry, struct neap_error *err)
{
  sqlite3_stmt *statement = db->statements[before ? LAST : FIRST];
  bind_bytes(statement, 1, before ? upper_bound(db, key) : key);
  int found = read_entry(db, statement, entry, err);
  if (found > 0) {
    uint8_t *copy = neap_malloc((size_t)entry->key.len + entry->value.len);
    entry->key.at = memcpy(copy, entry->key.at, entry->key.len);
    if (entry->value.len) memcpy(copy + entry->key.len, entry->value.at, entry->value.len);
    entry->value.at = copy + entry->key.len;
  }
  sqlite3_reset(statement); /* An open read would keep the log from being reused. */
  return found;
}

/* ---- Writing ---- */

/* Runs a statement in the current transaction, which it begins if necessary. */
static void execute(struct database *db, enum statement which)
{
  if (which != BEGIN && sqlite3_get_autocommit(db->writer)) execute(db, BEGIN);
  if (db->has_failed) return;
  if (sqlite3_step(db->statements[which]) != SQLITE_DONE) {
    db->has_failed = true;
    sql_error(db, db->writer, &db->failure);
  }
  sqlite3_reset(db->statements[which]);
}

static void execute_with(
  struct database *db, enum statement which, struct neap_slice first, struct neap_slice second)
{
  bind_bytes(db->statements[which], 1, first);
  bind_bytes(db->statements[which], 2, second);
  execute(db, which);
}

void neap_database_remove(struct database *db, struct neap_slice from, struct neap_slice to)
{
  execute_with(db, REMOVE, from, upper_bound(db, to));
  execute_with(db, REMOVE_LARGE, from, upper_bound(db, to));
}

void neap_database_put(struct database *db, struct neap_slice key, struct neap_slice value)
{
  sqlite3_stmt *put = db->statements[PUT];
  bind_bytes(put, 1, key);
  bind_bytes(put, 2, value);
  if (value.len > INLINE_MAX) sqlite3_bind_null(put, 2);
  sqlite3_bind_int64(put, 3, checksum(key, value));
  execute(db, PUT);
  if (!sqlite3_changes(db->writer)) { /* The key exists. */
    uint8_t next[NEAP_STORE_KEY_MAX + 1] = {0};
    neap_database_remove(db, key, (struct neap_slice){memcpy(next, key.at, key.len), key.len + 1});
    execute(db, PUT);
  }
  if (value.len > INLINE_MAX) execute_with(db, PUT_LARGE, key, value);
}

int neap_database_commit(struct database *db, struct neap_error *err)
{
  execute(db, COUNT);
  execute(db, COMMIT);
  if (db->has_failed) return neap_error(err, NEAP_SYSTEM, "%s", db->failure.text);
  char count[32];
  int len = snprintf(count, sizeof count, "%019lld\n", (long long)++db->commits);
  if (pwrite(db->lock_fd, count, (size_t)len, 0) < 0)
    return neap_real_error(err, errno, "%s-lock", db->path);
  return 0;
}

/* Stores the device and the inode that file->path names. Returns 0 or the value of errno.
 *
 * Once a file's times have been read, Linux 6.13 and later update them at the next write, which
 * slows the next sync. Unlike stat(), statx() can leave them out. */
static int identify(struct named_file *file)
{
#ifdef STATX_INO
  struct statx found;
  if (statx(AT_FDCWD, file->path, 0, STATX_INO, &found)) return errno;
  file->device = makedev(found.stx_dev_major, found.stx_dev_minor);
  file->inode = found.stx_ino;
#else
  struct stat found;
  if (stat(file->path, &found)) return errno;
  file->device = found.st_dev;
  file->inode = found.st_ino;
#endif
  return 0;
}

int neap_database_check_paths(struct database *db, struct neap_error *err)
{
  if (db->is_read_only) return 0;
  for (const struct named_file *file = db->files; file < db->files + FILE_COUNT; file++) {
    struct named_file found = {.path = file->path};
    int error = identify(&found);
    if (!error && found.device == file->device && found.inode == file->inode) continue;
    db->has_failed = true; /* A checkpoint at the close could delete another file's log. */
    if (error && error != ENOENT) return neap_real_error(err, error, "%s", file->path);
    return neap_error(err, NEAP_SYSTEM, "the open file was %s: %s",
      error ? "deleted or moved" : "replaced", file->path);
  }
  return 0;
}

/* ---- Opening and closing. Functions return like neap_database_open(). ---- */

/* Creates the directory and the files, sets db->path, and takes the lock. */
static int lock(
  struct database *db, const char *directory, const char *name, struct neap_error *err)
{
  char absolute[PATH_MAX]; /* SQLite could mistake a relative path for a URI. */
  snprintf(absolute, sizeof absolute, "%s", directory);
  int error = access(directory, F_OK) ? neap_real_make_directories(absolute, 0777) : 0;
  if (error || !realpath(directory, absolute))
    return neap_real_error(err, error ? error : errno, "cannot create the directory %s", directory);
  char lock_path[sizeof db->path + sizeof "-lock"];
  snprintf(db->path, sizeof db->path, "%s/%s.db", absolute, name);
  snprintf(lock_path, sizeof lock_path, "%s-lock", db->path);
  /* SQLite would go on with the parent's record of the file's locks and log. */
  neap_list_each (const struct database, other, &databases) {
    if (other->is_inherited && !strcmp(other->path, db->path))
      return neap_error(err, NEAP_REFUSED,
        "%s is already open through fork; fork before you open it, or call exec", db->path);
  }
  bool is_backup = !access(db->path, F_OK) && access(lock_path, F_OK) && errno == ENOENT;
  if (is_backup && db->is_read_only) return 0;
  /* A voter that is restored from a backup would have forgotten its votes. */
  if (is_backup)
    return neap_error(err, NEAP_SYSTEM,
      "%s has no lock file, so it is a backup or belongs to another program; restore a backup of "
      "raft with `neap recover`, and any other by creating an empty %s.db-lock",
      db->path, name);
  int flags = O_CLOEXEC | (db->is_read_only ? O_RDONLY : O_RDWR | O_CREAT);
  db->lock_fd = open(lock_path, flags, 0600);
  if (db->lock_fd < 0) return neap_real_error(err, errno, "%s", lock_path);
  if (flock(db->lock_fd, LOCK_EX | LOCK_NB)) {
    if (errno != EWOULDBLOCK) return neap_real_error(err, errno, "cannot lock %s", db->path);
    return neap_error(err, NEAP_REFUSED,
      "%s is already open; each member needs its own data directory (NEAP_DATA_DIR)", db->path);
  }
  int fd = open(db->path, flags, 0600); /* SQLite's mode is 0644. */
  if (fd < 0) return neap_real_error(err, errno, "%s", db->path);
  close(fd);
  return 0;
}

/* Syncs the directory and its ancestors, any of which may be new. */
static int sync_directories(const struct database *db, struct neap_error *err)
{
  char path[sizeof db->path];
  strcpy(path, db->path);
  for (char *slash; (slash = strrchr(path, '/')); *slash = '\0') {
    slash[1] = '\0';
    int fd = open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (fd < 0) continue; /* This process has not created a directory that it cannot read. */
    int error = fsync(fd) ? errno : 0;
    close(fd);
    if (error && error != EINVAL && error != EROFS)
      return neap_real_error(err, error, "cannot sync %s", path);
  }
  return 0;
}

/* Even a read-only connection writes NAME.db-shm, unless it is exclusive, which it can be only
 * without SQLite's locks. It also creates a missing log and deletes that of an empty file, unless
 * it is "immutable", which ignores the log. Returns a result code of SQLite. */
static int connect_read_only(const struct database *db, sqlite3 **connection)
{
  char log[sizeof db->path + sizeof "-wal"], uri[3 * sizeof db->path + sizeof "file:?immutable=1"];
  snprintf(log, sizeof log, "%s-wal", db->path);
  struct stat file;
  bool has_log = !access(log, F_OK) && !stat(db->path, &file) && file.st_size;
  char *end = stpcpy(uri, "file:");
  for (const char *at = db->path; *at; at++) end += sprintf(end, "%%%02x", (uint8_t)*at);
  if (!has_log) strcpy(end, "?immutable=1");
  int code = sqlite3_open_v2(uri, connection, SQLITE_OPEN_READONLY | SQLITE_OPEN_URI, "unix-none");
  return code ? code : sqlite3_exec(*connection, "PRAGMA locking_mode = EXCLUSIVE", 0, 0, 0);
}

static int open_connection(struct database *db, sqlite3 **connection, struct neap_error *err)
{
  int flags = SQLITE_OPEN_READWRITE | SQLITE_OPEN_NOMUTEX;
  int result = db->is_read_only ? connect_read_only(db, connection)
                                : sqlite3_open_v2(db->path, connection, flags, NULL);
  if (result) return sql_error(db, *connection, err);
  sqlite3_busy_timeout(*connection, BUSY_TIMEOUT_MS);
  /* Closing must not change a file that is foreign or corrupt. */
  sqlite3_db_config(*connection, SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 1, NULL);
  return 0;
}

static int store_number(void *number, int count, char **values, char **names)
{
  *(int64_t *)number = values[0] ? atoll(values[0]) : 0;
  return 0;
}

/* Runs SQL, and stores the first column of the last row, if any, in *number. */
static int query(struct database *db, const char *sql, int64_t *number, struct neap_error *err)
{
  int result = sqlite3_exec(db->writer, sql, number ? store_number : NULL, number, NULL);
  return result ? sql_error(db, db->writer, err) : 0;
}

struct identity {
  int64_t application, version, tables;
};

static int read_identity(struct database *db, struct identity *found, struct neap_error *err)
{
  int code = query(db, "PRAGMA application_id", &found->application, err);
  if (!code) code = query(db, "PRAGMA user_version", &found->version, err);
  if (!code) code = query(db, "SELECT count(*) FROM sqlite_master", &found->tables, err);
  return code;
}

static int check_identity(struct database *db, const struct identity *found, struct neap_error *err)
{
  if (!found->application && !found->tables) return 0; /* The database is new. */
  if (found->application != atoll(APPLICATION_ID))
    return neap_error(err, NEAP_SYSTEM, "%s is the database of another program", db->path);
  if (found->version == atoll(FORMAT_VERSION)) return 0;
  return neap_error(err, NEAP_SYSTEM,
    "%s has store format version %lld, but this version of Neap reads only " FORMAT_VERSION
    "; use the one that wrote it",
    db->path, (long long)found->version);
}

/* Refuses a database that is not ours to open before SQLite creates or changes any file. A file
 * that cannot be read without recovery is left to verify_file(). */
static int probe_file(struct database *db, struct neap_error *err)
{
  struct identity found;
  struct neap_error ignored;
  bool is_readable = !connect_read_only(db, &db->writer) && !read_identity(db, &found, &ignored);
  if (db->writer) sqlite3_db_config(db->writer, SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 1, NULL);
  sqlite3_close(db->writer);
  db->writer = NULL;
  return is_readable ? check_identity(db, &found, err) : 0;
}

/* Checks that the database is ours, whole and up to date, and sets it up if it is new. */
static int verify_file(struct database *db, struct neap_error *err)
{
  struct identity found;
  int64_t is_whole;
  char count[32] = "";
  if (read_identity(db, &found, err) || check_identity(db, &found, err)) return NEAP_SYSTEM;
  bool is_new = !found.application;
  if (query(db, "SELECT min(quick_check = 'ok') FROM pragma_quick_check", &is_whole, err) ||
      (!is_new && query(db, "SELECT count FROM commits", &db->commits, err)))
    return NEAP_SYSTEM;
  if (!is_whole) return corrupt(db, "SQLite's quick_check has found damaged pages", err);
  if (db->lock_fd >= 0 && pread(db->lock_fd, count, sizeof count - 1, 0) < 0)
    return neap_real_error(err, errno, "%s-lock", db->path);
  if (atoll(count) > db->commits)
    return corrupt(db, "it has lost durable writes; a file was damaged, removed or replaced", err);
  if (db->is_read_only) return 0;
  if (query(db, SETTINGS, NULL, err) || (is_new && query(db, SCHEMA, NULL, err)))
    return NEAP_SYSTEM;
  return db->commits ? 0 : sync_directories(db, err);
}

static int verify_entries(struct database *db, struct neap_error *err)
{
  for (int i = 0; i <= ALL; i++) {
    sqlite3 *connection = i < FIRST ? db->writer : db->reader;
    if (sqlite3_prepare_v2(connection, STATEMENTS[i], -1, &db->statements[i], NULL))
      return sql_error(db, connection, err);
  }
  int found;
  do found = read_entry(db, db->statements[ALL], &(struct neap_store_entry){0}, err);
  while (found > 0);
  sqlite3_reset(db->statements[ALL]);
  return found;
}

static int note_file(
  struct named_file *file, const char *stem, const char *suffix, struct neap_error *err)
{
  file->path = neap_malloc(strlen(stem) + strlen(suffix) + 1);
  strcpy(stpcpy(file->path, stem), suffix);
  int error = identify(file);
  return error ? neap_real_error(err, error, "%s", file->path) : 0;
}

/* Sets db->files. Only the dots and slashes at the start of `directory` are resolved, so that the
 * paths do not depend on the working directory, but a changed symbolic link is noticed. */
static int note_files(
  struct database *db, const char *directory, const char *name, struct neap_error *err)
{
  char start[PATH_MAX], base[PATH_MAX], stem[PATH_MAX + sizeof db->path];
  int len = (int)strspn(directory, "./");
  while (len && directory[len] && directory[len - 1] != '/') len--;
  snprintf(start, sizeof start, "%.*s", len, directory);
  if (!realpath(len ? start : ".", base)) return neap_real_error(err, errno, "%s", directory);
  snprintf(stem, sizeof stem, "%s/%s/%s.db", base[1] ? base : "", directory + len, name);
  /* If the database is a symbolic link, SQLite keeps the log beside its target. */
  const char *target = sqlite3_db_filename(db->writer, "main");
  int code = note_file(&db->files[DATABASE_FILE], stem, "", err);
  if (!code) code = note_file(&db->files[LOG_FILE], target, "-wal", err);
  return code ? code : note_file(&db->files[LOCK_FILE], stem, "-lock", err);
}

static void free_database(struct database *db)
{
  for (int i = 0; i < FILE_COUNT; i++) free(db->files[i].path);
  for (int i = 0; i <= ALL; i++) sqlite3_finalize(db->statements[i]);
  sqlite3_close(db->reader);
  sqlite3_close(db->writer);
  lock_list();
  neap_link_remove(&db->link);
  if (db->lock_fd >= 0) {
    flock(db->lock_fd, LOCK_UN); /* A new child may not have run yet. */
    close(db->lock_fd);
  }
  unlock_list();
  free(db);
}

int neap_database_open(const char *directory, const char *name, bool is_read_only,
  struct database **result, struct neap_error *err)
{
  struct database *db = neap_calloc(1, sizeof *db);
  db->lock_fd = -1;
  memset(db->end, 0xff, sizeof db->end);
  db->is_read_only = is_read_only;
  lock_list();
  neap_link_insert_before(&databases, &db->link);
  int code = lock(db, directory, name, err);
  unlock_list();
  if (!code) code = probe_file(db, err);
  if (!code) code = open_connection(db, &db->writer, err);
  if (!code) code = verify_file(db, err);
  if (!code) code = open_connection(db, &db->reader, err);
  if (!code) code = verify_entries(db, err);
  /* The previous process may have left a commit whose sync failed or never finished. The read
   * opens the write-ahead log of a backup that had none; the checkpoint would fail without it. */
  if (!code && !is_read_only)
    code = query(db, "SELECT count FROM commits; PRAGMA wal_checkpoint", NULL, err);
  if (!code && !is_read_only) code = neap_database_commit(db, err);
  if (!code && !is_read_only) code = note_files(db, directory, name, err);
  if (code)
    free_database(db);
  else
    *result = db;
  return code;
}

void neap_database_close(struct database *db)
{
  sqlite3_db_config(
    db->writer, SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, db->has_failed || db->is_read_only, NULL);
  free_database(db);
}
