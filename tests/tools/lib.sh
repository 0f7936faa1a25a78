# What run.sh and its parts share. Source it in the repository's root, with SHOAL_HOSTS set.
# shellcheck shell=bash

# shellcheck source=tests/hosts/lib.sh
source tests/hosts/lib.sh

host() { "$hosts" exec host1 timeout $((patience * 3)) "$@"; }
docker() { host docker "$@"; }
init_swarm() { docker swarm init --advertise-addr 10.97.0.1 >/dev/null; }

# Usage: send FILE PATH_ON_HOST
send() { host install -D /dev/stdin "$2" <"$1"; }

# Usage: install_tool NAME[/DIRECTORY]. Fetches the tool, and copies that directory to /opt on the host.
install_tool() {
    tests/tools/fetch.sh "${1%%/*}"
    tar -C target/real-tools -c "$1" | host tar -C /opt -x
}

# Usage: run_tool ARGUMENT... Runs a container that also has the host's programs and the installed tools.
run_tool() { docker run --volume /usr:/usr:ro --volume /opt:/opt:ro "$@"; }
