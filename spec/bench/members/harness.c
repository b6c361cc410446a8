#include "harness.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

enum { MAX_SAMPLES = 1 << 20 };

static char **arguments;
static double samples[MAX_SAMPLES];
static size_t recorded;

void harness_init(char **argv)
{
  arguments = argv + 1;
  setvbuf(stdout, NULL, _IOLBF, 0);
}

static const char *find_option(const char *name)
{
  size_t len = strlen(name);
  for (char **word = arguments; *word; word++)
    if (!strncmp(*word, name, len) && (*word)[len] == '=') return *word + len + 1;
  return NULL;
}

const char *harness_text(const char *name)
{
  const char *value = find_option(name);
  if (!value) harness_fail(name, "the option is missing");
  return value;
}

double harness_number(const char *name)
{
  const char *value = find_option(name);
  return value ? atof(value) : 0;
}

bool harness_has(const char *name)
{
  return find_option(name) != NULL;
}

bool harness_workload_is(const char *name)
{
  return !strcmp(harness_text("workload"), name);
}

void harness_fail(const char *what, const char *reason)
{
  printf("failed: %s: %s\n", what, reason);
  exit(1);
}

static double read_clock(clockid_t clock)
{
  struct timespec t;
  clock_gettime(clock, &t);
  return (double)t.tv_sec + (double)t.tv_nsec / 1e9;
}

double harness_now(void)
{
  return read_clock(CLOCK_MONOTONIC);
}

double harness_cpu(void)
{
  return read_clock(CLOCK_PROCESS_CPUTIME_ID);
}

void harness_record(double seconds)
{
  samples[recorded++ % MAX_SAMPLES] = seconds;
}

static int by_value(const void *a, const void *b)
{
  double x = *(const double *)a, y = *(const double *)b;
  return x < y ? -1 : x > y;
}

void harness_print_latencies(void)
{
  size_t count = recorded < MAX_SAMPLES ? recorded : MAX_SAMPLES;
  qsort(samples, count, sizeof *samples, by_value);
  if (count)
    printf(" samples=%zu p50=%g p99=%g", count, samples[count / 2], samples[count * 99 / 100]);
  recorded = 0;
  printf("\n");
}
