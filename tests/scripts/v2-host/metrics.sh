#!/bin/sh
# Runs inside the virtual machine, while the services box and web run. Compares the metrics with the files of cgroup v2,
# and checks that the eBPF programs count a published port on Debian's kernel.
failed=0
check() {
    if [ "$2" = "$3" ]; then echo "ok: $1"; else echo "WRONG: $1: '$2', expected '$3'" && failed=1; fi
}
scrape() { wget -qO /tmp/metrics http://127.0.0.1:9323/metrics; }
# Prints the value of the series $1 whose labels contain $2.
series() { grep "^$1{.*$2" /tmp/metrics | awk '{ printf "%.0f\n", $NF * '"${3:-1}"' }'; }
box() { series "$1" 'service_name="box"' "$2"; }

container=$(shoal ps -q --filter name=box)
cgroup=/sys/fs/cgroup$(cut -d: -f3 "/proc/$(shoal inspect -f '{{.State.Pid}}' "$container")/cgroup")
field() { awk -v name="$2" '$1 == name { print $2 }' "$cgroup/$1"; }
# The first scrape opens the files, so the second one shows that they are read again.
scrape
# shellcheck disable=SC2016 # The container's shell expands these.
shoal service exec box sh -c 'i=0; while [ $i -lt 20000 ]; do i=$((i + 1)); done'
scrape
check "CPU time metric" "$(box container_cpu_usage_seconds_total 1000000)" "$(field cpu.stat usage_usec)"
check "throttling metric" "$(box container_cpu_cfs_throttled_periods_total)" "$(field cpu.stat nr_throttled)"
check "memory metric" "$(box container_memory_rss)" "$(field memory.stat anon)"
check "memory limit metric" "$(box container_spec_memory_limit_bytes)" 33554432
check "thread metric" "$(box container_threads)" "$(cat "$cgroup/pids.current")"
check "service stats" "$(shoal service stats --no-stream box | grep -c '/ 32MiB')" 1

before=$(series shoal_published_port_connections_total 'port="8080"')
wget -qO- http://10.96.0.1:8080/ >/dev/null
scrape
check "published port metric" "$(series shoal_published_port_connections_total 'port="8080"')" $((before + 1))
exit "$failed"
