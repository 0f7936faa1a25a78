# shellcheck shell=sh
# Prepares a host to run Shoal beside Docker. It creates the socket marker, and runs accept-bridges.sh now and after
# each start of dockerd.
#
# Input: SOCKET_MARKER is the marker's path, and ACCEPT_BRIDGES is the text of accept-bridges.sh.
# Output: none.

mkdir -p /etc/shoal
touch "$SOCKET_MARKER"
printf '%s' "$ACCEPT_BRIDGES" >/etc/shoal/accept-bridges.sh
sh -e /etc/shoal/accept-bridges.sh
mkdir -p /etc/systemd/system/docker.service.d
printf '[Service]\nExecStartPost=-/bin/sh /etc/shoal/accept-bridges.sh\n' >/etc/systemd/system/docker.service.d/shoal.conf
systemctl daemon-reload
sync -f /etc/shoal
