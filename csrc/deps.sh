#!/bin/sh
# Installs the missing dependencies of the given groups with apt. If it cannot, or with --check, it
# prints the commands that install them. It installs nothing if a version is unsuitable.
#
#     sh csrc/deps.sh [--check] build test
#
# Each dependency is tried directly, so a copy that did not come from a package counts too.
set -eu
: "${CC:=cc}" "${PKG_CONFIG:=pkg-config}" "${OS_RELEASE:=/etc/os-release}"
: "${CLANG:=clang-22}" "${CLANG_FORMAT:=clang-format-22}" "${CLANG_TIDY:=clang-tidy-22}"

# ---- The system ----

# Prints debian (also for Ubuntu), fedora, alpine, arch or unknown.
detect_family() {
  [ ! -r "$OS_RELEASE" ] || . "$OS_RELEASE"
  for id in ${ID:-} ${ID_LIKE:-}; do
    case $id in
    debian | ubuntu) echo debian && return ;;
    fedora | alpine | arch) echo "$id" && return ;;
    esac
  done
  echo unknown
}

# Debian 12 has two LuaJITs, which conflict, so one that is installed even in part must be
# completed. Otherwise luajit2 comes first there, because its luajit has compiler bugs.
choose_luajit() {
  for package in luajit2 luajit; do
    status=$(dpkg-query -W -f '${db:Status-Status}' "lib$package-5.1-common" 2>/dev/null) || true
    if [ "$status" = installed ]; then echo $package && return; fi
  done
  if grep -qs bookworm "$OS_RELEASE"; then echo luajit2; else echo luajit; fi
}

family=$(detect_family)
luajit=$(choose_luajit)
uid=$(id -u)
case $CC in
*clang*) cc=clang cc_min=22 debian_cc=clang-22 ;;
*) cc=gcc cc_min=16 debian_cc=gcc ;;
esac

# ---- The dependencies ----

# The columns are the group, the trial and its argument, the minimum version, and the packages of
# Debian, Fedora, Alpine and Arch. "=" is Debian's name, "@" marks a rock, and "-" is none.
#
# Compilers, Maven and Python must be the releases that Neap is tested with, or later ones. The other
# minimums come from luaL_setfuncs (LuaJIT), uv_backend_timeout with new descriptors (libuv),
# XChaCha20 (libsodium), NO_CKPT_ON_CLOSE (SQLite), option groups (argparse), --ignore-lua (busted)
# and socketpair (luv). Only Debian's package of busted for Lua 5.1 has a program with that name.
TABLE="
build      coreutils:coreutils -    coreutils = = =
build      module:argparse 0.6      lua-argparse @argparse lua5.1-argparse lua51-argparse
build      program:luajit -         $luajit luajit luajit luajit
libraries  compiler:$cc $cc_min     $debian_cc,libc6-dev $cc $cc,musl-dev,linux-headers $cc
libraries  pkg_config:pkg-config -  pkg-config pkgconf-pkg-config pkgconf pkgconf
libraries  library:luajit 2.1       lib$luajit-5.1-dev luajit-devel luajit-dev luajit
libraries  library:libuv 1.44       libuv1-dev libuv-devel libuv-dev libuv
libraries  library:libedit -        libedit-dev libedit-devel = libedit
libraries  library:libsodium 1.0.12 libsodium-dev libsodium-devel = libsodium
libraries  library:sqlite3 3.16     libsqlite3-dev sqlite-devel sqlite-dev sqlite
xml        module:lxp -             lua-expat expat-devel,@luaexpat lua5.1-expat lua51-expat
json       module:dkjson -          lua-dkjson @dkjson @dkjson @dkjson
namespaces program:ip -             iproute2 iproute = =
namespaces program:nft -            nftables = = =
test       buffer:string.buffer -   $luajit luajit luajit luajit
test       busted:busted 2.0        lua-busted @busted @busted @busted
test       program:cc -             gcc = = =
test       program:setpriv -        util-linux = setpriv =
test       program:prlimit -        util-linux = util-linux-misc =
test       module:lfs -             lua-filesystem @luafilesystem lua5.1-filesystem lua51-filesystem
test       module:luv 1.41          lua-luv lua5.1-luv lua5.1-luv lua51-luv
test-full  version:gcc 16           gcc = = =
test-full  library:lua5.1 -         liblua5.1-0-dev - lua5.1-dev lua51
test-full  library:lua5.2 -         liblua5.2-dev - lua5.2-dev lua52
test-full  library:lua5.4 -         liblua5.4-dev - lua5.4-dev lua54
test-full  module:lyaml -           lua-yaml libyaml-devel,@lyaml yaml-dev,@lyaml libyaml,@lyaml
test-full  program:curl -           curl = = =
test-full  program:patch -          patch = = =
test-full  program:sqlite3 -        sqlite3 sqlite sqlite sqlite
test-full  program:luarocks -       luarocks = - =
test-full  program:lua5.1 -         lua5.1 - = lua51
test-full  program:man -            man-db = = =
test-full  program:dnsmasq -        dnsmasq-base dnsmasq dnsmasq dnsmasq
lint       program:luacheck -       lua-check @luacheck luacheck luacheck
lint       analyzer:clang-tidy -    clang-tidy-22 clang-tools-extra clang22-extra-tools clang
lint       luals:lua-language-server 3.17 - - lua-language-server lua-language-server
format     formatter:clang-format 22 clang-format-22 clang-tools-extra clang22-extra-tools clang
cross      program:musl-gcc -       musl-tools musl-gcc - musl
cross      cross:aarch64 -          libc6-dev-arm64-cross - - -
java       version:javac 25         openjdk-25-jdk-headless java-25-openjdk-devel openjdk25-jdk jdk-openjdk
java       version:mvn 3.10         maven = = =
wirefilter program:wirefilter -     vde-wirefilter - vde2 vde2
wirefilter program:vde_switch -     vde-switch - vde2 vde2
systemd    program:systemd-analyze - systemd = - =
prometheus program:promtool -       prometheus = = =
libfuzzer  fuzzer:libFuzzer -       libclang-rt-22-dev compiler-rt compiler-rt compiler-rt
nginx      program:nginx -          nginx = = =
nginx      file:/usr/lib/nginx/modules/ngx_http_lua_module.so - libnginx-mod-http-lua - - -
nginx      program:wrk -            wrk - = -
hosts      program:nvim -           neovim = = =
hosts      module:cqueues -         lua-cqueues @cqueues lua5.1-cqueues @cqueues
hosts      version:python3 3.15     python3 = = python
site       program:mkdocs -         mkdocs = = =
site       program:pygmentize -     python3-pygments = py3-pygments python-pygments
chromium   program:chromium -       chromium = = =
clang      version:$CLANG 22        clang-22 clang clang22 clang
iperf3     program:iperf3 -         iperf3 = = =
spin       program:spin -           spin = - -
tmux       program:tmux -           tmux = = =
tshark     program:tshark -         tshark wireshark-cli = wireshark-cli
valgrind   program:valgrind -       valgrind = = =
rocks      program:luarocks -      - luarocks,compat-lua-devel luarocks5.1,lua5.1-dev luarocks,lua51
"

