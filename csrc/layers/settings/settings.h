/* Private interface of the group settings layer. settings.c describes the protocol.
 *
 *   settings.c     attributes, message and event dispatch, the timer, invariants
 *   coordinator.c  the request queue and the two-phase commit
 *   member.c       requesting changes and voting on them
 *   join.c         deferring a join until the member has the group settings
 *   applies.c      deciding whether the member was running when a stack file was applied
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
/* The reason with which the requester of a dry run votes against it; see member.c. */
#define SETTINGS_DRY_RUN "only a dry run"
#define SETTINGS_NOT_NEAP_FORMAT "%s: does not run Neap and cannot apply group settings"

/* One version of the group settings, the parameter values that all members share. The text has one
 * line per setting; see table.c. */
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
  bool is_full;                        /* `changes` or `values` has overflowed. */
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
  /* `text` starts with edits of the layers (config/layout.h). Settings follow an empty line. */
  bool is_edit;
  uint64_t deadline; /* When the request fails if it is still queued or awaiting votes. */
  uint64_t timeout;
  bool has_caller_limit; /* `deadline` also ends the commit phase. */
  uint64_t below_epoch;  /* As in the settings_request event. */
  /* The requested settings, as NUL-terminated text in the format that table.c describes. */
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
  bool is_dry_run;
  bool voted; /* This member has voted for the change. Without that vote it cannot be committed. */
  uint64_t epoch;        /* The version that the change produced, once known; otherwise 0. */
  uint64_t awaited_view; /* The view that an early RESULT waits for, or 0. */
  uint64_t deadline;
  uint64_t stall_limit; /* The default timeout, or 0 if the caller has set the deadline. */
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
  bool has_status; /* The member has reported its settings (STATUS) in this view. */
  /* The member requested a settings change from an earlier coordinator and got no answer. This
   * coordinator must send it the newest settings, which show whether the change was committed. */
  bool has_orphans;
  bool response_pending; /* The member has not yet answered the current PREPARE or COMMIT. */
  uint64_t serial;       /* Of its latest REQUEST. */
};

struct settings {
  struct neap_layer layer;
  uint64_t serial; /* Of this member's latest REQUEST. */

  /* Parameters and metrics, described in settings_attrs. */
  uint64_t timeout, max_queued;
  char *file; /* Borrowed from the member's origins. */
  uint64_t epoch, entries, queued, pending, missing_responses;
  uint64_t requests_received, commits, refused, timeouts, aborted, xmits, validated, adopted;
  uint64_t statuses_received, apply_failures, stale, malformed;

  struct table current;
  struct local_request requests[SETTINGS_MAX_PENDING];
  uint32_t max_payload; /* Longest text that fits in one packet and in a table. */
  /* Number of the last two-phase commit for which COMMIT or ABORT arrived in this view. A delayed
   * PREPARE with this number or a lower one is ignored. */
  uint64_t finished_round;
  uint64_t merge_view; /* Number of the last merge view, or 0. */
  /* No change has been proposed since that view, so newer settings come from another part. */
  bool merging;
  /* The flush of a merge has not yet chosen the first part. No table is exchanged until then. */
  bool awaits_first_part;

  /* The settings change that this member has voted for in a two-phase commit. Until the commit
   * ends, stack->prepared points to `set`. The stack then rejects local parameter changes that
   * conflict with the promised change. */
  struct {
    struct plan *plan; /* Owned; NULL before the first vote. */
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

  struct {
    bool has_view;
    bool is_waiting;              /* The join is deferred until the settings have arrived. */
    struct neap_addr coordinator; /* That of the current view. */
    uint64_t waited;              /* The time since it became coordinator. */
    struct neap_timer timer;
  } join;

  bool is_coordinator;
  struct neap_link queue; /* Owned. Members' requests to change settings, oldest first. */
  /* Number of members that have not reported their settings to this coordinator in the current
   * view. No change starts until it is 0, because one of them may have a newer version. */
  uint32_t missing_statuses;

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

