/* Connects tracing, breakpoints, packet capture and the oracle to the engine. */

#ifndef NEAP_DEBUG_OBSERVER_H
#define NEAP_DEBUG_OBSERVER_H

#include "core/observer.h"

/* Pass this to neap_world_init() for a world in which any tool of this directory is used. */
extern const struct neap_observer neap_debug_observer;

#endif