# Prints the given groups and those that they include.
expand_groups() {
  for group; do
    printf '%s ' "$group"
    case $group in
    build) expand_groups libraries ;;
    test) expand_groups xml network ;;
    test-full) expand_groups test ;;
    lint) expand_groups format ;;
    hosts) expand_groups nginx ;;
    libfuzzer) expand_groups clang ;;
    network)
      expand_groups json
      [ "$uid" != 0 ] || expand_groups namespaces # Only root can create them.
      ;;
    *)
      echo "$TABLE" | grep -q "^$group " && continue
      echo "deps.sh: unknown dependency group '$group'" >&2
      exit 2
      ;;
    esac
  done
}

# A trial fails if the dependency is missing. It prints the version if the table has a minimum.
trial_program() { (PATH=$PATH:/usr/sbin:/sbin && command -v "$1"); }
trial_file() { test -e "$1"; }
trial_compiler() { echo '#include <stdio.h>' | $CC -E - >/dev/null && $CC -dumpversion; }
trial_version() { "$1" --version | grep -oE '[0-9]+(\.[0-9]+)+| [0-9]+$' | tr -d ' ' | grep -m 1 .; }
trial_cross() { test -e "/usr/$1-linux-gnu/include/gnu/stubs.h"; }
trial_coreutils() { realpath -m --relative-to=/ /; }
trial_pkg_config() { $PKG_CONFIG --version; }
trial_library() { $PKG_CONFIG --modversion "$1"; }
trial_fuzzer() { find "$($CLANG -print-resource-dir)/lib/" -name 'libclang_rt.fuzzer*' | grep .; }
trial_buffer() { luajit -e "print((pcall(require, 'string.buffer')))"; }
trial_formatter() { $CLANG_FORMAT --version | sed -n 's/.*version \([0-9.]*\).*/\1/p' | grep .; }
trial_analyzer() { $CLANG_TIDY --version; }
trial_luals() { lua-language-server --version; }
trial_busted() {
  command -v busted >/dev/null && luajit -e "print(require 'busted.core'().version)"
}
trial_module() {
  luajit -e "local m = require '$1'; print(m.version_string and m.version_string() or m.version)"
}

# ---- Checking ----

missing="" packages="" rocks="" problems=""
NEEDS_BUFFER="the specs need a LuaJIT with string.buffer (2021 or later); 'make run' does not"
NEEDS_LUALS="lua-language-server is not in PATH, and this system has no package of it. Get it from
https://luals.github.io, or run:
  micromamba create -y -p ~/.local/luals -c conda-forge lua-language-server
  export PATH=\$PATH:~/.local/luals/bin"

# Calls the function $1 for each row of the groups $2, with the columns in variables.
each_row() {
  while read -r group trial min debian fedora alpine arch; do
    [ -n "$group" ] || continue
    kind=${trial%:*} name=${trial#*:}
    if contains "$2" "$group"; then "$1" </dev/null; fi
  done <<EOF
$TABLE
EOF
}

contains() { case " $1 " in *" $2 "*) return 0 ;; *) return 1 ;; esac; }
is_older() { [ "$(printf '%s\n' "$1" "$2" | sort -V | head -n 1)" != "$2" ]; }

