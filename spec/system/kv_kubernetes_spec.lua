-- Runs examples/services/kv as its Containerfile and kubernetes.yaml describe. This spec plays the
-- parts of the kubelet and of the cluster's DNS, and takes all values from those files.

local build = require "support.build"
local dkjson = require "dkjson"
local dnsmasq = require "support.dnsmasq"
local expect = require "support.expect"
local fs = require "neap.base.fs"
local netns = require "support.netns"
local sealing = require "support.sealing"

local has_lyaml, lyaml = pcall(require, "lyaml")
if not has_lyaml then return pending "needs the Lua module lyaml #slow" end

local PATIENCE = 60 -- Seconds to wait for a condition.

local objects = {} -- By kind and name.
local manifests = assert(fs.read_file "examples/services/kv/kubernetes.yaml")
for _, object in ipairs(lyaml.load(manifests, { all = true })) do
  objects[object.kind .. "/" .. object.metadata.name] = object.spec
end
local set = objects["StatefulSet/kv"]
local template, peers = set.template.spec, objects["Service/" .. set.serviceName]
local container = template.containers[1]
local image = assert(fs.read_file "examples/services/kv/Containerfile")

local function named(list, name)
  for _, item in ipairs(list) do
    if item.name == name then return item end
  end
  error("the manifest has no item " .. name)
end

local function environment(pod)
  local words = { image:match "\nENV ([^\n]*)" }
  if template.enableServiceLinks ~= false then
    table.insert(words, "KV_PORT=tcp://10.96.0.9:8080")
  end
  local fields = { ["metadata.name"] = pod.name, ["metadata.namespace"] = pod.namespace }
  for _, variable in ipairs(container.env) do
    table.insert(words,
      variable.name .. "=" .. (variable.value or fields[variable.valueFrom.fieldRef.fieldPath]))
  end
  return table.concat(words, " ")
end

