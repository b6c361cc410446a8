/* Private interface of the group settings layer. settings.c describes the protocol.
 *
 *   settings.c     attributes, message and event dispatch, the timer, invariants
 *   coordinator.c  the request queue and the two-phase commit
 *   member.c       requesting changes and voting on them
 *   layers.c       changes of layers, which the flush layer applies
 *   table.c        parsing, merging and applying settings tables
 *
 * Pointer arguments are borrowed unless a function says otherwise. Times are in nanoseconds. */

#ifndef NEAP_LAYERS_SETTINGS_H
#define NEAP_LAYERS_SETTINGS_H

#include "base/list.h"
#include "base/text.h"
#include "config/layout.h"
#include "config/reconfig.h"
#include "core/layer.h"
#include "schema/protocols.h"

enum {
  SETTINGS_TEXT_SIZE = 4096, /* Buffer size for the text of a settings table or request. */
  /* Maximum number of parameters that one group-wide change modifies. A larger change fails. */
  SETTINGS_MAX_CHANGES = 128,
  /* Upper limit of the max_queued parameter, which bounds the coordinator's request queue. */
  SETTINGS_MAX_QUEUED = 256,
  /* Maximum unfinished change requests per member. Further ones fail with NEAP_WOULD_BLOCK. */
  SETTINGS_MAX_PENDING = 16,
  SETTINGS_REASON_SIZE = 1024, /* Buffer size for the explanation of a failure. */
};

/* Error messages for a failed change of group settings. Both the coordinator and the member that
 * requested the change use them. */
#define SETTINGS_VIEW_CHANGED "the view changed before all members agreed; nothing was changed"
#define SETTINGS_NOT_NEAP_FORMAT "%s: does not run Neap and cannot apply group settings"

/* One version of the group settings, the parameter values that all members share. The text has one
 * "layer.parameter=value" line per setting. */
struct table {
  uint64_t epoch;           /* Version number; 0 until the first change. */
  struct neap_addr creator; /* The coordinator that committed this version. */
  /* The member that requested the change which produced this version of the settings. */
  struct neap_addr requester;
  uint32_t request_id;
  /* This version of the settings resulted from a request to undo an earlier change. */
  bool undo;
  uint32_t len;
  char text[SETTINGS_TEXT_SIZE]; /* NUL-terminated. */
};

/* The local parameter changes that are needed to adopt a version of the group settings. */
struct plan {
  struct neap_change changes[SETTINGS_MAX_CHANGES];
  unsigned count;
  char values[2 * SETTINGS_TEXT_SIZE]; /* Storage for the strings that `changes` points to. */
  uint32_t used;                       /* Bytes used in `values`. */
  /* Error messages, one line for each group setting that this member's stack cannot apply. */
  struct neap_text problems;
  char problems_text[SETTINGS_REASON_SIZE];
};

/* A member's request to change the group settings, as queued at the coordinator. */
struct request {
  struct neap_link link;
  struct neap_peer *requester; /* Owned reference. */
  uint32_t request_id;
  bool undo;
  bool is_edit;      /* `text` is an edit of the layers (config/layout.h) instead of settings. */
  uint64_t deadline; /* When the request fails if it is still queued or awaiting votes. */
  uint64_t timeout;
  /* The requested settings, as NUL-terminated text with one "layer.parameter=value" per line. */
  char text[];
};

/* A change of the group-wide settings that this member requested and whose outcome is pending. */
struct local_request {
  uint32_t request_id;          /* 0 if the slot is free. */
  struct neap_addr coordinator; /* The member that the request was sent to. */
  /* The coordinator was replaced before it answered this request. The settings that the new
   * coordinator sends will show whether the change was committed. */
  bool orphaned;
  bool is_edit; /* The request changes the layers. */
  bool voted; /* This member has voted for the change. Without that vote it cannot be committed. */
  uint64_t epoch; /* The version that the change produced, once adopted here; otherwise 0. */
  uint64_t deadline;
};

/* The result of a request to change group settings, as reported in the settings_done event. */
struct outcome {
  uint32_t request_id;
  int code; /* 0, or a negative error code. */
  /* Version number of the new group settings if the change is known to be committed; otherwise
   * 0. */
  uint64_t epoch;
  /* After a timeout, the names of the members that did not respond. After any other failure, an
   * error message. */
  struct neap_slice text;
  bool all_applied; /* Every member has confirmed the change. */
};

/* The coordinator's state for each member. */
struct peer {
  /* The member has reported its settings (STATUS) at least once, in any view. This proves that its
   * stack includes the settings layer. */
  bool has_layer;
  bool has_status; /* The member has reported its settings (STATUS) in this view. */
  /* The member requested a settings change from an earlier coordinator and got no answer. This
   * coordinator must send it the newest settings, which show whether the change was committed. */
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
  /* The values that this member's parameters had before group settings overrode them, as name=value
   * lines. A value is restored when its group setting is removed. */
  char local_values[SETTINGS_TEXT_SIZE];
  struct local_request requests[SETTINGS_MAX_PENDING];
  uint32_t max_payload; /* Longest text that fits in one packet. */
  /* Number of the last two-phase commit for which COMMIT or ABORT arrived in this view. A delayed
   * PREPARE with this number or a lower one is ignored. */
  uint64_t finished_round;
  uint64_t merge_view; /* Number of the last merge view, or 0. */
  /* No change has been proposed since that view, so newer settings come from another part. */
  bool merging;

