/* An HTTP endpoint that serves the metrics of a real world at /metrics; see channel/metrics.h.
 *
 * It answers one GET or HEAD request per connection. The number of connections, the size of a
 * request and the lifetime of a connection are bounded. The server never blocks, does not wake the
 * event loop while no client is connected, and does not keep that loop running. */

#ifndef NEAP_REAL_METRICS_SERVER_H
#define NEAP_REAL_METRICS_SERVER_H

#include "core/world.h"

/* The default port, which OpenTelemetry also uses for the metrics of an application. */
enum { NEAP_METRICS_PORT = 9464 };

struct neap_metrics_server;

/* Listens on `port`, or on any free port if that is 0. `address` is a numeric IPv4 or IPv6 address,
 * or NULL for 127.0.0.1. `world` must be a real world, and owns the server that is stored in
 * *server. Returns 0, or sets `err` and returns NEAP_CONFIG (invalid address), NEAP_ADDRESS
 * (address in use or not local) or NEAP_SYSTEM. */
NEAP_EXPORT int neap_metrics_server_open(struct neap_world *world, const char *address,
  uint16_t port, struct neap_metrics_server **server, struct neap_error *err);

/* Returns the port on which the server listens. */
NEAP_EXPORT uint16_t neap_metrics_server_port(const struct neap_metrics_server *server);

/* Closes the listener and all connections at once, and frees the server. Freeing the world does
 * this for the servers that are still open. */
void neap_metrics_server_close(struct neap_metrics_server *server);

#endif
