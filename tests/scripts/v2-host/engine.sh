#!/bin/sh
# Runs inside the virtual machine. Checks the container options that depend on cgroup v2, and the commands that mount
# overlays, which take other system calls on Debian's kernel than on recent ones.
export DOCKER_HOST="$SHOAL_HOST"
failed=0
check() {
    if [ "$2" = "$3" ]; then echo "ok: $1"; else echo "WRONG: $1: '$2', expected '$3'" && failed=1; fi
}
cgroup() { shoal exec limits cat "/sys/fs/cgroup/$1"; }

modprobe loop
dd if=/dev/zero of=/tmp/disk bs=1024 count=1024 2>/dev/null
losetup /dev/loop0 /tmp/disk
docker run -d --name limits --cpu-shares 1024 --cpu-period 50000 --cpu-quota 25000 --cpuset-cpus 1 --memory 64m \
    --memory-swap 96m --memory-reservation 32m --device-read-bps /dev/loop0:1mb --device-write-iops /dev/loop0:50 \
    --device /dev/loop0:/dev/disk:r shell:1 sleep 100000 >/dev/null
check "CPU quota" "$(cgroup cpu.max)" "25000 50000"
check "cpuset" "$(cgroup cpuset.cpus)" 1
check "swap limit" "$(cgroup memory.swap.max)" 33554432
check "memory reservation" "$(cgroup memory.low)" 33554432
check "block I/O limits" "$(cgroup io.max)" "7:0 rbps=1048576 wbps=max riops=max wiops=50"
check "readable device" "$(shoal exec limits sh -c 'head -c 3 /dev/disk | wc -c')" 3
check "device without write access" "$(shoal exec limits sh -c 'echo x >/dev/disk' 2>&1 | grep -c permitted)" 1
check "device rule" "$(docker run --rm --device-cgroup-rule 'b 7:* rm' shell:1 sh -c 'mknod /d b 7 0; head -c 3 /d | wc -c')" 3
check "privileged" "$(shoal run --rm --privileged shell:1 sh -c 'head -c 3 /dev/loop0 | wc -c')" 3

docker update --memory 48m --cpu-quota 10000 --pids-limit 30 limits >/dev/null
check "update" "$(cgroup memory.max) $(cgroup cpu.max) $(cgroup pids.max)" "50331648 10000 50000 30"
events=/sys/fs/cgroup$(cut -d: -f3 "/proc/$(docker inspect -f '{{.State.Pid}}' limits)/cgroup")/cgroup.events
shoal pause limits >/dev/null
check "pause" "$(grep frozen "$events")" "frozen 1"
shoal unpause limits >/dev/null
check "unpause" "$(grep frozen "$events")" "frozen 0"

mkdir /tmp/context
echo hello >/tmp/context/file
printf 'FROM shell:1\nCOPY file /\nRUN cp /file /copy && rm /file\n' >/tmp/context/Dockerfile
shoal build -q -t built /tmp/context >/dev/null
check "build" "$(shoal run --name built built sh -c 'cat /copy; [ -e /file ] && echo kept')" hello
shoal cp built:/copy /tmp/copy
shoal cp /tmp/copy limits:/copy
check "cp" "$(shoal exec limits cat /copy)" hello
docker commit limits committed >/dev/null
check "commit" "$(shoal run --rm committed cat /copy)" hello

shoal pause limits >/dev/null
check "removal of a paused container" "$(shoal rm -f limits built | wc -l)" 2
exit "$failed"
