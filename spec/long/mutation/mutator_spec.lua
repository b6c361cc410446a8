-- Tests the text matching used for mutation testing, and that every mutant still applies.

local mutator = require "long.mutation.mutator"

describe("mutator.substitute #once", function()
  local substitute = mutator.substitute

  it("ignores whitespace and comments", function()
    assert.equal("x; g(); y;", substitute("x; f(a, /* it's b */ b); y;", "f( a,b );", "g();"))
    assert.equal("/* a++; */ ", substitute("/* a++; */ a++;", "a++;", ""))
  end)

  it("does not start a comment inside a literal", function()
    assert.equal([[f('"', "\"/*"); b;]], substitute([[f('"', "\"/*"); a;]], "a;", "b;"))
  end)

  it("preserves line numbers", function()
    assert.equal("c;\n\nz;", substitute("a;\nb;\nz;", "a; b;", "c;"))
    assert.equal("b; c;\nz;", substitute("a;\nz;", "a;", "b;\nc;"))
  end)

  it("rejects text that is missing or ambiguous", function()
    assert.same({ nil, "no match for: b;" }, { substitute("a;", "b;", "") })
    assert.same({ nil, "several matches for: a;" }, { substitute("a; a ;", "a;", "") })
  end)
end)

describe("mutator.load #once", function()
  it("rejects a name that is malformed or used twice", function()
    for _, name in ipairs { 301, "fifo", "fifo_stalls", "fifo-Stalls", "fifo--stalls", "fifo-" } do
      assert.error_matches(function() mutator.load { a = { { name = name } } } end, "expected a")
    end
    local twice = { a = { { name = "fifo-stalls" } }, b = { { name = "fifo-stalls" } } }
    assert.error_matches(function() mutator.load(twice) end, "duplicate mutant name")
  end)
end)

describe("mutator.select #once", function()
  local mutants = { { name = "fifo-stalls", file = "a.c" }, { name = "gms-stalls", file = "b.c" } }

  it("selects each mutant once, by a part of its name or path", function()
    assert.same({ mutants[1] }, mutator.select(mutants, "fifo-st"))
    assert.same({ mutants[2] }, mutator.select(mutants, "b.c gms"))
    assert.same(mutants, mutator.select(mutants, ""))
  end)

  it("rejects a word that matches nothing", function()
    assert.error_matches(function() mutator.select(mutants, "gms raft") end, "no mutant has 'raft'")
  end)
end)

describe("each mutant #once #slow", function()
  it("matches its source file exactly once and names existing specs", function()
    local problems = {}
    for _, mutant in ipairs((mutator.load())) do
      local source, err = mutator.apply(mutant)
      if not source then problems[#problems + 1] = ("%s: %s"):format(mutant.name, err) end
    end
    assert.equal("", table.concat(problems, "\n"))
  end)
end)
