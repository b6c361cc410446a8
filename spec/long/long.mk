# The long tests, included by the Makefile. `make long WHAT=NAME` runs the target long-NAME.

LONG_TESTS := $(shell sed -n 's/^long-\([a-z-]*\):.*/\1/p' spec/long/long.mk)
UNKNOWN_TESTS = $(filter-out $(LONG_TESTS),$(WHAT))

ifeq ($(if $(WHAT),$(UNKNOWN_TESTS),missing),)
long: $(WHAT:%=long-%)
else
long:
	@echo "make long: $(if $(WHAT),unknown test '$(UNKNOWN_TESTS)'; )set WHAT to one of:" >&2
	@$(call print_help,  %-12s,spec/long/long.mk) >&2
	@exit 2
endif

## swarm: run random simulations (SEEDS=1..1000, STACKS=lan, flush, tcp, secure, joins, edges, raft)
long-swarm: built-for-tests
	@$(BUILD)/neap run spec/long/swarm/main.lua $(or $(SEEDS),$(SEED),1..1000) --jobs=$(JOBS) \
	  --stacks="$(or $(STACKS),$(STACK),lan)"

## conformance: run the conformance matrix (SEED=1; STACKS="lan total" and CHANGES select rows)
long-conformance: built-for-tests
	@$(call reject,STACK SEEDS ONLY,STACKS and SEED)
	@NEAP_LOG=error,off $(BUILD)/neap run spec/long/conformance/main.lua $(JOBS) $(or $(SEED),1) \
	  "$(STACKS)" "$(CHANGES)"

## sweep: measure goodput and repair on common networks (RANDOM=60 SEED=1, ONLY, POINT, REAL=1)
long-sweep: built-for-tests
	@$(if $(REAL),$(DEPS) network wirefilter)
	@NEAP_LOG=error,off $(BUILD)/neap run spec/long/sweep/main.lua --jobs=$(JOBS) --random=$(RANDOM) \
	  --seed=$(SEED) --only="$(ONLY)" --point="$(POINT)" --with="$(WITH)" $(if $(REAL),--real)

## search: time the fault search (ONLY=raft TRIALS=10 RUNS=2000) or run it (STACKS=all SEEDS=1..200)
long-search: built
ifeq ($(STACKS)$(STACK)$(SEEDS)$(SEED),)
	@NEAP_LOG=error,off $(BUILD)/neap run spec/long/search/main.lua "$(ONLY)" "$(TRIALS)" "$(RUNS)"
else
	@$(call reject,ONLY TRIALS RUNS,STACKS and SEEDS)
	@NEAP_LOG=error,off $(BUILD)/neap run spec/long/search/stacks_main.lua \
	  "$(or $(STACKS),$(STACK),all)" "$(or $(SEEDS),$(SEED),1..200)" $(JOBS)
endif

## exhaustive: test the exhaustive check on generated mutants (SEEDS=1..4, SHARE, ONLY)
long-exhaustive: built
	@NEAP_LOG=error,off $(BUILD)/neap run spec/long/exhaustive/main.lua \
	  "$(or $(SEEDS),$(SEED),1..4)" "$(or $(SHARE),1/1)" "$(ONLY)"

## tune: check verdicts and safety of trials (SEED=1; ONLY=a check of spec/README.md)
long-tune: built
	@NEAP_LOG=error,off $(BUILD)/neap run spec/long/tune/main.lua $(or $(SEED),1) "$(ONLY)"

## equivalence: compare packets and deliveries with those of commit BASE (default HEAD; SEEDS=3)
long-equivalence: built
	+@luajit spec/long/equivalence/main.lua $(BUILD) "$(or $(BASE),HEAD)" $(or $(SEEDS),3)

RELEASE_DIR = $(BUILD)/release/$(LAST_RELEASE)
HAS_RELEASE = $(shell git cat-file -e '$(LAST_RELEASE)^{commit}' 2>/dev/null && echo yes)

# The variables of this make, such as BUILD and SAN, must not reach the release's.
$(RELEASE_DIR)/built:
	@rm -rf $(@D) && mkdir -p $(@D) && git archive $(LAST_RELEASE) | tar -x -C $(@D)
	@echo "neap: building the last release" >&2
	@env -u MAKEFLAGS -u MAKELEVEL make -s -j$(JOBS) -C $(@D) CC='$(CC)' BUILD=build SAN= WERROR= \
	  OPT=-Og all
	@touch $@

