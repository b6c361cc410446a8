/* Private interface of the group settings layer. settings.c describes the protocol.
 *
 *   settings.c     attributes, message and event dispatch, the timer, invariants
 *   coordinator.c  the request queue and the two-phase commit
 *   member.c       requesting changes and voting on them
 *   table.c        parsing, merging and applying settings tables
 *
 * Pointer arguments are borrowed unless a function says otherwise. Times are in nanoseconds. */

#ifndef NEAP_LAYERS_SETTINGS_H
#define NEAP_LAYERS_SETTINGS_H

#include "base/list.h"
#include "base/text.h"
#include "schema/protocols.h"
#include "core/layer.h"

enum {
  SETTINGS_TEXT_SIZE = 4096, /* Buffer size for the text of a settings table or request. */
  /* Maximum number of parameters that one group-wide change modifies. A larger change fails. */
  SETTINGS_MAX_CHANGES = 128,
  SETTINGS_MAX_QUEUED = 256, /* Upper limit of max_queued. */
  /* Maximum unfinished change requests per member. Further ones fail with NEAP_WOULD_BLOCK. */
  SETTINGS_MAX_PENDING = 16,
  SETTINGS_REASON_SIZE = 1024, /* Buffer size for the explanation of a failure. */
};

/* Failure messages that both the coordinator and the requester can produce. */
#define SETTINGS_VIEW_CHANGED "the view changed before all members agreed; nothing was changed"
#define SETTINGS_NOT_NEAP_FORMAT "%s: does not run Neap and cannot apply group settings"

/* One version of the group settings. table.c describes the text format. */
struct table {
  uint64_t epoch;           /* Version number; 0 until the first change. */
  struct neap_addr creator; /* The coordinator that committed this version. */
  /* The member that requested the change which produced this version of the settings. */
  struct neap_addr requester;
  uint32_t request_id;
  bool undo; /* The request reverted an earlier change. */
  uint32_t len;
  char text[SETTINGS_TEXT_SIZE]; /* NUL-terminated. */
};

/* The local parameter changes that are needed to adopt a version of the group settings. */
struct plan {
  struct neap_change changes[SETTINGS_MAX_CHANGES];
  unsigned count;
  char values[2 * SETTINGS_TEXT_SIZE]; /* Storage for the strings that `changes` points to. */
  uint32_t used;                       /* Bytes used in `values`. */
  struct neap_text problems;           /* One line per entry that is invalid for this stack. */
  char problems_text[SETTINGS_REASON_SIZE];
};

/* A change request in the coordinator's queue. */
struct request {
  struct neap_link link;
  struct neap_peer *requester; /* Owned reference. */
  uint32_t request_id;
  bool undo;
  uint64_t deadline; /* When the request fails if it is still queued or awaiting votes. */
  uint64_t timeout;
  char text[]; /* The requested entries, NUL-terminated. */
};

/* A change of the group-wide settings that this member requested and whose outcome is pending. */
struct local_request {
  uint32_t request_id;          /* 0 if the slot is free. */
  struct neap_addr coordinator; /* The member that the request was sent to. */
  bool orphaned;                /* The coordinator was replaced before it reported the outcome. */
  uint64_t deadline;
};

/* The outcome of a request, as reported in the settings_done event. */
struct outcome {
  uint32_t request_id;
  int code; /* 0, or a negative error code. */
  /* Version number of the new group settings if the change is known to be committed; otherwise
   * 0. */
  uint64_t epoch;
  struct neap_slice text; /* The members that did not respond, or the reason for the failure. */
  bool all_applied;       /* Every member has confirmed the change. */
};

/* The coordinator's state for each member. */
struct peer {
  bool has_layer;  /* The member has ever sent STATUS, so its stack has this layer. */
  bool has_status; /* The member has reported its settings (STATUS) in this view. */
  /* The member has orphans: change requests that an earlier coordinator never answered. */
  bool has_orphans;
  bool response_pending; /* The member has not yet answered the current PREPARE or COMMIT. */
};

struct settings {
  struct neap_layer layer;

