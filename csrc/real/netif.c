/* Socket address conversion, system error messages and network interface selection. */

#include "base/text.h"
#include "real/private.h"

#include <arpa/inet.h>
#include <errno.h>
#include <ifaddrs.h>
#include <linux/if_addr.h>
#include <net/if.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>
#include <sys/ioctl.h>
#include <unistd.h>

socklen_t neap_real_sockaddr(const struct neap_addr *addr, struct sockaddr_storage *name)
{
  memset(name, 0, sizeof *name);
  if (addr->size == 16) {
    struct sockaddr_in6 *ipv6 = (struct sockaddr_in6 *)name;
    ipv6->sin6_family = AF_INET6;
    ipv6->sin6_port = htons(addr->port);
    ipv6->sin6_scope_id = addr->scope;
    memcpy(&ipv6->sin6_addr, addr->bytes, 16);
    return sizeof *ipv6;
  }
  struct sockaddr_in *ipv4 = (struct sockaddr_in *)name;
  ipv4->sin_family = AF_INET;
  ipv4->sin_port = htons(addr->port);
  memcpy(&ipv4->sin_addr, addr->bytes, 4);
  return sizeof *ipv4;
}

struct neap_addr neap_real_addr(const struct sockaddr_storage *name)
{
  struct neap_addr addr = {.kind = NEAP_ADDR_IP};
  if (name->ss_family == AF_INET6) {
    const struct sockaddr_in6 *ipv6 = (const struct sockaddr_in6 *)name;
    addr.size = 16;
    addr.port = ntohs(ipv6->sin6_port);
    addr.scope = ipv6->sin6_scope_id;
    memcpy(addr.bytes, &ipv6->sin6_addr, 16);
  } else {
    const struct sockaddr_in *ipv4 = (const struct sockaddr_in *)name;
    addr.size = 4;
    addr.port = ntohs(ipv4->sin_port);
    memcpy(addr.bytes, &ipv4->sin_addr, 4);
  }
  return addr;
}

static const char *error_text(int error)
{
  switch (error) {
  case EADDRINUSE:
    return "address in use";
  case EADDRNOTAVAIL:
    return "no interface has this address";
  case ENODEV:
    return "no such interface";
  case ENETUNREACH:
  case EHOSTUNREACH:
    return "no route (name an interface, or add a route for multicast)";
  case EMFILE:
    return "too many open files";
  case EACCES:
  case EPERM:
    return "not permitted";
  default:
    return strerror(error);
  }
}

int neap_real_error(struct neap_error *err, int error, const char *format, ...)
{
  char context[128];
  va_list list;
  va_start(list, format);
  vsnprintf(context, sizeof context, format, list);
  va_end(list);
  bool address = error == EADDRINUSE || error == EADDRNOTAVAIL;
  int code = address ? NEAP_ADDRESS : NEAP_SYSTEM;
  neap_error(err, code, "%s", error_text(error));
  return neap_error(err, code, "%s", context);
}

/* ---- Interface selection ---- */

static bool is_wildcard(const struct neap_addr *addr)
{
  return addr->kind != NEAP_ADDR_IP || (!addr->words[0] && !addr->words[1]);
}

/* getifaddrs() names an IPv4 address by its label, such as "eth0:1" on the interface eth0. */
static bool has_name(const struct ifaddrs *entry, const char *name)
{
  size_t len = strlen(name);
  return !strncmp(entry->ifa_name, name, len) &&
         (!entry->ifa_name[len] || entry->ifa_name[len] == ':');
}

/* True if a getifaddrs entry has the address family, name and address that `spec` requests. */
static bool matches(const struct ifaddrs *entry, const struct neap_port_spec *spec)
{
  const struct neap_addr *bind = &spec->bind;
  if (!entry->ifa_addr) return false;
  int family = entry->ifa_addr->sa_family, size = spec->group.size ? spec->group.size : bind->size;
  if (family != AF_INET && family != AF_INET6) return false;
  if (size && size != (family == AF_INET ? 4 : 16)) return false;
  if (*spec->interface && !has_name(entry, spec->interface)) return false;
  if (is_wildcard(bind)) return true;
  struct neap_addr addr = neap_real_addr((const struct sockaddr_storage *)entry->ifa_addr);
  /* The loopback interface accepts all of 127.0.0.0/8 but lists only one address. */
  if (addr.size == 4 && bind->bytes[0] == 127 && addr.bytes[0] == 127) return true;
  return addr.words[0] == bind->words[0] && addr.words[1] == bind->words[1];
}

