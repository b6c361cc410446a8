/* Private interface of the flush layer. flush.c describes the protocol.
 *
 *   flush.c        attributes, the path of messages, event dispatch, invariants
 *   view_change.c  the steps of a flush, flush requests and the timeout
 *   report.c       encoding and decoding of reports; deriving the cut and the next view from them
 *   layers.c       changes of the stack's layers between two views
 *   stream.c       copies of one sender's multicasts
 *
 * Pointer arguments, including messages, are borrowed unless a function says otherwise. */

#ifndef NEAP_LAYERS_FLUSH_H
#define NEAP_LAYERS_FLUSH_H

#include "config/layout.h"
#include "core/layer.h"
#include "core/queue.h"
#include "schema/protocols.h"

NEAP_HEADER_ACCESSORS(neap_flush_hdr, 0);
NEAP_HEADER_ACCESSORS(neap_flush_control_hdr, 1);
NEAP_HEADER_ACCESSORS(neap_flush_version_hdr, 2);

/* Limits on the annotations of one member. A guess; the built-in layers use three. */
enum { FLUSH_MAX_ANNOTATIONS = 16, FLUSH_MAX_ANNOTATION_BYTES = 64 << 10 };

/* Multicasts per FETCH. Forwarding bypasses flow control, so it needs a limit. A guess. */
enum { FLUSH_FETCH_COUNT = 512 };

/* The order matches the names in view_change.c. */
enum flush_phase {
  FLUSH_IDLE,
  FLUSH_BLOCKING,   /* Waiting for the multicasts in the mailboxes above to arrive. */
  FLUSH_REPORTING,  /* Waiting for the reports of the other members. */
  FLUSH_FETCHING,   /* Waiting for forwarded multicasts, or for QUIESCED. */
  FLUSH_READY,      /* Waiting for the other members to store their cuts. */
  FLUSH_INSTALLING, /* Waiting for the layers above to pass up the old view's multicasts. */
  FLUSH_LEAVING,    /* This member cannot run the group's layers. */
};

/* A multicast that is kept for forwarding. This is much smaller than a message descriptor. */
struct flush_copy {
  struct neap_slab *slab; /* Owned; contains `body`. */
  const uint8_t *body;
  uint64_t seqno;        /* Assigned by the reliability layer to the first fragment. */
  uint32_t extra_seqnos; /* The number of further fragments. */
  uint32_t len;
  uint16_t flags;
  uint8_t type, marks;
  bool is_nested; /* The multicast has headers of upper layers; `body` is its whole encoding. */
};

/* One sender's multicasts in the installed view. Positions start at 1 in each view:
 *
 *     1 ... stable ... delivered ... stored
 *                 |<------ copies -------->|
 *                               |<- held ->|                                                     */
struct flush_stream {
  uint64_t stable, delivered, stored;
  struct neap_batch held; /* Owned; the multicasts that arrived during the flush. */
  /* Owned, or NULL; FORWARD messages that arrived early, at position % FLUSH_FETCH_COUNT. */
  struct neap_msg **forwards;
  /* Owned, or NULL; by rank in the installed view, the highest position forwarded to a member. */
  uint64_t *forwarded;
  struct flush_copy *copies; /* Owned ring, indexed by position modulo `capacity`. */
  uint64_t capacity;         /* A power of two, or 0. */
  /* The latest copies that share one slab: their number, and about how much of it they occupy. */
  uint64_t sharing_count, sharing_bytes;
};

struct flush_view_id {
  struct neap_addr creator;
  uint64_t number;
  bool is_set;
};

/* A decoded REPORT. */
struct flush_report {
  struct flush_view_id proposed, installed, pending;
  uint64_t merge_rank;
  uint32_t sender_count;
  struct neap_slice counts, annotations; /* Validated; they point into `body`. */
  uint8_t body[];
};

/* The part of a cut that concerns one sender. */
struct flush_cut_entry {
  uint64_t count;
  struct neap_peer *holder; /* Borrowed from the next view; has all `count` multicasts. */
  uint64_t requested;       /* The highest position requested from the holder. */
};

