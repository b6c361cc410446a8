/* Settings of the simulated network: defaults, per-link overrides, partitions and cuts. */

#include "sim/net.h"

#include "base/alloc.h"
#include "base/text.h"

#include <stdio.h>

#define AT(member) offsetof(struct net_config, member)
/* Add new settings at the end. Their indexes are included in the hash that verifies the replay of a
 * recorded simulation. */
const struct neap_attr neap_sim_attrs[] = {
  {NEAP_PARAM, "latency", AT(latency), "ns", NEAP_MS(1), 0, NEAP_S(3600), .live = NEAP_NOW,
    .doc = "One-way delay of a packet. 0 delivers it instantly."},
  {NEAP_PARAM, "jitter", AT(jitter), "ns", 0, 0, NEAP_S(3600), .live = NEAP_NOW,
    .doc = "Maximum uniformly random delay added to the latency, without reordering packets. 0 "
           "disables it."},
  {NEAP_PARAM, "loss", AT(loss), "", 0, 0, 1000000, .type = NEAP_REAL, .live = NEAP_NOW,
    .doc = "Probability, from 0 to 1, that a packet is lost. A packet larger than `mtu` takes "
           "this risk once per IP fragment."},
  {NEAP_PARAM, "duplicate", AT(duplicate), "", 0, 0, 1000000, .type = NEAP_REAL, .live = NEAP_NOW,
    .doc = "Probability, from 0 to 1, that a copy of a packet arrives right after it."},
  {NEAP_PARAM, "reorder", AT(reorder), "", 0, 0, 1000000, .type = NEAP_REAL, .live = NEAP_NOW,
    .doc = "Probability, from 0 to 1, that a packet gets an extra delay of up to 2 * (`latency` "
           "+ `jitter`) + 1ms, so that later packets can overtake it."},
  {NEAP_PARAM, "capacity", AT(capacity), "bytes", 0, 0, (uint64_t)1 << 40, .live = NEAP_NOW,
    .doc = "Bandwidth of each link in bytes per second. 0 means unlimited."},
  {NEAP_PARAM, "queue", AT(queue), "bytes", 262144, 1, 1000000000, .live = NEAP_NOW,
    .doc = "Size of the queue in which packets wait when the `capacity` parameter limits a "
           "link's bandwidth. Packets that do not fit are dropped."},
  {NEAP_PARAM, "mtu", AT(mtu), "bytes", DATAGRAM_MAX, 64, DATAGRAM_MAX, .live = NEAP_NOW,
    .doc = "Largest datagram that a link carries without IP fragmentation. A socket reports the "
           "value for all links at the time it was opened, and does not see that of one link."},
  {NEAP_PARAM, "buffer", AT(buffer), "bytes", 4194304, 4096, 1000000000, .live = NEAP_TICK,
    .doc = "Default receive buffer size of a simulated socket. Packets accumulate there while "
           "the member's process is paused. A change applies to sockets opened later."},
  {NEAP_PARAM, "black_hole", AT(black_hole), "bytes", 0, 0, DATAGRAM_MAX, .live = NEAP_NOW,
    .doc = "Datagrams, IP fragments and TCP segments larger than this are dropped silently. 0 "
           "disables it."},
  {NEAP_PARAM, "bottleneck", AT(bottleneck), "", 0, 0, BOTTLENECKS_MAX, .live = NEAP_NOW,
    .doc = "Links with the same number share one queue and its `capacity`. A multicast passes "
           "through it once. With 0, each link has its own queue."},
  {NEAP_PARAM, "firewall", AT(firewall), "", FIREWALL_NONE, 0, FIREWALL_REJECT, .live = NEAP_NOW,
    .words = "none=0 drop_tcp=1 reject_tcp=2 drop_icmp=3 reject=4",
    .doc = "Drops all TCP segments, refuses new TCP connections, drops ICMP errors, or refuses "
           "both new TCP connections and unicast datagrams."},
  {NEAP_PARAM, "multicast_black_hole", AT(multicast_black_hole), "bytes", 0, 0, DATAGRAM_MAX,
    .live = NEAP_NOW, .doc = "Like `black_hole`, but for multicasts only."},
  {NEAP_PARAM, "loss_burst", AT(loss_burst), "", 0, 0, 1000000, .live = NEAP_NOW,
    .doc = "Mean number of consecutive packets that `loss` drops; their share stays the same. A "
           "burst also ends when the link is idle for 100ms. With 0, losses are independent."},
  {NEAP_PARAM, "tcp_window", AT(tcp_window), "bytes", 0, 0, 1000000000, .live = NEAP_NOW,
    .doc =
      "Bytes that a TCP connection may have in flight or unread. It then shares the link's "
      "queue, which only the windows limit, and repairs a random loss in one round trip. Bytes "
      "that wait for such a repair do not count, up to a total of 4MiB. With 0, it sends one "
      "segment of up to 64KiB at a time, and every loss costs a timeout."},
  {NEAP_PARAM, "middlebox", AT(middlebox), "", MIDDLEBOX_FIREWALL, 0, MIDDLEBOX_PROXY,
    .live = NEAP_NOW, .words = "firewall=0 proxy=1",
    .doc = "What happens to a forgotten TCP connection that was opened over this link. A firewall "
           "drops its segments. A proxy acknowledges and discards them, so TCP notices nothing."},
  {NEAP_PARAM, "middlebox_timeout", AT(middlebox_timeout), "ns", 0, 0, NEAP_S(86400),
    .live = NEAP_NOW,
    .doc = "Time after which the `middlebox` forgets an idle TCP connection. 0 means never. TCP's "
           "keepalive counts as traffic for a firewall, but not for a proxy."},
  {NEAP_PARAM, "sync_time", AT(sync_time), "ns", NEAP_MS(2), 0, NEAP_S(3600), .live = NEAP_NOW,
    .doc = "Mean time that a sync of a store takes. A host uses the value of its link to itself."},
  {NEAP_PARAM, "policer", AT(policer), "bytes", 0, 0, 1000000000, .live = NEAP_NOW,
    .doc = "Burst size of a token bucket that replaces the `queue` and refills at `capacity`. A "
           "datagram passes at once or is dropped; TCP slows down instead. 0 disables it."},
  {NEAP_END},
};

