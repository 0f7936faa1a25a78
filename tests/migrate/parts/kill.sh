# A part of run.sh: each command is killed at each of its steps.
# shellcheck shell=bash disable=SC2154

# Usage: kill_at_next_step PATTERN ARGUMENT... Kills the command at its first matching line that is not in `killed_at`.
# Returns 1 if it finishes instead.
declare -A killed_at
kill_at_next_step() {
    local client line
    exec 3< <(exec "$hosts" exec laptop "$home/.local/bin/shoal" migrate "${@:2}" </dev/null 2>&1)
    client=$!
    while read -r line <&3; do
        [[ $line != error:* ]] || fail "$line"
        line=${line//[0-9]/}
        [[ $line =~ $1 && -z ${killed_at[$2 $line]:-} ]] || continue
        killed_at[$2 $line]=true
        echo "killed $2 at: $line"
        kill -KILL $client 2>/dev/null || true
        wait $client || true
        return
    done
    wait $client || fail "migrate ${*:2} failed"
    return 1
}

pair_serves() {
    runs_in "$1" '(service|container)' 2
    counts host1 service
    counts host1 container
    laptop curl -fsS -m 10 -o /dev/null http://host1:8080/numbers
}

test_kill() {
    step "run a service and a container in one group"
    start_docker_hosts 2
    form_docker_swarm
    docker network create --driver overlay --attachable shared >/dev/null
    create_counter service --network shared --endpoint-mode dnsrr --secret password --constraint node.hostname==host1 \
        --publish mode=host,published=8080,target=80
    docker run --detach --name container --restart always --network shared "${mounts[@]}" --volume container:/data app:1 count container >/dev/null

    step "kill the first start at each step in turn"
    while kill_at_next_step '^(host|container: |Copying)' "${start[@]}"; do :; done
    pair_serves shoal

    step "kill revert and start at each step, and run them again"
    killed_at=()
    local kills=-1
    while ((${#killed_at[@]} > kills)); do
        kills=${#killed_at[@]}
        if kill_at_next_step ^container: revert admin@host1; then migrate revert admin@host1 >/dev/null; fi
        pair_serves docker
        if kill_at_next_step ^container: "${start[@]}" --group container; then migrate "${start[@]}" --group container >/dev/null; fi
        pair_serves shoal
    done
    ((kills > 4)) || fail "only $kills steps were interrupted"

    step "an interrupted revert does not overwrite what another program wrote to Docker's copy"
    killed_at=()
    kill_at_next_step '^container: stopping' revert admin@host1
    local late=/var/lib/docker/volumes/container/_data/late
    on host1 touch $late
    refused "was written after" migrate revert admin@host1
    on host1 rm $late
    pair_serves shoal

    step "kill finish at each step in turn"
    while kill_at_next_step . finish --yes admin@host1; do :; done
    pair_serves shoal
}
