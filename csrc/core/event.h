/* Events: the control messages that layers exchange with each other and with the channel.
 *
 * Events share the mailboxes with messages, so both arrive in the order in which they were sent.
 * Each kind has its own payload, declared in events.def:
 *
 *     neap_event_up(layer, &NEAP_EVENT(suspect, .peer = neap_peer_ref(peer)));
 *     ...
 *     if (event->kind == NEAP_EVENT_SUSPECT) exclude(event->suspect.peer);
 *
 * A query is an event that travels until a handler fills in its result fields and returns
 * NEAP_ANSWER. One that only reads is answered at once, by neap_ask_up() or neap_ask_down(). One
 * that must keep its place in the mailboxes is sent with neap_query_up() or neap_query_down(), and
 * comes back to its sender later. The answering layer sees no difference.
 *
 * Ownership: an event owns one reference to each peer, view, digest, member list and message in its
 * payload. Sending it transfers these references to the engine. A handler only borrows the event;
 * to keep a field, it takes a new reference, or takes the pointer and sets the field to NULL. */

#ifndef NEAP_CORE_EVENT_H
#define NEAP_CORE_EVENT_H

#include "base/error.h"
#include "core/digest.h"
#include "core/msg.h"

#include <stddef.h>

/* ---- Member lists ---- */

/* One entry in the member list of an event, such as a discovery result. Each kind of event uses
 * only some of the fields and leaves the others zero. */
struct neap_member_info {
  struct neap_peer *peer; /* Owned by the list. */
  struct neap_view *view; /* Owned by the list; the view that the member reported (merge). */

  /* A bad link has been silent for at least this long with both ends alive. 0 for a link that is
   * silent but not yet bad (silent_links). */
  uint64_t silent_for;

  /* Discovery results (members_found). */
  struct neap_addr physical_addr;
  uint32_t view_size; /* Size of the member's view when it responded; 0 if unknown. */
  bool has_joined, is_coordinator;

  /* The next four flags explain why a member did not ack a synchronous send as requested. The
   * rsvp_done event uses them. If all are false, the ack simply has not arrived. */
  bool left;   /* The member left the group before it acknowledged. */
  bool split;  /* The member is in another partition. */
  bool failed; /* Its handler has raised an error, or it has discarded the message. */
  /* The member acked, but ignored the send's `ack_on` option, which selects when to ack (for
   * example on reception or on delivery). JGroups members follow their own configuration
   * instead. */
  bool ignored_ack_on;

  /* The remaining fields tell how far this member is behind in receiving the local member's
   * messages. Only the get_send_status event uses them. */
  bool is_exact;        /* False if the member sends no acks and `seqno` is only a lower bound. */
  uint64_t seqno;       /* Highest seqno that the member is known to have. */
  uint64_t stalled_for; /* Nanoseconds for which `seqno` has not advanced. */
  uint64_t reached;     /* Highest seqno that has probably arrived, even if unprocessed; or 0. */
};

/* A reference-counted array of members with a fixed capacity. */
struct neap_member_list {
  uint32_t refs, count, capacity;
  struct neap_member_info entries[];
};

/* Returns an empty list with one reference. */
NEAP_EXPORT struct neap_member_list *neap_member_list_new(uint32_t capacity);

/* Appends an entry and takes new references to its peer and view. The list must not be full. */
void neap_member_list_add(struct neap_member_list *list, struct neap_member_info entry);

/* Drops one reference, and frees the list with the last one. Accepts NULL. */
void neap_member_list_unref(struct neap_member_list *list);

/* Returns true if `list` has an entry for `peer`. */
static inline bool neap_member_list_contains(
  const struct neap_member_list *list, const struct neap_peer *peer)
{
  for (uint32_t i = 0; i < list->count; i++)
    if (list->entries[i].peer == peer) return true;
  return false;
}

/* ---- Event definitions ---- */

enum {
  NEAP_EVENT_TEXT = 320,           /* Size of a text field, including the terminating NUL. */
  NEAP_EVENT_MAX_PAYLOAD = 368,    /* Bytes; enough for one text field and six numbers. */
  NEAP_EVENT_MAX_NAME = 31,        /* Characters in the name of an event or a field. */
  NEAP_EVENT_MAX_REGISTERED = 256, /* Kinds that neap_event_register can add per process. */
};

/* Flags that describe how a kind of event is routed. UP and DOWN only document its direction; the
 * engine does not enforce them. */
