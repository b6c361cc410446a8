/* raft: a replicated log on disk, which is safe in partitions and survives restarts.
 *
 *   raft.c       the parameters, the handlers, and the checks that all messages pass
 *   format.c     the encodings, and the layout of the store
 *   log.c        the log and the hard state in the store
 *   voters.c     the table of members, founding the cluster, and changing the voters
 *   election.c   terms, votes and the transfer of leadership
 *   leader.c     replication, commitment and the confirmation of reads
 *   follower.c   accepting entries
 *   health.c     which voters are useful, and whether this member is ready
 *   stream.c     order, retransmission and flow control for entries, snapshots and proposals
 *   machine.c    applying committed entries: sessions, and delivery to the application
 *   snapshot.c   taking, receiving and installing snapshots
 *   compare.c    finding members whose states differ
 *   client.c     this member's proposals and read barriers
 *
 *              timeout                  majority             majority
 *   FOLLOWER ----------> PRECANDIDATE -----------> CANDIDATE ---------> LEADER
 *
 * A higher term makes any member a follower, and so does a leader's loss of its majority. A member
 * that is not a voter is a learner, and always a follower.
 *
 * A member is a name together with the random id of its storage, so one that has lost its disk is a
 * different member. The layer uses no views and no reliable layer. A member that lacks a leader
 * multicasts HELLO; without IP multicast, a learner sends it to each voter instead. All other
 * messages are unicasts.
 *
 * Handlers mostly record what they learn. At the end of each turn, raft.c lets every part act on
 * it, so that entries, acks and syncs are batched.
 *
 * Invariants:
 *   - base_index <= snapshot_index <= machine.index <= commit <= log.last
 *   - No message leaves while the term, the vote or the identity of this member is not durable.
 *   - A member acks, and a leader counts for itself, only entries that are durable.
 *
 * Source: Ongaro, "Consensus: Bridging Theory and Practice" (2014), cited by section. */

#ifndef NEAP_LAYERS_RAFT_H
#define NEAP_LAYERS_RAFT_H

#include "base/histogram.h"
#include "base/minmax.h"
#include "core/layer.h"
#include "core/store.h"
#include "layers/raft/format.h"
#include "layers/raft/stream.h"
#include "schema/protocols.h"

enum {
  RAFT_MAX_MEMBERS = 256,      /* Further learners are ignored. */
  RAFT_MAX_PROPOSAL = 1 << 20, /* In bytes. */
  RAFT_MAX_SESSIONS = 1024,
  /* Bytes in a member's log that are not durable there, or at a leader, not committed. */
  RAFT_MAX_UNSETTLED = 4 << 20,
};

/* The last two are only values of the metric. Such a member has the role RAFT_FOLLOWER. */
enum raft_role {
  RAFT_FOLLOWER,
  RAFT_PRECANDIDATE,
  RAFT_CANDIDATE,
  RAFT_LEADER,
  RAFT_LEARNER,
  RAFT_FOUNDING,
};

NEAP_HEADER_ACCESSORS(neap_raft_hdr, 0);

/* See raft_health_texts. Only the member itself can find the last two. */
enum raft_health {
  RAFT_UNKNOWN,
  RAFT_HEALTHY,
  RAFT_SILENT,
  RAFT_BEHIND,
  RAFT_SYNCING,
  RAFT_WITHHELD,
  RAFT_NO_MAJORITY,
  RAFT_NO_VOTE,
  RAFT_APPLYING,
  RAFT_OUTVOTED,
};

struct raft_lap {
  uint64_t goal, began_at; /* `goal` is an index, or 0 before the first lap. */
  enum raft_health health;
};

/* What a leader knows about a member. It is reset at each election. */
struct raft_progress {
  uint64_t next, match; /* The next entry to send, and the last that is durable there. */
  bool is_retired;      /* It has lost entries that it had acked, and retired this storage id. */
  bool is_port_closed;  /* Its host has refused a packet since its last ack. */
  uint64_t sent_round, sent_commit;
  uint64_t acked_round, acked_at;
  uint64_t rewound_in;                    /* Rejections of earlier rounds have been dealt with. */
  uint64_t snapshot_index, snapshot_sent; /* The latter is in bytes. */
  uint64_t sync_time;                     /* Its raft_log_sync_time(). */
  uint64_t read_id, read_round; /* Its pending read, or 0, and the round that confirms it. */
  struct raft_lap lap;
  uint64_t judged_match, synced_at; /* `match`, and when it last changed or was complete. */
  uint64_t overdue_sync;            /* That of its raft_log. */
  struct raft_hashes hashes;
  bool has_hashes;         /* It has sent HASHES. */
  bool has_minority_state; /* It is outvoted, or another state has more voters. */
};

