/* neap-bench: benchmarks of the engine in the simulator and under callgrind. They use the internal
 * neap_channel_* API and no sockets. engine.lua runs them; see README.md. */

#ifndef NEAP_BENCH_BENCH_H
#define NEAP_BENCH_BENCH_H

#include <stddef.h>
#include <stdint.h>

struct neap_channel;
struct neap_stack_spec;
struct neap_world;

enum { BENCH_MAX_CLUSTER = 256 };

/* Parameters of a workload. */
struct bench_load {
  uint32_t size;     /* Payload bytes per message. */
  bool traced;       /* Enable tracing with bench_trace. */
  double loss;       /* Drop probability at each member; needs the discard layer. */
  double seconds;    /* Length of the measured interval. */
  const char *stack; /* Space-separated layer names, top first. */
  const char *set;   /* Space-separated "layer.attr=value" overrides, or NULL. */
};

/* ---- stack.c, trace.c, path.c ---- */

/* Returns the default workload: the layers of "lan" and `size`-byte messages. */
struct bench_load bench_default_load(uint32_t size);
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

/* ---- views.c: these functions print the cost of view changes and of large groups ---- */

void bench_report_view_round_trips(const struct bench_load *load);
void bench_report_view_bytes(const struct bench_load *load);
void bench_report_scaling(const struct bench_load *load);

/* ---- main.c ---- */

struct bench_figure {
  const char *name;
  double value;
};

/* Prints a line "figure NAME VALUE" for each figure. */
void bench_print_figures(const struct bench_figure *figures, unsigned count);

#endif
