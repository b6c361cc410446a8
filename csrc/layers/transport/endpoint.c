/* The parameters that give a transport its local and advertised addresses and its wire version. */

#include "layers/transport/transport.h"

#include "base/minmax.h"
#include "wire/compat.h"

#include <stdio.h>

enum { INTERFACE_NAME = sizeof((struct neap_port_spec *)0)->interface };

/* Converts a JGroups version such as "5.5.6" to its wire form. Returns false if it is invalid. */
static bool parse_version(const char *text, uint16_t *version)
{
  unsigned major, minor, micro;
  char trailing;
  *version = NEAP_WIRE_VERSION;
  if (!strcmp(text, "auto")) return true;
  if (sscanf(text, "%u.%u.%u%c", &major, &minor, &micro, &trailing) != 3) return false;
  if (major > 31 || minor > 31 || micro > 63) return false;
  *version = (uint16_t)(major << 11 | minor << 6 | micro);
  return true;
}

const char *neap_transport_validate_bind_addr(const char *text)
{
  struct neap_addr addr;
  bool valid = !strcmp(text, "auto") || neap_addr_parse_host(text, &addr);
  return valid ? NULL : "an address such as \"127.0.0.1\", or \"auto\"";
}

const char *neap_transport_validate_external_addr(const char *text)
{
  struct neap_addr addr;
  bool valid = !*text || (neap_addr_parse_host(text, &addr) && (addr.words[0] || addr.words[1]));
  return valid ? NULL : "an IP address without a port, such as \"203.0.113.9\"";
}

const char *neap_transport_validate_interface(const char *text)
{
  return strlen(text) < INTERFACE_NAME ? NULL : "the name of an interface such as \"eth0\"";
}

const char *neap_transport_validate_version(const char *text)
{
  uint16_t version;
  if (!parse_version(text, &version)) return "a version such as \"5.5.6\"";
  if (version >= NEAP_OLDEST_VERSION) return NULL;
  return NEAP_OLDEST_VERSION_TEXT " or later, because Neap cannot join older versions of JGroups";
}

/* Sets t->version, spec->interface and spec->bind from the parameters. */
static void configure(struct neap_transport *t, struct neap_port_spec *spec)
{
  bool is_version_valid = parse_version(t->version_text, &t->version);
  bool is_host_valid = true;
  spec->bind = (struct neap_addr){.kind = NEAP_ADDR_NONE};
  if (strcmp(t->bind_addr, "auto"))
    is_host_valid = neap_addr_parse_host(t->bind_addr, &spec->bind);
  else if (!*t->interface)
    is_host_valid = neap_addr_parse_host("127.0.0.1", &spec->bind);
  /* The parameters were validated when the stack was loaded. */
  NEAP_ASSERT(is_version_valid && is_host_valid);
  snprintf(spec->interface, sizeof spec->interface, "%s", t->interface);
}

/* Sets t->version, t->cluster, spec->interface and spec->bind. Calls `open_port` for each
 * port of the range until the result is not NEAP_ADDRESS, and returns the last result. */
int neap_transport_bind(struct neap_transport *t, struct neap_port_spec *spec,
  neap_transport_open_fn *open_port, struct neap_error *err)
{
  uint64_t last = t->bind_port ? neap_min(t->bind_port + t->port_range, UINT16_MAX) : 0;
  configure(t, spec);
  t->layer.stack->compat.joins_jgroups = strcmp(t->version_text, "auto") != 0;
  if (neap_compat_encode_cluster(t->layer.stack, t->cluster_buffer, &t->cluster, err))
    return NEAP_CONFIG;
  for (uint64_t port = t->bind_port;; port++) {
    err->text[0] = '\0';
    spec->bind.port = (uint16_t)port;
    int code = open_port(t, spec, err);
    if (code != NEAP_ADDRESS || port == last) return code;
  }
}

/* Records the address to which the transport is bound, and derives the advertised one. */
void neap_transport_set_local_addr(struct neap_transport *t, const struct neap_addr *addr)
{
  t->local_addr = t->physical_addr = *addr;
  t->metrics.local_port = addr->port;
  if (*t->external_addr) neap_addr_parse_host(t->external_addr, &t->physical_addr);
  t->physical_addr.port = t->external_port ? (uint16_t)t->external_port : addr->port;
  neap_self(&t->layer)->physical_addr = t->physical_addr;
}