struct raft_member {
  struct neap_link link;
  char name[NEAP_NAME_MAX];
  uint64_t storage;
  struct neap_peer *peer; /* Owned; the source of its last message, or NULL. */
  uint64_t heard_at;
  bool is_voter;    /* In the latest configuration of the log. */
  bool has_granted; /* It has granted the current PREVOTE. */
  bool has_voted;   /* For this member, which has campaigned in this term and may still win. */
  struct raft_progress progress;
  struct raft_sender sender;
  struct raft_receiver receiver;
};

/* The positions that a sync makes durable. */
struct raft_marks {
  uint64_t index;          /* In the log. */
  uint64_t state_version;  /* See raft_log_promise(). */
  uint64_t snapshot_bytes; /* Of the unfinished snapshot. */
};

struct raft_log {
  struct neap_store *store; /* Owned. */
  uint64_t last, last_term;
  uint64_t written;         /* Later entries are only in `tail`. */
  struct raft_segment tail; /* The latest entries, up to `last`. */
  struct raft_segment row;  /* The row that was last read from the store. */
  uint64_t state_version;
  bool is_state_changed, has_writes; /* Since the last sync began. */
  uint64_t batch, sync_began_at;     /* The running sync; `batch` is 0 if there is none. */
  uint64_t overdue_sync;             /* Its age, if that is above election_timeout; otherwise 0. */
  struct raft_marks syncing, durable;
  uint64_t last_sync_time, peak_sync_time; /* The latter is a maximum that decays. */
  uint64_t obsolete_before; /* Rows that begin before this index await their removal; 0 if none. */
  uint64_t *steps; /* Owned. The indexes that divide the rows into steps of that removal. */
  uint32_t step_count, steps_capacity;
  uint64_t step_bytes; /* Of the rows after the last of those. */
};

struct raft_session {
  uint64_t id, nonce;
  uint64_t counter, used_at; /* Of its last entry that took effect; `used_at` is an index. */
  char name[NEAP_NAME_MAX];
  uint8_t *parts; /* Owned; the beginning of a proposal, or NULL. */
  uint32_t parts_len;
};

/* The part of the replicated state that belongs to the layer. */
struct raft_machine {
  uint64_t index;     /* The last entry that it includes. */
  uint64_t jump;      /* The application sees each index increased by this. */
  uint64_t log_bytes; /* The size of all entries so far. */
  struct raft_voters voters;
  struct raft_lists lists;
  struct raft_session *sessions; /* Owned; sorted by id. */
  uint32_t session_count, sessions_capacity;
};

enum raft_snapshot_phase {
  RAFT_SNAPSHOT_IDLE,
  RAFT_SNAPSHOT_READING, /* The application reads its state, so deliveries wait. */
  RAFT_SNAPSHOT_WRITING, /* It has a copy, and writes the rest of that. */
  RAFT_SNAPSHOT_RECEIVING,
  RAFT_SNAPSHOT_INSTALLING,
};

struct raft_snapshot {
  enum raft_snapshot_phase phase;
  uint32_t request_id;
  uint64_t index, term, bytes; /* Of the unfinished snapshot. */
  uint64_t checksum;           /* Of that: as far as it is written, or as the leader has stated. */
  uint64_t stored_checksum;    /* Of the current snapshot. */
  uint64_t credit;             /* The limit in the last state_credit event. */
  uint64_t log_bytes;          /* machine.log_bytes at the last snapshot, even a failed one. */
  uint64_t overlap_bytes;      /* Of the entries that were applied while that one was written. */
  uint64_t jump;               /* machine.jump at `index`. */
  bool has_obsolete_chunks;    /* The store may have chunks of other snapshots than those two. */
  bool needs_install;          /* The application lacks the stored snapshot. */
  bool awaits_processing;      /* One is due, but delivered messages are unprocessed. */
  uint64_t state_offset;       /* Where the application's state begins in that. */
  uint64_t install_offset;     /* How much of it has been passed up. */
  unsigned level;              /* Of the one being taken; see compare.c. */
  bool has_hash;
  uint64_t grown_at;           /* When `bytes` last increased. */
  char error[NEAP_EVENT_TEXT]; /* Why the latest has failed; empty if it has not. */
};

