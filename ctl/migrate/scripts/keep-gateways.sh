# shellcheck shell=sh
# Also gives the loopback interface the host's IPv4 addresses on Docker's own bridges, now and before each start of
# shoald. They then outlast dockerd. They bring no route, so Docker's containers are not disturbed.
#
# Input: none. The caller must reload systemd afterwards.
# Output: none.

mkdir -p /etc/systemd/system/shoald.service.d
for bridge in docker0 docker_gwbridge; do
    gateway=$(ip -o -4 address show dev $bridge scope global 2>/dev/null | sed -n '1s|.* inet \([0-9.]*\)/.*|\1|p')
    [ -n "$gateway" ] || continue
    add="ip address replace $gateway/32 dev lo scope host"
    printf '[Service]\nExecStartPre=-/bin/sh -c "%s"\n' "$add" >/etc/systemd/system/shoald.service.d/$bridge.conf
    $add
done
