/* The benchmark harness. See README.md for usage and results.
 *
 * Each member of a workload is a forked process that shares counters with the parent. The parent
 * samples the counters and the CPU clocks before and after the measured interval:
 *
 *      all ready -> go -> warm-up -> sample -> measured interval -> sample -> stop
 *
 * Hypervisors throttle sustained load, so runs are short and alternate with their baseline. A run
 * with more than 5% CPU steal time is marked invalid. */

#ifndef NEAP_BENCH_BENCH_H
#define NEAP_BENCH_BENCH_H

#include <stdatomic.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/types.h>

struct neap_channel;
struct neap_stack_spec;
struct neap_world;

enum { BENCH_MEMBERS = 8, BENCH_MAX_LATENCIES = 1 << 16, BENCH_MAX_CLUSTER = 256 };

/* Counters of one member, aligned to a cache line to avoid false sharing. */
struct bench_member {
  _Alignas(64) _Atomic uint64_t messages, bytes; /* Totals delivered to this member. */
  _Atomic uint64_t overflow;                     /* Packets dropped by its full socket buffers. */
  _Atomic uint64_t longest;                      /* Longest send stall or delivery gap, in ns. */
  _Atomic bool ready;
};

struct bench_shared {
  _Alignas(64) _Atomic bool go, stop;
  struct bench_member member[BENCH_MEMBERS]; /* Member 0 is the sender. */
  _Atomic uint32_t latency_count;            /* Latency samples recorded so far. */
  uint32_t latencies[BENCH_MAX_LATENCIES];   /* Ring buffer of latency samples in ns. */
};

/* Parameters of a workload. */
struct bench_load {
  unsigned receivers;
  uint32_t size;   /* Payload bytes per message or raw datagram. */
  uint64_t window; /* Raw UDP only: maximum bytes in flight. */
  bool offload;    /* Raw UDP only: use UDP_SEGMENT and UDP_GRO. */
  bool traced;     /* Enable tracing with bench_trace. */
  bool all_send;
  bool namespaces;   /* Run each member in its own network namespace. */
  unsigned cores;    /* Pin members round-robin to this many CPUs; 0 disables pinning. */
  double loss;       /* Drop probability at each member; needs the discard layer. */
  uint64_t interval; /* Recovery workload: ns between messages. */
  /* Used by the loss recovery workload. A message whose latency is at least this many ns is assumed
   * to have been lost and retransmitted. */
  uint64_t late;
  uint64_t state; /* State transfer workload: state size in bytes. */
  double seconds; /* Length of the measured interval. */
  /* Offset added to the UDP port numbers, so that concurrent benchmark runs use different ports. It
   * comes from bench_port_offset(). */
  unsigned run;
  const char *stack; /* Space-separated layer names, top first. */
  const char *set;   /* Space-separated "layer.attr=value" overrides, or NULL. */
};

/* A snapshot of the counters of all members. */
struct bench_sample {
  uint64_t time;
  uint64_t messages[BENCH_MEMBERS], bytes[BENCH_MEMBERS], overflow[BENCH_MEMBERS];
  double cpu[BENCH_MEMBERS]; /* Cumulative CPU seconds. */
  uint64_t ticks, stolen;    /* Total and steal ticks from /proc/stat. */
};

struct bench_result {
  bool ok;                              /* The workload ran, and CPU steal time was at most 5%. */
  double messages, bytes;               /* Rates per second at the slowest receiver. */
  double cpu_sender, cpu_receiver, cpu; /* Cores used: sender, mean receiver, total. */
  double stolen;                        /* Steal time as a fraction of all CPU time. */
  double p50, p99;                      /* Latency percentiles in seconds. */
  double overflow;                      /* Socket buffer drops, including the warm-up. */
};

/* The main function of the process for member number `me`. Returns when shared->stop is set. */
typedef void bench_work(const struct bench_load *load, struct bench_shared *shared, unsigned me);

/* A running workload. */
struct bench_run {
  const struct bench_load *load;
  struct bench_shared *shared;
  pid_t pids[BENCH_MEMBERS];
  unsigned members;
};

/* ---- bench.c ---- */

/* Forks the members and waits until they are ready. Returns false if they do not start in time.
 * Call bench_stop in either case. */
bool bench_start(struct bench_run *run, const struct bench_load *load, bench_work *work);
/* Reads the current counters into `sample`. */
void bench_sample(const struct bench_run *run, struct bench_sample *sample);
/* Computes the rates between sample `a` and the later sample `b`. */
struct bench_result bench_compare(
  const struct bench_sample *a, const struct bench_sample *b, const struct bench_load *load);
/* Stops the members, killing those that do not exit in time, and unmaps the shared counters. */
void bench_stop(struct bench_run *run);
/* Starts a workload, warms it up, measures it for load->seconds and stops it. */
struct bench_result bench_measure(const struct bench_load *load, bench_work *work);

/* Returns CLOCK_MONOTONIC in nanoseconds. */
uint64_t bench_now(void);
/* Returns a port offset derived from the pid, to isolate concurrent benchmark runs. */
unsigned bench_port_offset(void);
/* Blocks the process for the given time. */
void bench_sleep(double seconds);
/* Records one latency sample. */
void bench_record_latency(struct bench_shared *shared, uint64_t ns);
/* Sorts the latency samples and returns their median in seconds, or 0 if there are none. */
double bench_median_latency(struct bench_shared *shared);
/* Returns the resident set size of a process in KiB, or 0 on failure. */
uint64_t bench_resident(pid_t pid);