/* The members whose states differ, as the leader has found them. */
struct raft_difference {
  uint64_t count;
  uint64_t id; /* Depends on the members and on which are outvoted, but not on the index. */
  char text[NEAP_EVENT_TEXT];
};

struct raft_client {
  uint64_t nonce, session; /* `session` is 0 until the OPEN entry with the nonce is applied. */
  /* This member's proposals, indexed by counter. Those up to `committed` are waiting to be freed,
   * and those up to `sent` have gone to the current leader. */
  struct raft_segment proposals;
  uint64_t committed, sent;
  uint64_t max_sent; /* Later ones have gone to no leader, so their counters can still change. */
  bool is_open_sent;
  uint64_t window;       /* The bytes that can be committed within the target latency. */
  bool is_in_slow_start; /* No commit has been late under this leader. */
  /* The proposal whose commit is being timed, and the uncommitted bytes up to its end when it was
   * made. `counter` is 0 if there is none. */
  struct {
    uint64_t counter, bytes, proposed_at;
  } timed;
  /* When the proposals and read barriers began to wait, or last came closer to their end. */
  uint64_t progress_at;
  uint64_t advanced_at; /* When an entry was last applied or, with none left, data arrived. */
  /* Requests of the application, oldest first: sends whose message a layer above still has, those
   * that are uncommitted, those that are not applied yet, and read barriers. */
  struct neap_link announced, sends, applying, reads;
  uint64_t finished_requests;
  uint64_t read_id;        /* Of the latest READ. */
  uint64_t charge_count;   /* Of all multicasts that have reached this layer. */
  bool has_lost_proposals; /* Since the last flush_sent. */
  bool awaits_read, is_read_sent, has_new_reads;
};

struct raft {
  struct neap_layer layer;

  /* Parameters and metrics, described in raft_attrs. */
  char *voters_text, *directory;
  uint64_t timeout, heartbeat_interval, election_timeout, snapshot_bytes, max_sessions;
  struct neap_congestion_params congestion;
  struct {
    uint64_t role, commit_index, applied_index, lag, follower_lag, spare_voters;
    bool ready;
    char *leader; /* Points to `announced.name`. */
    struct neap_histogram sync_time, latency;
    uint64_t elections, rewinds, retransmissions, snapshots_taken, snapshots_installed;
    uint64_t snapshots_failed, malformed, foreign;
    uint64_t compared_index, outvoted;
    uint64_t proposals, data_sent, acks_sent, acks_received, retained_bytes;
  } metrics;

  struct raft_state state;
  struct raft_log log;
  struct raft_machine machine;
  struct raft_snapshot snapshot;
  struct raft_client client;
  struct {
    struct raft_difference difference;
    uint64_t due; /* Of the next HASHES or VERDICT. */
    uint64_t term, term_began_at;
  } compare;
  uint64_t commit;
  uint64_t applied;               /* The application has processed the log up to here. */
  struct neap_receipts *receipts; /* Owned; tracks the indexes that the application sees. */

  struct neap_link members; /* Owned. They include `self` and all voters. */
  uint32_t member_count;
  struct raft_member *self, *leader; /* `leader` is NULL if none is known to be alive. */
  struct raft_voters voters;         /* The latest configuration, committed or not (4.1). */
  uint64_t voters_index;
  struct raft_lists lists;   /* Up to that configuration. */
  bool was_voter;            /* This member is in the configuration before that. */
  bool is_voters_checked;    /* The latest has been compared with `listed`. */
  struct raft_voters listed; /* The parameter `voters`, without storage ids. */
  /* While founding: the storage id of each of those, or 0, and the set that it has accepted. */
  struct {
    uint64_t storage, accepted;
  } founders[RAFT_MAX_VOTERS];
  struct raft_seen {
    uint64_t cluster, heard_at;
    uint64_t since; /* When an equally likely cluster first answered. */
    struct raft_voters voters;
    char member[NEAP_NAME_MAX]; /* The one that has answered. */
    bool knows_list;            /* It has had the voters in `listed`, or grows to them. */
  } seen;                       /* While founding: a cluster that has lately answered, or zeros. */
  uint32_t founding_ticks;      /* Since the first HELLO has left. */

