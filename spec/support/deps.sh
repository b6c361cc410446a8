#!/bin/sh
# Installs the missing dependencies of the given groups with apt, or lists them if it cannot.
#
#     sh spec/support/deps.sh build test
#
# Each dependency is probed directly, so a copy that did not come from apt counts too.
set -eu
: "${CC:=cc}" "${PKG_CONFIG:=pkg-config}"
packages=""
report=""

# need DESCRIPTION DEBIAN_PACKAGES PROBE...
need() {
  description=$1 package=$2
  shift 2
  "$@" >/dev/null 2>&1 && return
  packages="$packages $package"
  report="$report
  $description (Debian: $package)"
}

has_program() { (PATH=$PATH:/usr/sbin:/sbin && command -v "$1"); }
has_compiler() { echo '#include <stdio.h>' | $CC -E -; }
has_libfuzzer() { ls "$(clang -print-runtime-dir)"/libclang_rt.fuzzer*; }
program() { need "the $1 program" "$2" has_program "$1"; }
library() { need "the $1 library and headers" "$2" $PKG_CONFIG --exists "$1"; }
lua_module() { need "the Lua module $1" "$2" luajit -e "require '$1'"; }

is_installed() { dpkg-query -W -f '${db:Status-Status}\n' "$1" 2>/dev/null | grep -qx installed; }

# Debian has two LuaJITs, which conflict, so one that is installed even in part must be completed.
# Otherwise luajit2 comes first, because Debian 12's luajit has compiler bugs.
luajit_package() {
  if is_installed libluajit-5.1-common; then echo luajit; else echo luajit2; fi
}

probe() {
  case $1 in
  build)
    case $CC in *clang*) compiler=clang ;; *) compiler=gcc ;; esac
    need "the C compiler $CC" "$compiler libc6-dev" has_compiler
    program "$PKG_CONFIG" pkg-config
    luajit=$(luajit_package)
    program luajit "$luajit"
    library luajit "lib$luajit-5.1-dev"
    library libuv libuv1-dev
    library libedit libedit-dev
    library libsodium libsodium-dev
    library sqlite3 libsqlite3-dev
    lua_module argparse lua-argparse
    lua_module lxp lua-expat
    ;;
  test)
    program gcc gcc
    program busted lua-busted
    program luacheck lua-check
    lua_module lfs lua-filesystem
    library lua5.1 liblua5.1-0-dev
    library lua5.2 liblua5.2-dev
    library lua5.4 liblua5.4-dev
    lua_module luv lua-luv
    lua_module lyaml lua-yaml
    need "the zlib library" zlib1g luajit -e "require('ffi').load 'libz.so.1'"
    program curl curl
    program sqlite3 sqlite3
    program luarocks luarocks
    program lua5.1 lua5.1
    program man man-db
    program dnsmasq dnsmasq-base
    probe format
    probe network
    ;;
  json) lua_module dkjson lua-dkjson ;;
  network)
    probe json
    # Only root can create network namespaces.
    [ "$(id -u)" != 0 ] || { program ip iproute2 && program nft nftables; }
    ;;
  java)
    program javac default-jdk-headless
    program mvn maven
    ;;
  wirefilter) program wirefilter vde-wirefilter && program vde_switch vde-switch ;;
  systemd) program systemd-analyze systemd ;;
  prometheus) program promtool prometheus ;;
  format) program clang-format clang-format ;;
  libfuzzer) need "clang with libFuzzer" "clang libclang-rt-14-dev" has_libfuzzer ;;
  chromium | clang | iperf3 | tmux | tshark | valgrind) program "$1" "$1" ;;
  *)
    echo "deps.sh: unknown dependency group '$1'" >&2
    exit 2
    ;;
  esac
}

fail() {
  echo "neap: $1. Install the following and try again:$report" >&2
  exit 1
}

for group; do probe "$group"; done
[ -n "$packages" ] || exit 0
command -v apt-get >/dev/null || fail "dependencies are missing and this system has no apt"

sudo=""
if [ "$(id -u)" != 0 ]; then
  command -v sudo >/dev/null || fail "dependencies are missing and installing them needs root"
  # Without a terminal, a password prompt would block forever.
  if [ -t 0 ] || [ -t 2 ]; then sudo="sudo"; else sudo="sudo -n"; fi
fi

apt() {
  $sudo env DEBIAN_FRONTEND=noninteractive apt-get -qq -o DPkg::Lock::Timeout=300 "$@" </dev/null
}

candidate() { LC_ALL=C apt-cache policy "$1" | sed -n 's/^ *Candidate: \([0-9].*\)/\1/p'; }

# Some releases have no luajit2. In later ones, luajit is fixed and no longer a beta version.
prefers_luajit2() {
  is_installed libluajit2-5.1-common && return
  [ -n "$(candidate luajit2)" ] && dpkg --compare-versions "$(candidate luajit)" lt 2.1.0
}

# Installing the package prometheus would start its server, so only promtool is copied from it.
# Later Debian releases have that program in a package of its own.
install_promtool() {
  if apt-cache show promtool 2>/dev/null | grep -q '^Filename:'; then
    apt install -y --no-install-recommends promtool >/dev/null
    return
  fi
  directory=$(mktemp -d)
  trap 'rm -rf "$directory"' EXIT
  (cd "$directory" && apt-get -qq -o APT::Sandbox::User="$(id -un)" download prometheus) &&
    dpkg-deb -x "$directory"/prometheus_*.deb "$directory/root" &&
    $sudo install -D -m 755 "$directory/root/usr/bin/promtool" /usr/local/bin/promtool
}

$sudo true || fail "dependencies are missing and sudo failed"
apt update || echo "neap: apt-get update failed; using the existing package lists" >&2
prefers_luajit2 || packages=$(echo "$packages" | sed 's/luajit2/luajit/g')
echo "neap: installing$packages" | fold -s -w 100
case "$packages " in *" prometheus "*)
  install_promtool || fail "cannot install promtool"
  packages=$(echo "$packages" | sed 's/ prometheus//g')
  ;;
esac
# shellcheck disable=SC2086
apt install -y --no-remove --no-install-recommends $packages >/dev/null ||
  fail "apt-get install failed"
