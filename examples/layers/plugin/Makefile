# Builds the C layers in this directory as plug-ins for an installed Neap:
#
#     export PKG_CONFIG_PATH=$HOME/neap/lib/pkgconfig    # after make install PREFIX=$HOME/neap
#     make && neap run main.lua
#
# Without an installation, compile with -I and the directory csrc of the source tree.

CFLAGS ?= -std=gnu23 -Wall -Wextra -Wno-unused-parameter -O2 -g

.PHONY: all
all: transit.so template.so

%.so: %.c
	$(CC) $(CFLAGS) -fPIC -shared $$(pkg-config --cflags neap-plugin) -o $@ $<
