# What run.sh and tests/bench/hosts.sh share. Source it in the repository's root, with SHOAL_HOSTS set.
# shellcheck shell=bash

shopt -s inherit_errexit
hosts=$PWD/tests/hosts/hosts.sh
home=/tmp/$SHOAL_HOSTS/laptop
floating=10.97.0.200
# How long to wait for anything, in seconds.
patience=120
declare -A loads

step() { echo "== $* (after $SECONDS s)" >&2; }
fail() {
    echo "FAILED: $*" >&2
    exit 1
}
equal() { [ "$1" = "$2" ] || fail "expected:"$'\n'"$2"$'\n'"got:"$'\n'"$1"; }
contains() { [[ $1 == *"$2"* ]] || fail "expected '$2' in:"$'\n'"$1"; }
eventually() {
    local deadline=$((SECONDS + patience))
    until ("$@") >/dev/null 2>&1; do
        ((SECONDS < deadline)) || "$@" || fail "timed out: $*"
        sleep 0.5
    done
}
# Usage: refused TEXT COMMAND...
refused() {
    local output
    if output=$("${@:2}" 2>&1); then fail "accepted: ${*:2}"; fi
    echo "$output"
    contains "$output" "$1"
}

laptop() { "$hosts" exec laptop "$@"; }
on() { laptop ssh "root@$1" "${@:2}"; }
shoal() { laptop timeout $((patience * 10)) "$home/.local/bin/shoal" "$@"; }

# Usage: start_hosts RELEASE_FILES ARGUMENT... Starts hosts that last until the script ends, and installs the client.
start_hosts() {
    "$hosts" up "${@:2}" >/dev/null
    trap stop_hosts EXIT
    laptop "$1/install-shoal.sh" "$1" >&2
}

stop_hosts() {
    if [ $? != 0 ] && [ -n "${SHOAL_KEEP:-}" ]; then
        echo "The hosts are still running. Remove them with: SHOAL_HOSTS=$SHOAL_HOSTS $hosts down" >&2
    else
        "$hosts" down
    fi
}

# Usage: create_by_hand RELEASE_FILES HOST... Installs and joins the hosts one by one, without `swarm create`.
# The first three hosts become managers, if there are that many.
create_by_hand() {
    local host role count=0
    for host in "${@:2}"; do
        on "$host" 'cat >shoal.deb && dpkg -i shoal.deb && usermod -aG docker admin' <"$(echo "$1"/shoal_*_amd64.deb)" >/dev/null 2>&1
        role=worker
        if (($# > 3 && count < 3)); then role=manager; fi
        if ((count++ == 0)); then
            on "$host" shoal swarm init --advertise-addr "10.97.0.${host#host}" >/dev/null
        else
            on "$host" shoal swarm join --token "$(on "$2" shoal swarm join-token -q $role)" "10.97.0.${2#host}" >/dev/null
        fi
    done
}

# Usage: up_shop CLIENT ARGUMENT... Releases a copy of the web application example, with images that need no registry.
up_shop() {
    rm -rf "$home/shop"
    cp -r deploy/examples/web-app "$home/shop"
    cp -r tests/hosts/shop/. "$home/shop"
    cp "$(command -v busybox)" "$home/shop/base"
    echo "DB_PASSWORD='open sesame'" >"$home/shop/.env"
    "$1" build --quiet --tag base "$home/shop/base" >/dev/null
    (cd "$home/shop" && "$1" up --monitor 1s "${@:2}")
}

# Usage: next_build RELEASE_FILES DIRECTORY. Writes a package of the same version whose programs differ by a trailing byte.
next_build() {
    local package program
    package=$(echo "$1"/shoal_*_amd64.deb)
    mkdir "$2"
    dpkg-deb --raw-extract "$package" "$2/files"
    for program in "$2"/files/usr/bin/*; do echo >>"$program"; done
    dpkg-deb -Zzstd -z1 --build "$2/files" "$2/${package##*/}" >/dev/null
    (cd "$2" && sha256sum shoal_* >SHA256SUMS)
}

# Usage: broken_build RELEASE_FILES DIRECTORY. Writes a package whose daemon passes every check, and then does not start.
broken_build() {
    local package
    package=$(echo "$1"/shoal_*_amd64.deb)
    mkdir "$2"
    dpkg-deb --raw-extract "$package" "$2/files"
    sed -i 's|^ExecStart=.*|ExecStart=/bin/false|' "$2/files/usr/lib/systemd/system/shoald.service"
    dpkg-deb -Zzstd -z1 --build "$2/files" "$2/${package##*/}" >/dev/null
    (cd "$2" && sha256sum shoal_* >SHA256SUMS)
}

# Usage: holders ADDRESS HOST... Prints the hosts whose kernel has the address.
holders() {
    local host
    for host in "${@:2}"; do
        if [ -n "$(on "$host" ip -oneline address show to "$1" </dev/null)" ]; then echo "$host"; fi
    done
}
is_held_by() { equal "$(holders "$floating" "${@:2}")" "$1"; }

# Usage: hand_over_to HOST ALL_HOSTS... A node that serves no routes gives up the floating address, and does not get it back.
hand_over_to() {
    local host
    shoal swarm update --proxy-nodes "node.hostname==$1" >/dev/null
    eventually is_held_by "$@"
    shoal swarm update --proxy-nodes '' >/dev/null
    for host in "${@:2}"; do eventually serves "$host"; done
}

serves() {
    equal "$(laptop curl -sS -m 10 "http://$1:8080/")" hello
    equal "$(laptop curl -sS -m 10 -H 'Host: static.test' "http://$1/")" hello
}

# Usage: start_load ADDRESS PER_SECOND
start_load() {
    eventually serves "$1"
    rm -f "$home/load-$1"
    "$hosts" exec laptop /usr/bin/python3 tests/hosts/load.py "$1" "$2" >"$home/load-$1" &
    loads[$1]=$!
    eventually grep -q started "$home/load-$1"
}

# Usage: stop_load ADDRESS, and then: load_result ADDRESS requests|failed|longest_gap
stop_load() {
    kill "${loads[$1]}"
    wait "${loads[$1]}"
}
load_result() { sed -n "s/^$2 //p" "$home/load-$1"; }