/* ---- netns.c ---- */

/* Creates one bridged namespace per member. On failure, returns false and a static `reason`. */
bool bench_net_up(unsigned members, const char **reason);
/* Deletes the benchmark's namespaces, including those left by an earlier run. */
void bench_net_down(void);
/* Moves the calling process into the namespace of member `me`. Exits on failure. */
void bench_net_enter(unsigned me);

/* ---- Workloads (raw_udp.c, group.c, state.c) ---- */

bench_work bench_raw_udp;        /* Raw UDP multicast throughput. */
bench_work bench_raw_udp_echo;   /* Raw UDP round-trip time. */
bench_work bench_group;          /* Multicast throughput of a stack. */
bench_work bench_group_echo;     /* Unicast round-trip time of a stack. */
bench_work bench_group_idle;     /* A group without application traffic. */
bench_work bench_group_recovery; /* Latency of lost and retransmitted messages. */
bench_work bench_group_rsvp;     /* Latency of RSVP multicasts. */
bench_work bench_state;          /* Repeated state transfers under load. */

/* ---- member.c, trace.c, path.c ---- */

/* Builds a workload's stack, valid until the next call. Exits if the stack is invalid. */
const struct neap_stack_spec *bench_stack_spec(const struct bench_load *load);
/* Prints a channel's nonzero metrics to stderr if BENCH_METRICS is set in the environment. */
void bench_print_metrics(const struct neap_channel *channel);
/* Returns an integer attribute of a layer, or 0 if the layer or attribute does not exist. */
double bench_get_attr(const struct neap_channel *channel, const char *layer, const char *attr);

/* Enables tracing with a filter that tests every message at nakack and matches none. */
void bench_trace(struct neap_world *world);

/* Sends `rounds` batches between two members in memory. Returns the messages delivered. */
uint64_t bench_path(const struct bench_load *load, unsigned batch, unsigned rounds);

/* ---- sim.c: these functions return 0 if the group does not form ---- */

/* Returns deliveries per CPU second while all members send. */
double bench_sim_busy(const struct bench_load *load, unsigned members);
/* Returns virtual seconds simulated per CPU second for an idle group. */
double bench_sim_idle(const struct bench_load *load, unsigned members);
/* Returns messages per virtual second at the slowest receiver, with one sender at full speed. */
double bench_sim_flow(const struct bench_load *load, unsigned members);

/* Returns the acks that a sender receives per message, at one message per millisecond. */
double bench_sim_acks(const struct bench_load *load, unsigned members);

/* ---- cluster.c ---- */

/* Members that share one world. Removing a member leaves a NULL entry in `channels`. */
struct bench_cluster {
  struct neap_world *world;
  const struct neap_stack_spec *plan;
  struct neap_channel *channels[BENCH_MAX_CLUSTER];
  uint32_t sizes[BENCH_MAX_CLUSTER];  /* Size of each member's view; 0 before the first. */
  unsigned count, present;            /* Members ever added, and members not yet removed. */
  const struct neap_channel *leaving; /* Member that is leaving, whose view is ignored; or NULL. */
  bool has_suspected[BENCH_MAX_CLUSTER]; /* Set when that member reports a suspicion. */
};

/* Starts joining one more member. Returns false if the cluster is full or opening fails. */
bool bench_cluster_join(struct bench_cluster *c);
/* Frees the channel of member `i` without running the leave protocol. */
void bench_cluster_remove(struct bench_cluster *c, unsigned i);
/* True if every remaining member has a view of c->present members. */
bool bench_cluster_agrees(const struct bench_cluster *c);
/* Steps the world once, for at most `timeout` ns, and processes the channels' events. */
void bench_cluster_step(struct bench_cluster *c, uint64_t timeout);
/* Runs the world for `time` ns. */
void bench_cluster_run(struct bench_cluster *c, uint64_t time);
/* Runs the world until the views agree. Returns false after 60 s. */
bool bench_cluster_form(struct bench_cluster *c);
/* Frees all channels and the world. */
void bench_cluster_free(struct bench_cluster *c);
/* Returns the CPU time of this process in seconds. */
double bench_cpu_now(void);

/* Measures and prints the join time and memory of 64 members on real sockets. */
void bench_cluster_rows(bool json);

/* ---- state.c ---- */

/* Measures and prints state transfer throughput and its effect on other traffic. */
void bench_state_rows(bool json);

/* ---- views.c ---- */

/* Measures and prints the cost of view changes in the simulator. */
void bench_view_rows(bool json);

/* ---- suite.c ---- */

/* A measured value and its goal. If goal > 0, the value should be at least goal; if goal < 0, at
 * most -goal. 0 means that there is no goal. */
struct bench_figure {
  const char *name;
  double value, goal;
};

/* Prints one labelled row of results, as text or as a JSON object. */
void bench_print_row(
  bool json, const char *row, const struct bench_figure *figures, unsigned count);
/* Returns the default workload: the layers of "lan", three receivers, `size`-byte messages. */
struct bench_load bench_default_load(uint32_t size);
/* Runs all C benchmarks and prints their results. */
void bench_run_suite(bool json);

#endif