  /* The settings change that this member has voted for in a two-phase commit. Until the commit
   * ends, stack->prepared points to `set`. The stack then rejects local parameter changes that
   * conflict with the promised change. */
  struct {
    struct plan plan;
    struct neap_set set;
    uint64_t deadline; /* When to stop waiting for COMMIT or ABORT; 0 if not waiting. */
  } prepared;

  /* The view whose flush has not ended yet (owned), or NULL. Until it ends, another member may know
   * a newer layout. */
  struct neap_view *unflushed;
  /* The settings name a parameter that the stack lacks, but the next flush may add its layer. */
  bool has_unapplied;
  /* A COMMIT of a layout that this member confirms when it has applied the layout. */
  struct {
    uint64_t round; /* 0 if no confirmation is owed. */
    struct neap_addr coordinator;
  } unconfirmed;

  bool is_coordinator;
  struct neap_link queue; /* Owned. Members' requests to change settings, oldest first. */
  /* Number of members that have not reported their settings to this coordinator in the current
   * view. No change starts until it is 0, because one of them may have a newer version. */
  uint32_t missing_statuses;
  uint64_t view_installed_at;

  /* The coordinator's two-phase commit for the first request in the queue. */
  struct {
    uint64_t number;
    bool active;
    bool committed;    /* False in the prepare phase, true in the commit phase. */
    uint64_t deadline; /* When the current phase times out. */
    /* When to resend PREPARE or COMMIT by unicast to the members that have not responded. The value
     * 0 means that no resend is scheduled. */
    uint64_t resend_at;
    struct table table;        /* The proposed settings. */
    struct neap_layout layout; /* The proposed layers; its epoch is 0 if they do not change. */
    bool refused;              /* At least one member has voted against the change. */
    struct neap_text reasons;  /* The name and reason of each member that refused. */
    char reasons_text[SETTINGS_REASON_SIZE];
  } round;

