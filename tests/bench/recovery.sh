#!/usr/bin/env bash
# `tests/bench/run.sh recovery`: times the recovery of three stacks with 1 GB, beside `restic restore` of the same data.
# Usage: tests/bench/recovery.sh RELEASE_FILES
set -euo pipefail
[[ $# = 1 && -d $1 ]] || { echo "usage: tests/bench/recovery.sh RELEASE_FILES" >&2; exit 2; }
release=$(realpath "$1")
cd "$(dirname "$0")/../.."
export SHOAL_HOSTS=${SHOAL_HOSTS:-shoal-bench}
# shellcheck source=tests/recovery/lib.sh
source tests/recovery/lib.sh
ports=(8081 8082 8083)

plain_restic() { laptop env "${storage_keys[@]}" RESTIC_PASSWORD=plain restic --quiet --repo "$storage/plain" "$@"; }

prepare() {
    local number
    start_site 6
    create_swarm host1 host2 host3
    mkdir "$home/data"
    for number in 1 2 3; do
        up_project "stack$number" "808$number" "host$number" 334
        get "host1:808$number/data/bulk" >"$home/data/$number"
    done
    saved=$(contents host1 "${ports[@]}")
    enable_backups
    shoal backup create --all
    plain_restic init
    plain_restic backup "$home/data"
    lose_everything host1 host2 host3
}

# The time includes the ten seconds for which the command watches a task without a health check.
recover_and_serve() {
    local port
    shoal "${recover[@]}" admin@host4 admin@host5 admin@host6 </dev/null
    for port in "${ports[@]}"; do eventually get "host4:$port/data/record"; done
}

milliseconds_of() {
    local began
    sync
    began=$(date +%s%3N)
    "$@" >&2
    echo $(($(date +%s%3N) - began))
}

prepare >&2
plain=$(milliseconds_of plain_restic restore latest --target "$home/restored")
rm -r "$home/restored"
whole=$(milliseconds_of recover_and_serve)
has_contents "$saved" host4 "${ports[@]}"
printf '| Measurement | Result |\n|---|---|\n'
awk '{ printf "| Three stacks with 1 GB, from bare hosts to serving | %.1f s |\n", $1 / 1000
       printf "| restic restore of the same data | %.1f s |\n", $2 / 1000
       printf "| Difference | %.1f s |\n", ($1 - $2) / 1000 }' <<<"$whole $plain"