static int find_setting(const char *name)
{
  for (int index = 0; neap_sim_attrs[index].kind; index++)
    if (!strcmp(neap_sim_attrs[index].name, name)) return index;
  return -1;
}

static void store_value(
  struct net_config *spec, const struct neap_attr *attr, const struct neap_value *value)
{
  void *at = (char *)spec + attr->at;
  if (attr->type == NEAP_REAL)
    *(double *)at = value->real;
  else
    *(uint64_t *)at = value->number;
}

/* Changes a default setting and updates the links that do not override it. */
static void set_default(struct sim *sim, int index, const struct neap_value *value)
{
  store_value(&sim->defaults, &neap_sim_attrs[index], value);
  for (uint32_t h = 0; h < sim->host_count; h++) {
    for (uint32_t i = 0; i < sim->hosts[h]->link_count; i++) {
      struct link *link = sim->hosts[h]->links[i];
      if (link && link->config && !(link->overrides >> index & 1))
        store_value(link->config, &neap_sim_attrs[index], value);
    }
  }
}

static void set_override(struct sim *sim, const struct neap_sim_setting *setting, int index,
  const struct neap_value *value)
{
  struct host *from = neap_sim_host(sim, setting->from);
  struct link *link = neap_sim_link(sim, from, neap_sim_host(sim, setting->to));
  if (!link->config) {
    link->config = neap_malloc(sizeof *link->config);
    *link->config = sim->defaults;
  }
  link->overrides |= 1u << index;
  store_value(link->config, &neap_sim_attrs[index], value);
}

static bool has_capacity(struct neap_world *world, const struct neap_sim_setting *setting)
{
  struct neap_value capacity;
  return neap_sim_get(world, setting->from, setting->to, "capacity", &capacity) && capacity.number;
}

