#!/bin/sh
# Installs or upgrades Shoal under /usr/local, from the unpacked tarball, on a host with systemd. Run it as root.
# Usage: install.sh [--uninstall]
# An upgrade restarts only the daemon. Uninstalling keeps /etc/shoal and /var/lib/shoal.
set -eu
cd "$(dirname "$0")"
prefix=/usr/local
umask 022

fail() {
    echo "install.sh: $*" >&2
    exit 1
}
[ "$(id -u)" = 0 ] || fail "run it as root"
[ -d /run/systemd/system ] || fail "systemd is not running; copy the programs in bin/ to $prefix/bin and start shoald yourself"
[ ! -e /usr/bin/shoald ] || fail "Shoal is installed from a package; upgrade or remove that package instead"

case "$*" in
"")
    bin/shoald --version >/dev/null || fail "these programs do not run on this host; they need its architecture, and glibc 2.34 or later"
    is_upgrade=false
    [ ! -e $prefix/bin/shoald ] || is_upgrade=true
    getent group docker >/dev/null || groupadd --system docker
    find bin lib share -type f | while read -r file; do
        # Renaming is atomic, and works while the old program runs.
        install -D -m "$(stat -c %a "$file")" "$file" "$prefix/$file.new"
        mv "$prefix/$file.new" "$prefix/$file"
    done
    # A file keeps the SELinux label of its temporary name.
    if command -v restorecon >/dev/null; then restorecon $prefix/bin/shoal* $prefix/lib/systemd/system/shoal*; fi
    [ -e /etc/shoal/daemon.json ] || install -D -m 644 daemon.json /etc/shoal/daemon.json
    systemctl daemon-reload
    $is_upgrade || systemctl --quiet enable shoald.socket shoald.service
    systemctl restart shoald.service
    echo "Shoal is installed. Check this host with 'shoal doctor'."
    ;;
--uninstall)
    [ -e $prefix/bin/shoald ] || fail "Shoal is not installed in $prefix"
    systemctl stop shoal-containers.service
    systemctl --quiet disable --now shoald.socket shoald.service
    $prefix/bin/shoald cleanup
    find bin lib share -type f | while read -r file; do rm -f "$prefix/$file"; done
    systemctl daemon-reload
    echo "Shoal is removed. To delete its settings and data, remove /etc/shoal and /var/lib/shoal."
    ;;
*) fail "unknown argument '$*'; usage: install.sh [--uninstall]" ;;
esac
