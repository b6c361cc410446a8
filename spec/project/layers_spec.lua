-- Checks that every shipped layer is registered, documented, checked and tested.

local reference = require "neap.stack.reference"
local source = require "project.source"

-- Guarantees that have no check_* layer, and what verifies them instead.
local CHECKED_ELSEWHERE = {
  idle_stable = "spec/layers/stacks/limits_spec.lua",
  unicast = "the transport specs",
  multicast = "the transport specs",
  open_multicast = "the transport specs",
  barrier = "the invariants and specs of barrier",
  jgroups5 = "stack validation",
  members = "check_view, or the validation of the parameter `members`",
  discovery = "the swarm: all members end up in one view",
  suspicion = "the swarm: crashed members end up in no view",
  -- No layer can tell whether a suspect was able to respond; only the source of the faults can.
  verification = "the swarm: no member is excluded that was always reachable",
  merge = "the swarm and partial_links_spec: no two final views could be combined",
  total = "check_total, which does not require it, so that a sequencer can be removed below it",
  state = "check_state, which does not require it, for the same reason",
  flow = "the invariants and specs of mfc and ufc",
}

-- A sentence starts with a capital, a digit, or the enum value that it explains.
local function is_sentence(text)
  return text:find "[.?]$" and (text:find "^[%u%d]" or text:find "^%l+:")
end

describe("every layer #once", function()
  local layers, c_names = {}, {}

  setup(function()
    for _, path in ipairs(source.files("csrc/layers", "%.c$")) do
      for name in source.read(path):gmatch "\nconst struct neap_class neap_([%w_]+) = {" do
        c_names[#c_names + 1] = name
        layers[#layers + 1] = assert(reference.layer(name), name .. " is not in builtin.def")
      end
    end
    assert(#layers > 0, "no layer class found in csrc/layers")
    for _, path in ipairs(source.files("lua/neap/layer/builtin", "%.lua$")) do
      layers[#layers + 1] = assert(reference.layer(path:match "([%w_]+)%.lua$"))
    end
  end)

  it("has a section in the layer reference", source.rule(function(report)
    local page = source.read "examples/reference/layers.md"
    for _, name in ipairs(c_names) do
      if not page:find("\n## " .. name .. "\n", 1, true) then report("%s", name) end
    end
  end))

  it("describes itself, its attributes and its operations", source.rule(function(report)
    for _, layer in ipairs(layers) do
      for _, items in ipairs { { layer }, layer.attrs, layer.ops } do
        for _, item in ipairs(items) do
          if not is_sentence(item.doc) then
            report("%s: the description of %s is not a sentence", layer.name, item.name)
          end
          if item.type == "number" and item.unit == "" then
            report("%s: %s has no unit", layer.name, item.name)
          end
        end
      end
    end
  end))

  it("provides only guarantees that have a checker", source.rule(function(report)
    local checked = {}
    for _, layer in ipairs(layers) do
      if layer.name:find "^check_" then
        for guarantee in (layer.requires .. " " .. layer.requires_above):gmatch "[%w_]+" do
          checked[guarantee] = true
        end
      end
    end
    for _, layer in ipairs(layers) do
      for guarantee in layer.provides:gmatch "([%w_]+)%S*" do
        if not checked[guarantee] and not CHECKED_ELSEWHERE[guarantee] then
          report("%s provides %s, which has no checker", layer.name, guarantee)
        end
      end
    end
  end))

  it("is used by a spec #slow", source.rule(function(report)
    local words = {}
    for _, path in ipairs(source.files("spec", "_spec%.lua$")) do
      for word in source.read(path):gmatch "[%w_]+" do words[word] = true end
    end
    for _, layer in ipairs(layers) do
      if not words[layer.name] then report("%s", layer.name) end
    end
  end))
end)