add_problem() {
  problems="${problems}neap: $1
"
}

stop_on_problems() {
  printf %s "$problems" >&2
  [ -z "$problems" ] || exit 1
}

add_packages() {
  case $family in
  fedora) column=$fedora ;;
  alpine) column=$alpine ;;
  arch) column=$arch ;;
  *) column=$debian ;;
  esac
  [ "$column" != = ] || column=$debian
  for package in $(echo "$column" | tr , ' '); do
    case $package in
    -)
      if [ "$kind" = luals ]; then
        add_problem "$NEEDS_LUALS"
      else
        echo "neap: no package of $name is known for this system" >&2
      fi
      ;;
    @*) rocks="$rocks ${package#@}" ;;
    *) contains "$packages" "$package" || packages="$packages $package" ;;
    esac
  done
}

check_installed() {
  if ! version=$("trial_$kind" "$name" 2>/dev/null); then
    if [ "$kind" = compiler ] && ! contains "cc gcc clang $CLANG" "$CC"; then
      add_problem "cannot compile with CC=$CC"
    fi
    contains "$missing" "$name" || missing="$missing $name"
    add_packages
  elif [ "$kind" = buffer ] && [ "$version" = false ]; then
    add_problem "the installed LuaJIT is too old: $NEEDS_BUFFER"
  elif [ "$kind" = formatter ] && [ "${version%%.*}" != "$min" ]; then
    add_problem "$CLANG_FORMAT is version $version; set CLANG_FORMAT to a clang-format $min"
  elif [ "$min" != - ] && is_older "$version" "$min"; then
    [ "$kind" = compiler ] && hint="; select it with CC" || hint=""
    add_problem "the installed $name $version is too old: $min or later is needed$hint"
  fi
}

# Checks the version that apt would install, if its package lists have one.
check_candidate() {
  contains "$missing" "$name" || return 0
  [ "$min" != - ] || [ "$kind" = buffer ] || return 0
  package=${debian%%,*}
  version=$(LC_ALL=C apt-cache policy "$package" 2>/dev/null | sed -n 's/^ *Candidate: //p')
  case $kind:$version in
  # Debian's versions with string.buffer are snapshots, such as 2.1.0~beta3+git20220320.
  buffer:2.0* | buffer:2.1.0~beta?+dfsg*)
    add_problem "apt's $package $version is too old: $NEEDS_BUFFER"
    ;;
  buffer:*) ;;
  *:[0-9]*)
    is_older "${version#*:}" "$min" || return 0
    add_problem "apt's $package $version is too old: $min or later is needed"
    ;;
  esac
}

# ---- Installing ----

# Prints the reason $1 and the commands that install what is missing, and exits.
advise() {
  exec >&2
  each_row check_candidate "$groups"
  stop_on_problems
  [ -z "$rocks" ] || each_row add_packages rocks
  luarocks="luarocks --lua-version 5.1"
  case $family in
  debian) install="apt-get update && apt-get install" ;;
  fedora) install="dnf install" ;;
  alpine) install="apk add" luarocks=luarocks-5.1 ;;
  arch) install="pacman -S --needed" ;;
  unknown) install="# Install the equivalents of these Debian packages:" ;;
  esac
  echo "neap: missing dependencies:$missing"
  [ -n "$packages" ] || exit 1
  echo "neap: $1. Run this as root and try again:"
  echo "  $install$packages"
  for rock in $rocks; do echo "  $luarocks install $rock"; done
  exit 1
}

apt() {
  $sudo env DEBIAN_FRONTEND=noninteractive apt-get -qq -o DPkg::Lock::Timeout=300 "$@" </dev/null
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

may_install=true
if [ "${1:-}" = --check ]; then may_install=false && shift; fi
groups=$(expand_groups "$@")
each_row check_installed "$groups"
stop_on_problems
[ -n "$missing" ] || exit 0
$may_install || advise "they must be installed first"
[ "$family" = debian ] && command -v apt-get >/dev/null || advise "this system does not use apt"

sudo=""
if [ "$uid" != 0 ]; then
  command -v sudo >/dev/null || advise "this system has no sudo"
  # Without a terminal, a password prompt would block forever.
  if [ -t 0 ] || [ -t 2 ]; then sudo="sudo"; else sudo="sudo -n"; fi
  $sudo true || advise "sudo failed"
fi

apt update || echo "neap: apt-get update failed; using the existing package lists" >&2
each_row check_candidate "$groups"
stop_on_problems
echo "neap: installing$packages" | fold -s -w 100
if contains "$packages" prometheus; then
  install_promtool || advise "cannot install promtool"
  packages=$(echo "$packages" | sed 's/ prometheus//')
fi
# shellcheck disable=SC2086
apt install -y --no-remove --no-install-recommends $packages >/dev/null ||
  advise "apt-get install failed"
sh "$0" --check "$@"
