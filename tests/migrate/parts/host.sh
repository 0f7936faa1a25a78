# A part of run.sh: a Compose project and standalone containers move on one host.
# shellcheck shell=bash disable=SC2154

# Usage: settings docker|shoal
settings() {
    on host1 "docker -H unix:///run/$1.sock inspect --format '{{.Name}} {{.State.Running}} {{.HostConfig.RestartPolicy}} {{range .Mounts}}{{.Name}}{{end}}' \
        blog-store-1 blog-front-1 notes anonymous stopped"
}
host_serves() {
    local name
    eventually runs_in "$1" '' 4
    for name in store notes anonymous; do counts host1 $name; done
    eventually laptop curl -fsS -m 10 -o /dev/null http://host1:8080/numbers
}

test_host() {
    step "run a Compose project and standalone containers on one Docker host"
    local before
    start_docker_hosts 1
    on host1 install /dev/stdin /usr/local/bin/docker-compose <"$(command -v docker-compose)"
    compose --progress quiet up --detach
    docker run --detach --name notes --restart always "${mounts[@]}" --volume notes:/data app:1 count notes >/dev/null
    docker run --detach --name anonymous --restart unless-stopped "${mounts[@]}" --volume /data app:1 count anonymous >/dev/null
    docker run --name stopped --restart on-failure:3 --volume stopped:/data app:1 sh -c 'echo ran >>/data/runs'
    before=$(settings docker)

    # They all write to /srv, so all but `stopped` are in the group `blog`.
    step "a group that fails on Shoal goes back"
    on host1 touch /srv/notes.fails-on-shoal
    refused "going back to Docker" migrate "${start[@]}" --timeout 10s
    host_serves docker
    on host1 rm /srv/notes.fails-on-shoal

    step "start, revert and start"
    migrate "${start[@]}"
    host_serves shoal
    equal "$(settings shoal)" "$before"
    migrate revert admin@host1
    host_serves docker
    equal "$(settings docker)" "$before"
    for group in blog stopped; do migrate "${start[@]}" --group $group; done

    step "a restart of dockerd starts nothing that has moved"
    on host1 systemctl restart docker
    refused moved-to-shoal docker start notes
    host_serves shoal

    finish_and_reboot
    host_serves shoal
    equal "$(docker run --rm --volume stopped:/data app:1 cat /data/runs)" ran
    before=$(containers)
    compose up --detach
    equal "$(containers)" "$before"
}