  enum raft_role role;
  uint64_t campaign_began_at, prevote_time; /* The latter is at least a round trip. */
  struct {
    uint64_t heard_at, commit; /* Of the leader. */
    uint64_t match;            /* The log agrees with the leader's up to here. */
    uint64_t voted_at;         /* 0 once a leader is known. */
    uint64_t round, rejected_round;
    struct neap_raft_hdr last_ack;
    bool has_paused; /* This member has, since it last heard the leader. */
  } following;       /* Reset in each term. */
  struct {
    uint64_t first_index; /* Of this term. */
    /* Followers echo the round of the messages that they get. It increases whenever the leader
     * needs to tell their later answers from earlier ones. */
    uint64_t round;
    uint64_t broadcast_round;      /* Each follower must be sent this round or a later one. */
    uint64_t read_round;           /* The same for voters, whose answers confirm the reads. */
    struct raft_member *successor; /* The target of a transfer, or NULL. */
    uint64_t transfer_until;
    bool is_successor_told;
  } leading;
  struct {
    uint64_t until;        /* The limit of the wait; 0 before a leave, and once the wait is over. */
    uint64_t index, round; /* Messages of this round or later say that `index` is committed. */
  } drain;                 /* See advance_drain(). */
  struct {
    enum raft_change_kind { RAFT_ADDITION, RAFT_REMOVAL } kind;
    char name[NEAP_NAME_MAX]; /* Of the latest member that was to be added or removed. */
    uint64_t round;           /* The new voters must answer this round; 0 if the wait is over. */
    uint64_t index, term;     /* Of its entry; `index` is 0 unless the commit is awaited. */
    int code;                 /* 0 unless one of these waits has failed. */
    char error[NEAP_RESULT_ERROR_SIZE];
  } change;
  struct {
    enum raft_health verdict, own; /* The leader's, and that with what only this member knows. */
    uint64_t judged_at;
    struct raft_lap applying;
    bool has_majority;   /* Of useful voters, at a leader. */
    bool replaces_voter; /* A voter had this member's name, but other storage. */
    struct neap_rate_limit sync_warnings;
  } health;

  struct {
    uint64_t term;
    char name[NEAP_NAME_MAX];
  } announced;            /* The last leader event. */
  struct neap_batch held; /* Owned; messages that wait for the hard state to become durable. */
  uint64_t waiting_bytes; /* Of the messages that wait in the members' receivers. */
  struct neap_timer tick_timer, election_timer, stream_timer;
  uint64_t tick_due;    /* A tick that is much later reveals a pause. */
  uint64_t led_at;      /* When this member last had a working leader; see has_working_leader(). */
  uint64_t searched_at; /* Or when this member last had no reason to search for voters. */
  struct neap_rate_limit hello_limit, search_limit, member_warnings, voter_warnings, seen_warnings,
    snapshot_warnings;
  bool is_leaving, is_stopped;
};

#define raft_each_member(r, member)                                                                \
  for (struct raft_member *member = (struct raft_member *)(r)->members.next;                       \
    &member->link != &(r)->members; member = (struct raft_member *)member->link.next)

static inline uint64_t raft_now(const struct raft *r)
{
  return neap_now(&r->layer);
}

/* After a failure of the store, reads find nothing, so nothing may act on their results. */
static inline bool raft_is_stopped(const struct raft *r)
{
  return r->is_stopped || r->log.store->code;
}

static inline bool raft_is_state_durable(const struct raft *r)
{
  return r->log.durable.state_version == r->log.state_version;
}

/* Returns true if all messages of the stream to a member have been delivered or cancelled. */
static inline bool raft_stream_is_idle(const struct raft_member *to)
{
  return to->sender.base == to->sender.next;
}

/* The functions are documented at their definitions. Message handlers borrow their arguments, and
 * those that return a bool return false for a malformed message. */

