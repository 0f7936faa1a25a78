#!/usr/bin/env bash
# Runs bare Debian hosts with sshd, and a laptop that can log in to them, on a LAN without a route out. See README.md.
# SHOAL_HOSTS names the namespaces, the cgroup and the directory in /tmp, so that several sets can coexist.
set -euo pipefail

name=${SHOAL_HOSTS:-shoal-hosts}
state=/tmp/$name
# `down` deletes the directory only if it has this file.
marker=$state/created-by-hosts.sh
self=$(readlink -f "$0")
here=$(dirname "$self")
subnet=10.97.0

fail() {
    echo "hosts.sh: $*" >&2
    exit 1
}

usage() {
    cat >&2 <<USAGE
Usage: $0 up [OPTION...] COUNT           start host1 to hostCOUNT, at most 99
       $0 exec HOST|laptop COMMAND...    run a command as root
       $0 power-off HOST
       $0 power-on HOST
       $0 partition HOST...              cut these hosts off from the others, but not from the laptop
       $0 heal                           end all partitions
       $0 down                           stop and delete everything
Options: --sudo-password --docker --minimal --data-disk --small-disk --vm
USAGE
    exit 2
}

# Other users can create names in /tmp, so only a directory that root owns counts.
is_up() { [ -d "$state" ] && [ ! -L "$state" ] && [ -O "$state" ]; }
check_host() { { is_up && [[ $1 == host[0-9]* && -d $state/$1 ]]; } || fail "the set $name has no host '$1'"; }
is_vm() { [ -e "$state/$1/disk" ]; }
address() { echo "$subnet.${1#host}"; }
mac() { printf '02:00:00:00:00:%02x' "${1#host}"; }
hierarchies() { findmnt --list --noheadings --types cgroup,cgroup2 --output TARGET | sort -u; }

# Usage: connect NAME NUMBER. Creates a network namespace with a port on the switch.
connect() {
    ip netns add "$name-$1"
    ip -n "$name-switch" link add "$1" type veth peer name eth0 address "$(mac "$2")" netns "$name-$1"
    ip -n "$name-switch" link set "$1" master br0 up
    ip -n "$name-$1" -batch - <<IP
link set lo up
address add $subnet.$2/24 dev eth0
address add fd97::$2/64 dev eth0 nodad
link set eth0 up
IP
}

# The laptop has this machine's files, but its own home directory, host names and /run.
on_laptop() {
    # shellcheck disable=SC2016 # The inner shell expands these.
    exec nsenter --net="/run/netns/$name-laptop" unshare --mount sh -ec '
        mount --bind "$HOME/passwd" /etc/passwd
        mount --bind "$HOME/hosts" /etc/hosts
        mount -t tmpfs run /run
        exec env -i HOME="$HOME" TMPDIR="$HOME" PATH="$PATH" TERM="${TERM:-dumb}" "$@"' sh "$@"
}
laptop() { (HOME=$state/laptop on_laptop "$@"); }

create_laptop() {
    mkdir -p "$state/laptop/.ssh"
    ssh-keygen -q -t ed25519 -N '' -f "$state/laptop/.ssh/id_ed25519"
    echo "root:x:0:0::$state/laptop:/bin/sh" >"$state/laptop/passwd"
    printf '127.0.0.1 localhost\n%s laptop\n' "$subnet.100" >"$state/laptop/hosts"
    for host in "$@"; do echo "$(address "$host") $host"; done >>"$state/laptop/hosts"
    connect laptop 100
}

# Writes what a hosting provider would into the upper layer of a host's root.
configure() {
    local etc=$state/$1/upper/etc
    mkdir -p "$state/$1"/{work,root} "$etc"/{apt,ssh/sshd_config.d,sudoers.d}
    echo "$1" >"$etc/hostname"
    printf '127.0.0.1 localhost\n127.0.1.1 %s\n' "$1" >"$etc/hosts"
    : >"$etc/resolv.conf"
    : >"$etc/apt/sources.list"
    tr -d - </proc/sys/kernel/random/uuid >"$etc/machine-id"
    echo "admin ALL=(ALL:ALL) $2ALL" >"$etc/sudoers.d/admin"
    ssh-keygen -q -t ed25519 -N '' -f "$etc/ssh/ssh_host_ed25519_key"
    echo "$1,$(address "$1") $(cat "$etc/ssh/ssh_host_ed25519_key.pub")" >>"$state/laptop/.ssh/known_hosts"
    cp "$state/laptop/.ssh/id_ed25519.pub" "$etc/ssh/authorized_keys"
    printf '%s\n' 'HostKey /etc/ssh/ssh_host_ed25519_key' 'AuthorizedKeysFile /etc/ssh/authorized_keys' \
        >"$etc/ssh/sshd_config.d/test.conf"
}

