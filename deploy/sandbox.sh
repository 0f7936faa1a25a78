#!/usr/bin/env bash
# Runs three Shoal hosts and an image registry in network namespaces on this machine, for docs/start/quick-start.md.
# The hosts can reach each other and the registry, and nothing else. Run it as root, with shoald and shoal on the PATH.
# `tutorial` instead starts bare servers for docs/tutorial, on which the reader installs Shoal over SSH.
# SHOAL_SANDBOX names the namespaces, the cgroup and the directory in /tmp, so that several sandboxes can coexist.
set -euo pipefail

name=${SHOAL_SANDBOX:-shoal-sandbox}
state=/tmp/$name
# Tells a sandbox from another directory of that name, which `down` must not delete.
marker=$state/registry.yml
demo=$(dirname "$(readlink -f "$0")")/demo
hosts=(host1 host2 host3)
subnet=10.98.0
registry=$subnet.100:5000

fail() {
    echo "sandbox: $*" >&2
    exit 1
}

usage() {
    cat >&2 <<USAGE
Usage: $0 up [OPTION...]        start the hosts and the registry; shoald gets the options
       $0 exec HOST COMMAND...  run a command on host1, host2 or host3
       $0 cut HOST              disconnect a host from the network
       $0 heal HOST             reconnect it
       $0 down                  stop and delete everything
       $0 tutorial              open a shell with three bare servers, which last until it exits
USAGE
    exit 2
}

# Other users can create names in /tmp, so only a directory that root owns counts.
is_up() { [ -d "$state" ] && [ ! -L "$state" ] && [ -O "$state" ]; }

check_host() {
    is_up || fail "not running; start it with: $0 up"
    [[ $1 == host[123] ]] || fail "unknown host '$1'; use host1, host2 or host3"
}

inside() { nsenter --net="/run/netns/$name-$1" -- "${@:2}"; }

# Starts a daemon in a namespace. It gets its own session, so that it outlives this script and its terminal.
start() { inside "$1" setsid --fork "${@:2}" </dev/null >"$state/$1.log" 2>&1; }

wait_until_ready() {
    for _ in $(seq 300); do
        if "${@:2}" >/dev/null 2>&1; then return; fi
        sleep 0.1
    done
    cat "$state/$1.log" >&2
    fail "$1 did not start"
}

add_namespace() {
    local space=$name-$1
    ip netns add "$space"
    ip -n "$name-switch" link add "$1" type veth peer name eth0 netns "$space"
    ip -n "$name-switch" link set "$1" master br0 up
    ip -n "$space" link set lo up
    ip -n "$space" addr add "$2/24" dev eth0
    ip -n "$space" link set eth0 up
}

start_registry() {
    add_namespace registry "${registry%:*}"
    cat >"$state/registry.yml" <<YAML
version: 0.1
storage: {filesystem: {rootdirectory: $state/registry}}
http: {addr: "$registry"}
YAML
    start registry docker-registry serve "$state/registry.yml"
}

start_host() {
    add_namespace "$1" "$subnet.${1#host}"
    # shellcheck disable=SC2016 # The inner shell expands these.
    start "$1" unshare --uts sh -c 'echo "$0" >/proc/sys/kernel/hostname && exec "$@"' "$1" \
        shoald --data-root "$state/$1/data" --exec-root "$state/$1/exec" --pidfile "$state/$1.pid" \
        --host "unix://$state/$1.sock" --group '' --config-file /dev/null --cgroup-parent "/$name/$1" \
        --insecure-registry "$registry" "${@:2}"
}

up() {
    local program host
    for program in shoald shoal busybox curl docker-registry ip nsenter; do
        command -v "$program" >/dev/null || fail "$program is not on the PATH; see docs/start/quick-start.md"
    done
    if ldd "$(command -v busybox)" >/dev/null 2>&1; then fail "busybox must be static; install busybox-static"; fi
    mkdir -m 700 "$state" 2>/dev/null || fail "$state exists; remove the sandbox with: ${SHOAL_SANDBOX:+SHOAL_SANDBOX=$name }$0 down"
    touch "$marker"
    trap down EXIT

    ip netns add "$name-switch"
    ip -n "$name-switch" link add br0 type bridge
    ip -n "$name-switch" link set br0 up
    start_registry
    for host in "${hosts[@]}"; do start_host "$host" "$@"; done
    wait_until_ready registry inside registry curl -sf --noproxy '*' "http://$registry/v2/"
    inside registry bash "$demo/image.sh" "$(command -v busybox)" "$registry" busybox 1
    for host in "${hosts[@]}"; do
        wait_until_ready "$host" shoal --host "unix://$state/$host.sock" version
        printf '%-10s%s\n' "$host" "$subnet.${host#host}"
    done
    printf '%-10s%s\n' registry "$registry (busybox:1)"
    trap - EXIT
}

# Daemons and keepers are in the sandbox's network namespaces. Containers are in its cgroups.
processes() {
    local space
    for space in "${hosts[@]}" registry; do ip netns pids "$name-$space"; done
    find /sys/fs/cgroup/{,*/}"$name" -name cgroup.procs -exec cat {} +
} 2>/dev/null

down() {
    is_up || return 0
    [ -e "$marker" ] || fail "$state holds no sandbox; give SHOAL_SANDBOX another name"
    # Remove whatever exists, also after a partial start.
    set +e
    local pids space
    for _ in $(seq 50); do
        mapfile -t pids < <(processes | sort -u)
        [ ${#pids[@]} -gt 0 ] || break
        kill -KILL "${pids[@]}" 2>/dev/null
        sleep 0.1
    done
    find /sys/fs/cgroup/{,*/}"$name" -depth -type d -exec rmdir {} + 2>/dev/null
    awk -v below="$state/" 'index($5, below) == 1 { print $5 }' /proc/self/mountinfo | sort -r | xargs -r -n1 umount -l
    for space in "${hosts[@]}" registry switch; do ip netns del "$name-$space" 2>/dev/null; done
    rm -rf --one-file-system "$state"
}

[ "$(id -u)" = 0 ] || fail "run it as root: the hosts are network namespaces"
[[ $name =~ ^shoal[a-z0-9-]+$ ]] || fail "SHOAL_SANDBOX must be 'shoal' followed by lower-case letters, digits or hyphens"
case "${1:-} $#" in
"up "*) up "${@:2}" ;;
"tutorial 1") SHOAL_HOSTS=$name-tutorial exec "$demo/tutorial/start.sh" ;;
"down 1") down ;;
"cut 2") check_host "$2" && ip -n "$name-switch" link set "$2" down ;;
"heal 2") check_host "$2" && ip -n "$name-switch" link set "$2" up ;;
"exec "*)
    [ $# -ge 3 ] || usage
    check_host "$2"
    export SHOAL_HOST=unix://$state/$2.sock DOCKER_HOST=unix://$state/$2.sock no_proxy='*' NO_PROXY='*'
    inside "$2" "${@:3}"
    ;;
*) usage ;;
esac
