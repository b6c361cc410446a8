/* Event definitions, and the operations that work on any event by walking its field table.
 *
 * Registered definitions are kept in a process-wide, append-only table. Writers take a mutex;
 * readers need no lock because an entry is published atomically and never changes. */

#include "core/event.h"

#include "base/alloc.h"
#include "base/text.h"
#include "core/attr.h"
#include "core/peer.h"
#include "core/view.h"

#include <inttypes.h>
#include <pthread.h>
#include <string.h>

/* ---- Member lists ---- */

struct neap_member_list *neap_member_list_new(uint32_t capacity)
{
  struct neap_member_list *list = neap_calloc(1, sizeof *list + capacity * sizeof list->entries[0]);
  list->refs = 1;
  list->capacity = capacity;
  return list;
}

void neap_member_list_add(struct neap_member_list *list, struct neap_member_info entry)
{
  NEAP_ASSERT(list->count < list->capacity);
  neap_peer_ref(entry.peer);
  neap_view_ref(entry.view);
  list->entries[list->count++] = entry;
}

void neap_member_list_unref(struct neap_member_list *list)
{
  if (!list) return;
  NEAP_ASSERT(list->refs);
  if (--list->refs) return;
  for (uint32_t i = 0; i < list->count; i++) {
    neap_peer_unref(list->entries[i].peer);
    neap_view_unref(list->entries[i].view);
  }
  free(list);
}

/* ---- Definitions ---- */

static const struct {
  const char *name;
  size_t size, alignment;
} types[] = {
#define X(TYPE, name, ctype) {name, sizeof(ctype), alignof(ctype)},
  NEAP_EVENT_FIELD_TYPES(X)
#undef X
};

static const struct neap_event_def *_Atomic registered[NEAP_EVENT_MAX_REGISTERED];
static pthread_mutex_t register_lock = PTHREAD_MUTEX_INITIALIZER;

/* Short names for enum neap_event_flags, used in events.def. */
enum {
  UP = NEAP_EVF_UP,
  DOWN = NEAP_EVF_DOWN,
  QUERY = NEAP_EVF_QUERY,
  LOCAL = NEAP_EVF_LOCAL,
  APP = NEAP_EVF_APP,
  COMMON = NEAP_EVF_COMMON,
  QUEUED = NEAP_EVF_QUEUED,
  AFTER_MCASTS_UP = NEAP_EVF_AFTER_MCASTS_UP,
  AFTER_UCASTS_UP = NEAP_EVF_AFTER_UCASTS_UP,
  AFTER_MCASTS_DOWN = NEAP_EVF_AFTER_MCASTS_DOWN,
  AFTER_ALL_DOWN = NEAP_EVF_AFTER_MCASTS_DOWN | NEAP_EVF_AFTER_UCASTS_DOWN,
};

/* These macros build the field tables from events.def. Each EVENT expands to its own block, in
 * which the type name `payload` refers to that event's struct. */
