# A layer in C, outside of neap's tree:  make && neap run main.lua
#
# export PKG_CONFIG_PATH=$HOME/neap/lib/pkgconfig      when neap is installed there

CFLAGS = -std=gnu11 -Wall -Wextra -O2 -g

transit.so: transit.c
	$(CC) $(CFLAGS) -fPIC -shared $$(pkg-config --cflags neap) -o $@ $<