/* A step from the installed view to the next. */
struct flush_transition {
  struct neap_view *view; /* Owned; the view to pass up. */
  /* By rank in `view`: the member is in the first part and not a joiner, or all are joiners. */
  bool in_first_part[NEAP_MEMBERS_MAX];
  struct neap_layout layout;    /* The layers for `view`; set by flush_layers_prepare(). */
  struct flush_cut_entry cut[]; /* Indexed by rank in the installed view. */
};

/* What a member has last sent. Its messages can arrive before the view that they refer to. */
struct flush_peer {
  struct flush_report *report; /* Owned, or NULL. */
  /* From the messages with these names. */
  struct flush_view_id reported, unreported, ready, quiesced, refused;
  struct neap_peer *blocked_peer; /* The member (borrowed) while unicasts to it are blocked. */
  bool suspected;                 /* By this layer's timeout. */
};

struct flush_annotation {
  uint32_t topic;
  struct neap_msg *msg; /* Owned; NULL if the entry is unused. */
};

/* layer.view is the proposed view: the latest from the membership layer. */
struct flush {
  struct neap_layer layer;
  /* Parameters and metrics, documented in flush_attrs. */
  uint64_t timeout;
  uint64_t retained, retained_bytes, last_duration;
  uint64_t flushes, restarts, late_installs, forwarded, recovered, timeouts;
  uint64_t dropped_other_view, dropped_out_of_order, dropped_unreliable, malformed;
  uint64_t dropped_other_layers;

  struct neap_view *installed;  /* Owned; the last view passed up, or NULL. */
  struct flush_stream *streams; /* Owned; indexed by rank in `installed`. */
  uint64_t sent;                /* This member's multicasts in `installed`. */
  uint64_t upper_headers;       /* The bits of neap_msg.present that belong to upper layers. */
  /* The size of this member's multicasts that became stable since its last STABLE notice. */
  uint64_t unannounced_bytes;
  struct neap_timer stable_timer;

  enum flush_phase phase;
  uint64_t blocked_at;
  struct flush_view_id reported;    /* The view of this member's last REPORT. */
  struct flush_transition *next;    /* Owned; set while fetching. */
  struct flush_transition *pending; /* Owned; from READY until it is installed or replaced. */
  /* How this member ranked in the merges since `installed`; lower is better. The rank of its part
   * in the latest merge is in the highest bits. */
  uint64_t merge_rank;
  struct flush_annotation annotations[FLUSH_MAX_ANNOTATIONS];

  struct neap_batch outgoing; /* Owned; multicasts from above that wait for the next view. */
  struct neap_batch early;    /* Owned; multicasts of the pending view. */
  struct neap_queue deferred; /* Other messages from that view, and those behind them. */

  bool has_request;            /* A flush was requested after this member's last REPORT. */
  uint32_t latest_request_id;  /* The latest id from flush_request; 0 once a REPORT covers it. */
  uint32_t covered_request_id; /* The id to confirm when this flush ends, or 0. */
  uint64_t wanted_view_number; /* At the coordinator: a member wants a view with this number. */
  struct neap_timer retry_timer;
  unsigned idle_ticks;  /* Expirations of retry_timer since the flush last made progress. */
  uint64_t ticked_at;   /* When retry_timer was last started. */
  uint64_t proposed_at; /* When layer.view arrived. */
  uint64_t progress_at; /* The time of the last new REPORT, READY or DRAINING, or 0. */

  uint32_t version;    /* Identifies the applied layout. */
  bool changes_layers; /* This flush changes the layers of a member, so unicasts wait too. */
  bool is_quiesced;    /* The query quiesce has returned during this flush. */
  char failure[NEAP_EVENT_TEXT]; /* Why this member is leaving. */
};

static inline struct flush_view_id flush_view_id_of(const struct neap_view *view)
{
  return view ? (struct flush_view_id){view->creator, view->number, true}
              : (struct flush_view_id){0};
}

