/* The tables that member.c sends, which equal those of values.lua. */

#ifndef NEAP_BENCH_VALUES_H
#define NEAP_BENCH_VALUES_H

#include <neap.h>

/* Selects the tables by the options `value` and `list`. Exits if the kind is unknown. */
void values_init(void);
/* Returns the table for a message number. It is valid until the next call. */
struct neap_value_ref *values_build(uint32_t id);
/* Reads every entry of a received table, and returns its message number. */
uint32_t values_read(struct neap_value_ref *table);

#endif
