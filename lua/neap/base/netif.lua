-- The IP addresses of this host, and their selection by the rules of bind_addr in JGroups.

local core = require "neap.core"
local escape = require "neap.base.escape"
local input = require "neap.base.input"

local netif = {}

--- Lists the addresses of the interfaces that are up.
---@return table[] addresses each has `interface`, `ip`, `mtu`, `has_carrier` and `has_multicast`
function netif.addresses() return (assert(core.interface_addresses())) end

--- Tests whether `text` looks like an IPv4 or IPv6 address without a port.
---@param text string
---@return boolean
function netif.is_ip(text)
  return text:find "^%d+%.%d+%.%d+%.%d+$" ~= nil or text:find "^%x*:%x*:[%x:.]*%%?%w*$" ~= nil
end

--- Returns the IP address in a physical address such as "10.0.0.1:7800" or "[fe80::1%2]:7800".
---@param physical_addr string
---@return string ip
function netif.ip_of(physical_addr)
  return physical_addr:match "^%[([^%%%]]*)" or physical_addr:match "^[^:]*"
end

--- Classifies an IP address. "site_local" covers the private ranges of RFC 1918 and RFC 4193.
---@param ip string
---@return "loopback"|"link_local"|"site_local"|"global" scope
function netif.scope(ip)
  if ip == "::1" or ip:find "^127%." then return "loopback" end
  if ip:find "^169%.254%." or ip:find "^fe[89ab]%x:" then return "link_local" end
  local second = tonumber(ip:match "^172%.(%d+)") or 0
  local is_private = ip:find "^10%." or ip:find "^192%.168%." or second >= 16 and second < 32
    or ip:find "^f[cd]%x%x:" or ip:find "^fe[c-f]%x:"
  return is_private and "site_local" or "global"
end

local SCOPES = { loopback = true, link_local = true, site_local = true, global = true,
  non_loopback = true }
local PATTERN_FIELDS = { ["match-interface"] = "interface", ["match-address"] = "ip" }

--- Tests whether a rule names a scope, such as "site_local".
---@param rule string in lower case
---@return boolean
function netif.is_scope(rule) return SCOPES[rule] == true end

-- Returns a function that tests an element of netif.addresses(), or nil and an error.
local function parse_rule(rule)
  local keyword = rule:lower()
  if keyword == "non_loopback" then
    return function(entry) return netif.scope(entry.ip) ~= "loopback" end
  end
  if SCOPES[keyword] then return function(entry) return netif.scope(entry.ip) == keyword end end
  if netif.is_ip(rule) then return function(entry) return entry.ip == keyword end end
  if rule:find "^[%w_.-]+$" then return function(entry) return entry.interface == rule end end
  local kind, pattern = rule:match "^([%w-]+):(.+)$"
  local field = PATTERN_FIELDS[kind]
  if not field then
    return nil, ("'%s' is not an interface name, an IP address, a scope such as site_local, "
      .. "match-interface:REGEX or match-address:REGEX"):format(rule)
  end
  pattern = pattern:gsub("\\d", "[0-9]")
  local _, problem = core.regex_matches(pattern, "")
  if problem then return nil, escape.format("'%s': %s", rule, problem) end
  return function(entry) return core.regex_matches(pattern, entry[field]) end
end

--- Parses the argument of find_address in a stack file.
---@param rules string separated by commas
---@return function[]? tests
---@return string? error
function netif.parse_rules(rules)
  local tests = {}
  for _, rule in ipairs(input.list(rules)) do
    local test, problem = parse_rule(rule)
    if not test then return nil, problem end
    tests[#tests + 1] = test
  end
  return tests
end

--- Returns the address that the first applicable rule selects. Among several addresses, it avoids
--- interfaces without a carrier, such as an unused bridge, and link-local addresses.
---@param rules string as for netif.parse_rules
---@param ip_version 4|6
---@return string? ip
---@return string? error
function netif.find(rules, ip_version)
  local tests, problem = netif.parse_rules(rules)
  if not tests then return nil, problem end
  local candidates, names = {}, {}
  for _, entry in ipairs(netif.addresses()) do
    if (entry.ip:find ":" and 6 or 4) == ip_version then
      table.insert(candidates, entry)
      table.insert(names, entry.interface .. " " .. entry.ip)
    end
  end
  for _, test in ipairs(tests) do
    local fallback
    for _, entry in ipairs(candidates) do
      if test(entry) then
        if entry.has_carrier and netif.scope(entry.ip) ~= "link_local" then return entry.ip end
        fallback = fallback or entry.ip
      end
    end
    if fallback then return fallback end
  end
  return nil, ("no IPv%d address of this host matches '%s' (available: %s)")
    :format(ip_version, rules, names[1] and table.concat(names, ", ") or "none")
end

return netif