uint32_t neap_real_mtu(const char *name)
{
  struct ifreq request = {0};
  int fd = socket(AF_INET, SOCK_DGRAM | SOCK_CLOEXEC, 0);
  snprintf(request.ifr_name, sizeof request.ifr_name, "%s", name);
  int failed = fd < 0 || ioctl(fd, SIOCGIFMTU, &request);
  if (fd >= 0) close(fd);
  return failed ? 1500 : (uint32_t)request.ifr_mtu;
}

/* Sets spec->bind to the source address that the routing table selects for the group. */
static int bind_by_route(struct neap_port_spec *spec, struct neap_error *err)
{
  struct sockaddr_storage name;
  char text[NEAP_ADDR_TEXT];
  socklen_t len = neap_real_sockaddr(&spec->group, &name);
  int fd = socket(name.ss_family, SOCK_DGRAM | SOCK_CLOEXEC, 0);
  int error = fd < 0 || connect(fd, (struct sockaddr *)&name, len) ? errno : 0;
  len = sizeof name;
  if (!error && getsockname(fd, (struct sockaddr *)&name, &len)) error = errno;
  if (fd >= 0) close(fd);
  if (error) return neap_real_error(err, error, "group %s", neap_addr_text(&spec->group, text));
  uint16_t port = spec->bind.port;
  spec->bind = neap_real_addr(&name);
  spec->bind.port = port;
  return 0;
}

static bool is_link_local(const struct neap_addr *addr)
{
  if (addr->size == 4) return addr->bytes[0] == 169 && addr->bytes[1] == 254;
  return addr->bytes[0] == 0xfe && (addr->bytes[1] & 0xc0) == 0x80;
}

/* Returns the IFA_F flags of an IPv6 address, which getifaddrs() omits, or 0 if unknown. */
static unsigned address_flags(const struct neap_addr *addr, const char *interface)
{
  char wanted[33], hex[sizeof wanted], name[IF_NAMESIZE];
  unsigned flags, found = 0;
  FILE *file = addr->size == 16 ? fopen("/proc/thread-self/net/if_inet6", "re") : NULL;
  if (!file) return 0;
  for (size_t i = 0; i < 16; i++) snprintf(wanted + 2 * i, 3, "%02x", addr->bytes[i]);
  while (fscanf(file, "%32s %*x %*x %*x %x %15s", hex, &flags, name) == 3)
    if (!strcmp(hex, wanted) && !strcmp(name, interface)) found = flags;
  fclose(file);
  return found;
}

/* Returns the entry of `list` to use, or NULL. See neap_real_interface() for the preferences. */
static const struct ifaddrs *best_match(
  const struct ifaddrs *list, const struct neap_port_spec *spec, const struct neap_addr *current)
{
  enum { IS_CHECKED = 1, IS_IPV4 = 2, IS_EXTERNAL = 4, IS_CURRENT = 8, IS_ROUTABLE = 16 };
  const struct ifaddrs *best = NULL;
  int min_score = current->size && !is_link_local(current) ? IS_ROUTABLE : 0;
  for (const struct ifaddrs *entry = list; entry; entry = entry->ifa_next) {
    if (!matches(entry, spec)) continue;
    struct neap_addr addr = neap_real_addr((const struct sockaddr_storage *)entry->ifa_addr);
    if (current->size && addr.size != current->size) continue;
    addr.port = current->port;
    int score = is_link_local(&addr) ? 0 : IS_ROUTABLE;
    if (neap_addr_equal(&addr, current)) score += IS_CURRENT;
    if ((entry->ifa_flags & (IFF_RUNNING | IFF_LOOPBACK)) == IFF_RUNNING) score += IS_EXTERNAL;
    if (addr.size == 4) score += IS_IPV4;
    if (!(address_flags(&addr, entry->ifa_name) & IFA_F_TENTATIVE)) score += IS_CHECKED;
    if (score < min_score) continue;
    best = entry;
    min_score = score + 1;
  }
  return best;
}

/* Reports that no interface is called `name`, and what to use instead. */
static int unknown_interface(const char *name, bool is_outage, struct neap_error *err)
{
  enum { MAX_LISTED = 8 };
  struct in6_addr ip;
  if (inet_pton(AF_INET, name, &ip) == 1 || inet_pton(AF_INET6, name, &ip) == 1)
    return neap_error(err, NEAP_SYSTEM,
      "interface %s: no such interface (to select one by IP address, set bind_addr)", name);
  struct if_nameindex *list = if_nameindex();
  /* Without a free file descriptor, the lookup of the name has failed for the same reason. */
  if (!list) return neap_real_error(err, errno, "cannot list network interfaces");
  char names[(MAX_LISTED + 1) * (IF_NAMESIZE + 2)] = "";
  struct neap_text text = neap_text_of(names, sizeof names);
  for (size_t i = 0; i <= MAX_LISTED && list[i].if_name; i++)
    neap_text_add(&text, "%s%s", i ? ", " : "", i < MAX_LISTED ? list[i].if_name : "...");
  if_freenameindex(list);
  /* During an outage the text must not vary, because each new one causes a warning. */
  if (is_outage) return neap_real_error(err, ENODEV, "interface %s", name);
  return neap_error(
    err, NEAP_SYSTEM, "interface %s: no such interface (available: %s)", name, names);
}

