/* The state of the streams to and from one member; see stream.c. Sizes are in bytes. */

#ifndef NEAP_LAYERS_RAFT_STREAM_H
#define NEAP_LAYERS_RAFT_STREAM_H

#include "reliable/pacer.h"

struct raft_sender {
  struct raft_copy **slots; /* Owned; by seqno. NULL until the first message. */
  uint64_t base, next;      /* The seqnos in [base, next) are not known to be delivered. */
  uint64_t progress_at;     /* When `base` last moved, or the stream stopped being idle. */
  uint64_t bytes, flight;   /* Of those messages, and of those that are on their way. */
  uint32_t lost_count;      /* Messages that wait for their retransmission. */
  uint32_t probes;          /* Since a message last arrived. */
  uint64_t awaited_since;   /* The time of the first probe since the last report, or 0. */
  uint64_t stamp, echo;     /* Of the latest transmission, and the latest known to have arrived. */
  uint64_t reorder_window;  /* How long a message may be overtaken without counting as lost. */
  struct neap_rtt rtt;      /* Includes the time for which the receiver holds its report. */
  struct neap_congestion congestion;
  struct neap_pacing pacing;
  struct neap_loss loss; /* What the congestion controller has not been told yet. */
  /* A round trip ends with the first report on a transmission after this time. */
  uint64_t trip_began_at;
  uint64_t trip_flight; /* `flight` at its start. */
  bool has_reordered;   /* In this round trip. */
};

struct raft_receiver {
  struct raft_copy **slots;   /* Owned; by seqno. NULL until a message has to wait. */
  uint64_t next;              /* The seqno to deliver next. */
  uint32_t count;             /* Of the waiting messages. */
  uint64_t stamp, stamped_at; /* The highest stamp, and when it arrived. */
  uint32_t unreported;        /* Messages and probes since the last report. */
  bool is_report_due;
};

#endif
