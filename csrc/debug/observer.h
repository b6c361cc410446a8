/* Connects tracing, breakpoints, packet capture and guarantee checking to the engine. */

#ifndef NEAP_DEBUG_OBSERVER_H
#define NEAP_DEBUG_OBSERVER_H

#include "core/observer.h"

/* Pass this to neap_world_init() to enable tracing, breakpoints, packet capture and checkers. */
extern const struct neap_observer neap_debug_observer;

#endif
