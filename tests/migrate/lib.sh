# What run.sh and tests/bench/migrate.sh share. Source it in the repository's root, with SHOAL_HOSTS and `release` set.
# shellcheck shell=bash disable=SC2034,SC2154

# shellcheck source=tests/hosts/lib.sh
source tests/hosts/lib.sh
export PATH=$PATH:$PWD/target/tools/bin

# Runs Docker's client on host1, in the directory with the stack files.
docker() { on host1 "cd files && docker ${*@Q}"; }
on_each() { for host in "${members[@]}"; do on "$host" "$@" </dev/null; done; }
migrate() { shoal migrate "$@" </dev/null; }
start=(start --yes --copy-secrets admin@host1)

# Usage: start_docker_hosts [OPTION...] COUNT. Each host builds the image itself.
start_docker_hosts() {
    local host
    mapfile -t members < <(seq -f host%g "${*: -1}")
    start_hosts "$release" --docker "$@"
    for host in "${members[@]}"; do
        tar -c -C tests/migrate files | on "$host" tar -x
        on "$host" 'install /dev/stdin files/image/busybox' <"$(command -v busybox)"
        eventually on "$host" docker version
        on "$host" docker build --quiet --tag app:1 files/image >/dev/null
    done
    step "the peer is dockerd $(docker version --format '{{.Server.Version}}')"
}

# host1 is the manager, and the last host has the database's label.
form_docker_swarm() {
    local host
    docker swarm init --advertise-addr 10.97.0.1 >/dev/null
    for host in "${members[@]:1}"; do
        on "$host" docker swarm join --token "$(docker swarm join-token -q worker)" 10.97.0.1 >/dev/null
    done
    docker node update --label-add disk=ssd "${members[-1]}" >/dev/null
    printf 'open sesame' | docker secret create password - >/dev/null
}

# Usage: running docker|shoal NAME. Counts the running containers whose name starts with NAME, on all hosts.
running() { on_each "if [ -S /run/$1.sock ] && [ ! -L /run/$1.sock ]; then docker -H unix:///run/$1.sock ps -q -f 'name=^/?$2'; fi" | wc -l; }
# Usage: runs_in docker|shoal NAME COUNT
runs_in() {
    local expected="$3 in Docker, 0 in Shoal"
    if [ "$1" = shoal ]; then expected="0 in Docker, $3 in Shoal"; fi
    equal "$2: $(running docker "$2") in Docker, $(running shoal "$2") in Shoal" "$2: $expected"
}

# Usage: counts HOST NAME. Checks that `count NAME` writes, has lost no number, and has never run twice at once.
counts() {
    local numbers
    numbers=$(on "$1" "cat /srv/$2")
    equal "$numbers" "$(grep -xE '[0-9]+' <<<"$numbers" | sort -nu)"
    eventually on "$1" "[ \$(tail -n 1 /srv/$2) -gt ${numbers##*$'\n'} ]"
}

sql() { laptop env PGPASSWORD='open sesame' psql -h "${members[-1]}" -U postgres -qAtc "$1"; }

# Usage: deploy_shop SCALE. One unit of pgbench's scale takes 15 MB.
deploy_shop() {
    docker stack deploy --resolve-image never -c shop.yml shop >/dev/null
    eventually sql 'CREATE TABLE numbers (number int)'
    laptop env PGPASSWORD='open sesame' pgbench -h "${members[-1]}" -U postgres --initialize -I dtGp --quiet --scale "$1" postgres >&2
    eventually runs_in docker shop_ 3
    redis_host=$(docker service ps --filter desired-state=running --format '{{.Node}}' shop_redis)
    start_writes postgres "${members[-1]}"
    start_writes redis "$redis_host"
    eventually shop_takes_writes
}

# The writers end with the laptop.
start_writes() {
    "$hosts" exec laptop /usr/bin/python3 tests/migrate/writes.py "$1" "$2" >"$home/writes-$1" &
    disown
}

shop_takes_writes() {
    local before after
    before=$(wc -l <"$home/writes-postgres" && wc -l <"$home/writes-redis" && sql 'SELECT count(*) FROM pgbench_history')
    sleep 1
    after=$(wc -l <"$home/writes-postgres" && wc -l <"$home/writes-redis" && sql 'SELECT count(*) FROM pgbench_history')
    paste <(echo "$before") <(echo "$after") | awk '$2 <= $1 { idle = 1 } END { exit idle }'
}

# Prints the number of acknowledged writes that PostgreSQL and Redis do not have.
lost_writes() {
    local acknowledged stored
    acknowledged=$(awk '{ print FILENAME ~ /redis$/ ? "redis" : "postgres", $1 }' "$home"/writes-{postgres,redis})
    stored=$(sql "SELECT 'postgres ' || number FROM numbers" && laptop redis-cli -h "$redis_host" lrange numbers 0 -1 | sed 's/^/redis /')
    comm -23 <(sort <<<"$acknowledged") <(sort <<<"$stored") | wc -l
}
