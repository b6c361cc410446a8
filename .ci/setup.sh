# Sourced by run and full: installs the dependencies, and defines what both scripts use.
set -eu
cd "$(dirname "$0")/.."
export LC_ALL=C.UTF-8 DEBIAN_FRONTEND=noninteractive
command -v make >/dev/null || { apt-get update -qq && apt-get install -y -qq make; } </dev/null

# Includes the optional tools, without which some specs would be skipped.
if command -v micromamba >/dev/null && ! command -v lua-language-server >/dev/null; then
  tools=$(mktemp -d) # Debian has no package of the language server.
  trap 'rm -rf "$tools"' EXIT
  micromamba create -q -y -p "$tools/env" -c conda-forge lua-language-server
  PATH=$PATH:$tools/env/bin
fi
sh csrc/deps.sh build test-full lint clang tmux tshark chromium prometheus systemd java hosts site

step() {
  echo "ci: at $SECONDS s: make $*"
  make "$@"
}

# Prints one of $1 shares, or the one that is $2 places after it. The commit selects it, or the date
# does outside a repository.
commit=$(git rev-parse --short=7 HEAD 2>/dev/null || date +%j)
share() { echo "SHARE=$(((16#$commit + ${2:-0}) % $1 + 1))/$1"; }
