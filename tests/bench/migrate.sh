#!/usr/bin/env bash
# `tests/bench/run.sh migrate`: measures the pause of a database that moves from Docker, and the cost of many services.
# Usage: tests/bench/migrate.sh RELEASE_FILES [pause] [services]
set -euo pipefail
[ -d "${1:-}" ] || { echo "usage: tests/bench/migrate.sh RELEASE_FILES [pause] [services]" >&2; exit 2; }
release=$(realpath "$1")
shift
cd "$(dirname "$0")/../.."
export SHOAL_HOSTS=${SHOAL_HOSTS:-shoal-bench}
# shellcheck source=tests/migrate/lib.sh
source tests/migrate/lib.sh

# Usage: time_pause DESCRIPTION docker|shoal ARGUMENT... Runs `migrate`, which must leave the database in that system.
time_pause() {
    local writes pause own
    writes=$(wc -l <"$home/writes-postgres")
    migrate "${@:3}" >&2
    eventually shop_takes_writes
    runs_in "$2" shop_ 3
    pause=$(tail -n "+$writes" "$home/writes-postgres" | awk 'NR > 1 && $2 - last > gap { gap = $2 - last } { last = $2 } END { print gap }')
    # shellcheck disable=SC2016 # These are awk's fields.
    own=$(on host1 cat "/var/lib/$2/volumes/shop_db/_data/server.log" | awk '
        /received fast shutdown request|starting PostgreSQL/ { since = $1 }
        /database system is shut down/ { stop = $1 - since }
        /ready to accept connections/ { start = $1 - since }
        END { print stop + start }')
    printf '| Pause in %s | %.1f s |\n' "$1" "$pause"
    printf "| The same without PostgreSQL's own stop and start | %.1f s |\n" "$(awk "BEGIN { print $pause - $own }")"
    echo "| Acknowledged writes lost after $1 | $(lost_writes) of $(cat "$home"/writes-* | wc -l) |"
}

measure_pause() {
    start_docker_hosts 1
    form_docker_swarm
    deploy_shop 70
    sql CHECKPOINT
    time_pause "a move" shoal "${start[@]}"
    time_pause "a revert" docker revert admin@host1
    "$hosts" down
}

# Usage: time_services COUNT. Prints the seconds and the client's peak memory in KB. Each service is a group.
time_services() {
    start_docker_hosts 1
    form_docker_swarm
    on host1 "seq -f service%g $1 | xargs -I NAME docker service create --detach --no-resolve-image --name NAME --init app:1 sleep 1d" >/dev/null
    eventually runs_in docker service "$1"
    laptop /usr/bin/time -o "$home/time" -f '%e %M' "$home/.local/bin/shoal" migrate "${start[@]}" --parallel 10 </dev/null >&2
    runs_in shoal service "$1"
    cat "$home/time"
    "$hosts" down >&2
}

measure_services() {
    local few many
    few=$(time_services 10)
    many=$(time_services 100)
    awk '{ printf "| Time for 10 and 100 services, 10 at once | %.1f s and %.1f s |\n", $1, $3
           printf "| Peak memory of the client | %.0f MB and %.0f MB |\n", $2 / 1000, $4 / 1000 }' <<<"$few $many"
}

[ $# -gt 0 ] || set -- pause services
for part; do [[ $part == pause || $part == services ]] || fail "unknown part '$part'; use pause or services"; done
printf '| Measurement | Result |\n|---|---|\n'
for part; do "measure_$part"; done
