/* Tells, for each host that has seeds, what became of the packets sent there.
 *
 * A member with the wrong key, cluster name or wire version gets no answer, so it founds a group of
 * its own just like the first member of a deployment. Only the transport can tell the two apart:
 * the hosts of members that have not started refuse its connections. A founder that is still alone
 * after a while warns once if any other host has behaved differently. */

#include "layers/transport/transport.h"

#include "base/alloc.h"
#include "base/text.h"

/* Time from founding a group to the warning. Members that start together have met by then. */
#define REPORT_DELAY NEAP_S(3)

enum {
  HOST_TEXT = 128,
  ADVICE_RESERVE = 160, /* Bytes of the warning that the list of hosts leaves for the rest. */
};

static const struct {
  const char *name, *text;
  const char *advice; /* NULL if the state is normal. */
} states[NEAP_SEED_STATES] = {
  [NEAP_SEED_UNKNOWN] = {"unknown", "has not answered"},
  [NEAP_SEED_REFUSED] = {"refused", "refuses connections"},
  [NEAP_SEED_CONNECTING] = {"connecting", "has not accepted a connection yet"},
  [NEAP_SEED_FAILED] = {"failed", "is unreachable", "check the addresses and firewalls"},
  [NEAP_SEED_LOOPBACK] = {"loopback", "cannot be reached from loopback",
    "set the transport's interface, or NEAP_INTERFACE with a shipped stack"},
  [NEAP_SEED_SILENT] = {"silent", "accepts connections but does not answer",
    "compare the group name, label, key, encrypt layer and wire version"},
  [NEAP_SEED_ANSWERED] = {"answered", "has answered before"},
};

/* A host, represented by the seed that has the highest state. */
struct host {
  struct neap_addr addr;
  enum neap_seed_state state;
  int error;
  bool is_local;
};

static bool is_cached(const struct neap_transport *t, const struct neap_addr *addr)
{
  const struct neap_addr_entry *p;
  neap_each_peer (&t->layer, p)
    if (p->known && neap_addr_equal(&p->physical_addr, addr)) return true;
  return false;
}

static struct host examine(struct neap_transport *t, const struct neap_addr *addr)
{
  struct host host = {*addr, .is_local = neap_addr_is_loopback(addr) ||
                                         neap_addr_same_host(addr, &t->local_addr) ||
                                         neap_addr_same_host(addr, &t->physical_addr)};
  if (!host.is_local && neap_addr_is_loopback(&t->local_addr))
    host.state = NEAP_SEED_LOOPBACK;
  else if (t->seed_state)
    host.state = t->seed_state(t, addr, &host.error);
  bool may_have_answered = host.state == NEAP_SEED_UNKNOWN || host.state == NEAP_SEED_SILENT;
  if (may_have_answered && is_cached(t, addr)) host.state = NEAP_SEED_ANSWERED;
  return host;
}

static int compare_hosts(const void *left, const void *right)
{
  const struct host *a = left, *b = right;
  if (a->state != b->state) return a->state > b->state ? -1 : 1;
  return neap_addr_compare(&a->addr, &b->addr);
}

/* Returns the other hosts that have seeds, highest state first. The caller frees the array. */
static struct host *collect_hosts(struct neap_transport *t, uint32_t *count)
{
  struct host *hosts = neap_calloc(t->seeds.count + 1, sizeof *hosts);
  *count = 0;
  for (uint32_t n = 0; n < t->seeds.count; n++) {
    const struct neap_seed *seed = &t->seeds.seeds[n];
    if (seed->expires_at <= neap_now(&t->layer)) continue;
    struct host host = examine(t, &seed->addr);
    uint32_t i = 0;
    if (host.is_local) continue;
    while (i < *count && !neap_addr_same_host(&hosts[i].addr, &host.addr)) i++;
    if (i == *count || host.state > hosts[i].state) hosts[i] = host;
    *count += i == *count;
  }
  qsort(hosts, *count, sizeof *hosts, compare_hosts);
  return hosts;
}

static const char *describe(const struct host *host, char buffer[HOST_TEXT])
{
  char addr[NEAP_ADDR_TEXT];
  struct neap_text text = neap_text_of(buffer, HOST_TEXT);
  neap_text_add(&text, "%s %s", neap_addr_text(&host->addr, addr), states[host->state].text);
  if (host->state == NEAP_SEED_FAILED) neap_text_add(&text, " (%s)", strerror(host->error));
  return buffer;
}

/* Implements the `list_seed_hosts` operation. Ignores `argument` and always returns 0. */
int neap_transport_list_seed_hosts(
  struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  char text[HOST_TEXT];
  uint32_t count;
  struct host *hosts = collect_hosts((struct neap_transport *)layer, &count);
  neap_result_list(result, NULL);
  for (const struct host *host = hosts; host < hosts + count; host++) {
    neap_result_record(result, NULL);
    neap_result_string(result, "address", neap_addr_text(&host->addr, text));
    neap_result_string(result, "state", states[host->state].name);
    neap_result_string(result, "text", describe(host, text));
    if (states[host->state].advice)
      neap_result_string(result, "advice", states[host->state].advice);
    neap_result_end(result);
  }
  free(hosts);
  return 0;
}

static void warn(struct neap_transport *t, const struct host *hosts, uint32_t count)
{
  char buffer[NEAP_EVENT_TEXT], line[HOST_TEXT];
  struct neap_text text = neap_text_of(buffer, sizeof buffer);
  uint32_t listed = 0;
  for (; listed < count; listed++) {
    if (text.len + strlen(describe(&hosts[listed], line)) > sizeof buffer - ADVICE_RESERVE) break;
    neap_text_add(&text, "%s%s", listed ? ", " : "", line);
  }
  if (listed < count) neap_text_add(&text, " (and %u more)", count - listed);
  for (uint32_t i = 0; i < listed; i++)
    if (states[hosts[i].state].advice && (!i || hosts[i].state != hosts[i - 1].state))
      neap_text_add(&text, "; %s", states[hosts[i].state].advice);
  neap_warn(&t->layer, NULL, "found no other member: %s", buffer);
}

static void on_report_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct neap_transport *t = (struct neap_transport *)layer;
  uint32_t count;
  struct host *hosts = collect_hosts(t, &count);
  /* The first host has the highest state. If a member has answered, a merge is under way. */
  if (count && states[hosts->state].advice) warn(t, hosts, count);
  if (count && hosts->state == NEAP_SEED_CONNECTING) neap_timer_start(layer, timer, REPORT_DELAY);
  free(hosts);
}

/* Schedules or cancels the warning of a founder. Call it before `view` becomes fan_out_view. */
void neap_transport_seed_hosts_view(struct neap_transport *t, const struct neap_view *view)
{
  if (!t->fan_out_view) neap_timer_init_background(&t->layer, &t->report_timer, on_report_timer);
  if (view->count > 1)
    neap_timer_stop(&t->report_timer);
  else if (!t->fan_out_view)
    neap_timer_start(&t->layer, &t->report_timer, REPORT_DELAY);
}