/* raft.c */
void raft_send_marked(struct raft *r, struct raft_member *to, struct neap_raft_hdr hdr,
  struct neap_slice body, uint16_t marks);
void raft_send(
  struct raft *r, struct raft_member *to, struct neap_raft_hdr hdr, struct neap_slice body);
void raft_send_hello(struct raft *r, struct neap_peer *to);
bool raft_dispatch(struct raft *r, struct raft_member *from, const struct neap_raft_hdr *hdr,
  struct neap_slice body);
uint32_t raft_body_limit(const struct raft *r);
void raft_stop(struct raft *r, int code, const char *format, ...)
  __attribute__((format(printf, 3, 4)));

/* log.c */
int raft_log_open(struct raft *r, neap_store_fn *callback, struct neap_error *err);
void raft_log_close(struct raft *r);
struct neap_slice raft_log_read(
  struct raft *r, uint64_t index, uint32_t max_bytes, uint32_t *count);
bool raft_log_entry(struct raft *r, uint64_t index, struct raft_entry *entry);
uint64_t raft_log_term(struct raft *r, uint64_t index);
void raft_log_append(struct raft *r, const struct raft_entry *entry);
void raft_log_truncate(struct raft *r, uint64_t last);
uint64_t raft_log_sync_budget(struct raft_log *log);
void raft_log_compact(struct raft *r, uint64_t index, uint64_t term);
void raft_log_reset(struct raft *r, uint64_t index, uint64_t term);
void raft_log_promise(struct raft *r);
void raft_log_new_identity(struct raft *r);
void raft_log_sync(struct raft *r);
void raft_log_tick(struct raft *r);
void raft_log_on_synced(struct raft *r);
uint64_t raft_log_sync_time(const struct raft *r);

/* voters.c */
const char *raft_voters_validate(const char *text);
void raft_voters_parse_list(struct raft *r);
bool raft_voters_are_listed(const struct raft *r);
void raft_voters_open(struct raft *r);
void raft_voters_close(struct raft *r);
struct raft_member *raft_member_heard(struct raft *r, struct neap_peer *peer, uint64_t storage);
bool raft_member_is_responsive(const struct raft *r, const struct raft_member *member);
uint64_t raft_quorum(const struct raft *r, uint64_t (*value)(const struct raft_member *));
void raft_voters_adopt(struct raft *r, uint64_t index, const struct raft_entry *entry);
void raft_voters_reload(struct raft *r);
void raft_voters_tick(struct raft *r);
void raft_founding_receive(struct raft *r, struct neap_peer *from, const struct neap_raft_hdr *hdr);
void raft_founding_on_cluster(struct raft *r, const struct neap_peer *from,
  const struct neap_raft_hdr *hdr, struct neap_slice body);
void raft_founding_advance(struct raft *r);
void raft_change_advance(struct raft *r);
int raft_op_status(struct neap_layer *layer, const char *argument, struct neap_result *result);
int raft_op_add_voter(struct neap_layer *layer, const char *name, struct neap_result *result);
int raft_op_add_voter_outcome(
  struct neap_layer *layer, const char *name, struct neap_result *result);
int raft_op_remove_voter(struct neap_layer *layer, const char *name, struct neap_result *result);
int raft_op_remove_voter_outcome(
  struct neap_layer *layer, const char *name, struct neap_result *result);
int raft_op_transfer(struct neap_layer *layer, const char *name, struct neap_result *result);

/* election.c */
uint64_t raft_disk_allowance(const struct raft *r, uint64_t sync_time);
uint64_t raft_disk_timeout(const struct raft *r);
void raft_election_open(struct raft *r);
void raft_election_hurry(struct raft *r);
void raft_election_on_term(struct raft *r, uint64_t term);
void raft_election_on_leader(struct raft *r, struct raft_member *leader);
void raft_election_on_gone(struct raft *r, struct raft_member *member);
void raft_election_on_port_refused(struct raft *r, const struct neap_peer *peer);
void raft_election_on_leave(struct raft *r);
void raft_election_on_pause(struct raft *r, uint64_t length);
void raft_election_receive(
  struct raft *r, struct raft_member *from, const struct neap_raft_hdr *hdr);
bool raft_election_transfer(struct raft *r, struct raft_member *successor);
void raft_election_tick(struct raft *r);
void raft_election_advance(struct raft *r);

