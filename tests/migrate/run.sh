#!/usr/bin/env bash
# Moves hosts that run Debian's dockerd to Shoal, with the commands of a new user. As root on x86-64. See README.md.
# Usage: tests/migrate/run.sh [--release RELEASE_FILES] [swarm] [host] [kill] [mesh]
set -euo pipefail
release=
if [ "${1:-}" = --release ]; then release=$(realpath "$2") && shift 2; fi
cd "$(dirname "$0")/../.."
export SHOAL_HOSTS=${SHOAL_HOSTS:-shoal-migrate}
# shellcheck source=tests/migrate/lib.sh
source tests/migrate/lib.sh
[ $# -gt 0 ] || set -- swarm host kill mesh
for part; do [[ $part =~ ^(swarm|host|kill|mesh)$ ]] || fail "unknown part '$part'; use swarm, host, kill or mesh"; done
if [ -z "$release" ]; then
    tests/scripts/install-packages.sh
    tests/scripts/install-tools.sh
    deploy/package.sh
    release=$PWD/target/dist
fi

# The arguments of `docker run` and `docker service create` that `count` needs, besides its volume.
mounts=(--mount 'type=bind,src=/srv,dst=/witness')
for directory in /usr /lib /lib64; do mounts+=(--mount "type=bind,src=$directory,dst=$directory,readonly"); done
# Usage: create_counter NAME OPTION...
create_counter() {
    docker service create --quiet --no-resolve-image --name "$1" "${mounts[@]}" --mount "src=$1,dst=/data" "${@:2}" app:1 count "$1" >/dev/null
}

# These two describe whichever system has Docker's socket.
containers() { on_each "docker ps -q | xargs -r docker inspect --format '{{.Name}} {{.State.Pid}}' | sort"; }
nodes() {
    on host1 "$1 node inspect --format '{{.Description.Hostname}} {{.Spec.Role}} {{.Spec.Availability}} {{.Spec.Labels}}' \$($1 node ls -q)" |
        sed -E 's| ?shoal\.ssh:[^] ]*||' | sort
}

finish_and_reboot() {
    step "finish, and reboot"
    local host boot
    migrate finish --yes admin@host1
    for host in "${members[@]}"; do
        boot=$(on "$host" cat /proc/sys/kernel/random/boot_id)
        on "$host" systemctl reboot || true
        eventually on "$host" "! grep -q $boot /proc/sys/kernel/random/boot_id && docker version"
        on "$host" '! pgrep -x dockerd && [ /run/docker.sock -ef /run/shoal.sock ]'
    done
}

# Usage: shop_serves docker|shoal
shop_serves() {
    eventually runs_in "$1" shop_ 3
    eventually shop_takes_writes
    equal "$(lost_writes)" 0
    equal "$(sql 'SELECT count(*), sum(abalance) = (SELECT sum(delta) FROM pgbench_history) FROM pgbench_accounts')" '100000|t'
}

has_pages() {
    equal "$(laptop curl -sS -m 10 -H 'Host: web.test' 'http://host1/{image,config,secret}')" $'built\nconfigured\nopen sesame'
}
edge_serves() {
    local host
    eventually runs_in "$1" edge_ 6
    eventually has_pages
    for host in "${members[@]}"; do counts "$host" agent; done
}

deploy_edge() { docker stack deploy --resolve-image never -c edge.yml edge >/dev/null; }

test_swarm() {
    step "deploy two stacks and a job on three Docker hosts"
    local before
    start_docker_hosts 3
    form_docker_swarm
    on host1 install /dev/stdin /usr/local/bin/traefik <"$(command -v traefik)"
    deploy_edge
    docker service create --quiet --no-resolve-image --name seed --mode replicated-job "${mounts[@]}" app:1 sh -c 'echo ran >>/witness/seed' >/dev/null
    deploy_shop 1
    edge_serves docker

    step "plan and refusals change nothing"
    before=$(containers)
    migrate plan --copy-secrets admin@host1
    refused --copy-secrets migrate start --yes admin@host1
    on host3 usermod --expiredate 1 admin
    refused host3 migrate "${start[@]}"
    on host3 usermod --expiredate -1 admin
    on_each test ! -e /usr/bin/shoald
    equal "$(containers)" "$before"

    step start
    migrate "${start[@]}"
    migrate status admin@host1
    equal "$(nodes shoal)" "$(nodes docker)"
    shop_serves shoal
    edge_serves shoal
    equal "$(on_each "grep -rlsF 'open sesame' /tmp /var/{tmp,log} /var/lib/{docker,shoal} || true")" ""

    step "revert one group, and move it again"
    migrate revert admin@host1 shop
    shop_serves docker
    edge_serves shoal
    migrate "${start[@]}" --group shop
    shop_serves shoal

    finish_and_reboot
    shop_serves shoal
    edge_serves shoal
    equal "$(on_each 'cat /srv/seed 2>/dev/null || true')" ran
    on host3 test -e /var/lib/docker/volumes/shop_db/_data/PG_VERSION

    step "the unchanged stack files restart nothing"
    before=$(containers)
    deploy_edge
    docker stack deploy --resolve-image never -c shop.yml shop >/dev/null
    shop_serves shoal
    equal "$(containers)" "$before"
}

# Usage: settings docker|shoal
settings() {
    on host1 "docker -H unix:///run/$1.sock inspect --format '{{.Name}} {{.State.Running}} {{.HostConfig.RestartPolicy}} {{range .Mounts}}{{.Name}}{{end}}' \
        blog-store-1 blog-front-1 notes anonymous stopped"
}
compose() { on host1 "cd files && docker-compose $*"; }
host_serves() {
    local name
    eventually runs_in "$1" '' 4
    for name in store notes anonymous; do counts host1 $name; done
    eventually laptop curl -fsS -m 10 -o /dev/null http://host1:8080/numbers
}

test_host() {
    step "run a Compose project and standalone containers on one Docker host"
    local before
    start_docker_hosts 1
    on host1 install /dev/stdin /usr/local/bin/docker-compose <"$(command -v docker-compose)"
    compose --progress quiet up --detach
    docker run --detach --name notes --restart always "${mounts[@]}" --volume notes:/data app:1 count notes >/dev/null
    docker run --detach --name anonymous --restart unless-stopped "${mounts[@]}" --volume /data app:1 count anonymous >/dev/null
    docker run --name stopped --restart on-failure:3 --volume stopped:/data app:1 sh -c 'echo ran >>/data/runs'
    before=$(settings docker)

    # They all write to /srv, so all but `stopped` are in the group `blog`.
    step "a group that fails on Shoal goes back"
    on host1 touch /srv/notes.fails-on-shoal
    refused "going back to Docker" migrate "${start[@]}" --timeout 10s
    host_serves docker
    on host1 rm /srv/notes.fails-on-shoal

    step "start, revert and start"
    migrate "${start[@]}"
    host_serves shoal
    equal "$(settings shoal)" "$before"
    migrate revert admin@host1
    host_serves docker
    equal "$(settings docker)" "$before"
    for group in blog stopped; do migrate "${start[@]}" --group $group; done

    step "a restart of dockerd starts nothing that has moved"
    on host1 systemctl restart docker
    host_serves shoal

    finish_and_reboot
    host_serves shoal
    equal "$(docker run --rm --volume stopped:/data app:1 cat /data/runs)" ran
    before=$(containers)
    compose up --detach
    equal "$(containers)" "$before"
}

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

mesh_serves() {
    eventually runs_in "$1" mesh 1
    counts host1 mesh
    for port in 8080 30000; do eventually laptop curl -fsS -m 10 -o /dev/null "http://host1:$port/numbers"; done
}

test_mesh() {
    step "publish a chosen and an assigned port in Docker's routing mesh, in a virtual machine"
    patience=900
    start_docker_hosts --vm 1
    form_docker_swarm
    create_counter mesh --publish 8080:80 --publish target=80
    mesh_serves docker
    step start
    # On an emulated CPU, Docker can take minutes to start a task.
    migrate "${start[@]}" --timeout 15m
    mesh_serves shoal
    step revert
    migrate revert --timeout 15m admin@host1
    mesh_serves docker
    migrate "${start[@]}" --timeout 15m --group mesh
    finish_and_reboot
    mesh_serves shoal
}

for part; do
    "test_$part"
    "$hosts" down
    step "$part passed"
done
