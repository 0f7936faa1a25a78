# Shepherd updates the service whose tag has a new image, and reports only that update.
# shellcheck shell=bash source=tests/tools/lib.sh
source tests/tools/lib.sh

[ -f "${SHOAL_SHEPHERD:-}" ] || fail "set SHOAL_SHEPHERD to the path of the script 'shepherd' from containrrr/shepherd 1.8.1"
registry=127.0.0.1:5000

# Usage: publish NAME PAGE
publish() {
    host sh -c "mkdir -p /opt/page && cat >/opt/page/Dockerfile" <<<"FROM base"$'\n'"RUN echo $2 >/www/index.html"
    host shoal build --quiet --tag "$registry/$1" /opt/page >/dev/null
    docker push "$registry/$1" >/dev/null
    docker rmi "$registry/$1" >/dev/null
}

# Usage: round TEXT. Runs Shepherd once, with the variables that its image would set.
round() {
    local output
    output=$(run_tool --rm --network host --volume /var/run/docker.sock:/var/run/docker.sock \
        --env TZ=UTC --env FILTER_SERVICES= --env UPDATE_OPTIONS= --env WITH_INSECURE_REGISTRY=1 --env RUN_ONCE_AND_EXIT=1 \
        base bash /opt/shepherd 2>&1) || fail "$output"
    contains "$output" "$1"
    contains "$output" "No updates to service steady!"
}
container_of() { docker ps --quiet --filter "label=com.docker.swarm.service.name=$1"; }
page() { docker exec "$(container_of changing)" cat /www/index.html; }

send "$SHOAL_SHEPHERD" /opt/shepherd
send "$(command -v docker-registry)" /opt/registry
send tests/tools/files/registry.yml /opt/registry.yml
run_tool --detach --network host base /opt/registry serve /opt/registry.yml >/dev/null
eventually host curl -fsS "http://$registry/v2/"
init_swarm
for service in changing steady; do
    publish $service one
    docker service create --quiet --update-monitor 1s --name $service "$registry/$service" >/dev/null
done
steady=$(container_of steady)

round "No updates to service changing!"
publish changing two
round "Service changing was updated!"
equal "$(page)" two
updated=$(container_of changing)
round "No updates to service changing!"
equal "$(container_of changing)" "$updated"
equal "$(container_of steady)" "$steady"
