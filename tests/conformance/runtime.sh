#!/usr/bin/env bash
# Runs containers through Debian's podman or dockerd with shoal-runtime as their OCI runtime.
# Usage, as root: tests/conformance/runtime.sh podman|docker PATH_OF_SHOAL_RUNTIME
# The engine gets its own network, mount and PID namespaces, empty roots and a cgroup, all of which end with the script.
# shellcheck disable=SC2016,SC2317 # The container's shell expands these, and traps call functions.
set -Eeuo pipefail
engine=$1 runtime=$(realpath "$2")

if [ $$ != 1 ]; then
    WORK=$(mktemp -d -t shoal-engine-XXXXXX)
    remove_cgroups() {
        for cgroup in /sys/fs/cgroup/{,*/}"${WORK##*/}"; do
            [ ! -d "$cgroup" ] || find "$cgroup" -depth -type d -delete
        done
    }
    trap 'remove_cgroups; rm -rf "$WORK"' EXIT
    export WORK
    timeout --signal KILL 150 unshare --net --mount --pid --fork --kill-child --mount-proc bash "$0" "$@"
    exit
fi

cd "${WORK:?}"
cgroup=/${WORK##*/}
trap '[ $BASHPID != 1 ] || { echo "FAILED at line ${BASH_LINENO[0]} or $LINENO"; tail -n 30 ./*.log; } >&2' ERR
for directory in /run /var/lib /dev/shm; do mount -t tmpfs tmpfs $directory; done
ip link set lo up

equal() { [ "$1" = "$2" ] || { printf 'expected:\n%s\ngot:\n%s\n' "$2" "$1" >&2 && false; }; }
code() { "$@" >/dev/null 2>>client.log && echo 0 || echo $?; }
eventually() {
    for _ in $(seq 600); do "$@" >/dev/null 2>&1 && return; sleep 0.1; done
    "$@"
}

if [ "$engine" = podman ]; then
    # podman's default limits exceed what root may set without CAP_SYS_RESOURCE.
    printf '[containers]\ndefault_ulimits = ["nofile=1024:1024", "nproc=1024:1024"]\n' >containers.conf
    export CONTAINERS_CONF=$WORK/containers.conf
    cli() { podman --runtime "$runtime" --storage-driver vfs --cgroup-manager cgroupfs --events-backend none "$@"; }
    state=/run/shoal-runtime
else
    echo "{\"deprecated-key-path\": \"$WORK/key.json\"}" >daemon.json
    PATH=$PATH:/usr/sbin dockerd --config-file daemon.json --add-runtime "shoal=$runtime" --default-runtime shoal \
        --storage-driver vfs --bridge none --iptables=false --exec-opt native.cgroupdriver=cgroupfs \
        --cgroup-parent "$cgroup" >dockerd.log 2>&1 &
    cli() { DOCKER_CONFIG=$WORK/client docker --host unix:///run/docker.sock "$@"; }
    eventually cli version
    state=/run/docker/runtime-runc/moby
fi

mkdir -p image/bin image/tmp shared
cp /bin/busybox image/bin/
for applet in $(/bin/busybox --list); do [ "$applet" = busybox ] || ln -s busybox "image/bin/$applet"; done
image=localhost/shell:1
tar -C image -c . | cli import - $image >/dev/null 2>>client.log
run() { cli run --pull never --network none --cgroup-parent "$cgroup" "$@"; }
inspect() { cli inspect --format "{{.State.$1}}" box; }
is_ready() { cli logs box | grep ready; }
memory_limit() { cli exec box sh -c 'cd /sys/fs/cgroup; cat memory.max 2>/dev/null || cat memory/memory.limit_in_bytes'; }

echo '== run'
equal "$(echo hello | run --rm -i --hostname name -u 5:6 -v "$WORK/shared:/shared:ro" $image \
    sh -c 'cat; hostname; id -u; grep Seccomp: /proc/self/status; grep -c " /shared ro" /proc/self/mountinfo')" \
    $'hello\nname\n5\nSeccomp:\t2\n1'
equal "$(run --rm -t $image tty)" $'/dev/pts/0\r'
equal "$(code run --rm $image sh -c 'exit 7') $(code run --rm $image nope) $(code run --rm $image /tmp)" '7 127 126'
equal "$(run --rm --privileged --pid host $image sh -c 'test $$ != 1 && ls /dev/kmsg')" /dev/kmsg

echo '== exec'
id=$(run -d --name box --memory 64m $image sh -c 'trap "exit 3" TERM; echo ready; sleep 1000 & wait')
eventually is_ready
equal "$("$runtime" --root $state list -q)" "$id"
equal "$(echo in | cli exec -i -u 5 -w /tmp -e A=b box sh -c 'echo $(cat) $(id -u) $PWD $A')" 'in 5 /tmp b'
equal "$(cli exec -t box tty)" $'/dev/pts/0\r'
equal "$(code cli exec box sh -c 'exit 9')" 9
equal "$(cli top box | grep -c 'sleep 1000 *$')" 1

echo '== update and pause'
equal "$(memory_limit)" 67108864
cli update --memory 32m --memory-swap 32m box >/dev/null
equal "$(memory_limit)" 33554432
cli pause box >/dev/null
equal "$(inspect Status)" paused
cli unpause box >/dev/null

echo '== stop'
cli stop box >/dev/null
equal "$(inspect Status) $(inspect ExitCode)" 'exited 3'
cli start box >/dev/null
cli kill box >/dev/null
equal "$(cli wait box)" 137
cli rm box >/dev/null
equal "$(ls -A $state)" ''
equal "$(find /sys/fs/cgroup/ -path "*$cgroup/*$id*" 2>/dev/null)" ''
echo passed