int neap_sim_set(
  struct neap_world *world, const struct neap_sim_setting *setting, char *reason, size_t size)
{
  struct sim *sim = neap_sim_of(world);
  struct neap_value value = {0};
  int index = find_setting(setting->name);
  if (index < 0) {
    struct neap_text text = neap_text_of(reason, size);
    struct neap_suggestion nearest = neap_suggestion_for(setting->name);
    for (const struct neap_attr *attr = neap_sim_attrs; attr->kind; attr++)
      neap_suggestion_consider(&nearest, attr->name);
    neap_text_add(&text, "the network has no setting '%s'", setting->name);
    neap_suggestion_append(&text, &nearest);
    return NEAP_CONFIG;
  }
  const struct neap_attr *attr = &neap_sim_attrs[index];
  char detail[200];
  int code = setting->text ? neap_attr_parse(attr, setting->text, &value, detail, sizeof detail)
                           : neap_attr_number(attr, setting->number, &value, detail, sizeof detail);
  if (code < 0) {
    snprintf(reason, size, "%s: %s", setting->name, detail);
    return code;
  }
  if (attr->at == AT(policer) && value.number && !has_capacity(world, setting)) {
    snprintf(reason, size,
      "policer: %s is only the burst size; also set the rate of the same links, as in "
      "capacity = \"2.5MB\"",
      setting->text ? setting->text : "this");
    return NEAP_CONFIG;
  }
  if (setting->from)
    set_override(sim, setting, index, &value);
  else
    set_default(sim, index, &value);
  neap_sim_hash_event(sim, SIM_SET, setting->from ? neap_sim_host(sim, setting->from) : NULL,
    value.number + (uint64_t)(value.real * 1e6) + (uint64_t)index);
  return 0;
}

bool neap_sim_get(struct neap_world *world, const char *from, const char *to, const char *name,
  struct neap_value *value)
{
  struct sim *sim = neap_sim_of(world);
  int index = find_setting(name);
  if (index < 0) return false;
  const struct net_config *spec = &sim->defaults;
  if (from) {
    struct host *ends[2] = {neap_sim_host_find(sim, from), neap_sim_host_find(sim, to)};
    if (ends[0] && ends[1]) {
      struct link *link = neap_sim_link(sim, ends[0], ends[1]);
      if (link->config) spec = link->config;
    }
  }
  const struct neap_attr *attr = &neap_sim_attrs[index];
  const void *at = (const char *)spec + attr->at;
  *value = (struct neap_value){.type = attr->type};
  if (attr->type == NEAP_REAL)
    value->real = *(const double *)at;
  else
    value->number = *(const uint64_t *)at;
  return true;
}

static void cut_link(struct sim *sim, struct host *from, struct host *to)
{
  neap_sim_link(sim, from, to)->cut = true;
  neap_sim_hash_event(sim, SIM_CUT, from, to->index);
}

void neap_sim_partition(
  struct neap_world *world, const char *const *names, const uint32_t *groups, uint32_t count)
{
  struct sim *sim = neap_sim_of(world);
  for (uint32_t i = 0; i < count; i++)
    for (uint32_t k = 0; k < count; k++)
      if (groups[i] != groups[k])
        cut_link(sim, neap_sim_host(sim, names[i]), neap_sim_host(sim, names[k]));
}

void neap_sim_cut(struct neap_world *world, const char *from, const char *to)
{
  struct sim *sim = neap_sim_of(world);
  cut_link(sim, neap_sim_host(sim, from), neap_sim_host(sim, to));
}

bool neap_sim_is_cut(const struct neap_world *world, const char *from, const char *to)
{
  const struct sim *sim = neap_sim_of(world);
  const struct host *sender = neap_sim_host_find(sim, from),
                    *receiver = neap_sim_host_find(sim, to);
  if (!sender || !receiver || receiver->index >= sender->link_count) return false;
  return sender->links[receiver->index] && sender->links[receiver->index]->cut;
}

void neap_sim_heal(struct neap_world *world)
{
  struct sim *sim = neap_sim_of(world);
  for (uint32_t h = 0; h < sim->host_count; h++)
    for (uint32_t i = 0; i < sim->hosts[h]->link_count; i++)
      if (sim->hosts[h]->links[i]) sim->hosts[h]->links[i]->cut = false;
  neap_sim_hash_event(sim, SIM_HEALED, NULL, 0);
}
