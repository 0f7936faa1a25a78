#!/usr/bin/env bash
# Creates a swarm over a real sshd, and reboots one host from a second person's configuration. As root. See README.md.
# Usage: tests/hosts/short.sh [DIRECTORY_OF_PROGRAMS]
set -euo pipefail
cd "$(dirname "$0")/../.."
programs=$(realpath "${1:-${CARGO_TARGET_DIR:-target}/debug}")
export SHOAL_HOSTS=${SHOAL_HOSTS:-shoal-short}
# shellcheck source=tests/hosts/lib.sh
source tests/hosts/lib.sh

colleague() { shoal --config "$home/colleague" "$@"; }
boot_id() { on "$1" cat /proc/sys/kernel/random/boot_id; }
answers() { equal "$(laptop curl -sS -m 10 "http://$1:8080/")" hello; }

step "start the hosts"
"$hosts" up --minimal 2 >/dev/null
trap stop_hosts EXIT
# As after `cargo install`, the client has only the other programs beside it.
install -D --strip -t "$home/.local/bin" "$programs"/{shoal,shoald,shoal-runtime}

step "swarm create"
shoal swarm create --yes admin@host1 admin@host2
equal "$(shoal node ls --format '{{.Hostname}} {{.Status}}' | sort)" $'host1 Ready\nhost2 Ready'
# An overloaded machine must not make a node miss its heartbeats.
shoal swarm update --dispatcher-heartbeat 5s >/dev/null

step "start a service on the worker"
mkdir "$home/web"
cp "$(command -v busybox)" "$home/web"
echo hello >"$home/web/index.html"
printf 'FROM scratch\nCOPY . /\n' >"$home/web/Dockerfile"
shoal build --quiet --tag web "$home/web" >/dev/null
shoal service create --quiet --name web --publish 8080:80 --constraint node.hostname==host2 --stop-signal KILL \
    web /busybox httpd -f -h / >/dev/null
eventually answers host1

step "connect through the worker, and try to cancel a reboot whose command still runs"
colleague context connect admin@host2
"$hosts" exec laptop timeout --signal INT 600 "$home/.local/bin/shoal" node reboot --yes host2 \
    --run 'touch /root/began; until [ -e /root/go ]; do sleep 0.1; done' &
abandoned=$!
eventually on host2 test -e /root/began
kill -ALRM $abandoned # timeout then interrupts the client.
if wait $abandoned; then fail "the interrupted reboot has succeeded"; fi
refused "command is still running on host2" colleague swarm maintenance --cancel
refused "command is still running on host2" colleague node update --label-rm shoal.maintenance host2
on host2 touch /root/go
eventually colleague swarm maintenance --cancel

step "reboot the worker"
manager_boot=$(boot_id host1)
worker_boot=$(boot_id host2)
colleague node reboot --yes --monitor 2s --run 'touch /root/ran' host2
[ "$(boot_id host2)" != "$worker_boot" ] || fail "host2 has not rebooted"
equal "$(boot_id host1)" "$manager_boot"
on host2 test -e /root/ran
equal "$(shoal swarm maintenance)" "No maintenance is in progress."
eventually answers host1
step passed