/* Returns true if both ids are set and equal. */
static inline bool flush_same_view(struct flush_view_id a, struct flush_view_id b)
{
  return a.is_set && b.is_set && a.number == b.number && neap_addr_equal(&a.creator, &b.creator);
}

/* Returns true if a control message refers to `view`, which may be NULL. */
static inline bool flush_refers_to(
  const struct neap_flush_control_hdr *hdr, const struct neap_view *view)
{
  return view && neap_view_compare(view, hdr->view, &hdr->creator) == 0;
}

/* ---- flush.c ---- */

void flush_send_urgent(struct flush *f, struct neap_msg *m);
struct neap_msg *flush_control_new(struct flush *f, struct neap_peer *to,
  const struct neap_view *view, struct neap_flush_control_hdr hdr);
void flush_set_installed(struct flush *f, struct neap_view *view);
void flush_forget_forwarded(struct flush *f, const struct neap_peer *member);
void flush_release_messages(struct flush *f);
void flush_release_deferred(struct flush *f);
void flush_annotate(struct flush *f, uint32_t topic, const struct neap_msg *m);

/* ---- view_change.c ---- */

void flush_on_view(struct flush *f);

/* Continue after the queries prepare_flush and end_of_view have returned. */
void flush_on_prepared(struct flush *f);
void flush_on_end_of_view(struct flush *f);

void flush_install_pending(struct flush *f);
void flush_on_control(
  struct flush *f, const struct neap_msg *m, const struct neap_flush_control_hdr *hdr);
void flush_on_progress(struct flush *f);
void flush_repeat_fetch(struct flush *f);
void flush_request(struct flush *f, uint32_t request_id);
uint64_t flush_backlog_end(const struct flush *f, const struct neap_peer *member);
uint64_t flush_transfer_time(const struct flush *f);
void flush_on_retry_timer(struct neap_layer *layer, struct neap_timer *timer);
struct neap_member_list *flush_awaited_members(const struct flush *f);
int flush_op_status(struct neap_layer *layer, const char *argument, struct neap_result *result);

/* ---- report.c ---- */

struct neap_msg *flush_report_new(struct flush *f);
struct flush_report *flush_report_decode(
  const struct neap_msg *m, const struct neap_flush_control_hdr *hdr);
const struct flush_report *flush_report_of(const struct flush *f, const struct neap_peer *member);
bool flush_is_installed_by_any(const struct flush *f, struct flush_view_id view);
struct flush_transition *flush_transition_new(const struct flush *f);
void flush_transition_free(struct flush_transition *transition);

/* ---- layers.c ---- */

void flush_layers_open(struct flush *f);
enum neap_verdict flush_layers_event(struct flush *f, const struct neap_event *event, bool up);
void flush_layers_annotate(struct flush *f);
bool flush_layers_prepare(struct flush *f);
void flush_layers_send_quiesced(struct flush *f);
bool flush_layers_await(const struct flush *f, const struct neap_peer *member);
void flush_layers_install(struct flush *f);
void flush_layers_on_refused(
  struct flush *f, const struct neap_msg *m, const struct neap_flush_control_hdr *hdr);
void flush_layers_unblock(struct flush *f);
bool flush_layers_will_drop(const struct flush *f, const struct neap_msg *m);
void flush_layers_pass_up(struct flush *f, struct neap_msg *m, struct neap_batch *out);

/* ---- stream.c ---- */

void flush_stream_store(struct flush *f, struct flush_stream *s, struct neap_msg *m);

/* Returns the copy at `position`, which must be in (s->stable, s->stored]. */
static inline struct flush_copy *flush_stream_at(const struct flush_stream *s, uint64_t position)
{
  return &s->copies[position & (s->capacity - 1)];
}

uint64_t flush_stream_purge(struct flush *f, struct flush_stream *s, uint64_t position);
void flush_copy_encode(const struct flush_copy *copy, struct neap_msg *carrier);
void flush_stream_close(struct flush *f, struct flush_stream *s);

#endif
