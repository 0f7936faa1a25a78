#!/usr/bin/env bash
# What record.py traces: `idle` is what every manager runs, and `busy` is what most run sooner or later.
set -euo pipefail
export SHOAL_SANDBOX=shoal-link-order
sandbox=$(dirname "$0")/../sandbox.sh
image=10.98.0.100:5000/busybox:1
on() { "$sandbox" exec "$1" shoal "${@:2}"; }

case $1 in
idle)
    "$sandbox" up --debug
    on host1 swarm init --advertise-addr 10.98.0.1
    for command in "swarm join-token worker" "pull $image" version info "node ls"; do eval "on host1 $command"; done
    # Some periodic work runs once a minute.
    sleep 65
    ;;
busy)
    on host2 swarm join --token "$(on host1 swarm join-token -q manager)" 10.98.0.1:2377
    on host3 swarm join --token "$(on host1 swarm join-token -q worker)" 10.98.0.1:2377
    on host1 network create --driver overlay back
    on host1 service create -q --name web --network back --replicas 3 -p 80:80 --stop-signal KILL "$image" sleep 1000
    on host1 service update -q --force --update-parallelism 0 web
    on host1 run --rm "$image" true
    for command in "service ls" "service ps web" ps "service rm web"; do eval "on host2 $command"; done
    ;;
down) "$sandbox" down ;;
esac >/dev/null
