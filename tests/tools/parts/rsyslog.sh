# rsyslog, in a container that mounts /var/lib/docker/containers, ships the logs of containers and tasks over TCP.
# shellcheck shell=bash source=tests/tools/lib.sh
source tests/tools/lib.sh

# Usage: was_shipped CONTAINER TEXT
was_shipped() {
    local id
    id=$(docker ps --all --quiet --no-trunc --filter "name=$1")
    contains "$(docker exec collector cat /tmp/lines)" "/var/lib/docker/containers/$id/$id-json.log {\"log\":\"$2\\n\""
}

install_tool rsyslog
send tests/tools/files/rsyslog.conf /opt/rsyslog/test.conf
init_swarm
docker run --detach --name early base sh -c 'echo first; sleep 1d' >/dev/null
docker run --detach --name collector --network host base nc -ll -p 5140 -e sh -c 'cat >>/tmp/lines' >/dev/null
libraries=/opt/rsyslog/usr/lib/x86_64-linux-gnu
run_tool --detach --name shipper --network host --volume /var/lib/docker/containers:/var/lib/docker/containers:ro \
    --env LD_LIBRARY_PATH=$libraries base /opt/rsyslog/usr/sbin/rsyslogd -n -M $libraries/rsyslog -f /opt/rsyslog/test.conf >/dev/null
eventually was_shipped early first

docker exec early sh -c 'echo second >/proc/1/fd/1'
eventually was_shipped early second
docker run --detach --name late base sh -c 'echo an error >&2' >/dev/null
eventually was_shipped late "an error"
docker service create --detach --no-resolve-image --init --name talker base sh -c 'echo from a task; sleep 1d' >/dev/null
eventually was_shipped talker "from a task"

# The shipper's mount and open files must not block a removal.
docker rm --force early late >/dev/null