  /* One timer serves all timeouts and resends of changes. It is set to the earliest one. */
  struct neap_timer timer;
};

NEAP_HEADER_ACCESSORS(neap_settings_ext_hdr, 0);

/* ---- settings.c ---- */

struct neap_settings_ext_hdr settings_table_hdr(unsigned type, const struct table *table);

/* Returns the payload for a message that carries `table`. It points into the table. */
static inline struct neap_slice settings_table_body(const struct table *table)
{
  return (struct neap_slice){(const uint8_t *)table->text, table->len};
}

void settings_send(struct settings *s, struct neap_peer *to,
  const struct neap_settings_ext_hdr *hdr, struct neap_slice body);
void settings_send_all(
  struct settings *s, const struct neap_settings_ext_hdr *hdr, struct neap_slice body);
bool settings_is_well_formed(const struct table *table);
struct neap_peer *settings_find_jgroups_member(const struct settings *s);

/* ---- table.c ---- */

int settings_compare(const struct table *a, const struct table *b);
bool settings_make_room(const struct settings *s, char *text, size_t reserved);
bool settings_merge(
  const struct settings *s, const struct table *table, const char *change, struct table *into);
bool settings_is_valid(const char *text);
bool settings_is_table(const char *text);
uint32_t settings_count(const char *text);
void settings_describe(const struct settings *s, bool notes, struct neap_result *result);
void settings_vote_on_apply(struct settings *s, const struct table *table);
void settings_revise_apply(struct settings *s, uint32_t id);
void settings_make_plan(
  const struct settings *s, const struct table *table, bool is_vote, struct plan *plan);
void settings_adopt(struct settings *s, const struct table *table);
bool settings_keep_newest_key(
  const struct settings *s, struct table *winner, const struct table *loser);
void settings_reapply(struct settings *s);
void settings_drop_ended(char text[SETTINGS_TEXT_SIZE], const struct neap_layout *layout);

/* ---- applies.c ---- */

/* Returns this member's knowledge of applies (borrowed). It survives a rejoin. */
static inline struct neap_applies *settings_applies(const struct settings *s)
{
  return &s->layer.stack->owner->origins->applies;
}

struct neap_apply settings_get_apply(const struct settings *s, uint32_t id);
void settings_record_apply(struct settings *s, uint32_t id, bool is_new, bool may_have_missed);
void settings_send_ages(struct settings *s, struct neap_peer *to);
void settings_applies_on_view(struct settings *s);
void settings_on_ages(struct settings *s, struct neap_slice body);

/* ---- layers.c ---- */

/* Returns this member's layouts (borrowed). */
static inline struct neap_layouts *settings_layouts(const struct settings *s)
{
  return s->layer.stack->owner->layouts;
}

void settings_annotate(struct settings *s);
bool settings_layers_may_change(const struct settings *s);
int settings_propose_edit(struct settings *s, const char *edits, struct neap_text *reason);
void settings_label_layout(struct neap_layout *layout, const struct table *table);
void settings_commit_layout(
  struct settings *s, const struct table *table, const struct neap_layout *layout, uint64_t round);
void settings_on_layout_applied(struct settings *s, const struct neap_layout_applied_event *event);

/* ---- join.c ---- */

struct neap_peer *settings_find_awaited(struct settings *s);
void settings_join_on_view(struct settings *s);
void settings_update_join(struct settings *s);
void settings_send_probe(struct settings *s, struct neap_peer *coordinator);
void settings_on_probe_result(
  struct settings *s, const struct neap_msg *m, const struct neap_settings_ext_hdr *hdr);
void settings_on_join_timer(struct neap_layer *layer, struct neap_timer *timer);
bool settings_is_probe(struct neap_slice text);
void settings_on_probe(
  struct settings *s, struct neap_peer *from, const struct neap_settings_ext_hdr *hdr);

/* ---- member.c ---- */

uint64_t settings_next_serial(struct settings *s);
void settings_submit(struct settings *s, struct neap_settings_request_event *event);
bool settings_is_dry_run_vote(struct neap_slice reasons);
void settings_complete(struct settings *s, const struct outcome *outcome);
void settings_on_result(
  struct settings *s, const struct neap_msg *m, const struct neap_settings_ext_hdr *hdr);
void settings_resolve_orphans(struct settings *s);
void settings_resolve_orphan(struct settings *s, const struct local_request *request);
bool settings_is_requested_here(const struct settings *s, const struct table *table);
struct local_request *settings_find_request(struct settings *s, const struct table *table);
void settings_expire_local_requests(struct settings *s, uint64_t now);
int settings_prepare(struct settings *s, const struct table *table,
  const struct neap_layout *layout, struct neap_text *reason);
void settings_clear_prepared(struct settings *s);
void settings_on_prepare(struct settings *s, struct neap_peer *from,
  const struct neap_settings_ext_hdr *hdr, const struct table *table,
  const struct neap_layout *layout);
void settings_send_status(struct settings *s);
void settings_member_on_view(struct settings *s);

/* ---- coordinator.c ---- */

void settings_on_request(struct settings *s, struct neap_peer *requester,
  const struct neap_settings_ext_hdr *hdr, struct neap_slice text);
void settings_on_withdrawal(
  struct settings *s, const struct neap_peer *requester, uint32_t request_id);
void settings_on_status(struct settings *s, struct neap_peer *from,
  const struct neap_settings_ext_hdr *hdr, const struct table *table);
void settings_on_vote(struct settings *s, struct neap_peer *from,
  const struct neap_settings_ext_hdr *hdr, struct neap_slice reason);
void settings_on_done(
  struct settings *s, struct neap_peer *from, const struct neap_settings_ext_hdr *hdr);
void settings_resend_table(struct settings *s, struct neap_peer *to);
void settings_resend_phase(struct settings *s);
void settings_process_queue(struct settings *s);
void settings_expire_queue(struct settings *s, uint64_t now);
void settings_free_queue(struct settings *s);
void settings_coordinator_on_view(struct settings *s);
void settings_request_statuses(struct settings *s);

#endif
