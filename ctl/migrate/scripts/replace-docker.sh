# shellcheck shell=sh
# Stops and disables dockerd, gives its socket's path to Shoal, and removes the firewall script of prepare-host.sh. A
# lost connection does not interrupt it.
#
# Input: DOCKER_CLIENT is the command that reaches dockerd, and SOCKET_MARKER is the path of the socket marker.
# Output: none. It fails if a dockerd still answers.

trap '' HUP PIPE
for unit in docker.socket docker.service; do
    if [ ! -L "/etc/systemd/system/$unit" ] && systemctl cat "$unit" >/dev/null 2>&1; then
        systemctl --quiet disable --now "$unit"
        # The mask keeps an upgrade of Docker's package from starting it. A unit in this directory cannot be masked.
        [ -e "/etc/systemd/system/$unit" ] || systemctl --quiet mask "$unit"
    fi
done
if [ "$(readlink /var/run/docker.sock)" != shoal.sock ] && $DOCKER_CLIENT version >/dev/null 2>&1; then
    echo "dockerd does not belong to docker.service; stop and disable it, and run this command again" >&2
    exit 1
fi
echo host >"$SOCKET_MARKER"
sync "$SOCKET_MARKER"
ln -sfn shoal.sock /var/run/docker.sock
rm -f /etc/systemd/system/docker.service.d/shoal.conf /etc/shoal/accept-bridges.sh
