# Builds, tests and installs Neap. `make help` lists the targets and variables.

BUILD ?= build
PREFIX ?= /usr/local
OPT ?= -O2 -g
PKG_CONFIG ?= pkg-config
LUAJIT ?= luajit
CLANG_FORMAT ?= clang-format-19
JOBS ?= $(shell nproc 2>/dev/null || echo 2)
VERSION := $(shell sed -n 's/^.define NEAP_VERSION_[A-Z]* //p' csrc/neap.h | paste -sd.)

# CPPFLAGS, CFLAGS and LDFLAGS belong to the user. They follow the required flags, so they win.
pkg = $(shell $(PKG_CONFIG) $(1) 2>/dev/null)
LIBRARIES = libuv libedit libsodium sqlite3
SANITIZE = -fsanitize=address,undefined -fno-omit-frame-pointer
WARNINGS = -Wall -Wextra -Wshadow -Wconversion -Wno-missing-field-initializers -Wno-unused-parameter
LANGUAGE := -std=c11 -D_GNU_SOURCE -Icsrc $(call pkg,--cflags luajit $(LIBRARIES))
ALL_CFLAGS = $(OPT) -fPIC -fvisibility=hidden -fno-semantic-interposition -pthread \
  $(if $(SAN),$(SANITIZE)) $(CFLAGS)
COMPILE = $(CC) $(LANGUAGE) $(WARNINGS) $(if $(WERROR),-Werror) $(CPPFLAGS) $(ALL_CFLAGS)
LINK = $(CC) $(ALL_CFLAGS) $(LDFLAGS)
# Calls between exported functions stay direct, and within the library. It is never unloaded,
# because a thread may still be waiting for a name server.
SHARED = -shared -Wl,-Bsymbolic-functions,-z,nodelete
LIBS = $(call pkg,--libs $(LIBRARIES)) -lresolv -pthread -ldl -lm $(LDLIBS)

# The version, for the parts of the engine that do not include neap.h.
LANGUAGE += -DNEAP_BUILD_VERSION=\"$(VERSION)\"

# Prints "CC file" instead of the whole command, unless V=1. Prints nothing under `make -s`.
ifneq ($(V),1)
SILENT = $(findstring s,$(filter-out --%,$(firstword -$(MAKEFLAGS))))
brief = @$(if $(SILENT),,echo "$(1)";)
endif

# Targets that install packages build in a sub-make, because pkg-config must run afterwards.
SUBMAKE = $(MAKE) --no-print-directory -s $(if $(filter -j%,$(MAKEFLAGS)),,-j$(JOBS))
DEPS = CC='$(CC)' PKG_CONFIG='$(PKG_CONFIG)' CLANG_FORMAT='$(CLANG_FORMAT)' sh spec/support/deps.sh
WITH_BUILD = NEAP_LIB=$(BUILD)/lib

# ---- Building ----

