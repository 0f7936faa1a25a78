#!/usr/bin/env bash
# Moves hosts that run dockerd to Shoal, with the commands of a new user. As root on x86-64. See README.md.
# Usage: tests/migrate/run.sh [--release RELEASE_FILES] [swarm] [host] [untidy] [kill] [mesh]
set -euo pipefail
release=
if [ "${1:-}" = --release ]; then release=$(realpath "$2") && shift 2; fi
cd "$(dirname "$0")/../.."
export SHOAL_HOSTS=${SHOAL_HOSTS:-shoal-migrate}
# shellcheck source=tests/migrate/lib.sh
source tests/migrate/lib.sh
[ $# -gt 0 ] || set -- swarm host untidy kill mesh
for part; do [ -f "tests/migrate/parts/$part.sh" ] || fail "unknown part '$part'; use swarm, host, untidy, kill or mesh"; done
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
    migrate finish --yes admin@host1
    reboot_without_docker
}

reboot_without_docker() {
    local host boot
    for host in "${members[@]}"; do
        boot=$(on "$host" cat /proc/sys/kernel/random/boot_id)
        on "$host" systemctl reboot || true
        eventually on "$host" "! grep -q $boot /proc/sys/kernel/random/boot_id && docker version"
        on "$host" '! pgrep -x dockerd && [ /run/docker.sock -ef /run/shoal.sock ]'
    done
}

compose() { on host1 "cd files && docker-compose $*"; }

# Runs the container `supervised`, which only its unit starts. It logs each start in its own layer.
start_supervised() {
    docker create --name supervised --init --network none app:1 sh -c 'echo started >>/starts; exec sleep 1d' >/dev/null
    on host1 'cp files/supervised.service /etc/systemd/system && systemctl --quiet enable --now supervised'
    eventually supervised_has_started 1
}
# Usage: supervised_has_started TIMES
supervised_has_started() { equal "$(on host1 'systemctl is-active supervised && docker exec supervised grep -c . /starts')" "active"$'\n'"$1"; }

for part; do
    # shellcheck source=/dev/null
    source "tests/migrate/parts/$part.sh"
    "test_$part"
    "$hosts" down
    step "$part passed"
done
