/* file_ping: member discovery through files in a shared directory.
 *
 * The coordinator lists its view in <location>/<cluster>/<uuid>.<name>.list, and a joiner lists
 * itself until it has a view. Each line has a name, a UUID, a physical address, and T for the
 * coordinator or F. A member removes its file when it leaves or is no longer the coordinator.
 *
 * Every address in the directory is a seed for the member that is listed with it. Only members that
 * respond count, so the file of a crashed coordinator does no harm. Files are replaced atomically,
 * but JGroups rewrites its own in place, so a record that is cut short at the end of a file is
 * ignored without a warning.
 *
 * A Neap member renews its file, and removes those that other Neap members have stopped renewing.
 * It compares their times with that of its own file, so the hosts' clocks do not matter. JGroups
 * writes its file only when the view changes, so such a file never expires.
 *
 * Source: FILE_PING in JGroups, with the same file format. */

#include "layers/discovery/discovery.h"

#include "base/alloc.h"
#include "base/path.h"
#include "base/text.h"

#include <ctype.h>
#include <stdio.h>

static const char SUFFIX[] = ".list";
static const char WHITESPACE[] = " \t\r\n";

/* A file is renewed after the first time, and expires after the second. The margin covers outages
 * of the file system and the longest refresh_interval. */
#define RENEWAL_INTERVAL NEAP_S(3600)
enum { FILE_LIFETIME_SECONDS = 86400 };

/* Upper bound on a line of a file that this layer writes. */
enum { MAX_LINE = NEAP_NAME_MAX + 2 * NEAP_ADDR_TEXT + 8 };

struct file_ping {
  struct discovery d;
  char *location, *observed_group;
  bool remove_old_coords;
  uint64_t writes, expired;

  char *directory; /* Owned. */
  char own_name[NEAP_FILE_NAME_SIZE];
  char coordinator_name[NEAP_FILE_NAME_SIZE]; /* The file of the last coordinator that was seen. */
  struct neap_file_request read, write;
  /* What this member's file holds once the running write has ended; NULL for no file. Owned. */
  char *content;
  uint64_t written_at;
  bool is_writing;
  bool is_reading; /* A read can outlast its refresh, if the file system hangs. */
};

#define AT(member) offsetof(struct file_ping, member)
static const struct neap_attr file_ping_attrs[] = {
  {NEAP_PARAM, "location", AT(location), "", .type = NEAP_TEXT, .text = "", .required = true,
    .is_path = true, .visibility = NEAP_COMMON,
    .doc = "Directory that all members can read and write. It is created if necessary. Required."},
  {NEAP_PARAM, "remove_old_coords_on_view_change", AT(remove_old_coords), "", 0, .type = NEAP_BOOL,
    .live = NEAP_NOW,
    .doc = "A new coordinator removes the file of its predecessor. Otherwise the file of a "
           "coordinator that has crashed stays."},
  {NEAP_PARAM, "observed_group", AT(observed_group), "", .type = NEAP_TEXT, .text = "",
    .doc = "If set, the layer reads the files of this group instead of its own group's, and "
           "changes none. It is meant for tools such as `neap doctor`."},
  {NEAP_COUNTER, "writes", AT(writes), "files", .doc = "Number of files written."},
  {NEAP_COUNTER, "expired", AT(expired), "files",
    .doc = "Number of times a file was ignored and removed because its Neap member had not renewed "
           "it for a day."},
  DISCOVERY_REFRESH_ATTRS,
  DISCOVERY_ATTRS,
  {NEAP_END},
};

static const struct neap_world_class *world_of(const struct file_ping *f)
{
  return neap_world_of(&f->d.layer)->class;
}

/* ---- Writing ---- */

static void make_file_name(const struct neap_peer *peer, char name[NEAP_FILE_NAME_SIZE])
{
  char uuid[NEAP_ADDR_TEXT];
  snprintf(
    name, NEAP_FILE_NAME_SIZE, "%s.%s%s", neap_addr_text(&peer->addr, uuid), peer->name, SUFFIX);
  while ((name = strpbrk(name, "<>:\"/|?*"))) *name = '-';
}

static void add_line(struct file_ping *f, struct neap_text *text, const struct neap_peer *peer)
{
  char uuid[NEAP_ADDR_TEXT], addr[NEAP_ADDR_TEXT];
  struct neap_ping_record record;
  if (!discovery_describe(&f->d, peer, &record)) return;
  neap_addr_text(&peer->addr, uuid);
  for (const char *c = *peer->name ? peer->name : uuid; *c; c++)
    neap_text_add(text, "%c", isspace((unsigned char)*c) ? '_' : *c);
  neap_text_add(text, " \t%s \t", uuid);
  for (const char *c = neap_addr_text(&record.physical_addr, addr); *c; c++)
    if (*c != '[' && *c != ']') neap_text_add(text, "%c", *c);
  neap_text_add(text, " \t%c\n", record.bits & PING_COORDINATOR ? 'T' : 'F');
}