  /* Parameters and metrics, described in settings_attrs. */
  uint64_t timeout, max_bytes, max_queued;
  uint64_t epoch, entries, queued, pending, missing_responses;
  uint64_t requests_received, commits, refused, timeouts, aborted, xmits, validated, adopted;
  uint64_t statuses_received, apply_failures, stale, malformed;

  struct table current;
  /* This member's own values of the parameters that group settings replaced, as name=value
   * lines. */
  char local_values[SETTINGS_TEXT_SIZE];
  struct local_request requests[SETTINGS_MAX_PENDING];
  uint32_t max_payload;    /* Longest text that fits in one packet. */
  uint64_t finished_round; /* Number of the last two-phase commit that ended in this view. */

  /* The settings change that this member has voted for. While stack->prepared points to `set`, the
   * stack rejects local parameter changes that would make it invalid. */
  struct {
    struct plan plan;
    struct neap_set set;
    uint64_t deadline; /* When to stop waiting for COMMIT or ABORT; 0 if not waiting. */
  } prepared;

  bool is_coordinator;
  struct neap_link queue; /* Owned. Members' requests to change settings, oldest first. */
  /* Members that have not reported their settings in the current view. */
  uint32_t missing_statuses;
  uint64_t view_installed_at;

  /* The coordinator's two-phase commit for the first request in the queue. */
  struct {
    uint64_t number;
    bool active;
    bool committed;     /* False in the prepare phase, true in the commit phase. */
    uint64_t deadline;  /* When the current phase times out. */
    uint64_t resend_at; /* When to unicast to the members that have not responded; 0 for never. */
    struct table table; /* The proposed settings. */
    bool refused;       /* At least one member has voted against the change. */
    struct neap_text reasons; /* The name and reason of each member that refused. */
    char reasons_text[SETTINGS_REASON_SIZE];
  } round;

  struct neap_timer timer; /* Fires at the earliest of all deadlines. */
};

NEAP_HEADER_ACCESSORS(neap_settings_ext_hdr, 0);

/* ---- settings.c ---- */

/* Returns the header for a message that carries `table`, one version of the group's settings.
 * `type` is the NEAP_SETTINGS_ message type. */
struct neap_settings_ext_hdr settings_table_hdr(unsigned type, const struct table *table);

/* Returns the payload for a message that carries `table`. It points into the table. */
static inline struct neap_slice settings_table_body(const struct table *table)
{
  return (struct neap_slice){(const uint8_t *)table->text, table->len};
}

/* Sends a message to `to`, or multicasts it if `to` is NULL. Adds the current view number to the
 * header and truncates the body to max_payload. */
void settings_send(struct settings *s, struct neap_peer *to,
  const struct neap_settings_ext_hdr *hdr, struct neap_slice body);

/* Sends a message to all other Neap members. Uses unicasts if the view has a JGroups member, which
 * could not parse the header. */
void settings_send_all(
  struct settings *s, const struct neap_settings_ext_hdr *hdr, struct neap_slice body);

/* Returns the first member of the view that does not run Neap (borrowed), or NULL if all do. */
struct neap_peer *settings_find_jgroups_member(const struct settings *s);

/* ---- table.c ---- */

/* Orders two settings tables by version (epoch), then by creator. The sign of the result is as for
 * strcmp(). */
int settings_compare(const struct table *a, const struct table *b);

/* Applies the name=value lines of `change` to the settings in `table`, and writes the resulting
 * text and length to `into`. Returns false if the result does not fit. */
bool settings_merge(const struct table *table, const char *change, struct table *into);

/* True if every line of `text` ends in a newline and has a name of the form layer.parameter. */
bool settings_is_valid(const char *text);

/* Returns the number of entries in the text of a settings table. */
uint32_t settings_count(const char *text);

/* Appends a record with `name` and `value` to `result` for each setting in `text`. */
void settings_describe(const char *text, struct neap_result *result);

/* Computes the local parameter changes needed to go from the current group settings to the
 * well-formed table `text`. Entries that are invalid for this stack are omitted and reported in
 * plan->problems. */
void settings_make_plan(const struct settings *s, const char *text, struct plan *plan);

/* Makes a copy of `table` the current group settings, applies it and sends settings_changed.
 * Entries that cannot be applied to this stack are skipped with a warning. */
void settings_adopt(struct settings *s, const struct table *table);

/* ---- member.c ---- */

