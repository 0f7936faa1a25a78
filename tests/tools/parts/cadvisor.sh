# cAdvisor, in a container with its usual mounts, names the series of containers that start before and after it.
# shellcheck shell=bash source=tests/tools/lib.sh
source tests/tools/lib.sh

# Usage: has_series LABEL. The series must also name the image, and have a value above zero.
has_series() {
    local metrics series
    metrics=$(laptop curl -fsS -m 30 http://host1:8090/metrics)
    for series in cpu_usage_seconds_total memory_usage_bytes; do
        grep "^container_$series{" <<<"$metrics" | grep "[{,]$1" | grep 'image="base' | grep -v '} 0 ' >/dev/null ||
            fail "no container_$series with $1"
    done
}

start_workloads() {
    docker run --detach --name "$1" base >/dev/null
    docker service create --detach --no-resolve-image --name "$1" base >/dev/null
    eventually host sh -c "docker ps --quiet --filter name=$1.1 | grep ."
}

check_names() {
    eventually has_series "name=\"$1\""
    eventually has_series "container_label_com_docker_swarm_service_name=\"$1\""
}

install_tool cadvisor
init_swarm
start_workloads early
for docker_only in true false; do
    step "cadvisor --docker_only=$docker_only"
    run_tool --detach --name cadvisor --publish 8090:8080 --volume /:/rootfs:ro --volume /var/run:/var/run:ro \
        --volume /sys:/sys:ro --volume /var/lib/docker/:/var/lib/docker:ro \
        base /opt/cadvisor/cadvisor --logtostderr --docker_only=$docker_only >/dev/null
    check_names early
    start_workloads "late-$docker_only"
    check_names "late-$docker_only"
    docker rm --force cadvisor >/dev/null
done