/* Returns what this member's file should hold, or NULL if it should have none. The caller frees
 * the string. */
static char *make_content(struct file_ping *f)
{
  const struct neap_view *view = f->d.layer.view;
  if (*f->observed_group || f->d.leaving || (view && !view->members[0]->self)) return NULL;
  uint32_t count = view ? view->count : 1;
  char *content = neap_malloc(count * MAX_LINE);
  struct neap_text text = neap_text_of(content, count * MAX_LINE);
  for (uint32_t i = 0; i < count; i++)
    add_line(f, &text, view ? view->members[i] : neap_self(&f->d.layer));
  return content;
}

/* Writes or removes this member's file if it is out of date, or if `force` is set. */
static void update_file(struct file_ping *f, bool force)
{
  /* The channel closes right after it has left, so the last removal cannot wait for a write. */
  if (f->is_writing && !f->d.leaving) return;
  char *content = make_content(f);
  bool is_same = content && f->content ? !strcmp(content, f->content) : content == f->content;
  free(f->content);
  f->content = content;
  if (is_same && !force) return;
  world_of(f)->file_cancel(&f->write);
  f->write.op = content ? NEAP_FILE_WRITE : NEAP_FILE_REMOVE;
  f->write.content =
    (struct neap_slice){(const uint8_t *)content, content ? (uint32_t)strlen(content) : 0};
  f->is_writing = true;
  f->written_at = neap_now(&f->d.layer);
  world_of(f)->file_start(&f->write);
}

static void on_written(struct neap_layer *layer, struct neap_timer *timer)
{
  struct file_ping *f = (struct file_ping *)layer;
  f->is_writing = false;
  if (f->write.error)
    discovery_report(&f->d, "cannot write to %s: %s", f->directory, strerror(f->write.error));
  else
    f->writes += f->write.op == NEAP_FILE_WRITE;
  update_file(f, false);
}

static void remove_file(struct file_ping *f, const char *name)
{
  struct neap_file_request removal = {NEAP_FILE_REMOVE, f->directory, name};
  neap_timer_init(&f->d.layer, &removal.done, NULL);
  /* Cancelling discards only the result; the file is still removed. */
  world_of(f)->file_start(&removal);
  world_of(f)->file_cancel(&removal);
}

static void on_changed(struct discovery *d)
{
  struct file_ping *f = (struct file_ping *)d;
  const struct neap_peer *coordinator = d->layer.view ? d->layer.view->members[0] : NULL;
  update_file(f, false);
  if (!coordinator || *f->observed_group) return;
  if (coordinator->self && f->remove_old_coords && *f->coordinator_name)
    remove_file(f, f->coordinator_name);
  *f->coordinator_name = '\0';
  if (!coordinator->self) make_file_name(coordinator, f->coordinator_name);
}

/* ---- Reading ---- */

/* Parses "ip:port", where an IPv6 address has no brackets. Modifies `text`. */
static bool parse_physical_addr(char *text, struct neap_addr *addr)
{
  char *colon = strrchr(text, ':'), *end;
  if (!colon || !isdigit((unsigned char)colon[1])) return false;
  unsigned long port = strtoul(colon + 1, &end, 10);
  *colon = '\0';
  /* Java appends the name of an interface of the writer's host, which means nothing here. */
  text[strcspn(text, "%")] = '\0';
  if (*end || !port || port > UINT16_MAX || !neap_addr_parse_host(text, addr)) return false;
  addr->port = (uint16_t)port;
  return true;
}

/* Parses a UUID. In a hand-written file, JGroups also accepts a number for its lower half. */
static bool parse_member(const char *text, struct neap_addr *member)
{
  char *end;
  uint64_t number = (uint64_t)strtoll(text, &end, 10);
  if (*end) return neap_addr_parse(text, member) && member->kind == NEAP_ADDR_UUID;
  *member = (struct neap_addr){.kind = NEAP_ADDR_UUID};
  neap_write_u64(&(struct neap_writer){member->bytes + 8, member->bytes + 16, false}, number);
  return true;
}

/* Adds the addresses in a file as seeds. Returns false if a line is malformed, or if there are more
 * than a view can have, which could crowd out the other files. Modifies `file`. */
static bool read_records(struct file_ping *f, struct neap_file *file)
{
  enum { NAME, UUID, PHYSICAL_ADDR, IS_COORDINATOR, FIELDS };
  bool is_valid = strlen(file->bytes) == file->len;
  uint32_t records = 0;
  for (char *rest = file->bytes, *line; (line = strsep(&rest, "\n"));) {
    char *fields[FIELDS + 1], *state;
    struct neap_addr addr, member;
    int count = 0;
    while (count <= FIELDS && (fields[count] = strtok_r(count ? NULL : line, WHITESPACE, &state)))
      count++;
    if (!count || (count < FIELDS && !rest)) continue;
    if (++records > NEAP_MEMBERS_MAX) return false;
    if (count == FIELDS && parse_member(fields[UUID], &member) &&
        parse_physical_addr(fields[PHYSICAL_ADDR], &addr))
      discovery_add_seeds(&f->d, addr, 0, &member);
    else
      is_valid = false;
  }
  return is_valid;
}