SRC = $(filter-out csrc/api/%,$(wildcard csrc/*/*.c csrc/layers/*/*.c))
OBJ = $(SRC:csrc/%.c=$(BUILD)/obj/%.o) $(CDEF).o
CDEF = $(BUILD)/obj/bind/declarations
BIND_SRC = $(wildcard csrc/bind/*.c)
API_SRC = $(filter-out csrc/api/root.c,$(wildcard csrc/api/*.c))
API_OBJ = $(API_SRC:csrc/%.c=$(BUILD)/obj/%.o)
ENGINE_OBJ = $(filter-out $(BUILD)/obj/bind/%,$(OBJ))

## all: build the Lua module, the C library and the neap command into build/
all: $(BUILD)/lib/neap/core.so $(BUILD)/lib/libneap.so $(BUILD)/neap

# For a compiler whose libraries are not installed.
objects: $(OBJ) $(API_OBJ)

$(BUILD)/obj/%.o: csrc/%.c | check-libraries
	@mkdir -p $(@D)
	$(call brief,CC $<)$(COMPILE) -MMD -MP -c -o $@ $<

# These use NEAP_BUILD_VERSION.
$(addprefix $(BUILD)/obj/,channel/metrics.o wire/compat.o): csrc/neap.h

# The declarations for LuaJIT's FFI, which are extracted from the sources of bind/ and their headers.
$(CDEF).o: csrc/bind/cdef.lua $(BIND_SRC) | check-libraries
	@mkdir -p $(@D)
	$(call brief,GEN $(CDEF).c)printf '#include "%s"\n' $(BIND_SRC:csrc/%=%) \
	  | $(COMPILE) -w -E -MMD -MP -MF $(CDEF).d -MT $@ -o $(CDEF).i -x c -
	@$(LUAJIT) $< <$(CDEF).i >$(CDEF).c
	@$(COMPILE) -c -o $@ $(CDEF).c

$(BUILD)/obj/spec/%.o: spec/%.c
	@mkdir -p $(@D)
	$(call brief,CC $<)$(COMPILE) -Ispec -MMD -MP -c -o $@ $<

# The module links no Lua library: it uses the interpreter that loads it.
$(BUILD)/lib/neap/core.so: $(OBJ)
	@mkdir -p $(@D)
	$(call brief,LD $@)$(LINK) $(SHARED) -o $@.new $^ $(LIBS) && mv $@.new $@

# Before version 1, each minor version may change the ABI.
SONAME = libneap.so.$(basename $(VERSION))
LIBNEAP = libneap.so.$(VERSION)

# The linker's version script. The other exported functions are for plug-ins and the FFI.
SYMBOL_MAP = $(BUILD)/libneap.map
$(SYMBOL_MAP): csrc/neap.h
	@mkdir -p $(@D)
	@{ echo 'NEAP_$(basename $(VERSION)) { global:'; \
	  sed -n 's/^NEAP_API [^(]*\(neap_[a-z0-9_]*\)(.*/  \1;/p' $<; \
	  echo '};'; echo 'NEAP_PRIVATE { global: neap_*; local: *; };'; } >$@

# libneap contains the objects of the Lua module, and loads LuaJIT at run time. Only api/root.c
# depends on where the Lua modules are.
# Takes the output directory, and the directory that contains neap/init.lua.
build_libneap = $(COMPILE) $(LDFLAGS) -DNEAP_DEFAULT_ROOT='"$(2)"' $(SHARED) \
  -Wl,-soname,$(SONAME),--version-script,$(SYMBOL_MAP) \
  -o "$(1)/$(LIBNEAP).new" csrc/api/root.c $(API_OBJ) $(OBJ) \
  $(if $(SAN),,-z defs) $(LIBS) && cd "$(1)" && chmod 755 $(LIBNEAP).new \
  && mv $(LIBNEAP).new $(LIBNEAP) && ln -sf $(LIBNEAP) $(SONAME) && ln -sf $(SONAME) libneap.so

# Takes the output file, and the directories that will contain it, neap/init.lua and neap/core.so.
write_launcher = relative() { realpath -m --relative-to="$(2)" "$$1"; }; \
  sed -e "s|@LUA@|$$(relative "$(3)")|" -e "s|@LIB@|$$(relative "$(4)")|" \
  lua/neap/cli/neap.sh.in >"$(1)" && chmod 755 "$(1)"

# Changes when the tree is moved or copied, so that files that contain its path are rebuilt.
$(BUILD)/source-dir: FORCE
	@mkdir -p $(@D)
	@echo "$(CURDIR)" | cmp -s - $@ || echo "$(CURDIR)" >$@

$(BUILD)/lib/libneap.so: csrc/api/root.c $(API_OBJ) $(OBJ) $(SYMBOL_MAP) $(BUILD)/source-dir
	@mkdir -p $(@D)
	$(call brief,LD $@)$(call build_libneap,$(@D),$(CURDIR)/lua)

$(BUILD)/neap: lua/neap/cli/neap.sh.in $(BUILD)/source-dir
	@$(call write_launcher,$@,$(BUILD),lua,$(BUILD)/lib)

# A package or an image may be built from a copy without spec/.
check-libraries:
	@$(if $(wildcard spec),$(DEPS) --check libraries,$(PKG_CONFIG) --print-errors luajit $(LIBRARIES))

## deps: install the packages needed to build and run Neap, or list them if apt is missing
deps:
	@$(DEPS) build $(TEST_DEPS)

# The goals of a command such as `make -j all doc` must not run two builds at the same time.
built: deps $(filter all format,$(MAKECMDGOALS))
	@[ -e $(BUILD)/lib/neap/core.so ] || echo "neap: building with $(JOBS) jobs" >&2
	+@$(SUBMAKE) all

## run: install dependencies, build, and run a demonstration with three processes
run: built
	@$(BUILD)/neap run examples/demo.lua

