#!/usr/bin/env bash
# Runs inside the virtual machine of run.sh, once per boot. PHASE is "install" at the first boot and "reboot" at the second.
set -Eeuo pipefail
cd /test
trap 'echo "FAILED at line ${BASH_LINENO[0]} or $LINENO: $BASH_COMMAND"; journalctl --no-pager -b -n 60 -u "shoal*"' ERR

step() { echo "== $* ($(cut -d. -f1 /proc/uptime) s after boot)"; }
equal() { [ "$1" = "$2" ] || { printf 'expected:\n%s\ngot:\n%s\n' "$2" "$1" && false; }; }
contains() { [[ $1 == *"$2"* ]] || { printf 'expected "%s" in:\n%s\n' "$2" "$1" && false; }; }
eventually() {
    local deadline=$((SECONDS + 180))
    until "$@" >/dev/null 2>&1; do
        ((SECONDS < deadline)) || { shoal stack ps --no-trunc shop; "$@"; }
        sleep 1
    done
}
tasks() { shoal ps -q --filter name=shop_web | sort; }
pids() { tasks | xargs shoal inspect --format '{{.Id}} {{.State.Pid}}'; }
in_task() { shoal exec "$(tasks | sed -n 1p)" "$@"; }
routed() { [ "$(curl -sk -m 10 https://shop.localhost/)" = hello ]; }
serving() { [ "$(tasks | wc -l)" = 2 ] && [ "$(curl -s -m 3 http://192.0.2.1:8080/)" = hello ] && routed; }
# Asks the API through the socket that is mounted in a task.
ping_from_task() {
    curl -s -m 30 --unix-socket "/proc/$(pids | awk 'NR == 1 { print $2 }')/root/var/run/docker.sock" http://shoal/_ping
}
# Lists everything that Shoal adds to the kernel.
kernel_state() {
    ip -o link | awk '{ print $2 }'
    ip rule
    ip -4 route show table all
    nft list tables
    tc filter show dev lan0 ingress
    tc filter show dev lan0 egress
    grep shoal /proc/self/mountinfo /sys/kernel/security/apparmor/profiles || true
    find /sys/fs/cgroup /sys/fs/bpf -name '*shoal*'
    pgrep -l 'shoal|httpd' || true
}
leftover_files() { find / /run -xdev \( -iname '*shoal*' -o -name docker.sock \) ! -path '/test/*' -prune; }