# Where Debian has Docker's programs.
docker_programs=(/usr/sbin/{dockerd,docker-proxy,runc} /usr/bin/{docker,docker-init,containerd,containerd-shim-runc-v2,ctr})

# Gives the minimal root this machine's Docker and iptables, which is much cheaper than installing their packages.
borrow_docker() {
    local upper=$state/$1/upper program
    for program in "${docker_programs[@]}" /usr/sbin/xtables-nft-multi; do
        install -D "$(PATH=/usr/sbin:/usr/bin command -v "${program##*/}")" "$upper$program"
    done
    for program in ip{,6}tables{,-save,-restore}; do ln -s xtables-nft-multi "$upper/usr/sbin/$program"; done
    cp -r --parents /usr/lib/*/xtables /usr/lib/systemd/system/docker.{service,socket} "$upper"
    mkdir -p "$upper/etc/systemd/system/multi-user.target.wants"
    ln -s /lib/systemd/system/docker.service "$upper/etc/systemd/system/multi-user.target.wants"
}

# Replaces Debian's programs with SHOAL_DOCKERD and those beside it.
replace_docker() {
    local program replacement
    for program in "${docker_programs[@]}"; do
        replacement=$(dirname "$SHOAL_DOCKERD")/${program##*/}
        if [ "${program##*/}" = dockerd ]; then replacement=$SHOAL_DOCKERD; fi
        if [ -e "$replacement" ]; then install -D "$replacement" "$state/$1/upper$program"; fi
    done
}

create_namespace_host() {
    local upper=$state/$1/upper hierarchy group
    install -D "$state/debian/usr/bin/systemctl" "$upper/usr/lib/systemd/systemctl"
    install -D "$here/systemctl" "$upper/usr/bin/systemctl"
    install -D "$here/init" "$upper/init"
    # The volumes and layers of containers cannot be on an overlay.
    if $has_data_disk; then
        mkdir -p "$state/$1/data/disk/docker" "$upper/var/lib"
        ln -s /var/lib/disk/docker "$upper/var/lib/docker"
    else
        mkdir -p "$state/$1/data/shoal"
        if $has_small_disk; then mkfs.ext4 -q -m 0 "$state/$1/small-disk" 2G >/dev/null; fi
        if $has_docker; then mkdir "$state/$1/data/docker"; fi
    fi
    for hierarchy in $(hierarchies); do
        for group in "$name" "$name/$1" "$name/$1/init"; do
            group=$hierarchy/$group
            if [ "$hierarchy" = /sys/fs/cgroup ]; then
                sed 's/[a-z_]\+/+&/g' "${group%/*}/cgroup.controllers" >"${group%/*}/cgroup.subtree_control"
            fi
            mkdir -p "$group"
            if [[ $hierarchy == */cpuset ]]; then cp "$hierarchy"/cpuset.{cpus,mems} "$group"; fi
        done
    done
}

create_vm() {
    local disk=$state/$1/disk root=$state/$1/root
    mkdir -p "$state/$1/upper/etc/systemd/network"
    printf '[Match]\nDriver=virtio_net\n[Network]\nAddress=%s/24\nAddress=fd97::%s/64\nIPv6AcceptRA=no\n' \
        "$(address "$1")" "${1#host}" >"$state/$1/upper/etc/systemd/network/lan.network"
    mount_root "$1"
    systemctl --quiet --root="$root" enable systemd-networkd.service
    # Otherwise the first boot rebuilds caches that are already there, which is slow on an emulated CPU.
    touch "$root"/{etc,var}/.updated
    truncate --size 8G "$disk"
    mkfs.ext4 -q -d "$root" "$disk"
    umount "$root"
    ip -n "$name-switch" tuntap add "$1" mode tap
    ip -n "$name-switch" link set "$1" master br0 up
}

mount_root() {
    mount -t overlay root -o "lowerdir=$state/debian/,upperdir=$state/$1/upper,workdir=$state/$1/work" "$state/$1/root"
}

join_cgroup() { for hierarchy in $(hierarchies); do echo "$BASHPID" >"$hierarchy/$name/$1/cgroup.procs"; done; }

