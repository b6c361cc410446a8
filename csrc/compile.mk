# How the C sources are compiled. The Makefile includes this file, and the objects depend on it.

# CPPFLAGS, CFLAGS and LDFLAGS belong to the user. They follow the required flags, so they win.
pkg = $(shell $(PKG_CONFIG) $(1) 2>/dev/null)
LIBRARIES = libuv libedit libsodium sqlite3
SANITIZE = -fsanitize=address,undefined -fno-omit-frame-pointer
WARNINGS = -Wall -Wextra -Wshadow -Wconversion -Wno-missing-field-initializers -Wno-unused-parameter
# NEAP_BUILD_VERSION is for the parts of the engine that do not include neap.h.
LANGUAGE := -std=c23 -D_GNU_SOURCE -Icsrc $(call pkg,--cflags luajit $(LIBRARIES)) \
  -DNEAP_BUILD_VERSION=\"$(VERSION)\"
VISIBILITY = hidden
ALL_CFLAGS = $(OPT) -fPIC -fvisibility=$(VISIBILITY) -fno-semantic-interposition -pthread \
  $(if $(SAN),$(SANITIZE)) $(CFLAGS)
COMPILE = $(CC) $(LANGUAGE) $(WARNINGS) $(if $(WERROR),-Werror) $(CPPFLAGS) $(ALL_CFLAGS)

# Returns the objects of the sources that match the patterns $(1), which are relative to csrc/.
objects_of = $(patsubst csrc/%.c,$(BUILD)/obj/%.o,$(wildcard $(1:%=csrc/%.c)))

# A plug-in may call whatever a built-in layer may. The layers themselves stay hidden.
PLUGIN_DIRS = base schema core config wire reliable debug
$(call objects_of,$(PLUGIN_DIRS:%=%/*)): private VISIBILITY = default

# ---- Optimization ----

# These do next to no work for each message of an application, but run at a join, a view, a change
# of settings, a timer or a user's command. With little optimization, they compile in half the time.
COLD = $(addprefix api/,attributes lua luajit) $(addprefix base/,input log* path) \
  $(addprefix bind/,breakpoint editline fs inspect interrupt logger metrics netif pager plugin \
    signal sim trace unix_socket watchdog wire) \
  $(addprefix channel/,drain event_log flush flush_sent handler_wait leave losses metrics) \
  config/* $(addprefix core/,attr guarantee log names signature timeline view) \
  $(addprefix debug/,breakpoint capture header_text) \
  $(addprefix layers/,discovery/* encrypt/keys fd_sock/* merge/* nakack/digest verify_suspect) \
  $(addprefix layers/flush/,layers report view_change) \
  $(addprefix layers/gms/,coordinator details jgroups join leave links merge* view) \
  $(addprefix layers/raft/,compare election health recover snapshot) \
  $(addprefix layers/settings/,coordinator join layers member table) \
  $(addprefix layers/state_transfer/,jgroups requester) \
  $(addprefix layers/transport/,first_contact mismatch seed_hosts) \
  $(addprefix real/,database dns incident metrics_server netif store_path unix_socket) \
  $(addprefix sim/,decode dns file link_config) wire/compat wire/java

# An OPT of the user applies to all files. -g1 is enough for backtraces with line numbers.
ifeq ($(origin OPT),undefined)
OPT = $(if $(SAN),-O1,-O2) -g1
COLD_OPT = -Og -g1
$(call objects_of,$(COLD)): private OPT = $(COLD_OPT)

ifeq ($(findstring clang,$(shell $(CC) --version 2>/dev/null)),)
# These late passes of GCC take an eighth of its time, and save no instructions on the data path.
OPT += -fno-gcse -fno-rerun-cse-after-loop -fno-schedule-insns2

# Most files begin with core/layer.h, which has the declarations of all headers and events, so it is
# precompiled. GCC takes the file in the directory layer.h.gch that fits its flags, or else reads
# the source. Clang would instead fail after an update of the system's headers.
PCH = $(BUILD)/obj/precompiled/layer.h
PCH_FILES = $(PCH).gch/hot $(PCH).gch/cold
PCH_USERS = $(call objects_of,api/* bind/* channel/* config/* core/* debug/* layers/* layers/*/* \
  real/* sim/*)
$(PCH_USERS): $(PCH_FILES)
$(PCH_USERS): private INCLUDE_PCH = -include $(PCH)
$(PCH).gch/cold: private OPT = $(COLD_OPT)

$(PCH): csrc/compile.mk
	@mkdir -p $@.gch
	@echo '#include "core/layer.h"' >$@

$(PCH_FILES): $(PCH).gch/%: $(PCH) | check-libraries
	$(call brief,CC $@)$(COMPILE) -MMD -MP -MF $(dir $(PCH))$*.d -x c-header -o $@ $<

-include $(wildcard $(dir $(PCH))*.d)
endif
endif

# ---- Objects ----

# Runs the compiler with the arguments $(1). Its warnings are also kept, for `make lint`.
compile = $(COMPILE) $(1) 2>$@.warnings; status=$$?; \
  [ ! -s $@.warnings ] || cat $@.warnings >&2; exit $$status

# With PROGRESS=1, prints a line for every twentieth object.
progress = $(if $(PROGRESS),$(eval COMPILED += $@)$(if $(filter %00 %20 %40 %60 %80, \
  0$(words $(COMPILED))),echo "neap: compiling file $(words $(COMPILED)) of \
  $(words $(OBJ) $(API_OBJ))" >&2;))

$(BUILD)/obj/%.o: csrc/%.c csrc/compile.mk | check-libraries
	@$(progress)mkdir -p $(@D)
	$(call brief,CC $<)$(call compile,$(INCLUDE_PCH) -pipe -MMD -MP -c -o $@ $<)

$(BUILD)/obj/spec/%.o: spec/%.c csrc/compile.mk
	@mkdir -p $(@D)
	$(call brief,CC $<)$(call compile,-Ispec -MMD -MP -c -o $@ $<)