enum neap_event_flags {
  NEAP_EVF_UP = 1,
  NEAP_EVF_DOWN = 2,
  NEAP_EVF_QUERY = 4,
  /* The engine or the channel hands the event directly to its one recipient; it does not travel
   * through the stack. */
  NEAP_EVF_LOCAL = 8,
  NEAP_EVF_APP = 16, /* The channel queues the event for the application. */
  /* On its way up or down, the event does not overtake the reliable multicasts or unicasts that a
   * layer holds; see core/custody.h and core/queue.h. */
  NEAP_EVF_AFTER_MCASTS_UP = 32,
  NEAP_EVF_AFTER_UCASTS_UP = 64,
  NEAP_EVF_AFTER_MCASTS_DOWN = 128,
  NEAP_EVF_AFTER_UCASTS_DOWN = 256,
  /* Any new layer must consider the event, so the reference lists it first. */
  NEAP_EVF_COMMON = 512,
  /* A query that has effects or marks a position, and so must travel through the mailboxes. */
  NEAP_EVF_QUEUED = 1024,
  NEAP_EVF_AFTER_MESSAGES = NEAP_EVF_AFTER_MCASTS_UP | NEAP_EVF_AFTER_UCASTS_UP |
                            NEAP_EVF_AFTER_MCASTS_DOWN | NEAP_EVF_AFTER_UCASTS_DOWN,
};

typedef char neap_event_text[NEAP_EVENT_TEXT];

/* The types that an event field can have, as X(TYPE, name shown to users, C type). An event owns a
 * reference to each PEER, VIEW, DIGEST, MEMBERS and MSG value, and only borrows RECEIPTS and
 * COUNTER pointers. Durations are in nanoseconds. */
#define NEAP_EVENT_FIELD_TYPES(X)                                                                  \
  X(PEER, "peer", struct neap_peer *)                                                              \
  X(VIEW, "view", struct neap_view *)                                                              \
  X(DIGEST, "digest", struct neap_digest *)                                                        \
  X(MEMBERS, "members", struct neap_member_list *)                                                 \
  X(MSG, "message", struct neap_msg *)                                                             \
  X(RECEIPTS, "receipts", struct neap_receipts *)                                                  \
  X(COUNTER, "counter", struct neap_byte_counter *)                                                \
  X(BOOL, "boolean", bool)                                                                         \
  X(INT, "int", int)                                                                               \
  X(U32, "u32", uint32_t)                                                                          \
  X(U64, "u64", uint64_t)                                                                          \
  X(DURATION, "duration", uint64_t)                                                                \
  X(ADDR, "address", struct neap_addr)                                                             \
  X(TEXT, "text", neap_event_text)

/* clang-format off */
enum neap_event_field_type {
#define X(TYPE, name, ctype) NEAP_EVT_##TYPE,
  NEAP_EVENT_FIELD_TYPES(X)
#undef X
  NEAP_EVT_COUNT
};
/* clang-format on */

/* Describes one field of an event's payload. events.def explains optional, key and result
 * fields. */
struct neap_event_field {
  const char *name;
  uint8_t type;    /* enum neap_event_field_type */
  uint16_t offset; /* From the start of the payload. */
  const char *doc;
  bool optional, is_key, is_result;
};

/* Describes one kind of event. */
struct neap_event_def {
  const char *name;
  unsigned flags; /* enum neap_event_flags */
  const char *doc;
  const struct neap_event_field *fields; /* In order of offset; ends with a NULL name. */
};

/* ---- Events ---- */

enum neap_event_kind {
#define EVENT(KIND, ...) NEAP_EVENT_##KIND,
#include "core/events.def"
#undef EVENT
  NEAP_EVENTS /* Number of built-in kinds. Registered kinds are numbered from here. */
};

/* A provider's refusal carries its cause only as text, which all releases share. */
#define NEAP_STATE_FETCHING "the state provider is fetching the state itself"

/* Returns true if `reason` is the refusal of a member that has no handler for state requests. As
 * the reason of state_failed, it means that no member with a state has one. */
static inline bool neap_state_is_not_provided(const char *reason)
{
  return strstr(reason, " has no state_request handler") ||
         strstr(reason, "getState() needs to be overridden"); /* The default in JGroups. */
}

