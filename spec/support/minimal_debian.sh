#!/bin/sh
# Runs `make run` and `make test` on the files of this work tree, in a new minimal Debian root that
# has only make. "user" runs them as a user with sudo, in a path with a space. Needs root and
# debootstrap.
#
#     sh spec/support/minimal_debian.sh RELEASE [root|user]     RELEASE: 12, 13 or a codename
set -eu

fail() {
  echo "minimal_debian: $1" >&2
  exit 1
}

USAGE="usage: minimal_debian.sh 12|13|CODENAME [root|user]"
case ${1:-} in
12) release=bookworm ;;
13) release=trixie ;;
[a-z]*) release=$1 ;;
*) fail "$USAGE" ;;
esac
account=${2:-root}
case $account in
root) packages=make home=/root tree=$home/neap path=/usr/sbin:/usr/bin:/sbin:/bin ;;
user) packages=make,sudo home=/home/user tree="$home/my projects/neap" path=/usr/bin:/bin ;;
*) fail "$USAGE" ;;
esac
[ $# -le 2 ] || fail "$USAGE"
[ "$(id -u)" = 0 ] || fail "needs root"
command -v debootstrap >/dev/null || fail "please install debootstrap"

# Every mount is made in a private namespace, so the removal cannot reach the host's files.
work=$(mktemp -d)
root=$work/root
trap 'rm -rf --one-file-system "$work"' EXIT
trap 'exit 1' HUP INT TERM

# Runs a command in the new root. As on an installed system, / is a mount point, and user namespaces
# are allowed, which they would not be after a plain chroot.
inside() {
  unshare --mount sh -ec '
    mount --bind "$0" "$0"
    cd "$0"
    mount -t proc proc proc
    mount --rbind /sys sys
    mount --rbind /dev dev
    pivot_root . mnt
    umount --lazy /mnt
    exec "$@"' "$root" "$@"
}

echo "minimal_debian: installing $release"
if ! unshare --mount debootstrap --variant=minbase --include=$packages "$release" "$root" \
  >"$work/log" 2>&1; then
  fail "debootstrap failed: $(tail -n 5 "$work/log")"
fi
chmod 755 "$root"
echo "127.0.0.1 localhost $(uname -n)" >"$root/etc/hosts"
# An installed system has the security updates, which are where Debian 12 has clang 22.
mirror=$(awk '{ print $2; exit }' "$root/etc/apt/sources.list")
echo "deb $mirror-security $release-security main" >>"$root/etc/apt/sources.list"
# The package lists of a release that is no longer updated may have expired.
echo 'Acquire::Check-Valid-Until "false";' >"$root/etc/apt/apt.conf.d/99expired"
if [ "$account" = user ]; then
  inside useradd --create-home user
  echo "user ALL=(ALL) NOPASSWD: ALL" >"$root/etc/sudoers.d/user"
fi

cd "$(dirname "$0")/../.."
mkdir -p "$root$tree"
git ls-files -z --cached --others --exclude-standard >"$work/files"
# The list includes deleted files until their removal is staged.
tar -c --null --ignore-failed-read -T "$work/files" | tar -x -C "$root$tree"
inside chown -R "$account:" "$home"

for target in run test; do
  began=$(date +%s)
  inside setpriv --reuid="$account" --regid="$account" --init-groups \
    env -i -C "$tree" PATH=$path HOME=$home LC_ALL=C.UTF-8 make $target ||
    fail "make $target failed on $release as $account"
  echo "minimal_debian: make $target took $(($(date +%s) - began)) s"
done
