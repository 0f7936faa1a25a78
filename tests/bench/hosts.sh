#!/usr/bin/env bash
# `tests/bench/run.sh hosts`: measures swarm create, the loss of the floating address's holder, upgrades and reboots.
# Usage: tests/bench/hosts.sh RELEASE_FILES [create] [floating]. ROUNDS is the number of runs behind each median.
set -euo pipefail
[ -d "${1:-}" ] || { echo "usage: tests/bench/hosts.sh RELEASE_FILES [create] [floating]" >&2; exit 2; }
release=$(realpath "$1")
shift
cd "$(dirname "$0")/../.."
export SHOAL_HOSTS=${SHOAL_HOSTS:-shoal-bench}
# shellcheck source=tests/hosts/lib.sh
source tests/hosts/lib.sh
rounds=${ROUNDS:-3}
# keepalived moves this address between the same hosts.
peer=10.97.0.201
members=(host1 host2 host3)

median() { printf '%s\n' "$@" | sort -g | sed -n "$((($# + 1) / 2))p"; }
ratio() { awk "BEGIN { if ($2 == 0) print \"-\"; else printf \"%.2f\", $1 / $2 }"; }
row() { echo "| $1 | $2 | $3 | $(ratio "$3" "$2") |"; }
create_swarm() { shoal swarm create --yes "${@/#/admin@}" </dev/null >&2; }

# Usage: time_creation COUNT COMMAND... Sets `seconds` to the time that the command takes on that many bare hosts.
time_creation() {
    local names start
    mapfile -t names < <(seq -f host%g "$1")
    start_hosts "$release" "$1"
    sync
    start=$EPOCHREALTIME
    "${@:2}" "${names[@]}"
    seconds=$(awk "BEGIN { printf \"%.1f\", $EPOCHREALTIME - $start }")
    equal "$(on host1 shoal node ls --format '{{.Status}}' | grep -cx Ready)" "$1"
    "$hosts" down
}

measure_create() {
    local count by_hand created medians=()
    for count in 3 10; do
        by_hand=()
        created=()
        for _ in $(seq "$rounds"); do
            time_creation $count create_by_hand "$release"
            by_hand+=("$seconds")
            time_creation $count create_swarm
            created+=("$seconds")
        done
        medians+=("$(median "${created[@]}")")
        row "Seconds from $count bare hosts to a swarm, against a script of ssh and dpkg" "$(median "${by_hand[@]}")" "${medians[-1]}"
    done
    row "Seconds for 10 hosts, against Shoal's for 3" "${medians[@]}"
}

# Starts keepalived with its defaults. Only the priority of the given host is one higher, so that it gets the address.
start_keepalived() {
    local host priority
    for host in "${members[@]}"; do
        priority=100
        if [ "$host" = "$1" ]; then priority=101; fi
        on "$host" 'cat >/etc/keepalived/keepalived.conf && systemctl restart keepalived' <<CONF
vrrp_instance lan {
    interface eth0
    virtual_router_id 1
    priority $priority
    virtual_ipaddress {
        $peer
    }
}
CONF
    done
    eventually peer_is_held_by "$1"
}
peer_is_held_by() { equal "$(holders $peer "${members[@]}")" "$1"; }
runs_on() {
    equal "$(shoal service ps --format '{{.Node}} {{.CurrentState}}' shop_static | sed -n 's/ Running.*//p' | sort | xargs)" "$1"
}
is_settled() {
    equal "$(shoal node ls --format '{{.Status}} {{.ManagerStatus}}' | sort | xargs)" "Ready Leader Ready Reachable Ready Reachable"
    equal "$(shoal service ls --format '{{.Replicas}}')" 3/3
}

# Runs a command while both addresses get requests.
under_load() {
    start_load $peer 200
    start_load "$floating" 200
    "$@" >&2
    stop_load $peer
    stop_load "$floating"
}
lose() {
    "$hosts" power-off "$1"
    eventually serves $peer
    eventually serves "$floating"
}

# Usage: measure_loss Leader|Reachable DESCRIPTION. One power cut hits the holder of both addresses.
measure_loss() {
    local holder peer_gaps=() gaps=()
    for _ in $(seq "$rounds"); do
        holder=$(shoal node ls --format '{{.Hostname}} {{.ManagerStatus}}' | sed -n "s/ $1//p" | tail -n 1)
        hand_over_to "$holder" "${members[@]}"
        start_keepalived "$holder"
        # The handover has moved the tasks too. If they were all lost, both addresses would wait for their replacements.
        shoal service scale --detach shop_static=0 >/dev/null
        eventually runs_on ""
        shoal service scale --detach shop_static=3 >/dev/null
        eventually runs_on "${members[*]}"
        eventually is_settled
        equal "$(shoal node ls --filter "name=$holder" --format '{{.ManagerStatus}}')" "$1"
        under_load lose "$holder"
        peer_gaps+=("$(load_result $peer longest_gap)")
        gaps+=("$(load_result "$floating" longest_gap)")
        step "$2: keepalived ${peer_gaps[-1]} s, Shoal ${gaps[-1]} s"
        "$hosts" power-on "$holder"
        eventually is_settled
    done
    row "Seconds without a response after the holder, $2, is powered off, against keepalived" "$(median "${peer_gaps[@]}")" "$(median "${gaps[@]}")"
}

measure_failures() {
    under_load shoal "${@:2}" --yes </dev/null
    row "Failed requests of $(load_result "$floating" requests) during $1, against keepalived" \
        "$(load_result $peer failed)" "$(load_result "$floating" failed)"
}

measure_floating() {
    start_hosts "$release" 3
    create_swarm "${members[@]}"
    shoal swarm update --floating-address-add "$floating" >/dev/null
    up_shop shoal -f static.yaml >&2
    shoal service scale shop_static=3 >&2
    measure_loss Reachable "a follower"
    measure_loss Leader "the leader"
    next_build "$release" "$home/next"
    measure_failures "an upgrade" swarm upgrade --package "$home/next"
    measure_failures "a reboot of all hosts" node reboot --all
    "$hosts" down
}

[ $# -gt 0 ] || set -- create floating
for part; do [[ $part == create || $part == floating ]] || fail "unknown part '$part'; use create or floating"; done
printf '| Measurement | Baseline | Shoal | Ratio |\n|---|---|---|---|\n'
for part; do "measure_$part"; done
