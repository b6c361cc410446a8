# make            builds everything into build/ and installs nothing
# make run        installs what is missing, builds, shows the main job
# make repl       three simulated members and a prompt; time stands still until told to run
# make test       installs, builds, lints, runs every spec with its variants
# make sim SEEDS=1..1000    the swarm         make soak    real sockets under load
# make fuzz SECONDS=120     any bytes through the decoder      make mutants   every known fault
# make fuzz-live SECONDS=300   a living group among packets of its own, changed, under sanitizers
# make fuzz-prompt SEEDS=1..50  random and hostile lines into a prompt, 200 each, under sanitizers
# make bench, make install PREFIX= DESTDIR=, make clean
#
# BUILD=folder builds elsewhere; SAN=1 with sanitizers;
# V=1 prints the commands as they are.

BUILD ?= build
PREFIX ?= /usr/local
CC = gcc
OPT ?= -O2 -g
SEEDS ?= 1..1000
SECONDS ?= 120
CFLAGS = -std=c11 -D_GNU_SOURCE $(OPT) -fPIC -fvisibility=hidden -pthread -Wall -Wextra -Wshadow \
  -Wconversion -Werror -Icsrc $(shell pkg-config --cflags luajit libuv 2>/dev/null)
ifdef SAN
CFLAGS += -fsanitize=address,undefined -fno-omit-frame-pointer
LDSAN = -fsanitize=address,undefined
endif

# "CC csrc/core/msg.c" instead of a command of many lines; nothing with make -s.
ifneq ($(V),1)
SILENT = $(findstring s,$(filter-out --%,$(firstword -$(MAKEFLAGS))))
SAY = @$(if $(SILENT),,echo "$(1)";)
endif