# Runs as the first process of a host's new namespaces. Replaces the root, and starts init.
boot() {
    local root=$state/$1/root data type target options
    mount_root "$1"
    for data in "$state/$1"/data/*; do mount --mkdir --bind "$data" "$root/var/lib/${data##*/}"; done
    if [ -e "$state/$1/small-disk" ]; then mount -o loop "$state/$1/small-disk" "$root/var/lib/shoal"; fi
    mount -t proc proc "$root/proc"
    mount -t sysfs sysfs "$root/sys"
    mount -t tmpfs -o mode=755 run "$root/run"
    [ -e /sys/fs/cgroup/cgroup.procs ] || mount -t tmpfs -o mode=755 cgroup "$root/sys/fs/cgroup"
    while read -r type target options; do
        mount --mkdir -t "$type" -o "$options" "$type" "$root$target"
    done < <(findmnt --list --noheadings --types cgroup,cgroup2 --output FSTYPE,TARGET,FS-OPTIONS | grep ' /sys/')
    cd "$root"
    pivot_root . mnt
    exec env -i /init
}

# Runs a host until it is powered off. Its init succeeds to ask for a reboot.
run_host() {
    if is_vm "$1"; then
        exec "$here/vm.sh" --cpus 1 --disk "$state/$1/disk" --tap "$1" "$(mac "$1")" --pidfile "$state/$1/pid" \
            "$state"/debian/boot/{vmlinuz,initrd.img}-* mitigations=off
    fi
    while :; do
        connect "$1" "${1#host}"
        (
            join_cgroup "$1"
            exec nsenter --net="/run/netns/$name-$1" unshare --cgroup --ipc --mount --uts --pid --kill-child "$self" boot "$1"
        ) &
        echo $! >"$state/$1/pid"
        local status=0
        wait $! || status=$?
        rm "$state/$1/pid"
        ip -n "$name-switch" link delete "$1"
        ip netns delete "$name-$1"
        [ $status = 0 ] || exit
        # The firmware's share of a reboot. It is longer than the heartbeat timeout, as on a real host.
        sleep 5
    done
}

# The lock is held until the host's last process is gone.
power_on() {
    flock --nonblock "$state/$1/power" true || fail "$1 is already on"
    nsenter --net="/run/netns/$name-switch" setsid --fork flock "$state/$1/power" "$self" run "$1" \
        </dev/null >>"$state/$1/console" 2>&1
}

power_off() {
    [ -e "$state/$1/pid" ] || fail "$1 is not running"
    # A host without power closes no connection.
    ip -n "$name-switch" link set "$1" nomaster
    kill -KILL "$(cat "$state/$1/pid")"
    flock "$state/$1/power" rm -f "$state/$1/pid"
    if is_vm "$1"; then ip -n "$name-switch" link set "$1" master br0; fi
}

# The rules name the switch's ports, so they outlast a reboot.
partition() {
    local host side
    for host; do check_host "$host"; done
    side=$(printf '%s, ' "$@")
    ip netns exec "$name-switch" nft -f - <<NFT
add table bridge partitions
add chain bridge partitions forward { type filter hook forward priority 0; }
add rule bridge partitions forward iifname { $side } oifname != { $side laptop } drop
add rule bridge partitions forward oifname { $side } iifname != { $side laptop } drop
NFT
}

heal() { ip netns exec "$name-switch" nft 'add table bridge partitions; delete table bridge partitions'; }

wait_for_ssh() {
    local deadline=$((SECONDS + 30))
    if is_vm "$1"; then deadline=$((SECONDS + 600)); fi
    until laptop ssh -n -o BatchMode=yes -o ConnectTimeout=20 "admin@$1" true 2>/dev/null; do
        ((SECONDS < deadline)) || fail "$1 does not accept SSH: $(tail "$state/$1/console")"
        sleep 0.3
    done
}

