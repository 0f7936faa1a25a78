#!/usr/bin/env bash
# Runs real tools that are made for Docker on a host with Shoal's package. As root on x86-64. See README.md.
set -euo pipefail
all_parts=(act ansible cadvisor rsyslog shepherd)
usage() {
    echo "usage: tests/tools/run.sh [--release RELEASE_FILES] [PART...]; the parts are: ${all_parts[*]}" >&2
    exit 2
}
release=
if [ "${1:-}" = --release ]; then
    [ $# -ge 2 ] || usage
    release=$(realpath -e "$2")
    shift 2
fi
[ $# -gt 0 ] || set -- "${all_parts[@]}"
for part in "$@"; do [[ " ${all_parts[*]} " == *" $part "* ]] || usage; done
if [ -n "${SHOAL_SHEPHERD:-}" ]; then SHOAL_SHEPHERD=$(realpath -e "$SHOAL_SHEPHERD"); fi
cd "$(dirname "$0")/../.."
if [ -z "$release" ]; then
    tests/scripts/install-packages.sh
    deploy/package.sh
    release=$PWD/target/dist
fi
export SHOAL_HOSTS=${SHOAL_HOSTS:-shoal-tools}
# shellcheck source=tests/tools/lib.sh
source tests/tools/lib.sh

prepare_host() {
    host sh -c 'cat >shoal.deb && dpkg -i shoal.deb' <"$(echo "$release"/shoal_*_amd64.deb)" >/dev/null
    send "$(type -P docker)" /usr/local/bin/docker
    send "$(command -v busybox)" /opt/base/busybox
    send tests/tools/files/Dockerfile /opt/base/Dockerfile
    host shoal build --quiet --tag base /opt/base >/dev/null
}

# Every part starts without a swarm and without containers.
reset_host() {
    if [ "$(docker info --format '{{.Swarm.LocalNodeState}}')" = active ]; then docker swarm leave --force >/dev/null; fi
    eventually host sh -c 'docker ps --all --quiet | xargs -r docker rm --force'
}

step "start the host"
start_hosts "$release" 1
prepare_host
failed=()
for part in "$@"; do
    step "$part"
    reset_host
    # One failure must not hide another.
    bash -euo pipefail "tests/tools/parts/$part.sh" </dev/null || failed+=("$part")
done
[ ${#failed[@]} = 0 ] || fail "${failed[*]}"
step passed