describe("the key-value store in imitated pods #real #slow #serial", function()
  local prefix, net, pods, dns

  setup(function()
    prefix = build.temp_dir()
    local text, code = build.run(("chmod 755 %s && %s"):format(prefix,
      build.make("install PREFIX=" .. prefix)))
    assert(code == 0, text)
  end)
  teardown(function() build.run("rm -rf " .. prefix) end)

  local function await(condition, failure) return net:await(PATIENCE, condition, failure) end

  local function request(pod, port, path, options)
    local url = ("http://%s:%d%s"):format(pod.address, named(container.ports, port).containerPort,
      path)
    local body, status = net:run("node", ("curl -s -m %d -w '\\n%%{http_code}' %s %s || true")
      :format(PATIENCE, options or "", url)):match "^(.*)\n(%d+)$"
    return tonumber(status), body
  end

  local function await_probe(pod, probe)
    await(function() return request(pod, probe.httpGet.port, probe.httpGet.path) == 200 end,
      pod.name .. " does not pass " .. probe.httpGet.path)
  end

  -- Replaces the file of the Secret volume, which running pods see too.
  local function write_secret(...)
    net:run("node", ("cd %s/secret; install -m %o -g %d %s next; mv next group.key"):format(net.dir,
      named(template.volumes, "key").secret.defaultMode, template.securityContext.fsGroup,
      build.quote(net:run("node", "realpath " .. sealing.write(nil, ...)):match "[^\n]*")))
  end

  -- Lists pods under the headless service. None of them is ready yet when it needs the others.
  local function publish(listed)
    assert(peers.clusterIP == "None" and peers.publishNotReadyAddresses)
    assert.same(set.template.metadata.labels, peers.selector)
    local hosts = {}
    for _, pod in ipairs(listed) do
      local name = ("%s.%s.svc.cluster.local"):format(set.serviceName, pod.namespace)
      hosts[name] = hosts[name] or {}
      table.insert(hosts[name], pod.address)
    end
    if dns then dns:kill() end
    dns = dnsmasq.start(net, "node", { hosts = hosts, port = 53 })
  end

  local function in_container(pod, command)
    local user = template.securityContext
    return ("setpriv --reuid %d --regid %d --groups %d --no-new-privs --pdeathsig KILL "
      .. "env -C / -i PATH=/usr/bin LD_PRELOAD=%s ASAN_OPTIONS=detect_leaks=0 %s %s")
      :format(user.runAsUser, user.runAsGroup, user.fsGroup, os.getenv "LD_PRELOAD" or "",
        environment(pod), (command:gsub("/usr/local", prefix)))
  end

  local function start(pod)
    local path = ("%s/%s"):format(net.dir, pod.host)
    assert(fs.write_file(path .. ".conf", ("nameserver %s\nsearch %s.svc.cluster.local "
      .. "svc.cluster.local cluster.local\noptions ndots:5\n")
      :format(net:address "node", pod.namespace)))
    assert(fs.write_file(path .. ".sh", table.concat({
      "export ASAN_OPTIONS=detect_leaks=0", -- These commands leak.
      ("ip addr flush dev eth0; ip addr add %s/24 dev eth0"):format(pod.address),
      ("chmod 644 %s.conf; mount --bind %s.conf /etc/resolv.conf"):format(path, path),
      ("mount --bind -o ro %s/secret %s"):format(net.dir,
        named(container.volumeMounts, "key").mountPath),
      "mount -t tmpfs none " .. named(container.volumeMounts, "run").mountPath,
      ("install -d -m 2770 -g %d %s.data; mount --bind %s.data %s"):format(
        template.securityContext.fsGroup, path, path,
        named(container.volumeMounts, set.volumeClaimTemplates[1].metadata.name).mountPath),
      "mount -o remount,bind,ro /",
      "exec " .. in_container(pod, table.concat(dkjson.decode(image:match "\nCMD ([^\n]*)"), " ")),
    }, "\n")))
    pod.process = net:spawn(pod.host, ("unshare -m sh -e %s.sh"):format(path))
  end

  local function stop(pod)
    pod.process:terminate()
    await(function() return not pod.process:is_running() end, pod.name .. " did not exit")
    assert.equal(0, pod.process:exit_status(), pod.process:output())
  end

  local function await_group()
    for _, pod in ipairs(pods) do await_probe(pod, container.readinessProbe) end
  end

  it("keeps its contents through a key rotation and a restart, apart from others", function()
    local reason = netns.unavailable() or dnsmasq.unavailable()
    if reason then pending(reason) return end
    local hosts, old, new = { "node", "other" }, sealing.new_key(), sealing.new_key()
    for index = 1, set.replicas do table.insert(hosts, "pod" .. index) end
    netns.with(hosts, function(created)
      net, pods, dns = created, {}, nil
      net:run("node", ("chmod 755 %s; install -d %s/secret"):format(net.dir, net.dir))
      write_secret(old)
      local last_address = 100
      local function new_address()
        last_address = last_address + 1
        return "10.77.0." .. last_address
      end
      for index = 1, set.replicas do
        pods[index] = { name = "kv-" .. index - 1, namespace = "prod", host = "pod" .. index,
          address = new_address() }
      end
      publish(pods)
      assert.equal("Parallel", set.podManagementPolicy)
      for _, pod in ipairs(pods) do start(pod) end
      await_group()
      await_probe(pods[1], container.livenessProbe)
      assert.equal(204, (request(pods[1], "http", "/keys/tea", "-X PUT -d 3")))

      for _, keys in ipairs { { old, new }, { new } } do
        write_secret(unpack(keys))
        for index = #pods, 1, -1 do
          stop(pods[index])
          pods[index].address = new_address()
          publish(pods)
          start(pods[index])
          await_probe(pods[index], container.readinessProbe)
          assert.same({ 200, "3" }, { request(pods[index], "http", "/keys/tea") })
        end
      end
      for _, pod in ipairs(pods) do pod.process:kill() end
      for _, pod in ipairs(pods) do start(pod) end
      await_group()
      assert.same({ 200, "3" }, { request(pods[2], "http", "/keys/tea") })
      expect.has(net:run("node", ("echo \"all 'encrypt.key_in_use'\" | nsenter -m -t %d %s")
        :format(pods[1].process.pid, in_container(pods[1], "/usr/local/bin/neap repl --attach"))),
        new.id)

      -- A pod with a new volume finds the others although it is not ready, and is replaced.
      stop(pods[3])
      net:run("node", ("rm -r %s/%s.data"):format(net.dir, pods[3].host))
      start(pods[3])
      await(function() return request(pods[3], "http", "/keys/tea") == 200 end, "kv-2 has no keys")
      for _, operation in ipairs { "remove_voter", "add_voter" } do
        assert.equal(503, (request(pods[3], "http", "/ready")))
        await(function()
          local metrics = select(2, request(pods[1], "http", "/metrics"))
          local leader = pods[metrics:find "\nkv_leader 1" and 1 or 2]
          return net:run("node", ([[echo '_G[%q].raft:%s "kv-2"' | nsenter -m -t %d %s || true]])
            :format(leader.name, operation, leader.process.pid,
              in_container(leader, "/usr/local/bin/neap repl --attach --write"))):find "true"
        end, operation .. " was not accepted")
      end
      await_group()

      -- A pod of another namespace has the same key, and a stale record leads it here.
      local other = { name = "kv-0", namespace = "staging", host = "other",
        address = new_address() }
      publish { other, { namespace = "staging", address = pods[1].address }, unpack(pods) }
      start(other)
      await(function() return pods[1].process:output():find "NEAP_CLUSTER_LABEL" end,
        "the other installation was not reported")
      await(function() return other.process:output():find "serving" end, "staging did not start")
      assert.equal(503, (request(other, "http", "/ready")))
      await_group()
    end)
  end)
end)