built-release: deps
	+@$(if $(HAS_RELEASE),$(SUBMAKE) $(RELEASE_DIR)/built)

## release: test against the last release (ONLY=stores, rolling, programs or codec; STACKS, SHARE)
long-release: built-for-tests built-release
	@$(DEPS) test-full
	@$(if $(HAS_RELEASE),$(WITH_BUILD) luajit spec/long/release/main.lua $(RELEASE_DIR) \
	  --jobs=$(JOBS) --only="$(ONLY)" --stacks="$(or $(STACKS),$(STACK))" \
	  $(if $(SHARE),--share=$(SHARE)), \
	  echo "release: skipped, because there is no git history with commit $(LAST_RELEASE)")

## variants: run the specs of seven layers against copies from `neap new layer --from`
long-variants: built-for-tests
	+@sh spec/long/variants/main.sh $(BUILD) $(JOBS)

long-soak: export NEAP_LOG ?= warning,off

## soak: run real processes under load and network faults (SECONDS=600, SEED, STACK=lan)
long-soak: built-for-tests
	@$(call reject,STACKS SEEDS,STACK and SEED)
	@$(DEPS) network
ifeq ($(STACK),raft)
	@$(BUILD)/neap run spec/long/soak/kv.lua 3 $(or $(SECONDS),600) $(SEED)
	@$(BUILD)/neap run spec/long/soak/kv.lua 5 $(or $(SECONDS),600) $(SEED)
else
	@$(BUILD)/neap run spec/long/soak/network.lua $(or $(STACK),lan) $(or $(SECONDS),600) $(SEED)
endif
ifeq ($(or $(STACK),lan),lan)
	@$(BUILD)/neap run spec/long/soak/loopback.lua
	@$(WITH_BUILD) NEAP_OUTAGE=30 luajit $$(command -v busted) --ignore-lua \
	  --filter "interface outage" spec/system/multiprocess_spec.lua
endif

## mutants: check that the specs detect deliberate bugs (ONLY="raft-votes-twice gms", SHARE=3/10)
long-mutants: built-for-tests
	@$(WITH_BUILD) luajit spec/long/mutation/main.lua --jobs=$(JOBS) \
	  $(if $(value ONLY),--only=$(call quote,$(value ONLY))) $(if $(SHARE),--share=$(SHARE))

## shrink: check that the failures caused by three mutants shrink to a few steps
long-shrink: built-for-tests
	@$(WITH_BUILD) luajit spec/long/mutation/shrink.lua

# For mutator.lua. Fills BUILD with a copy of the build ORIGINAL. If MUTATED is a C file, then
# BUILD/mutant.c replaces it.
MUTATED_OBJ = $(MUTATED:csrc/%.c=$(BUILD)/obj/%.o)
mutant: $(BUILD)/neap $(SYMBOL_MAP)
	@cp -a $(or $(ORIGINAL),$(error ORIGINAL is not set))/obj $(ORIGINAL)/lib $(BUILD)/
ifneq ($(filter %.c,$(MUTATED)),)
	@rm $(MUTATED_OBJ) $(BUILD)/lib/neap/core.so $(BUILD)/lib/libneap.*
	@$(COMPILE) -w -c -o $(MUTATED_OBJ) $(BUILD)/mutant.c
	@$(LINK) $(SHARED) -o $(BUILD)/lib/neap/core.so $(OBJ) $(LIBS)
	@$(call build_libneap,$(BUILD)/lib,$(CURDIR)/lua)
endif

# ---- Fuzzing ----