/* Submits the application's request to the coordinator. A settings_done event reports the outcome,
 * even if the request is rejected immediately. */
void settings_submit(struct settings *s, struct neap_settings_request_event *event);

/* Ends a settings change that this member requested, and reports `outcome` in a settings_done
 * event. If the request id is unknown, only increments the `stale` counter. */
void settings_complete(struct settings *s, const struct outcome *outcome);

/* Completes this member's orphaned change requests: those sent to a coordinator that has since been
 * replaced. A request succeeds if the group settings show that it was committed, and fails with
 * NEAP_RESET otherwise. The local copy of the settings must therefore be the newest in the view. */
void settings_resolve_orphans(struct settings *s);

/* Cancels this member's requests to change group settings if their deadline has passed. They fail
 * with NEAP_TIMEOUT. */
void settings_expire_local_requests(struct settings *s, uint64_t now);

/* Validates `table` against this stack and records it as the prepared change. Returns 0, or a
 * negative error code with an explanation appended to `reason`. */
int settings_prepare(struct settings *s, const struct table *table, struct neap_text *reason);

/* Forgets the settings change that this member voted for, if any, so that it no longer blocks
 * conflicting local parameter changes. */
void settings_clear_prepared(struct settings *s);

/* Handles PREPARE from the coordinator. Validates the proposed settings in `table`, stores them if
 * they are valid, and replies with a VOTE that accepts or refuses them. */
void settings_on_prepare(struct settings *s, struct neap_peer *from,
  const struct neap_settings_ext_hdr *hdr, const struct table *table);

/* Sends this member's settings table to the coordinator, which ignores repeats within a view. */
void settings_send_status(struct settings *s);

/* Handles a new view. Discards any uncommitted settings change and reports this member's settings
 * to the coordinator. If this member sent change requests to a previous coordinator, marks them as
 * `orphaned`, so that settings_resolve_orphans() completes them later. */
void settings_member_on_view(struct settings *s);

/* ---- coordinator.c ---- */

/* Handles REQUEST: queues a copy of the request, or fails it if this member is not the
 * coordinator, the queue is full or the text is malformed. */
void settings_on_request(struct settings *s, struct neap_peer *requester,
  const struct neap_settings_ext_hdr *hdr, struct neap_slice text);

/* Handles ABORT from a requester: cancels the request unless it is already committed. */
void settings_on_withdrawal(
  struct settings *s, const struct neap_peer *requester, uint32_t request_id);

/* Handles STATUS, in which a member reports its settings table. If that table is newer than the
 * coordinator's, adopts and distributes it. If it is older, sends the member the current one. */
void settings_on_status(struct settings *s, struct neap_peer *from,
  const struct neap_settings_ext_hdr *hdr, const struct table *table);

/* Handles VOTE. A negative code in the header is a refusal, which `reason` explains. */
void settings_on_vote(struct settings *s, struct neap_peer *from,
  const struct neap_settings_ext_hdr *hdr, struct neap_slice reason);

/* Handles DONE, a member's confirmation that it has applied the committed change. */
void settings_on_done(
  struct settings *s, struct neap_peer *from, const struct neap_settings_ext_hdr *hdr);

/* Resends the settings table, which may have been lost when the connection to `to` was reset. */
void settings_resend_table(struct settings *s, struct neap_peer *to);

/* Unicasts the current PREPARE or COMMIT to the members that have not responded. */
void settings_resend_phase(struct settings *s);

/* Starts the two-phase commit for the first valid change request in the queue, and fails the
 * invalid ones before it. Starts nothing while another change is in progress, or until every member
 * has reported its settings in this view. */
void settings_process_queue(struct settings *s);

/* Times out the change in progress and the queued requests if their deadlines have passed. */
void settings_expire_queue(struct settings *s, uint64_t now);

/* Frees the coordinator's queue of requested settings changes without notifying the requesters. */
void settings_free_queue(struct settings *s);

/* Handles a new view. Aborts an uncommitted settings change and drops the queued change requests of
 * departed members. A former coordinator fails all its queued requests. The coordinator starts to
 * collect the members' settings. Every member must call this before settings_member_on_view(). */
void settings_coordinator_on_view(struct settings *s);

#endif