/* Checks the state of the address that has been selected, and sets is_tentative. */
static int check_address(
  struct interface *interface, const struct neap_addr *current, struct neap_error *err)
{
  char text[NEAP_ADDR_TEXT];
  unsigned flags = address_flags(&interface->addr, interface->name);
  neap_addr_text(&interface->addr, text);
  interface->is_tentative = (flags & (IFA_F_TENTATIVE | IFA_F_OPTIMISTIC)) == IFA_F_TENTATIVE;
  if (flags & IFA_F_DADFAILED)
    return neap_error(err, NEAP_SYSTEM, "bind %s: another host has this address", text);
  /* A move is announced only once, so it must wait. */
  if (interface->is_tentative && current->size && !neap_addr_same_host(current, &interface->addr))
    return neap_error(
      err, NEAP_SYSTEM, "interface %s: its new address is tentative", interface->name);
  return 0;
}

int neap_real_interface(const struct neap_port_spec *requested, const struct neap_addr *current,
  struct interface *interface, struct neap_error *err)
{
  struct neap_port_spec spec = *requested;
  struct ifaddrs *list;
  char text[NEAP_ADDR_TEXT], group[NEAP_ADDR_TEXT];
  if (spec.group.size && !is_wildcard(&spec.bind) && spec.bind.size != spec.group.size)
    return neap_error(err, NEAP_SYSTEM, "bind %s: not the same IP version as the group %s",
      neap_addr_text(&spec.bind, text), neap_addr_text(&spec.group, group));
  unsigned index = *spec.interface ? if_nametoindex(spec.interface) : 0;
  if (*spec.interface && !index) return unknown_interface(spec.interface, current->size, err);
  /* getifaddrs() knows labels, but not the alternative names of an interface. */
  if (index && !strchr(spec.interface, ':')) if_indextoname(index, spec.interface);
  if (spec.group.size && !*spec.interface && is_wildcard(&spec.bind) && bind_by_route(&spec, err))
    return NEAP_SYSTEM;
  if (getifaddrs(&list)) return neap_real_error(err, errno, "cannot list network interfaces");
  const struct ifaddrs *entry = best_match(list, &spec, current);
  bool found = entry, up = entry && entry->ifa_flags & IFF_UP;
  if (found) {
    snprintf(interface->name, sizeof interface->name, "%s", entry->ifa_name);
    interface->index = if_nametoindex(entry->ifa_name);
    interface->mtu = neap_real_mtu(entry->ifa_name);
    interface->is_loopback = entry->ifa_flags & IFF_LOOPBACK;
    interface->addr = neap_real_addr((const struct sockaddr_storage *)entry->ifa_addr);
    interface->addr.port = spec.bind.port;
    if (!is_wildcard(&spec.bind)) memcpy(interface->addr.bytes, spec.bind.bytes, spec.bind.size);
  }
  char owner[IF_NAMESIZE] = "";
  if (!found && !is_wildcard(&spec.bind)) {
    entry = best_match(list, &(struct neap_port_spec){.bind = spec.bind}, current);
    if (entry) snprintf(owner, sizeof owner, "%s", entry->ifa_name);
  }
  freeifaddrs(list);
  if (found && up) return check_address(interface, current, err);
  if (*owner)
    return neap_error(err, NEAP_SYSTEM, "bind %s: the address belongs to %s, not to interface %s",
      neap_addr_text(&spec.bind, text), owner, spec.interface);
  if (found) return neap_error(err, NEAP_SYSTEM, "interface %s: link is down", interface->name);
  if (!is_wildcard(&spec.bind))
    return neap_real_error(err, EADDRNOTAVAIL, "bind %s", neap_addr_text(&spec.bind, text));
  const char *reason = "no address of the requested IP version";
  if (spec.group.size) reason = "no address of the same IP version as the multicast group";
  if (current->size) reason = "its address was removed";
  return neap_error(
    err, NEAP_SYSTEM, "interface %s: %s", *spec.interface ? spec.interface : "(any)", reason);
}
