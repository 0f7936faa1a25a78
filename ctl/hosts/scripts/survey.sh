# shellcheck shell=sh
# Collects the facts about a host. It does not touch the API's socket, which would start a stopped daemon.
#
# Input: LOGIN_USER is the user who has logged in.
# Output: one fact on each line. The first word says which.

has_swarm_data() {
    root=$(grep -v '^ *//' "/etc/$1/daemon.json" 2>/dev/null | sed -n 's/.*"data-root" *: *"\([^"]*\)".*/\1/p')
    [ -e "${root:-/var/lib/$1}/swarm/state.json" ]
}
command -v ip >/dev/null || { echo "the program ip is missing; install iproute2" >&2; exit 1; }
[ -d /run/systemd/system ] || { echo "systemd is not running; install Shoal and join by hand" >&2; exit 1; }
echo "time $(date +%s)"
echo "name $(uname -n)"
echo "groups $(id -Gn -- "$LOGIN_USER")"
echo "version $(shoald --version 2>/dev/null)"
ip -o address show up scope global | sed 's/^/address /'
ip -o -4 route show | sed 's/^/route /'
if systemctl is-active --quiet shoald.service; then echo running; fi
command -v restic >/dev/null || echo no-restic
if has_swarm_data shoal; then echo shoal-swarm; fi
if has_swarm_data docker; then echo docker-swarm; fi
