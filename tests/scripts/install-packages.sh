#!/usr/bin/env bash
# Installs the Debian packages that the tests need, and those in the arguments, if they are missing.
set -euo pipefail

missing=()
for pair in cc:gcc cc:libc6-dev docker-registry:docker-registry docker:docker.io dockerd:docker.io ip:iproute2 nft:nftables \
    iptables:iptables curl:curl cfssl:golang-cfssl strace:strace python3:python3 openssl:openssl \
    shellcheck:shellcheck clang-14:clang-14 modprobe:kmod script:bsdutils jq:jq ps:procps podman:podman conmon:conmon \
    crun:crun runc:runc rclone:rclone fusermount3:fuse3 prometheus:prometheus chromium:chromium \
    git:git ssh-agent:openssh-client pebble:pebble restic:restic rsync:rsync mkfs.xfs:xfsprogs mkfs.btrfs:btrfs-progs \
    htpasswd:apache2-utils nginx:nginx-light rpmbuild:rpm knotd:knot kdig:knot-dnsutils; do
    PATH=$PATH:/usr/sbin:/sbin command -v "${pair%%:*}" >/dev/null || missing+=("${pair##*:}")
done
# These have no command of their own to look for. Test containers hold nothing but busybox, so it must be the static one.
for package in busybox-static python3-venv python3-docker postgresql python3-psycopg2 python3-redis redis-tools fonts-inter \
    python3-aiosmtpd "$@"; do
    dpkg-query -s "$package" >/dev/null 2>&1 || missing+=("$package")
done
if [ ${#missing[@]} -gt 0 ]; then
    apt-get update -qq
    DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "${missing[@]}" >/dev/null
    # These packages start a server that listens on every address. The tests start their own.
    if [[ " ${missing[*]} " == *" nginx-light "* ]]; then
        service nginx stop
        update-rc.d nginx disable
    fi
    if [[ " ${missing[*]} " == *" prometheus "* && -d /run/systemd/system ]]; then systemctl disable --now prometheus; fi
    if [[ " ${missing[*]} " == *" knot "* && -d /run/systemd/system ]]; then systemctl disable --now knot; fi
fi
