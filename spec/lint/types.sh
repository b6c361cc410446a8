#!/bin/sh
# Type-checks the sources in lua/ and csrc/ that unchecked.txt does not list. `make lint` runs it.
#
#     sh spec/lint/types.sh DEFINITIONS COMPILER_FLAG...
#
# DEFINITIONS is the definitions.lua of a build. If git has the commit $EXEMPT_RELEASE, the list must
# not be longer than that of its sources.
set -eu
: "${CLANG_TIDY:=clang-tidy-22}" "${JOBS:=1}"
export LC_ALL=C
here=$(cd "$(dirname "$0")" && pwd)
list=spec/lint/unchecked.txt
definitions=$1
shift

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
trap 'exit 1' HUP INT TERM

find csrc lua -path 'csrc/*.[ch]' -o -path 'lua/*.lua' | sort >"$work/all"
sed '/^#/d; /^$/d' $list | sort >"$work/listed"
if comm -13 "$work/all" "$work/listed" | sed "s|^|$list: no such source file: |" | grep . >&2; then
  exit 1
fi
if git cat-file -e "${EXEMPT_RELEASE:-}^{commit}" 2>/dev/null; then
  sources='^(csrc/.*\.[ch]|lua/.*\.lua)$'
  released=$(git ls-tree -r --name-only "$EXEMPT_RELEASE" | grep -cE "$sources")
  if [ "$(wc -l <"$work/listed")" -gt "$released" ]; then
    echo "$list: lists more than the $released sources of $EXEMPT_RELEASE; add no new file" >&2
    exit 1
  fi
fi
comm -23 "$work/all" "$work/listed" >"$work/checked"

# The language server checks a whole directory, and only reads the annotations of a library. It
# therefore gets copies, which are divided between the two.
check_lua() {
  mkdir -p "$work/library" "$work/workspace/lua"
  cp -R lua/. "$definitions" "$work/library"
  for file in $(sed -n 's|^lua/||p' "$work/checked"); do
    install -D -m 644 "lua/$file" "$work/workspace/lua/$file"
    rm "$work/library/$file"
  done
  # After an internal error, the server prints a traceback and reports success.
  (cd "$work/workspace" && NO_COLOR=1 lua-language-server --check lua --checklevel Warning \
    --configpath "$here/luarc.json" --logpath "$work/log" --metapath "$work/meta") \
    >"$work/output" 2>&1 && ! grep -q 'stack traceback' "$work/output" && return
  sed 's/.*\r//' "$work/output" >&2 # Without the progress bar.
  return 1
}

# A header is checked by itself, so that the analyzer enters each of its inline functions.
check_c() {
  grep '^csrc/' "$work/checked" | xargs -r -P "$JOBS" -I FILE \
    $CLANG_TIDY --quiet --config-file="$here/clang-tidy.yml" FILE -- \
    -x c -fno-caret-diagnostics "$@"
}

status=0
check_lua || status=1
check_c "$@" || status=1
exit $status
