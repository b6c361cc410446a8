/* The host's network interfaces, for find_address and `neap doctor`. */

#include "bind/bind.h"
#include "real/real.h"

#include <arpa/inet.h>
#include <errno.h>
#include <ifaddrs.h>
#include <net/if.h>
#include <regex.h>
#include <string.h>

/* Formats the IP address of `entry`. Returns false if it has none. */
static bool address_text(const struct ifaddrs *entry, char text[INET6_ADDRSTRLEN])
{
  const void *name = entry->ifa_addr;
  int family = name ? entry->ifa_addr->sa_family : AF_UNSPEC;
  if (family == AF_INET)
    return inet_ntop(family, &((const struct sockaddr_in *)name)->sin_addr, text, INET6_ADDRSTRLEN);
  return family == AF_INET6 &&
         inet_ntop(family, &((const struct sockaddr_in6 *)name)->sin6_addr, text, INET6_ADDRSTRLEN);
}

/* core.interface_addresses() -> list | nil, error
 * Returns { interface, ip, mtu, has_carrier, has_multicast } for each IP address of the interfaces
 * that are up, in the kernel's order. */
static int interface_addresses(lua_State *L)
{
  struct ifaddrs *list;
  char text[INET6_ADDRSTRLEN];
  int count = 0;
  if (getifaddrs(&list)) return neap_bind_fail(L, strerror(errno));
  lua_newtable(L);
  for (const struct ifaddrs *entry = list; entry; entry = entry->ifa_next) {
    if (!(entry->ifa_flags & IFF_UP) || !address_text(entry, text)) continue;
    lua_newtable(L);
    neap_bind_set_string(L, "interface", entry->ifa_name);
    neap_bind_set_string(L, "ip", text);
    neap_bind_set_number(L, "mtu", neap_real_mtu(entry->ifa_name));
    neap_bind_set_boolean(L, "has_carrier", entry->ifa_flags & IFF_RUNNING);
    neap_bind_set_boolean(L, "has_multicast", entry->ifa_flags & (IFF_MULTICAST | IFF_LOOPBACK));
    lua_rawseti(L, -2, ++count);
  }
  freeifaddrs(list);
  return 1;
}

/* core.regex_matches(pattern, text) -> boolean | nil, error
 * Tests whether a POSIX extended regular expression matches all of `text`. */
static int regex_matches(lua_State *L)
{
  const char *pattern = luaL_checkstring(L, 1), *text = luaL_checkstring(L, 2);
  char problem[128];
  regex_t regex;
  regmatch_t match;
  int code = regcomp(&regex, pattern, REG_EXTENDED);
  if (code) {
    regerror(code, &regex, problem, sizeof problem);
    return neap_bind_fail(L, problem);
  }
  bool matches = !regexec(&regex, text, 1, &match, 0) && !match.rm_so && !text[match.rm_eo];
  regfree(&regex);
  lua_pushboolean(L, matches);
  return 1;
}

const luaL_Reg neap_bind_netif_functions[] = {
  {"interface_addresses", interface_addresses},
  {"regex_matches", regex_matches},
  {NULL, NULL},
};
