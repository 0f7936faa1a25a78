# A part of run.sh: the routing mesh and a systemd unit's container move in a virtual machine.
# shellcheck shell=bash disable=SC2154,SC2034

mesh_serves() {
    eventually runs_in "$1" mesh 1
    counts host1 mesh
    for port in 8080 30000; do eventually laptop curl -fsS -m 10 -o /dev/null "http://host1:$port/numbers"; done
}

test_mesh() {
    step "publish a chosen and an assigned port in Docker's routing mesh, in a virtual machine"
    patience=900
    start_docker_hosts --vm 1
    form_docker_swarm
    create_counter mesh --publish 8080:80 --publish target=80
    start_supervised
    mesh_serves docker
    step start
    # On an emulated CPU, Docker can take minutes to start a task.
    migrate "${start[@]}" --timeout 15m
    mesh_serves shoal
    runs_in shoal supervised 1
    step revert
    migrate revert --timeout 15m admin@host1 mesh
    mesh_serves docker
    migrate "${start[@]}" --timeout 15m --group mesh

    step "finish, and reboot"
    # By now, the unit has tried to start Docker's copy.
    eventually on host1 'journalctl --unit supervised | grep -q moved-to-shoal'
    runs_in shoal supervised 1
    migrate finish --yes admin@host1
    eventually supervised_has_started 2
    reboot_without_docker
    eventually supervised_has_started 3
    mesh_serves shoal
}