/* Returns true if `file` is that of a Neap member, and much older than this member's file `own`. */
static bool has_expired(const struct neap_file *file, const struct neap_file *own)
{
  char uuid[NEAP_ADDR_TEXT];
  struct neap_addr owner;
  if (!own || file->modified_at >= own->modified_at - FILE_LIFETIME_SECONDS) return false;
  snprintf(uuid, sizeof uuid, "%.*s", (int)strcspn(file->name, "."), file->name);
  return neap_addr_parse(uuid, &owner) && neap_addr_protocol_version(&owner);
}

static void on_read(struct neap_layer *layer, struct neap_timer *timer)
{
  struct file_ping *f = (struct file_ping *)layer;
  const struct neap_file *own = f->read.files;
  while (own && strcmp(own->name, f->own_name)) own = own->next;
  bool is_up_to_date = own && f->content && !strcmp(own->bytes, f->content) &&
                       neap_now(layer) - f->written_at < RENEWAL_INTERVAL;
  f->is_reading = false;
  if (f->read.error)
    discovery_report(&f->d, "cannot read %s: %s", f->directory, strerror(f->read.error));
  for (struct neap_file *file = f->read.files; file; file = file->next) {
    if (file == own) continue;
    if (has_expired(file, own)) {
      f->expired++;
      remove_file(f, file->name);
    } else if (file->error) {
      discovery_report(
        &f->d, "cannot read %s/%s: %s", f->directory, file->name, strerror(file->error));
    } else if (!read_records(f, file)) {
      discovery_report(&f->d, "ignoring corrupt lines in %s/%s", f->directory, file->name);
    }
  }
  neap_files_free(f->read.files);
  f->read.files = NULL;
  /* The coordinator of another subgroup may have removed the file, or a write may have failed. */
  update_file(f, f->content && !is_up_to_date);
  if (f->d.refresh.running) discovery_end_refresh(&f->d);
}

static void refresh(struct discovery *d)
{
  struct file_ping *f = (struct file_ping *)d;
  /* Write first, so that of two members that start together at least one sees the other. */
  update_file(f, false);
  if (!f->is_reading) world_of(f)->file_start(&f->read);
  f->is_reading = true;
}

static void time_out(struct discovery *d)
{
  struct file_ping *f = (struct file_ping *)d;
  discovery_report(d, "cannot read %s: no result within refresh_timeout", f->directory);
}

/* ---- Handlers ---- */

static void close_files(struct discovery *d)
{
  struct file_ping *f = (struct file_ping *)d;
  world_of(f)->file_cancel(&f->read);
  world_of(f)->file_cancel(&f->write);
  free(f->directory);
  free(f->content);
}

static int file_ping_open(struct neap_layer *layer, struct neap_error *err)
{
  static const struct discovery_source source = {
    .refresh = refresh, .time_out = time_out, .changed = on_changed, .close = close_files};
  struct file_ping *f = (struct file_ping *)layer;
  const char *group = *f->observed_group ? f->observed_group : layer->stack->cluster;
  const char *base = world_of(f)->is_simulated ? NULL : layer->stack->owner->directory;
  char *location = neap_path_resolve(base, f->location);
  int len = asprintf(&f->directory, "%s/%s/", location, group);
  size_t group_at = strlen(location);
  free(location);
  if (len < 0) return neap_error(err, NEAP_MEMORY, "out of memory");
  /* A group's name may have slashes, as in JGroups, but must not lead out of `location`. */
  for (char *at = f->directory + group_at; (at = strstr(at, "/../"));) at[1] = at[2] = '_';
  f->directory[len - 1] = 0;
  make_file_name(neap_self(layer), f->own_name);
  f->read = (struct neap_file_request){NEAP_FILE_READ_ALL, f->directory, SUFFIX};
  f->write = (struct neap_file_request){NEAP_FILE_WRITE, f->directory, f->own_name};
  neap_timer_init(layer, &f->read.done, on_read);
  neap_timer_init(layer, &f->write.done, on_written);
  discovery_open(&f->d, &source);
  return 0;
}

const struct neap_class neap_file_ping = {
  .name = "file_ping",
  .doc = "Discovers members through files in a shared directory.",
  .requires = "multicast unicast",
  .size = sizeof(struct file_ping),
  .headers = neap_file_ping_headers,
  .attrs = file_ping_attrs,
  .open = file_ping_open,
  DISCOVERY_CLASS,
};
