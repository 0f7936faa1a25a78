# shellcheck shell=sh
# Stops dockerd, replaces its units with placeholders, gives its socket's path to Shoal, and starts the units that need
# it again. Also removes the firewall script of prepare-host.sh. A lost connection does not interrupt it.
#
# Input: DOCKER_CLIENT is the command that reaches dockerd, and SOCKET_MARKER is the path of the socket marker.
# CONTAINER_UNITS has the units of the moved containers, one on each line. DOCKER_ROOT is Docker's data root, which is
# stored in ROOT_FILE for a repeated run.
# Output: the units that did not start, one on each line. It fails if a dockerd still answers.

trap '' HUP PIPE
units=/etc/systemd/system
placeholder='Description=Placeholder for Docker, which Shoal has replaced'
is_replaced() { grep -qsx "$placeholder" "$units/$1"; }
printf '%s\n' "$DOCKER_ROOT" >"$ROOT_FILE"

# systemd stops the units that require Docker's. They are listed in a file, so that a repeated run still knows them.
to_start=/run/shoal-migrate.units
printf '%s\n' "$CONTAINER_UNITS" >>"$to_start"
for unit in docker.socket docker.service; do
    systemctl list-dependencies --reverse --all --plain --full "$unit" 2>/dev/null || true
done | awk '{ print $NF }' | sort -u | while IFS= read -r unit; do
    case $(systemctl is-active "$unit") in active | activating | reloading) printf '%s\n' "$unit" ;; esac
done >>"$to_start"

for unit in docker.socket docker.service; do
    if ! is_replaced "$unit" && [ ! -c "$units/$unit" ] && systemctl cat "$unit" >/dev/null 2>&1; then
        systemctl --quiet stop "$unit"
        systemctl --quiet disable "$unit"
    fi
done
if [ "$(readlink /var/run/docker.sock)" != shoal.sock ] && $DOCKER_CLIENT version >/dev/null 2>&1; then
    echo "dockerd does not belong to docker.service; stop and disable it, and run this command again" >&2
    exit 1
fi
echo host >"$SOCKET_MARKER"
sync "$SOCKET_MARKER"
ln -sfn shoal.sock /var/run/docker.sock
rm -f "$units/docker.service.d/shoal.conf" /etc/shoal/accept-bridges.sh
rmdir "$units/docker.service.d" 2>/dev/null || true

# Usage: replace UNIT LINE... The unit's drop-ins are set aside too, because they could start dockerd.
# A mask would keep the dependent units from starting. With an alias, removing Docker's package would stop shoald.
replace() {
    unit=$1
    shift
    if is_replaced "$unit"; then return; fi
    for path in "$units/$unit" "$units/$unit.d"; do
        [ ! -e "$path" ] || mv -T --backup=numbered "$path" "$path.before-migration"
    done
    printf '%s\n' '[Unit]' "$placeholder" Wants=shoald.service After=shoald.service "$@" >"$units/$unit"
}
# A socket unit must listen on something. By default it would start before all services, and so before shoald.
replace docker.socket DefaultDependencies=no '[Socket]' ListenFIFO=/run/docker.placeholder SocketMode=0600
replace docker.service Requires=docker.socket '[Service]' Type=oneshot RemainAfterExit=yes ExecStart=/bin/true \
    '[Install]' WantedBy=multi-user.target
systemctl daemon-reload
# It is enabled so that a unit with only After=docker.service waits for shoald too.
systemctl --quiet enable --now docker.service
sync -f "$units"

sort -u "$to_start" | while IFS= read -r unit; do
    if [ -z "$unit" ] || systemctl --quiet is-active "$unit"; then continue; fi
    # A unit that has failed since its container moved may have reached its start limit.
    systemctl reset-failed "$unit" 2>/dev/null || true
    timeout 60 systemctl start "$unit" >/dev/null 2>&1 || printf '%s\n' "$unit" || true
done
rm "$to_start"