up() {
    local sudo_tag=NOPASSWD: create=create_namespace_host root_options=() hosts host
    local has_docker=false is_minimal=false has_data_disk=false has_small_disk=false
    while [ $# -gt 1 ]; do
        case $1 in
        --sudo-password) sudo_tag= ;;
        --docker) has_docker=true ;;
        --minimal) is_minimal=true ;;
        --data-disk) has_data_disk=true ;;
        --small-disk) has_small_disk=true ;;
        --vm) create=create_vm ;;
        *) usage ;;
        esac
        shift
    done
    [[ ${1:-} =~ ^[1-9][0-9]?$ ]] || usage
    if $has_docker; then root_options=(--docker); fi
    if $is_minimal; then root_options=(--minimal); fi
    [[ -z ${SHOAL_DOCKERD:-} || $SHOAL_DOCKERD == /* && -f $SHOAL_DOCKERD ]] || fail "SHOAL_DOCKERD must be a dockerd's absolute path"
    mapfile -t hosts < <(seq -f host%g "$1")
    if [ $create = create_vm ] && ! command -v qemu-system-x86_64 >/dev/null; then fail "install qemu-system-x86"; fi
    mkdir -m 700 "$state" 2>/dev/null || fail "$state exists; remove it with: SHOAL_HOSTS=$name $0 down"
    : >"$marker"
    trap down EXIT
    umask 022
    debian=$("$here/../scripts/debian-root.sh" "${root_options[@]}")
    ln -s "$debian" "$state/debian"
    ip netns add "$name-switch"
    ip -n "$name-switch" link add br0 up type bridge mcast_snooping 0
    # A real switch applies no IP firewall rules. These settings exist only with br_netfilter.
    ip netns exec "$name-switch" sysctl -eqw net.bridge.bridge-nf-call-{ip,ip6,arp}tables=0
    create_laptop "${hosts[@]}"
    for host in "${hosts[@]}"; do
        configure "$host" "$sudo_tag"
        if $has_docker && $is_minimal; then borrow_docker "$host"; fi
        if $has_docker && [ -n "${SHOAL_DOCKERD:-}" ]; then replace_docker "$host"; fi
        $create "$host"
        power_on "$host"
    done
    for host in "${hosts[@]}"; do
        wait_for_ssh "$host"
        printf '%-8s%s\n' "$host" "$(address "$host")"
    done
    trap - EXIT
}

run_on() {
    if is_vm "$1"; then fail "$1 is a virtual machine; use: $0 exec laptop ssh root@$1"; fi
    [ -e "$state/$1/pid" ] || fail "$1 is not running"
    join_cgroup "$1/init"
    exec nsenter --all --target "$(pgrep --parent "$(cat "$state/$1/pid")")" \
        env -i HOME=/root PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin TERM="${TERM:-dumb}" "${@:2}"
}

down() {
    is_up || return 0
    [ -e "$marker" ] || fail "$state holds no test hosts; give SHOAL_HOSTS another name"
    # Remove whatever exists, also after a partial start.
    set +e
    local spaces space pids
    spaces=$(ip netns list 2>/dev/null | cut -d' ' -f1 | grep -xE "$name-(switch|laptop|host[0-9]+)")
    for _ in $(seq 100); do
        mapfile -t pids < <(for space in $spaces; do ip netns pids "$space"; done)
        [ ${#pids[@]} = 0 ] || kill -KILL "${pids[@]}"
        # With cgroup v1, SIGKILL does not end a paused container.
        find "/sys/fs/cgroup/freezer/$name" -name freezer.state -exec tee {} + <<<THAWED
        find /sys/fs/cgroup/{,*/}"$name" -depth -type d -exec rmdir {} +
        [ ${#pids[@]} -gt 0 ] || compgen -G "/sys/fs/cgroup/$name" || compgen -G "/sys/fs/cgroup/*/$name" || break
        sleep 0.1
    done >/dev/null 2>&1
    for space in $spaces; do ip netns delete "$space"; done
    umount --quiet "$state"/host*/root 2>/dev/null
    rm -rf --one-file-system "$state"
}

[ "$(id -u)" = 0 ] || fail "run it as root: the hosts are namespaces"
[[ $name =~ ^shoal[a-z0-9-]+$ ]] || fail "SHOAL_HOSTS must be 'shoal' followed by lower-case letters, digits or hyphens"
case "${1:-} $#" in
"up "*) up "${@:2}" ;;
"down 1") down ;;
"power-off 2")
    check_host "$2"
    power_off "$2"
    ;;
"power-on 2")
    check_host "$2"
    power_on "$2"
    wait_for_ssh "$2"
    ;;
"partition 1") usage ;;
"partition "*) partition "${@:2}" ;;
"heal 1") heal ;;
"exec "*)
    [ $# -ge 3 ] || usage
    if [ "$2" = laptop ] && is_up; then HOME=$state/laptop on_laptop "${@:3}"; fi
    check_host "$2"
    run_on "${@:2}"
    ;;
# The steps of power_on, which run in other namespaces.
"run 2") run_host "$2" ;;
"boot 2") if [ $$ = 1 ]; then boot "$2"; else usage; fi ;;
*) usage ;;
esac
