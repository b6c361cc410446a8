#!/bin/sh
# Runs `make run` and `make test` on a clone of this repository, in a minimal Debian 12 that has
# only git and make. Needs root and debootstrap.
#
#     sh spec/support/minimal_debian.sh [DIR]      DIR is kept, and reused if it exists
set -eu
here=$(cd "$(dirname "$0")/../.." && pwd)
root=${1:-}
[ "$(id -u)" = 0 ] || { echo "minimal_debian: needs root for chroot" >&2; exit 1; }
command -v debootstrap >/dev/null || { echo "minimal_debian: please install debootstrap" >&2; exit 1; }
keep=yes
[ -n "$root" ] || { root=$(mktemp -d); keep=no; }

finish() {
  for m in dev/pts dev sys proc ""; do umount "$root/$m" 2>/dev/null || true; done
  [ "$keep" = yes ] || rm -rf --one-file-system "$root"
}
trap finish EXIT

[ -d "$root/usr" ] || debootstrap --variant=minbase --include=git,make,ca-certificates bookworm \
  "$root" >"$root.log" 2>&1 || { tail -5 "$root.log" >&2; exit 1; }
# As on an installed system, / is a mount point that all users can read, and /etc/hosts exists.
chmod 755 "$root"
mount --bind "$root" "$root"
mount --make-private "$root"
echo "127.0.0.1 localhost" >"$root/etc/hosts"
mount -t proc proc "$root/proc"
mount -t sysfs sysfs "$root/sys"
mount --bind /dev "$root/dev"
mount -t devpts devpts "$root/dev/pts" 2>/dev/null || true
cp /etc/resolv.conf "$root/etc/" 2>/dev/null || true
rm -rf "$root/neap"
git clone -q "$here" "$root/neap"
inside() { chroot "$root" env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/tmp LC_ALL=C.UTF-8 \
  CI="${CI:-}" sh -c "cd /neap && $1"; }

inside "make run"
began=$(date +%s)
inside "make run"
echo "minimal_debian: make run after installation took $(($(date +%s) - began)) s"
began=$(date +%s)
inside "make test"
echo "minimal_debian: make test took $(($(date +%s) - began)) s"