install_phase() {
    kernel_state >kernel.before
    step install
    dpkg -i shoal.deb
    systemctl is-active shoald.socket shoald.service shoal-containers.service
    equal "$(stat -Lc '%a %U %G' /var/run/docker.sock)" "660 root docker"
    shoal doctor
    contains "$(setpriv --reuid=65534 shoald 2>&1 || true)" "as root"

    step deploy a stack
    shoal swarm init --advertise-addr 192.0.2.1 >/dev/null
    shoal load -i image.tar
    shoal stack deploy --detach=true --resolve-image never -c stack.yml shop
    eventually serving
    contains "$(in_task cat /proc/1/attr/current)" "shoal-default (enforce)"
    equal "$(in_task cat /sys/fs/cgroup/memory.max)" $((64 << 20))
    equal "$(in_task cat /proc/1/oom_score_adj)" 0
    # The host has a profile for this path, which must not apply inside a container.
    grep -q '^tcpdump (enforce)' /sys/kernel/security/apparmor/profiles
    contains "$(in_task sh -c 'mkdir -p /usr/bin && cp /bin/busybox /usr/bin/tcpdump &&
        exec -a cat /usr/bin/tcpdump /proc/self/attr/current')" shoal-default
    docker run -d --name standalone --restart unless-stopped --init shell:1 sleep 100000
    shoal doctor

    step the host layout that tools expect of Docker
    local id
    id=$(docker inspect --format '{{.Id}}' standalone)
    [ -d "/sys/fs/cgroup/shoal/docker/$id" ]
    docker run --rm -v /var/lib/docker/containers:/logs:ro shell:1 cat "/logs/$id/$id-json.log"
    docker run --rm -v /var/lib/docker/volumes:/volumes shell:1 sh -c 'test -d /volumes/shop_data/_data'

    step AppArmor with no_new_privs, an init and a health check
    for init in false true; do
        docker run -d --name confined --init=$init --user 1000 --security-opt no-new-privileges \
            --health-cmd 'grep shoal-default /proc/self/attr/current' --health-interval 1s shell:1 sleep 1000
        eventually sh -c 'docker inspect --format "{{.State.Health.Status}}" confined | grep -x healthy'
        contains "$(docker exec confined cat /proc/1/attr/current)" "shoal-default (enforce)"
        docker rm -f confined
    done
    local before
    before=$(pids)

    step the OCI command line with systemd cgroups
    sh oci.sh /test/image.tar systemd
    # The check for leftover files would find the empty state directory.
    rmdir /run/shoal-runtime

    step restart the daemon
    systemctl daemon-reload
    systemctl stop shoald.service
    equal "$(curl -s -m 3 http://192.0.2.1:8080/)" hello
    routed
    systemctl start shoald.service
    systemctl restart shoald.service
    equal "$(ping_from_task)" OK
    in_task nslookup -type=a web. 127.0.0.11 >/dev/null
    equal "$(pids)" "$before"

    step a private mount namespace is refused
    mkdir /etc/systemd/system/shoald.service.d
    printf '[Service]\nPrivateTmp=yes\nRestart=no\n' >/etc/systemd/system/shoald.service.d/private.conf
    systemctl daemon-reload
    systemctl restart shoald.service || true
    contains "$(journalctl -b -u shoald.service)" PrivateTmp
    rm -r /etc/systemd/system/shoald.service.d
    systemctl daemon-reload
    systemctl restart shoald.service

    step upgrade
    dpkg -i next.deb
    cmp "/proc/$(pgrep -o -f 'shoal-runtime keep')/exe" /usr/bin/shoal-runtime
    eventually serving
    equal "$(ping_from_task)" OK
    equal "$(pids)" "$before"
    [ ! -e /var/lib/shoal/volumes/shop_data/_data/stops ]
}

reboot_phase() {
    step after the reboot
    equal "$(cat /var/lib/shoal/volumes/shop_data/_data/stops)" $'stopped\nstopped'
    local order='Stopped (shoal-containers.service|shoald.service|target network-online|target remote-fs)'
    journalctl -b -1 -o cat _PID=1 | grep -oE "$order" >stop-order
    equal "$(sed -n '/shoal-containers/,$p' stop-order | sort | tr '\n' ,)" \
        "Stopped shoal-containers.service,Stopped shoald.service,Stopped target network-online,Stopped target remote-fs,"
    eventually serving
    equal "$(ping_from_task)" OK
    equal "$(shoal inspect --format '{{.State.Running}}' standalone)" true
    equal "$(shoal info --format '{{.CgroupVersion}} {{.MemoryLimit}}')" "2 false"
    contains "$(shoal doctor)" memory

    step remove
    dpkg --remove shoal
    equal "$(kernel_state)" "$(cat kernel.before)"
    equal "$(wc -l </var/lib/shoal/volumes/shop_data/_data/stops)" 4

    step purge
    dpkg --purge shoal
    equal "$(leftover_files)" ""

    step the tarball
    mkdir tarball
    tar -xf shoal.tar.gz -C tarball --strip-components=1
    tarball/install.sh
    hash -r
    shoal load -i image.tar
    docker run -d --name standalone --init shell:1 sleep 100000
    local before
    before=$(shoal inspect --format '{{.State.Pid}}' standalone)
    tarball/install.sh
    equal "$(shoal inspect --format '{{.State.Pid}}' standalone)" "$before"
    tarball/install.sh --uninstall
    equal "$(kernel_state)" "$(cat kernel.before)"
    equal "$(leftover_files | sort | tr '\n' ' ')" "/etc/shoal /var/lib/shoal "
}

echo
case ${PHASE:?} in
install) install_phase ;;
reboot) reboot_phase ;;
esac
step end
echo "$PHASE passed"