SRC = $(wildcard csrc/base/*.c csrc/schema/*.c csrc/core/*.c csrc/wire/*.c csrc/channel/*.c \
  csrc/debug/*.c csrc/layers/*.c csrc/layers/*/*.c csrc/sim/*.c \
  csrc/real/*.c csrc/bind/*.c)
OBJ = $(SRC:csrc/%.c=$(BUILD)/obj/%.o)

all: $(BUILD)/lib/neap/core.so $(BUILD)/neap $(BUILD)/lib/libneap.so

# No Lua library: whoever loads the module brings its own machine.
$(BUILD)/lib/neap/core.so: $(OBJ)
	@mkdir -p $(@D)
	$(call SAY,LD $@)$(CC) -shared $(LDSAN) -o $@.new $^ -luv -ledit -ldl -lm && mv $@.new $@

$(BUILD)/obj/%.o: csrc/%.c
	@mkdir -p $(@D)
	$(call SAY,CC $<)$(CC) $(CFLAGS) -MMD -MP -c -o $@ $<

# For C programs: a shell around a Lua state, core.so and the Lua files, found where they are now.
ROOT_NOW ?= $(CURDIR)
LIB_NOW ?= $(abspath $(BUILD))/lib
$(BUILD)/lib/libneap.so: csrc/api/neap.c csrc/neap.h
	@mkdir -p $(@D)
	$(call SAY,CC $<)$(CC) $(CFLAGS) -Icsrc -DNEAP_DEFAULT_ROOT='"$(ROOT_NOW)"' \
	  -DNEAP_DEFAULT_LIB='"$(LIB_NOW)"' -shared $(LDSAN) -o $@ $< $(shell pkg-config --libs luajit) -ldl

# The command, which finds its parts from where it stands.
$(BUILD)/neap: Makefile
	@mkdir -p $(@D); if [ -d $@ ]; then rm -rf $@; fi
	@{ echo '#!/bin/sh'; \
	  echo '# neap: the command.  See neap help.'; \
	  echo 'build=$$(dirname "$$(readlink -f "$$0")")'; \
	  echo 'export NEAP_LIB="$${NEAP_LIB:-$$build/lib}" NEAP_ROOT="$${NEAP_ROOT:-$(CURDIR)}"'; \
	  echo 'export NEAP_COMMAND="$$(readlink -f "$$0")"'; \
	  echo 'exec luajit $$NEAP_LUAJIT "$$NEAP_ROOT/lua/neap/cli/main.lua" "$$@"'; } > $@
	@chmod +x $@

deps:
	@sh spec/support/deps.sh
	@[ -e $(BUILD)/lib/neap/core.so ] || echo "neap: building, for a minute or so" >&2

run: deps
	@$(MAKE) --no-print-directory -s all
	@$(BUILD)/neap run examples/demo.lua

repl: deps
	@$(MAKE) --no-print-directory -s all
	@$(BUILD)/neap repl

test: deps
	@$(MAKE) --no-print-directory -s -j2 all
	@$(MAKE) --no-print-directory -s -j2 BUILD=build/san SAN=1 OPT="-O1 -g" all
	@luajit spec/support/test.lua

sim: deps
	@$(MAKE) --no-print-directory -s all
	@$(BUILD)/neap run spec/swarm/main.lua $(SEEDS)

# The programs that measure: the same objects in a program of their own, without Lua.
BENCH_OBJ = $(filter-out $(BUILD)/obj/bind/%,$(OBJ)) \
  $(patsubst spec/%.c,$(BUILD)/obj/%.o,$(wildcard spec/bench/*.c))
$(BUILD)/obj/bench/%.o: spec/bench/%.c
	@mkdir -p $(@D)
	$(call SAY,CC $<)$(CC) $(CFLAGS) -Ispec -MMD -MP -c -o $@ $<
$(BUILD)/neap-bench: $(BENCH_OBJ)
	$(call SAY,LD $@)$(CC) $(LDSAN) -o $@ $^ -luv -lm

# The same where moves cannot be traced at all: what tracing costs while nobody traces.
BLIND = core/mailbox core/engine core/world
$(BUILD)/blind/%.o: csrc/%.c
	@mkdir -p $(@D)
	$(call SAY,CC $<)$(CC) $(CFLAGS) -DNEAP_UNTRACED -MMD -MP -c -o $@ $<
$(BUILD)/neap-bench-blind: $(filter-out $(BLIND:%=$(BUILD)/obj/%.o),$(BENCH_OBJ)) \
  $(BLIND:%=$(BUILD)/blind/%.o)
	$(call SAY,LD $@)$(CC) $(LDSAN) -o $@ $^ -luv -lm

bench: deps
	@$(MAKE) --no-print-directory -s all $(BUILD)/neap-bench $(BUILD)/neap-bench-blind
	@$(BUILD)/neap run spec/bench/main.lua

soak: deps
	@$(MAKE) --no-print-directory -s all
	@$(BUILD)/neap run spec/swarm/soak.lua

# Every fault of spec/mutation/mutants.lua, or some: make mutants N="301 302".
mutants: deps
	@$(MAKE) --no-print-directory -s -j2 all
	@LUA_PATH='spec/?.lua;;' luajit spec/mutation/main.lua $(BUILD) $(N)

# Three of them, each found by a random schedule and told in ten steps at most.
shrunk: deps
	@$(MAKE) --no-print-directory -s -j2 all
	@LUA_PATH='spec/?.lua;;' luajit spec/mutation/shrink.lua $(BUILD)

# One of them: the file FROM, which stands for csrc/WHERE, with the other objects of the build.
mutant:
	@mkdir -p $(BUILD)/mutants/$(MUTANT)/lib/neap
	@cp -al $(BUILD)/obj $(BUILD)/mutants/$(MUTANT)/ && cp $(BUILD)/neap $(BUILD)/mutants/$(MUTANT)/
	@rm $(BUILD)/mutants/$(MUTANT)/obj/$(WHERE:.c=.o)
	@$(CC) $(CFLAGS) -w -c -o $(BUILD)/mutants/$(MUTANT)/obj/$(WHERE:.c=.o) $(FROM)
	@$(CC) -shared -o $(BUILD)/mutants/$(MUTANT)/lib/neap/core.so \
	  $(OBJ:$(BUILD)/%=$(BUILD)/mutants/$(MUTANT)/%) -luv -ledit -ldl -lm

# The decoder alone under libFuzzer, from the captures and vectors on; what it found new stays in
# $(BUILD)/fuzz/found for the next time, what broke it in $(BUILD)/fuzz.
$(BUILD)/fuzz/packet: spec/fuzz/packet.c $(wildcard csrc/base/*.[ch] $(patsubst %,csrc/%/*.[ch],schema core wire channel debug))
	@mkdir -p $(@D)/seeds $(@D)/found
	$(call SAY,CC $<)clang -g -O1 -std=c11 -D_GNU_SOURCE -Icsrc -fsanitize=fuzzer,address,undefined \
	  -fno-sanitize-recover=undefined -o $@ $(filter %.c,$^)

fuzz: deps
	@sh spec/support/deps.sh clang libclang-rt-14-dev
	@$(MAKE) --no-print-directory -s all $(BUILD)/fuzz/packet
	@NEAP_LIB=$(BUILD)/lib luajit spec/fuzz/corpus.lua $(BUILD)/fuzz/seeds
	@$(BUILD)/fuzz/packet -max_total_time=$(SECONDS) -max_len=4096 -timeout=5 -rss_limit_mb=1024 \
	  -artifact_prefix=$(BUILD)/fuzz/ -verbosity=1 $(BUILD)/fuzz/found $(BUILD)/fuzz/seeds

# A group that lives among packets of its own, changed; one round again: make fuzz-live SEED=17.
# What was running when it ended stands in build/fuzz-live.
LIVE_SECONDS = $(if $(filter command line,$(origin SECONDS)),$(SECONDS),300)
fuzz-live: deps
	@$(MAKE) --no-print-directory -s -j2 BUILD=build/san SAN=1 OPT="-O1 -g" all
	@LD_PRELOAD="$$(gcc -print-file-name=libasan.so) $$(gcc -print-file-name=libubsan.so)" \
	  ASAN_OPTIONS=detect_leaks=1 UBSAN_OPTIONS=halt_on_error=1 NEAP_LIB=build/san/lib \
	  luajit spec/fuzz/live_main.lua $(LIVE_SECONDS) "$(SEED)" build/fuzz-live

# Lines that nobody should type; every round has a group of its own, and ends by asking it how it
# is: 50 rounds, 10 000 lines, unless SEEDS says more.
PROMPT_SEEDS = $(if $(filter command line,$(origin SEEDS)),$(SEEDS),1..50)
fuzz-prompt: deps
	@$(MAKE) --no-print-directory -s -j2 BUILD=build/san SAN=1 OPT="-O1 -g" all
	@LD_PRELOAD="$$(gcc -print-file-name=libasan.so) $$(gcc -print-file-name=libubsan.so)" \
	  ASAN_OPTIONS=detect_leaks=0:allocator_may_return_null=1 UBSAN_OPTIONS=halt_on_error=1 \
	  NEAP_LIB=build/san/lib luajit spec/fuzz/repl.lua $(subst .., ,$(PROMPT_SEEDS)) 200

# Installs the command, the library, pkg-config's file, Lua files and stacks below PREFIX.
install: all
	install -d $(DESTDIR)$(PREFIX)/bin $(DESTDIR)$(PREFIX)/include $(DESTDIR)$(PREFIX)/lib/pkgconfig \
	  $(DESTDIR)$(PREFIX)/lib/neap/lib/neap $(DESTDIR)$(PREFIX)/share/neap/stacks
	cp -r lua $(DESTDIR)$(PREFIX)/share/neap/
	install -m 644 stacks/*.lua $(DESTDIR)$(PREFIX)/share/neap/stacks/
	install -m 755 $(BUILD)/lib/neap/core.so $(DESTDIR)$(PREFIX)/lib/neap/lib/neap/core.so
	install -m 644 csrc/neap.h $(DESTDIR)$(PREFIX)/include/neap.h
	install -d $(DESTDIR)$(PREFIX)/include/neap/core $(DESTDIR)$(PREFIX)/include/neap/base
	install -m 644 csrc/core/*.h csrc/core/*.def $(DESTDIR)$(PREFIX)/include/neap/core/
	cd csrc && cp --parents base/*.h schema/*.h wire/*.h debug/*.h api/plugin.* $(DESTDIR)$(PREFIX)/include/neap/
	$(MAKE) --no-print-directory -B $(BUILD)/installed/lib/libneap.so BUILD=$(BUILD)/installed \
	  ROOT_NOW=$(PREFIX)/share/neap LIB_NOW=$(PREFIX)/lib/neap/lib
	install -m 755 $(BUILD)/installed/lib/libneap.so $(DESTDIR)$(PREFIX)/lib/libneap.so
	sed -e 's#^export NEAP_LIB.*#export NEAP_LIB="$(PREFIX)/lib/neap/lib" NEAP_ROOT="$(PREFIX)/share/neap"#' \
	  $(BUILD)/neap >$(DESTDIR)$(PREFIX)/bin/neap && chmod 755 $(DESTDIR)$(PREFIX)/bin/neap
	printf 'Name: neap\nDescription: reliable group communication\nVersion: 0.1\nCflags: -I%s -I%s\nLibs: -L%s -lneap -Wl,-rpath,%s\n' \
	  $(PREFIX)/include $(PREFIX)/include/neap $(PREFIX)/lib $(PREFIX)/lib >$(DESTDIR)$(PREFIX)/lib/pkgconfig/neap.pc

clean:
	rm -rf $(BUILD)

-include $(OBJ:.o=.d)

-include $(patsubst spec/%.c,$(BUILD)/obj/%.d,$(wildcard spec/bench/*.c))
-include $(BLIND:%=$(BUILD)/blind/%.d)

.PHONY: mutants mutant shrunk bench all deps run repl test sim soak fuzz fuzz-live fuzz-prompt install clean
