# shellcheck shell=bash
# The commands that scenarios use besides `docker`. A scenario fails at the first command that fails.

trap 'echo "failed at ${BASH_SOURCE[0]##*/}:$LINENO: $BASH_COMMAND" >&2' ERR

# request METHOD PATH [CURL_OPTION...] prints the response's body.
request() {
    curl --silent --show-error --globoff --unix-socket "$SOCKET" --request "$1" "${@:3}" \
        "http://localhost/v$DOCKER_API_VERSION$2"
}

# status METHOD PATH [JSON] prints the response's status, and leaves its body in the file `response`.
status() {
    : >response
    request "$1" "$2" --output response --write-out '%{http_code}\n' --header Content-Type:application/json --data "${3-}"
}

# error METHOD PATH [JSON] prints the response's status and its error message.
error() {
    status "$@"
    jq --raw-output '"error: " + .message' response
}

# get PATH FILTER prints a part of a JSON response, selected with jq.
get() { request GET "$1" | jq --compact-output --sort-keys "$2"; }

# inspect CONTAINER FILTER
inspect() { get "/containers/$1/json" "$2"; }

# config [JSON] prints a container configuration with the test image and the given fields.
config() { jq --compact-output --arg image "$IMAGE" '{Image: $image} + .' <<<"${1-"{}"}"; }

# code COMMAND... prints a command's exit status instead of its output.
code() { "$@" >/dev/null 2>&1 && echo 'exit 0' || echo "exit $?"; }

# quiet ARGUMENT... runs `docker` without its standard output.
quiet() { docker "$@" >/dev/null; }

# run SCRIPT [OPTION...] runs a shell script in a temporary container. Without a network, dockerd starts it much faster.
run() { docker run --rm --network none "${@:2}" "$IMAGE" sh -c "$1"; }

# create NAME [OPTION...] creates a container that idles, and `start` also starts it.
create() { quiet create --name "$1" --stop-signal KILL "${@:2}" "$IMAGE" sleep 600; }
start() { quiet run --detach --name "$1" --stop-signal KILL "${@:2}" "$IMAGE" sleep 600; }

# build TAG [OPTION...] builds the Dockerfile on standard input, after a FROM line, in the current directory.
build() {
    { echo "FROM $IMAGE" && cat; } >Dockerfile
    docker build --network none --force-rm --tag "$1" "${@:2}" . >build.log
}

# await PATH FILTER polls until the filter is true for the response.
await() {
    until request GET "$1" | jq --exit-status "$2" >/dev/null; do sleep 0.1; done
}

# events SINCE FILTER prints the events from the time SINCE, which `now` gives, until now.
now() { date +%s.%N; }
events() { get "/events?since=$1&until=$(now)" "$2"; }

# swarm_init makes the daemon the manager of a swarm, unless it is one.
swarm_init() {
    [ "$(get /info .Swarm.ControlAvailable)" = true ] || quiet swarm init --advertise-addr "$ADDRESS"
}

# service NAME [OPTION...] creates a service that idles.
service() {
    swarm_init
    quiet service create --detach --no-resolve-image --name "$1" --stop-signal KILL "${@:2}" "$IMAGE" sleep 600
}

# task_container SERVICE waits for a running container of the service, and prints its ID.
task_container() {
    local path="/containers/json?filters={\"label\":[\"com.docker.swarm.service.name=$1\"]}"
    await "$path" 'length > 0'
    request GET "$path" | jq --raw-output '.[0].Id'
}
