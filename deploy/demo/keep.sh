#!/usr/bin/env bash
# The second half of `deploy/demo.sh --keep`: joins the sandbox's hosts into a swarm, deploys keep/stack.yml and starts
# the dashboard. Removes everything on Ctrl-C.
# Usage: keep.sh BIN_DIR
set -euo pipefail

bin=${1:?usage: keep.sh BIN_DIR}
deploy=$(dirname "$(dirname "$(readlink -f "$0")")")
export PATH=$bin:$deploy:$PATH SHOAL_SANDBOX=${SHOAL_SANDBOX:-shoal-demo}
state=/tmp/$SHOAL_SANDBOX
export SHOAL_HOST=unix://$state/host1.sock
registry=10.98.0.100:5000

say() { printf '\n\033[1m== %s\033[0m\n' "$*"; }

clean() {
    # The terminal may be gone, and a second Ctrl-C must not interrupt this.
    set +e
    trap '' HUP INT TERM PIPE
    say "cleaning up"
    jobs -p | xargs -r kill 2>/dev/null
    wait
    sandbox.sh down
}

say "three hosts and a registry, with no route to other networks"
sandbox.sh up --metrics-addr 0.0.0.0:9323
trap clean EXIT
trap 'exit 129' HUP
trap 'exit 130' INT
trap 'exit 143' TERM

say "a swarm of three managers"
# host2 leads, so that the CLI and the dashboard, which use host1, keep working when the leader is killed.
sandbox.sh exec host2 shoal swarm init --advertise-addr 10.98.0.2 >/dev/null
token=$(sandbox.sh exec host2 shoal swarm join-token --quiet manager)
for number in 1 3; do
    sandbox.sh exec "host$number" shoal swarm join --advertise-addr "10.98.0.$number" --token "$token" 10.98.0.2:2377
done
shoal node update --label-add storage=ssd host2 >/dev/null

say "the stack in deploy/demo/keep/stack.yml"
for tag in 1 2; do sandbox.sh exec host1 bash "$deploy/demo/image.sh" "$(command -v busybox)" "$registry" web "$tag"; done
cc -static -O2 -o "$state/api" "$deploy/demo/keep/api.c"
sandbox.sh exec host1 bash "$deploy/demo/image.sh" "$state/api" "$registry" api 1
head -c 24 /dev/urandom | base64 | shoal secret create db-password - >/dev/null
shoal stack deploy --detach=false --quiet --compose-file "$deploy/demo/keep/stack.yml" shop
shoal stack services shop
shoal route ca >"$state/ca.pem"

# The dashboard runs outside the hosts, where a browser can reach it. It prints a new link for each line of input.
: >"$state/ui.log"
shoal ui <&0 >>"$state/ui.log" 2>&1 &
until link=$(grep -o -m 1 'http://127\.0\.0\.1:[0-9]*/sign-in?token=[^[:space:]]*' "$state/ui.log"); do
    kill -0 $! 2>/dev/null || { cat "$state/ui.log" >&2; exit 1; }
    sleep 0.1
done

shown=$(wc -l <"$state/ui.log")
say "the swarm is running"
cat <<TEXT
Open the dashboard. The link works once; for another one, press Enter here or run 'shoal ui' again.

  $link

To point shoal and docker at host1, run this in another root shell:

  export PATH=$(printf %q "$bin:$deploy"):\$PATH SHOAL_HOST=$SHOAL_HOST DOCKER_HOST=$SHOAL_HOST SHOAL_SANDBOX=$SHOAL_SANDBOX

Reach a task on any host:

  shoal service exec -it shop_db sh
  shoal service cp shop_db:/data/orders /tmp/orders
  shoal service port-forward shop_web 8000:80        # then open http://127.0.0.1:8000
  shoal service logs --follow --tail 5 shop_web
  shoal service stats
  shoal node stats

Fetch the shop over HTTPS and on its published port, and a host's metrics:

  sandbox.sh exec host1 curl -s --cacert $state/ca.pem https://shop.localhost/
  sandbox.sh exec host1 curl -s http://10.98.0.3:8080/
  sandbox.sh exec host1 curl -s http://10.98.0.1:9323/metrics

Change something, and watch the dashboard:

  shoal service update --image $registry/web:2 shop_web
  shoal service update --detach --reserve-memory 4T shop_shopper    # no host has that much
  sandbox.sh cut host3                                              # disconnect a host
  sandbox.sh heal host3

Send shop_api about 1,000 requests a second for 3 minutes. It grows, and the requests judge each release:

  sandbox.sh exec host1 h2load -c 20 -D 180 --connect-to 10.98.0.1 https://api.localhost/ &
  shoal explain shop_api
  shoal service update --env-add ERROR_PERCENT=1 shop_api           # is rolled back
  shoal service update --env-add VERSION=2 shop_api                 # is promoted
  shoal service update --detach --env-add VERSION=3 shop_api        # is promoted by the next leader, if you
  kill -KILL \$(cat $state/host2.pid)                       # kill this one; host2 then stays down

After 30 seconds without requests it sleeps, and the next request wakes it:

  shoal service ls
  sandbox.sh exec host1 curl -s --cacert $state/ca.pem https://api.localhost/

Press Ctrl-C to stop and remove everything.
TEXT

# A signal interrupts `wait`, but not a command in the foreground.
tail -n "+$((shown + 1))" -f "$state/ui.log" &
wait $!
