/* Options, clocks and output that the C benchmark programs share. See README.md. */

#ifndef NEAP_BENCH_HARNESS_H
#define NEAP_BENCH_HARNESS_H

/* Remembers the NAME=VALUE arguments and makes standard output line buffered. */
void harness_init(char **argv);
/* Returns the value of an option. Exits if it is missing. */
const char *harness_text(const char *name);
/* Returns the value of a numeric option, or 0 if it is missing. */
double harness_number(const char *name);
/* True if the option is present. */
bool harness_has(const char *name);
/* True if the option `workload` has this value. */
bool harness_workload_is(const char *name);

/* Prints "failed: WHAT: REASON" and exits with status 1. */
[[noreturn]] void harness_fail(const char *what, const char *reason);

/* Returns CLOCK_MONOTONIC in seconds. All processes share this clock. */
double harness_now(void);
/* Returns the CPU time of this process in seconds. */
double harness_cpu(void);

/* Records a latency. Once a million have been recorded, each replaces the oldest. */
void harness_record(double seconds);
/* Prints " samples=N p50=SECONDS p99=SECONDS" if any latency was recorded, and ends the line.
 * Forgets the latencies. */
void harness_print_latencies(void);

#endif
