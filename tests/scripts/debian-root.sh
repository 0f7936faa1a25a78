#!/usr/bin/env bash
# Builds the root file system of a Debian 12 server for tests/packaged-host and tests/hosts, and prints its directory.
# As root. It is kept in SHOAL_DEBIAN_ROOT or target/debian-root; delete it after a change of this script.
# Usage: tests/scripts/debian-root.sh [--docker|--minimal]
# --docker prints a copy that also has Debian's docker.io. --minimal prints a root that is quick to build, and has only
# what a host in a namespace needs.
set -euo pipefail
cd "$(dirname "$0")/../.."
root=${SHOAL_DEBIAN_ROOT:-$PWD/target/debian-root}

packages=systemd-sysv,iproute2,nftables,curl,procps,openssh-server,sudo
disabled=()
if [ "${1:-}" = --minimal ]; then
    root+=-minimal
else
    packages+=,linux-image-cloud-amd64,udev,dbus,apparmor,tcpdump,keepalived
    # The containers of the web application example mount these instead of pulling images.
    packages+=,postgresql-15,redis-tools,python3-psycopg2,python3-redis
    # shellcheck disable=SC2016 # mmdebstrap passes the directory.
    disabled=(--customize-hook='chroot "$1" systemctl --quiet disable postgresql keepalived')
fi

# Two builds at once would delete each other's files.
mkdir -p "$(dirname "$root")"
exec 9>"$root.lock"
flock 9
if [ ! -d "$root" ]; then
    if ! command -v mmdebstrap >/dev/null; then
        apt-get update -qq >&2
        DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends mmdebstrap debian-archive-keyring >/dev/null
    fi
    rm -rf --one-file-system "$root.new"
    # shellcheck disable=SC2016 # mmdebstrap passes the directory.
    mmdebstrap --quiet --variant=minbase --format=directory --include=$packages "${disabled[@]}" \
        --customize-hook='chroot "$1" useradd --create-home --shell /bin/bash admin' \
        --customize-hook='echo admin:sesame | chroot "$1" chpasswd' \
        bookworm "$root.new" >&2
    mv "$root.new" "$root"
fi
if [ "${1:-}" = --docker ]; then
    if [ ! -d "$root-docker" ]; then
        rm -rf --one-file-system "$root.new"
        cp -a "$root" "$root.new"
        cp /etc/resolv.conf "$root.new/etc"
        chroot "$root.new" sh -ec 'apt-get update -qq
            DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends docker.io
            apt-get clean
            usermod -aG docker admin' >&2
        mv "$root.new" "$root-docker"
    fi
    root+=-docker
fi
echo "$root"