/* leader.c */
void raft_leader_begin(struct raft *r);
void raft_leader_reset_progress(struct raft *r, struct raft_member *member);
bool raft_leader_has_space(const struct raft *r);
bool raft_leader_withholds_snapshot(const struct raft *r, const struct raft_member *member);
bool raft_leader_receive(struct raft *r, struct raft_member *from, const struct neap_raft_hdr *hdr,
  struct neap_slice body);
void raft_leader_commit(struct raft *r);
void raft_leader_replicate(struct raft *r);

/* follower.c */
bool raft_follower_receive(struct raft *r, struct raft_member *from,
  const struct neap_raft_hdr *hdr, struct neap_slice body);
bool raft_follower_has_space(const struct raft *r, const struct neap_raft_hdr *hdr);
void raft_follower_ack(struct raft *r);

/* health.c */
extern const char *const raft_health_texts[];
enum raft_health raft_member_health(const struct raft *r, const struct raft_member *member);
bool raft_member_is_useful(const struct raft *r, const struct raft_member *member);
enum raft_health raft_health_verdict(const struct raft *r, const struct raft_member *member);
void raft_health_on_verdict(struct raft *r, enum raft_health verdict, uint64_t spare_voters);
void raft_health_judge(struct raft *r);
void raft_health_update(struct raft *r);

/* stream.c */
bool raft_stream_has_space(const struct raft *r, const struct raft_member *to);
bool raft_stream_has_backlog(const struct raft *r, const struct raft_member *to);
void raft_stream_send(
  struct raft *r, struct raft_member *to, struct neap_raft_hdr hdr, struct neap_slice body);
void raft_stream_cancel(struct raft_member *to);
void raft_stream_discard(struct raft *r, struct raft_member *from);
bool raft_stream_receive(struct raft *r, struct raft_member *from, const struct neap_raft_hdr *hdr,
  struct neap_slice body);
void raft_stream_advance(struct raft *r);
void raft_stream_end_turn(struct raft *r);
void raft_stream_close(struct raft *r, struct raft_member *member);

/* machine.c */
const struct raft_session *raft_machine_find_nonce(
  const struct raft_machine *machine, uint64_t nonce);
struct neap_slice raft_machine_encode(const struct raft_machine *machine);
bool raft_machine_decode(struct raft_machine *machine, struct neap_slice bytes);
void raft_machine_free(struct raft_machine *machine);
void raft_machine_advance(struct raft *r);

/* snapshot.c */
bool raft_snapshot_open(struct raft *r);
struct neap_slice raft_snapshot_read(
  struct raft *r, uint64_t index, uint64_t offset, uint32_t max_bytes);
bool raft_snapshot_blocks_delivery(const struct raft *r);
bool raft_snapshot_is_taking(const struct raft *r);
void raft_snapshot_stop_receiving(struct raft *r);
bool raft_snapshot_receive(struct raft *r, const struct neap_raft_hdr *hdr, struct neap_slice body);
bool raft_snapshot_on_event(struct raft *r, const struct neap_event *event);
void raft_snapshot_advance(struct raft *r);

/* compare.c */
void raft_compare_reset(struct raft *r);
int raft_op_set_hash(struct neap_layer *layer, const char *text, struct neap_result *result);
bool raft_compare_on_verdict(struct raft *r, struct neap_slice body);
bool raft_compare_on_hashes(struct raft *r, struct raft_progress *p, struct neap_slice body);
void raft_compare_advance(struct raft *r);

/* client.c */
void raft_client_open(struct raft *r);
void raft_client_close(struct raft *r);
void raft_client_propose(struct raft *r, const struct neap_msg *m);
bool raft_client_on_event(struct raft *r, const struct neap_event *event);
void raft_client_on_leader(struct raft *r);
void raft_client_on_committed(struct raft *r, uint64_t counter);
void raft_client_on_sessions(struct raft *r, bool may_repeat);
void raft_client_receive(struct raft *r, const struct neap_raft_hdr *hdr);
bool raft_client_is_waiting(const struct raft *r);
bool raft_client_has_uncommitted(const struct raft *r);
bool raft_client_has_unsent(const struct raft *r);
void raft_client_send(struct raft *r);
void raft_client_finish(struct raft *r);

#endif