## repl: open a REPL on a simulated group of three members
repl: built
	@$(BUILD)/neap repl

# ---- Installing ----

BINDIR ?= $(PREFIX)/bin
LIBDIR ?= $(PREFIX)/lib
INCLUDEDIR ?= $(PREFIX)/include
DATADIR ?= $(PREFIX)/share
MANDIR ?= $(DATADIR)/man
LUADIR ?= $(DATADIR)/lua/5.1
LUALIBDIR ?= $(LIBDIR)/lua/5.1

# Where the files will be when they run, for LuaRocks, which moves them after the installation.
FINAL_BINDIR = $(BINDIR)
FINAL_LUADIR = $(LUADIR)
FINAL_LUALIBDIR = $(LUALIBDIR)

LUA_FILES = $(shell cd lua && find neap -name '*.lua' -o -name '*.js' -o -name '*.css' \
  -o -name '*.html')
PLUGIN_HEADERS = $(shell cd csrc && ls base/*.h schema/*.h core/*.h core/*.def config/*.h \
  schema/*.def reliable/*.h wire/*.h debug/*.h plugin/*.h)
PC_FILES = neap.pc neap-plugin.pc
KV = examples/services/kv

# The files that are installed unchanged. Each list calls the function $(1) with a source directory,
# the names of files in it, and the destination directory.
lua_files = $(call $(1),lua,$(LUA_FILES),$(LUADIR)) \
  && $(call $(1),.,$(wildcard stacks/*.lua),$(LUADIR)/neap) \
  && $(call $(1),$(BUILD)/lib,neap/core.so,$(LUALIBDIR))
other_files = $(call $(1),csrc,neap.h,$(INCLUDEDIR)) \
  && $(call $(1),csrc,$(PLUGIN_HEADERS),$(INCLUDEDIR)/neap) \
  && $(call $(1),lua/neap/cli,neap.1,$(MANDIR)/man1) \
  && $(call $(1),$(KV),$(notdir $(wildcard $(KV)/*)),$(DATADIR)/neap/kv)
copy_files = for f in $(2); do install -D -m 644 "$(1)/$$f" "$(DESTDIR)$(3)/$$f" || exit; done
remove_files = for f in $(2); do rm -f "$(DESTDIR)$(3)/$$f" || exit; done

# These are compiled into libneap or written to neap.pc.
check_absolute = $(foreach name,PREFIX LIBDIR INCLUDEDIR LUADIR,$(if $(filter-out /%,$(firstword \
  $($(name)))),$(error $(name) must be an absolute path, got '$($(name))')))

install-lua: all
	@$(check_absolute)
	$(call brief,INSTALL $(DESTDIR)$(LUADIR)/neap)$(call lua_files,copy_files)
	@install -d "$(DESTDIR)$(BINDIR)"
	$(call brief,INSTALL $(DESTDIR)$(BINDIR)/neap)$(call \
	  write_launcher,$(DESTDIR)$(BINDIR)/neap,$(FINAL_BINDIR),$(FINAL_LUADIR),$(FINAL_LUALIBDIR))

# The dynamic linker finds a new library in /usr/local/lib only after ldconfig has run.
UPDATE_LINKER_CACHE = [ -n "$(DESTDIR)" ] || [ ! -w /etc/ld.so.cache ] || $(LDCONFIG)
LDCONFIG ?= /sbin/ldconfig

## install: install under PREFIX (default /usr/local), staged in DESTDIR if that is set
install: install-lua
	$(call brief,INSTALL $(DESTDIR)$(INCLUDEDIR)/neap.h)$(call other_files,copy_files)
	@install -d "$(DESTDIR)$(LIBDIR)/pkgconfig"
	$(call brief,LD $(DESTDIR)$(LIBDIR)/$(LIBNEAP))$(call \
	  build_libneap,$(DESTDIR)$(LIBDIR),$(LUADIR))
	@for f in $(PC_FILES); do \
	  sed -e 's|@PREFIX@|$(PREFIX)|' -e 's|@LIBDIR@|$(LIBDIR)|' -e 's|@INCLUDEDIR@|$(INCLUDEDIR)|' \
	    -e 's|@VERSION@|$(VERSION)|' csrc/api/$$f.in >"$(DESTDIR)$(LIBDIR)/pkgconfig/$$f" \
	  && chmod 644 "$(DESTDIR)$(LIBDIR)/pkgconfig/$$f" || exit; done
	@$(UPDATE_LINKER_CACHE)

## uninstall: remove what `make install` has installed with the same variables
uninstall:
	$(call brief,UNINSTALL $(DESTDIR)$(PREFIX))$(call lua_files,remove_files)
	@$(call other_files,remove_files)
	@$(call remove_files,,neap,$(BINDIR))
	@$(call remove_files,,$(LIBNEAP) $(SONAME) libneap.so $(PC_FILES:%=pkgconfig/%),$(LIBDIR))
	@for d in "$(LUADIR)" "$(LUALIBDIR)" "$(INCLUDEDIR)" "$(DATADIR)"; do \
	  [ ! -d "$(DESTDIR)$$d/neap" ] || find "$(DESTDIR)$$d/neap" -type d -empty -delete; done
	@$(UPDATE_LINKER_CACHE)

# ---- Testing ----

C_FILES = $(shell find csrc spec examples -name '*.[ch]')

# LuaJIT is not instrumented, so the sanitizer runtimes have to be preloaded. These are gcc's.
WITH_SANITIZERS = NEAP_LIB=$(BUILD)/san/lib NEAP_SAN=1 UBSAN_OPTIONS=halt_on_error=1 \
  LD_PRELOAD=$$(gcc -print-file-name=libasan.so):$$(gcc -print-file-name=libubsan.so)

# `deps` inherits the variable, so a system that is too old for the specs is refused before a build.
built-for-tests: TEST_DEPS = test
built-for-tests: built $(filter doc,$(MAKECMDGOALS))
	@$(DEPS) test

built-with-sanitizers: built-for-tests
	@echo "neap: building with sanitizers" >&2
	+@$(SUBMAKE) BUILD=$(BUILD)/san SAN=1 CC=gcc OPT="-O1 -g" all

quote = '$(subst ','\'',$(1))'
# Stops if the command line sets one of the variables $(1), which belong to other targets.
reject = $(foreach name,$(1),$(if $(filter command,$(origin $(name))),$(error \
  $(name) has no effect here; use $(2))))
RUN_SPECS = $(call reject,SEED SEEDS,NEAP_SEEDS=COUNT) $(call reject,SPECS,ONLY) \
  $(WITH_BUILD) exec luajit spec/support/run_specs.lua --jobs=$(JOBS) \
  $(if $(value ONLY),--only=$(call quote,$(value ONLY))) $(if $(SHARE),--share=$(SHARE))

## test: run the quick specs, or those with a path or name as in ONLY=nakack
test: built-for-tests
	@$(RUN_SPECS) quick

## site: build the guides and references into a site with search, build/site/index.html
site:
	@$(DEPS) site
	@PYTHONDONTWRITEBYTECODE=1 mkdocs build --config-file examples/guides/site/mkdocs.yml \
	  --site-dir "$$(realpath -m $(BUILD))/site"

## clean: remove the build directory
clean:
	rm -rf $(BUILD)

### For work on Neap itself (see spec/README.md):

VARIANTS = seeds sweep sanitizers interpreter valgrind

## test-full: run every spec with all seeds, then with sanitizers, the interpreter and valgrind
test-full: built-for-tests $(if $(filter sanitizers,$(VARIANTS)),built-with-sanitizers)
	@$(DEPS) test-full $(filter valgrind,$(VARIANTS))
	@SANITIZER_ENV="$(WITH_SANITIZERS)" $(RUN_SPECS) $(VARIANTS)

## lint: check compiler warnings, Lua style and the formatting of C
lint: deps $(filter format,$(MAKECMDGOALS))
	@$(DEPS) lint test
	@luacheck -q csrc lua spec stacks examples
	@luajit "$$(command -v busted)" --ignore-lua spec/project/conventions_spec.lua
	@$(CLANG_FORMAT) --dry-run -Werror $(C_FILES)
	+@$(SUBMAKE) BUILD=$(BUILD)/lint WERROR=1 all bench-programs
	@$(CC) $(LANGUAGE) -Ispec -Wall -Wextra -Wno-missing-field-initializers -Wno-unused-parameter \
	  -Werror -fsyntax-only -DNAME='"lint"' -DBEHAVIOUR=1 \
	  $(filter-out csrc/% spec/bench/% %.h,$(C_FILES))

## format: reformat the C sources with clang-format 19
format:
	@$(DEPS) format
	@$(CLANG_FORMAT) -i $(C_FILES)

## doc: regenerate the API and layer references
doc: built
	@$(BUILD)/neap run spec/support/doc/main.lua

## interop: run the specs against JGroups (SHORT=1; SPECS, CONFIGS, ROLES, VERSIONS select some)
interop: built-for-tests
	@$(DEPS) java
	@$(WITH_BUILD) NEAP_CONFIGS="$(CONFIGS)" NEAP_ROLES="$(ROLES)" NEAP_VERSIONS="$(VERSIONS)" \
	  luajit spec/system/interop/main.lua --jobs=$(JOBS) $(if $(SHORT),--short) \
	  $(if $(SHARE),--share=$(SHARE)) $(SPECS)

## long: run a long test, such as WHAT=swarm or WHAT=soak; without WHAT, list them
-include spec/long/long.mk

# ---- Benchmarks ----

bench: export NEAP_LOG ?= warning,off

BENCH_OBJ = $(ENGINE_OBJ) $(patsubst %.c,$(BUILD)/obj/%.o,$(wildcard spec/bench/*.c))
$(BUILD)/neap-bench: $(BENCH_OBJ)
	$(call brief,LD $@)$(LINK) -o $@ $^ $(LIBS)

# These see only what an application sees: neap.h and libneap.
BENCH_MEMBERS = $(addprefix $(BUILD)/bench/,member voter one_process raw_udp cipher)
$(BUILD)/bench/cipher: BENCH_LIBS = $(call pkg,--libs libsodium)
$(BENCH_MEMBERS): $(BUILD)/bench/%: spec/bench/members/%.c $(wildcard spec/bench/members/harness.*) \
  $(BUILD)/lib/libneap.so
	@mkdir -p $(@D)
	$(call brief,CC $<)$(COMPILE) $(LDFLAGS) -o $@ $(filter %.c,$^) -L$(BUILD)/lib -lneap \
	  $(BENCH_LIBS) -Wl,-rpath,'$$ORIGIN/../lib'

bench-programs: $(BUILD)/neap-bench $(BENCH_MEMBERS)

# Builds without their hooks are the baselines for tracing and the packet buffer while they are off.
## bench: run the benchmarks on an idle machine (ROWS=results selects some, QUICK=1 runs once)
bench: built-for-tests
	@$(DEPS) valgrind network iperf3
	+@$(SUBMAKE) bench-programs
	+@! $(BUILD)/neap run spec/bench/main.lua --list $(ROWS) | grep -q "tracing off" || \
	  $(SUBMAKE) BUILD=$(BUILD)/untraced OPT="$(OPT) -DNEAP_UNTRACED" $(BUILD)/untraced/neap-bench
	+@! $(BUILD)/neap run spec/bench/main.lua --list $(ROWS) | grep -q "packet buffer off" || \
	  $(SUBMAKE) BUILD=$(BUILD)/unbuffered OPT="$(OPT) -DNEAP_UNBUFFERED" \
	    $(BUILD)/unbuffered/neap-bench
	@$(BUILD)/neap run spec/bench/main.lua $(ROWS)

# ---- Other ----

# Prints the comments that start with "##" in the makefile $(2). $(1) is the format of a name.
print_help = awk -F': ' '/^\#\#\# / { print "\n" substr($$0, 5) } \
  /^\#\# / { printf "$(1) %s\n", substr($$1, 4), $$2 }' $(2)

## help: print this list
help:
	@$(call print_help,make %-10s,Makefile)
	@echo
	@echo "CC, CFLAGS, CPPFLAGS, LDFLAGS and LDLIBS have their usual meaning. BUILD=dir builds in dir,"
	@echo "JOBS=n sets the parallelism, SAN=1 enables sanitizers, and V=1 prints full commands."
	@echo "OPT=-O0 replaces the default optimization flags, -O2 -g."
	@echo "BINDIR, LIBDIR, INCLUDEDIR, DATADIR, MANDIR, LUADIR and LUALIBDIR override parts of PREFIX."

-include $(wildcard $(sort $(OBJ:.o=.d) $(API_OBJ:.o=.d) $(BENCH_OBJ:.o=.d)))

.PHONY: all bench bench-programs built built-for-tests built-with-sanitizers check-libraries clean \
  deps doc format help install install-lua interop lint objects repl run site test test-full \
  uninstall FORCE