#define DESCRIBE(TYPE, name, ...)                                                                  \
  {#name, NEAP_EVT_##TYPE, offsetof(payload, name), .doc = __VA_ARGS__},
#define FIELD(TYPE, name, doc) DESCRIBE(TYPE, name, doc)
#define OPTIONAL(TYPE, name, doc) DESCRIBE(TYPE, name, doc, .optional = true)
#define KEY(TYPE, name, doc) DESCRIBE(TYPE, name, doc, .is_key = true)
#define RESULT(TYPE, name, doc) DESCRIBE(TYPE, name, doc, .is_result = true)
#define EVENT(KIND, name, flags, doc, field_list)                                                  \
  case NEAP_EVENT_##KIND: {                                                                        \
    typedef struct neap_##name##_event payload;                                                    \
    static_assert(sizeof(payload) <= NEAP_EVENT_MAX_PAYLOAD, #name ": payload is too large");      \
    static const struct neap_event_field fields[] = {field_list{0}};                               \
    static const struct neap_event_def def = {#name, flags, doc, fields};                          \
    return &def;                                                                                   \
  }

const struct neap_event_def *neap_event_describe(unsigned kind)
{
  switch (kind) {
#include "core/events.def"
  default:
    return kind - NEAP_EVENTS < NEAP_EVENT_MAX_REGISTERED ? registered[kind - NEAP_EVENTS] : NULL;
  }
}

int neap_event_find(const char *name)
{
  const struct neap_event_def *def;
  for (unsigned kind = 0; (def = neap_event_describe(kind)); kind++)
    if (!strcmp(def->name, name)) return (int)kind;
  return -1;
}

const char *neap_event_name(unsigned kind)
{
  const struct neap_event_def *def = neap_event_describe(kind);
  return def ? def->name : "unknown";
}

const char *neap_event_type_name(unsigned type)
{
  return type < NEAP_EVT_COUNT ? types[type].name : NULL;
}

/* ---- Registration ---- */

static bool is_valid_name(const char *name)
{
  size_t len = strspn(name, "abcdefghijklmnopqrstuvwxyz0123456789_");
  return name[0] >= 'a' && !name[len] && len <= NEAP_EVENT_MAX_NAME;
}

/* Returns true if an event field cannot be called `name`, because the Lua table that represents an
 * event already uses that key. */
static bool is_reserved_name(const struct neap_event_def *def, const char *name)
{
  for (const struct neap_event_field *f = def->fields; f->name; f++) {
    size_t len = strlen(f->name);
    if (f->type == NEAP_EVT_PEER && !strncmp(name, f->name, len) && !strcmp(name + len, "_address"))
      return true;
  }
  static const char *const reserved[] = {
    "kind", "query", "answered", "unhandled", "origin", "own", "address"};
  for (size_t i = 0; i < sizeof reserved / sizeof *reserved; i++)
    if (!strcmp(name, reserved[i])) return true;
  return false;
}

/* Returns what is wrong with a field of `def`, or NULL. The preceding fields must be valid. */
static const char *field_problem(const struct neap_event_def *def, const struct neap_event_field *f)
{
  if (!is_valid_name(f->name)) return "must be named with a short lower-case identifier";
  if (is_reserved_name(def, f->name)) return "has a reserved name";
  if (!f->doc || !*f->doc) return "needs a description";
  if (f->type >= NEAP_EVT_COUNT) return "has an unknown type";
  if (f->offset % types[f->type].alignment) return "is not aligned for its type";
  if (f->offset + types[f->type].size > NEAP_EVENT_MAX_PAYLOAD)
    return "does not fit: a payload has space for one text and six numbers, or the equivalent";
  if (f->is_result && !(def->flags & QUERY)) return "is a result, but the event is not a query";
  if (f->is_key && f->type != NEAP_EVT_U32 && f->type != NEAP_EVT_U64)
    return "is a key, so its type must be u32 or u64";
  for (const struct neap_event_field *earlier = def->fields; earlier < f; earlier++) {
    if (!strcmp(earlier->name, f->name)) return "is declared twice";
    if (earlier->is_key && f->is_key) return "is a second key; only one is allowed";
    if (earlier->offset + types[earlier->type].size > f->offset)
      return "must start after the end of the preceding field";
  }
  return NULL;
}

static int validate_def(const struct neap_event_def *def, struct neap_error *error)
{
  if (!def->name || !is_valid_name(def->name))
    return neap_error(error, NEAP_CONFIG,
      "event name '%s' must be a lower-case identifier of at most %d characters",
      def->name ? def->name : "", NEAP_EVENT_MAX_NAME);
  if (!def->doc || !*def->doc)
    return neap_error(error, NEAP_CONFIG, "event '%s' needs a description", def->name);
  if (!(def->flags & (UP | DOWN)) || def->flags & ~(unsigned)(UP | DOWN | QUERY))
    return neap_error(error, NEAP_CONFIG,
      "event '%s': flags must be NEAP_EVF_UP, NEAP_EVF_DOWN or both, plus NEAP_EVF_QUERY if needed",
      def->name);
  for (const struct neap_event_field *f = def->fields; f->name; f++) {
    const char *problem = field_problem(def, f);
    if (problem)
      return neap_error(
        error, NEAP_CONFIG, "event '%s': field '%s' %s", def->name, f->name, problem);
  }
  return 0;
}

/* Compares the flags and fields of two definitions, ignoring the descriptions. */
static bool defs_match(const struct neap_event_def *a, const struct neap_event_def *b)
{
  const struct neap_event_field *f = a->fields, *g = b->fields;
  for (; f->name && g->name; f++, g++) {
    if (strcmp(f->name, g->name) || f->type != g->type || f->offset != g->offset) return false;
    if (f->optional != g->optional || f->is_key != g->is_key || f->is_result != g->is_result)
      return false;
  }
  return !f->name && !g->name && a->flags == b->flags;
}

static const struct neap_event_def *copy_def(const struct neap_event_def *def)
{
  size_t count = 0;
  while (def->fields[count].name) count++;
  struct neap_event_def *copy = neap_malloc(sizeof *copy);
  struct neap_event_field *fields = neap_calloc(count + 1, sizeof *fields);
  for (size_t i = 0; i < count; i++) {
    fields[i] = def->fields[i];
    fields[i].name = neap_strdup(fields[i].name);
    fields[i].doc = neap_strdup(fields[i].doc);
  }
  *copy =
    (struct neap_event_def){neap_strdup(def->name), def->flags, neap_strdup(def->doc), fields};
  return copy;
}

/* Frees the registered definitions when the library is unloaded. */
__attribute__((destructor)) static void free_registered(void)
{
  for (unsigned i = 0; i < NEAP_EVENT_MAX_REGISTERED && registered[i]; i++) {
    const struct neap_event_def *def = registered[i];
    registered[i] = NULL;
    for (const struct neap_event_field *f = def->fields; f->name; f++) {
      free((void *)f->name);
      free((void *)f->doc);
    }
    free((void *)def->fields);
    free((void *)def->name);
    free((void *)def->doc);
    free((void *)def);
  }
}

static int register_locked(const struct neap_event_def *def, struct neap_error *error)
{
  int kind = neap_event_find(def->name);
  if (kind >= NEAP_EVENTS) {
    if (defs_match(def, neap_event_describe((unsigned)kind))) return kind;
    return neap_error(error, NEAP_CONFIG,
      "event '%s' is already registered with a different definition", def->name);
  }
  if (kind >= 0)
    return neap_error(error, NEAP_CONFIG, "event '%s' is built in; choose another name", def->name);
  for (int i = 0; i < NEAP_EVENT_MAX_REGISTERED; i++) {
    if (registered[i]) continue;
    registered[i] = copy_def(def);
    return NEAP_EVENTS + i;
  }
  return neap_error(error, NEAP_CONFIG, "cannot register event '%s': the limit is %d per process",
    def->name, NEAP_EVENT_MAX_REGISTERED);
}

int neap_event_register(const struct neap_event_def *def, struct neap_error *error)
{
  static const struct neap_event_field no_fields[] = {{0}};
  struct neap_event_def complete = *def;
  if (!complete.fields) complete.fields = no_fields;
  int result = validate_def(&complete, error);
  if (result < 0) return result;
  pthread_mutex_lock(&register_lock);
  result = register_locked(&complete, error);
  pthread_mutex_unlock(&register_lock);
  return result;
}

/* ---- Operations on events ---- */

static const struct neap_event_field *fields_of(const struct neap_event *event)
{
  const struct neap_event_def *def = neap_event_describe(event->kind);
  NEAP_ASSERT(def);
  return def->fields;
}

/* Returns the reference that a field owns, or NULL if it is unset or not of an owning type. */
static void *owned_reference(const struct neap_event *event, const struct neap_event_field *f)
{
  void *pointer = NULL;
  if (f->type <= NEAP_EVT_MSG) memcpy(&pointer, event->payload + f->offset, sizeof pointer);
  return pointer;
}

struct neap_event neap_event_copy(const struct neap_event *event)
{
  for (const struct neap_event_field *f = fields_of(event); f->name; f++) {
    void *pointer = owned_reference(event, f);
    if (!pointer) continue;
    if (f->type == NEAP_EVT_PEER)
      neap_peer_ref(pointer);
    else if (f->type == NEAP_EVT_VIEW)
      neap_view_ref(pointer);
    else if (f->type == NEAP_EVT_DIGEST)
      neap_digest_ref(pointer);
    else if (f->type == NEAP_EVT_MEMBERS)
      ((struct neap_member_list *)pointer)->refs++;
    else
      ((struct neap_msg *)pointer)->refs++;
  }
  return *event;
}

void neap_event_release(struct neap_event *event)
{
  for (const struct neap_event_field *f = fields_of(event); f->name; f++) {
    void *pointer = owned_reference(event, f);
    if (!pointer) continue;
    memset(event->payload + f->offset, 0, sizeof pointer);
    if (f->type == NEAP_EVT_PEER)
      neap_peer_unref(pointer);
    else if (f->type == NEAP_EVT_VIEW)
      neap_view_unref(pointer);
    else if (f->type == NEAP_EVT_DIGEST)
      neap_digest_unref(pointer);
    else if (f->type == NEAP_EVT_MEMBERS)
      neap_member_list_unref(pointer);
    else
      neap_msg_free(pointer);
  }
}

/* The value of a field of any type. */
union value {
#define X(TYPE, name, ctype) neap_evt_##TYPE TYPE;
  NEAP_EVENT_FIELD_TYPES(X)
#undef X
};

uint64_t neap_event_key(const struct neap_event *event)
{
  for (const struct neap_event_field *f = fields_of(event); f->name; f++) {
    if (!f->is_key) continue;
    union value v;
    memcpy(&v, event->payload + f->offset, types[f->type].size);
    return f->type == NEAP_EVT_U32 ? v.U32 : v.U64;
  }
  return 0;
}

/* Appends a field's value, or nothing if it is zero or absent. */
static void format_value(
  struct neap_text *out, enum neap_event_field_type type, const union value *v)
{
  char text[NEAP_EVENT_TEXT];
  switch (type) {
  case NEAP_EVT_PEER:
    if (v->PEER) neap_text_add(out, "%s", neap_peer_text(v->PEER, text));
    break;
  case NEAP_EVT_VIEW:
    if (v->VIEW) neap_text_add(out, "%s", neap_view_text(v->VIEW, text, sizeof text));
    break;
  case NEAP_EVT_DIGEST:
    if (v->DIGEST) neap_text_add(out, "[%" PRIu32 "]", v->DIGEST->count);
    break;
  case NEAP_EVT_MEMBERS:
    if (v->MEMBERS) neap_text_add(out, "[%" PRIu32 "]", v->MEMBERS->count);
    break;
  case NEAP_EVT_MSG:
    if (v->MSG) neap_text_add(out, "%" PRIu32 "B", v->MSG->len);
    break;
  case NEAP_EVT_BOOL:
    if (v->BOOL) neap_text_add(out, "true");
    break;
  case NEAP_EVT_INT:
    if (v->INT) neap_text_add(out, "%d", v->INT);
    break;
  case NEAP_EVT_U32:
    if (v->U32) neap_text_add(out, "%" PRIu32, v->U32);
    break;
  case NEAP_EVT_U64:
    if (v->U64) neap_text_add(out, "%" PRIu64, v->U64);
    break;
  case NEAP_EVT_DURATION:
    if (v->DURATION && v->DURATION != UINT64_MAX)
      neap_text_add(out, "%s", neap_quantity_text(v->DURATION, "ns", text, sizeof text));
    break;
  case NEAP_EVT_ADDR:
    if (v->ADDR.kind) neap_text_add(out, "%s", neap_addr_text(&v->ADDR, text));
    break;
  case NEAP_EVT_TEXT:
    if (v->TEXT[0]) neap_text_add(out, "'%s'", v->TEXT);
    break;
  /* The remaining field types are pointers to internal trackers, which are not printed. */
  default:
    break;
  }
}

const char *neap_event_format(const struct neap_event *event, char *buffer, size_t size)
{
  struct neap_text out = neap_text_of(buffer, size);
  for (const struct neap_event_field *f = fields_of(event); f->name; f++) {
    if (f->is_key) continue;
    char text[NEAP_EVENT_TEXT + 2];
    struct neap_text value = neap_text_of(text, sizeof text);
    union value v;
    memcpy(&v, event->payload + f->offset, types[f->type].size);
    format_value(&value, f->type, &v);
    if (value.len) neap_text_add(&out, "%s%s=%s", out.len ? " " : "", f->name, text);
  }
  return buffer;
}