  /* One timer serves all timeouts and resends of this layer. It is set to the earliest one. */
  struct neap_timer timer;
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

/* Sends a message to all other Neap members. Uses unicasts if a JGroups member is present, which
 * could not parse the header. */
void settings_send_all(
  struct settings *s, const struct neap_settings_ext_hdr *hdr, struct neap_slice body);

/* Returns the first member of the view that does not run Neap (borrowed), or NULL if all do. */
struct neap_peer *settings_find_jgroups_member(const struct settings *s);

/* ---- table.c ---- */

/* Compares two versions of the group settings. Returns a negative value if `a` is older than `b`, 0
 * if they are the same, and a positive value if `a` is newer. Equal version numbers (epochs) are
 * ordered by the address of the coordinator that created them. */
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

/* Fills `plan` with the parameter changes that this member must make to adopt the group settings in
 * `text`. Applies nothing. `text` must satisfy settings_is_valid(). Settings that are invalid for
 * this stack are omitted and reported in plan->problems. */
void settings_make_plan(const struct settings *s, const char *text, struct plan *plan);

/* Copies `table` into the current group settings, sets this member's parameters accordingly, and
 * sends a settings_changed event up. Skips, with a warning, any setting that this stack rejects. */
void settings_adopt(struct settings *s, const struct table *table);

/* Applies the current group settings again after a flush, which may have added layers. */
void settings_reapply(struct settings *s);

/* Discards the saved local values of the parameters that `table` does not set, so that adopting it
 * does not restore them. */
void settings_forget_dropped(struct settings *s, const struct table *table);

/* Removes the settings of the layer called `layer` from `table`. */
void settings_drop_layer(struct table *table, const char *layer);

/* ---- layers.c ---- */

/* Returns this member's layouts (borrowed). */
static inline struct neap_layouts *settings_layouts(const struct settings *s)
{
  return s->layer.stack->owner->layouts;
}

/* Returns true if a flush that is running or requested may still change the layers. */
bool settings_layers_may_change(const struct settings *s);

/* Fills in s->round.table and s->round.layout for the edit `r`. The table's version must be set.
 * Returns 0, or a negative error code with an explanation in `reason`. */
int settings_propose_edit(struct settings *s, const struct request *r, struct neap_text *reason);

/* Fills in all fields of `layout` but the text from the settings that are committed with it. */
void settings_label_layout(struct neap_layout *layout, const struct table *table);

/* Adopts the committed `table` and `layout` unless this member has newer ones. Once the layout is
 * applied, confirms `round` to the coordinator. */
void settings_commit_layout(
  struct settings *s, const struct table *table, const struct neap_layout *layout, uint64_t round);

/* Handles the end of a flush. */
void settings_on_layout_applied(struct settings *s, const struct neap_layout_applied_event *event);

/* ---- member.c ---- */

/* Sends the application's request to change group settings to the coordinator. A settings_done
 * event reports the outcome, even if the request is rejected immediately. */
void settings_submit(struct settings *s, struct neap_settings_request_event *event);

/* Ends a settings change that this member requested, and reports `outcome` in a settings_done
 * event. If the request id is unknown, only increments the `stale` counter. */
void settings_complete(struct settings *s, const struct outcome *outcome);

/* Completes the change requests that this member sent to a coordinator that has since been
 * replaced. A request succeeds if this member has adopted its change, and fails with NEAP_RESET
 * otherwise. Call this only when this member has the newest settings, or a committed change could
 * be reported as failed. Changes of layers are left to the end of the flush. */
void settings_resolve_orphans(struct settings *s);

/* Like settings_resolve_orphans(), for one request of any kind. */
void settings_resolve_orphan(struct settings *s, const struct local_request *request);

/* Returns this member's pending request that produced or proposes `table`, or NULL. */
struct local_request *settings_find_request(struct settings *s, const struct table *table);

/* Cancels this member's requests to change group settings if their deadline has passed. They fail
 * with NEAP_TIMEOUT. */
void settings_expire_local_requests(struct settings *s, uint64_t now);

/* Checks that this member can apply the proposed group settings in `table`, and the layers in
 * `layout` unless its epoch is 0. If so, returns 0, and the stack rejects conflicting local changes
 * until settings_clear_prepared(). Otherwise returns a negative error code and appends an
 * explanation to `reason`. */
int settings_prepare(struct settings *s, const struct table *table,
  const struct neap_layout *layout, struct neap_text *reason);

/* Forgets the settings change that this member voted for, if any, so that it no longer blocks
 * conflicting local parameter changes. */
void settings_clear_prepared(struct settings *s);

/* Answers the coordinator's PREPARE with a VOTE. The vote accepts the proposed settings in `table`
 * if this member can apply them. Otherwise it refuses them and gives the reason. */
void settings_on_prepare(struct settings *s, struct neap_peer *from,
  const struct neap_settings_ext_hdr *hdr, const struct table *table,
  const struct neap_layout *layout);

/* Sends this member's copy of the group settings to the coordinator in a STATUS message, so that
 * the coordinator can find the newest version. Only the first such message in each view counts. */
void settings_send_status(struct settings *s);

/* Call this after a view change. Discards any uncommitted settings change and reports this member's
 * settings to the coordinator. Requests that this member sent to a previous coordinator are
 * flagged, so that settings_resolve_orphans() determines their outcome later. */
void settings_member_on_view(struct settings *s);

/* ---- coordinator.c ---- */

/* Queues a copy of a member's request to change the group settings, and starts its two-phase commit
 * if possible. Replies with an error instead if this member is not the coordinator, the queue is
 * full or `text` is malformed. */
void settings_on_request(struct settings *s, struct neap_peer *requester,
  const struct neap_settings_ext_hdr *hdr, struct neap_slice text);

/* Cancels a requested settings change because `requester` has timed out and sent ABORT. A change
 * that is already committed is not affected. */
void settings_on_withdrawal(
  struct settings *s, const struct neap_peer *requester, uint32_t request_id);

/* Compares the coordinator's group settings with `table`, which the member `from` reported in a
 * STATUS message. If the member's version is newer, the coordinator adopts and distributes it. If
 * the member's version is older, the coordinator replies with its own. */
void settings_on_status(struct settings *s, struct neap_peer *from,
  const struct neap_settings_ext_hdr *hdr, const struct table *table);

/* Records a member's vote on the proposed settings. A negative hdr->code is a refusal, explained by
 * `reason`. After the last vote, commits the change, or aborts it if any member refused. */
void settings_on_vote(struct settings *s, struct neap_peer *from,
  const struct neap_settings_ext_hdr *hdr, struct neap_slice reason);

/* Records a member's confirmation (DONE) that it has applied the committed settings change. After
 * the last confirmation, reports success to the requester and starts the next queued change. */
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

/* Ends the coordinator's active and queued settings changes whose deadline has passed. Each
 * requester gets NEAP_TIMEOUT, or NEAP_REFUSED if a member had voted against its change. A change
 * that was already committed stays in effect. */
void settings_expire_queue(struct settings *s, uint64_t now);

/* Frees the coordinator's queue of requested settings changes without notifying the requesters. */
void settings_free_queue(struct settings *s);

/* Updates the coordinator's state after a view change. Aborts an uncommitted settings change and
 * drops the requests of members that left. If this member is no longer coordinator, fails all
 * queued requests. Also forgets which members have reported their settings, so every member must
 * call this before settings_member_on_view() makes the first report of the new view. */
void settings_coordinator_on_view(struct settings *s);

#endif