$(BUILD)/fuzz/packet: spec/long/fuzz/packet.c \
  $(wildcard $(patsubst %,csrc/%/*.[ch],base schema core config reliable wire channel debug))
	@mkdir -p $(@D)/seeds $(@D)/found
	$(call brief,CC $<)$(CLANG) $(LANGUAGE) -g -O1 -fsanitize=fuzzer,address,undefined \
	  -fno-sanitize-recover=undefined -o $@ $(filter %.c,$^) $(call pkg,--libs libsodium)

## fuzz-packet: fuzz the packet decoder with libFuzzer (SECONDS=120); results are in build/fuzz
long-fuzz-packet: built-for-tests
	@$(DEPS) libfuzzer
	+@$(SUBMAKE) $(BUILD)/fuzz/packet
	@$(WITH_BUILD) luajit spec/long/fuzz/corpus.lua $(BUILD)/fuzz/seeds
	@$(BUILD)/fuzz/packet -max_total_time=$(or $(SECONDS),120) -max_len=4096 -timeout=5 \
	  -rss_limit_mb=1024 -artifact_prefix=$(BUILD)/fuzz/ $(BUILD)/fuzz/found $(BUILD)/fuzz/seeds

$(BUILD)/fuzz/sealed: spec/long/fuzz/sealed.c \
  $(wildcard $(patsubst %,csrc/%/*.[ch],base schema core layers/encrypt) csrc/wire/sealed.[ch])
	@mkdir -p $(@D)/found-sealed
	$(call brief,CC $<)$(CLANG) $(LANGUAGE) -g -O1 -fsanitize=fuzzer,address,undefined \
	  -fno-sanitize-recover=undefined -o $@ $(filter %.c,$^) $(call pkg,--libs libsodium)

## fuzz-sealed: fuzz the decryption path with libFuzzer (SECONDS=120)
long-fuzz-sealed:
	@$(DEPS) build libfuzzer
	+@$(SUBMAKE) $(BUILD)/fuzz/sealed
	@$(BUILD)/fuzz/sealed -max_total_time=$(or $(SECONDS),120) -max_len=4096 -timeout=5 \
	  -artifact_prefix=$(BUILD)/fuzz/ $(BUILD)/fuzz/found-sealed

$(BUILD)/fuzz/value: spec/long/fuzz/value.c csrc/neap.h csrc/api/builder.c csrc/api/value.c \
  csrc/api/error.c $(wildcard csrc/base/*.[ch] csrc/schema/*.[ch])
	@mkdir -p $(@D)/found-value
	$(call brief,CC $<)$(CLANG) $(LANGUAGE) -g -O1 -fsanitize=fuzzer,address,undefined \
	  -fno-sanitize-recover=undefined -o $@ $(filter %.c,$^) $(call pkg,--libs libsodium)

## fuzz-value: fuzz the C API's reader and builder of values with libFuzzer (SECONDS=120)
long-fuzz-value:
	@$(DEPS) build libfuzzer
	+@$(SUBMAKE) $(BUILD)/fuzz/value
	@printf 'T4:tfd1;T2:d1;i-7;d2;u7;d2.5e+20;m5;s1:aT1:s0:z6;' >$(BUILD)/fuzz/found-value/table
	@$(BUILD)/fuzz/value -max_total_time=$(or $(SECONDS),120) -max_len=512 -timeout=10 \
	  -artifact_prefix=$(BUILD)/fuzz/ $(BUILD)/fuzz/found-value

## fuzz-live: inject mutated packets into a simulated group (SECONDS=300, or one SEED)
long-fuzz-live: built-with-sanitizers
	@$(WITH_SANITIZERS) luajit spec/long/fuzz/live_main.lua $(or $(SECONDS),300) "$(SEED)" \
	  $(BUILD)/fuzz-live

## fuzz-tcp: write mutated greetings and frames to a simulated tcp group (SEEDS=1..200)
long-fuzz-tcp: built-with-sanitizers
	@$(WITH_SANITIZERS) luajit spec/long/fuzz/tcp_main.lua $(subst .., ,$(or $(SEEDS),1..200))

## fuzz-api: call the Lua API with hostile arguments and handles (SEEDS=1..1000, or one SEED)
long-fuzz-api: built-with-sanitizers
	@$(WITH_SANITIZERS) \
	  luajit spec/long/fuzz/api/main.lua $(or $(SEED),$(subst .., ,$(or $(SEEDS),1..1000)))

## fuzz-repl: feed 200 random lines per seed to the REPL (SEEDS=1..50)
long-fuzz-repl: built-with-sanitizers
	@$(WITH_SANITIZERS) ASAN_OPTIONS=detect_leaks=0:allocator_may_return_null=1 \
	  luajit spec/long/fuzz/repl.lua $(subst .., ,$(or $(SEEDS),1..50)) 200

.PHONY: built-release long mutant $(LONG_TESTS:%=long-%)