/* Values of replay.action and replay_status.phase, which events.def describes. */
enum neap_replay_action {
  NEAP_REPLAY_START,
  NEAP_REPLAY_COMMIT,
  NEAP_REPLAY_ABORT,
  NEAP_REPLAY_EXTEND,
};
enum neap_replay_phase {
  NEAP_REPLAY_BEGUN,
  NEAP_REPLAY_ADVANCED,
  NEAP_REPLAY_CAUGHT_UP,
  NEAP_REPLAY_FAILED,
  NEAP_REPLAY_ENDED,
};

/* Generate from events.def each event's payload struct, and a lower-case alias of its kind for use
 * by NEAP_EVENT(). */
#define X(TYPE, name, ctype) typedef ctype neap_evt_##TYPE;
NEAP_EVENT_FIELD_TYPES(X)
#undef X
#define FIELD(TYPE, name, doc) neap_evt_##TYPE name;
#define OPTIONAL FIELD
#define KEY FIELD
#define RESULT FIELD
#define EVENT(KIND, name, flags, doc, fields)                                                      \
  enum { neap_kind_of_##name = NEAP_EVENT_##KIND };                                                \
  struct neap_##name##_event {                                                                     \
    fields                                                                                         \
  };
#include "core/events.def"
#undef EVENT
#undef RESULT
#undef KEY
#undef OPTIONAL
#undef FIELD

struct neap_event {
  uint16_t kind;  /* enum neap_event_kind, or a result of neap_event_register. */
  bool query;     /* The sender expects an answer. */
  bool asked;     /* The query came by neap_ask_up() or neap_ask_down(), not through a mailbox. */
  bool answered;  /* The query is on its way back to `origin`. */
  bool unhandled; /* No layer answered the query, so its result fields are not set. */
  uint16_t topic; /* Of a warning from neap_warn_figures(); otherwise 0. */
  struct neap_layer *origin; /* The sender (borrowed); NULL for the channel. */
  struct neap_event *next;   /* Link for whichever list currently stores the event. */
  union {
    /* Payload of an event kind added with neap_event_register; access it with memcpy. */
    unsigned char payload[NEAP_EVENT_MAX_PAYLOAD];
#define EVENT(KIND, name, ...) struct neap_##name##_event name;
#include "core/events.def"
#undef EVENT
  };
};

/* Builds a built-in event as a compound literal, for example NEAP_EVENT(suspect, .peer = p). `name`
 * selects both the kind and the payload struct. Omitted fields are zero. */
#define NEAP_EVENT(name, ...)                                                                      \
  ((struct neap_event){.kind = neap_kind_of_##name, .name = {__VA_ARGS__}})

/* The result of an event handler. */
enum neap_verdict {
  NEAP_PASS,   /* Forward the event to the next layer. */
  NEAP_STOP,   /* The event is consumed; the engine releases it. */
  NEAP_ANSWER, /* The handler has filled in the query's results; return it to its sender. */
};

/* Adds a kind of event for the lifetime of the process. Copies `def`, whose `fields` may be NULL.
 * Registering an identical definition again returns the same kind, so every layer that uses the
 * event can register it when it opens. Thread-safe.
 *
 * Returns the kind, or NEAP_CONFIG with a message in `error` if the definition is invalid, if the
 * name is taken by a different definition, or if the table is full. */
int neap_event_register(const struct neap_event_def *def, struct neap_error *error);

/* Returns the definition of an event kind, or NULL if there is none. Kinds are consecutive from
 * 0. */
NEAP_EXPORT const struct neap_event_def *neap_event_describe(unsigned kind);

/* Returns the event kind with this name, or -1 if there is none. */
NEAP_EXPORT int neap_event_find(const char *name);

/* Returns the lower-case name of an event kind, or "unknown". */
const char *neap_event_name(unsigned kind);

/* Returns the name of a field type, such as "peer", or NULL if `type` is out of range. */
NEAP_EXPORT const char *neap_event_type_name(unsigned type);

/* Returns the value of the event's KEY field (a request id or seqno), or 0 if it has none. */
uint64_t neap_event_key(const struct neap_event *event);

/* Writes the event's fields as "name=value ...", omitting the one that neap_event_key returns and
 * those that are zero or absent. The output is truncated to `size` bytes. Returns `buffer`. */
const char *neap_event_format(const struct neap_event *event, char *buffer, size_t size);

/* Returns a copy of the event that owns its own references. */
struct neap_event neap_event_copy(const struct neap_event *event);

/* Releases the references that the event owns and sets those fields to NULL. */
NEAP_EXPORT void neap_event_release(struct neap_event *event);

#endif