/* Replaces *port and returns true if `event` is an add_seed that asks for the other IP version, the
 * parameters leave that open, and the interface has such an address. */
bool neap_transport_change_ip_version(
  struct neap_transport *t, struct neap_port **port, const struct neap_event *event)
{
  const struct neap_addr *wanted = &event->add_seed.addr;
  if (event->kind != NEAP_EVENT_ADD_SEED || wanted->kind != NEAP_ADDR_IP || wanted->words[0] ||
      wanted->words[1] || wanted->size == t->local_addr.size)
    return false;
  if (strcmp(t->bind_addr, "auto") || *t->external_addr || !t->fan_out ||
      neap_addr_is_loopback(&t->local_addr))
    return false;
  struct neap_world *world = neap_world_of(&t->layer);
  struct neap_port *old = *port, *new;
  struct neap_port_spec spec = old->spec;
  struct neap_error err = {""};
  spec.bind = *wanted;
  spec.bind.port = old->local.port;
  if (world->class->port_open(world, &t->layer, &spec, old->packet, &new, &err)) return false;
  /* A link-local address, which every interface has, is scoped and cannot reach the seeds. */
  if (new->local.size != wanted->size || new->local.scope) {
    world->class->port_close(new);
    return false;
  }
  new->counts = old->counts;
  new->changed = old->changed;
  new->refused = old->refused;
  *port = new;
  world->class->port_close(old);
  return true;
}

/* Warns about a new outage of `port`. If it has moved, announces its address and returns true. */
bool neap_transport_follow_port(struct neap_transport *t, const struct neap_port *port)
{
  char before[NEAP_ADDR_TEXT], after[NEAP_ADDR_TEXT], text[3 * NEAP_ADDR_TEXT];
  if (*port->outage.text && strcmp(port->outage.text, t->outage.text))
    neap_warn(&t->layer, NULL, "%s; waiting for the network to return", port->outage.text);
  t->outage = port->outage;
  struct neap_transport_info *info = &t->layer.stack->transport;
  if (info->is_tentative) info->heard_at = neap_now(&t->layer); /* Discovery starts from here. */
  info->is_tentative = port->is_tentative;
  if (neap_addr_equal(&port->local, &t->local_addr)) return false;
  snprintf(text, sizeof text, "the local address has changed from %s to %s",
    neap_addr_text(&t->local_addr, before), neap_addr_text(&port->local, after));
  if (port->local.size == t->local_addr.size)
    neap_warn(&t->layer, NULL, "%s", text);
  else
    neap_layer_log(&t->layer, &(struct neap_record){NEAP_LEVEL_INFO, "ip_version", text});
  neap_transport_set_local_addr(t, &port->local);
  neap_event_up(&t->layer, &NEAP_EVENT(peer_resolved, .peer = neap_peer_ref(neap_self(&t->layer)),
                             .addr = t->physical_addr));
  return true;
}

/* Adds the fields that all transports have to the record of a `status` operation. */
void neap_transport_address_status(const struct neap_transport *t, struct neap_result *result)
{
  char text[NEAP_ADDR_TEXT];
  neap_result_string(result, "physical_address", neap_addr_text(&t->physical_addr, text));
  neap_result_string(result, "local_address", neap_addr_text(&t->local_addr, text));
  neap_result_bool(result, "multicast", !t->fan_out);
  if (t->observed_addr.kind == NEAP_ADDR_IP && (!t->layer.view || t->layer.view->count == 1))
    neap_result_string(result, "observed_address", neap_addr_text(&t->observed_addr, text));
  const struct neap_compat *compat = &t->layer.stack->compat;
  if (*compat->stack_difference) {
    neap_result_string(result, "other_stack", compat->stack_difference);
    neap_result_duration(
      result, "other_stack_age", neap_now(&t->layer) - compat->stack_difference_at);
  }
  if (!t->metrics.bad[NEAP_FAULT_CLUSTER]) return;
  neap_result_list(result, "other_clusters");
  for (size_t i = 0; i < sizeof t->other_clusters / sizeof *t->other_clusters; i++)
    if (*t->other_clusters[i].name) neap_result_string(result, NULL, t->other_clusters[i].name);
  neap_result_end(result);
}
