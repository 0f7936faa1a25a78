"""Removes the projects, and requires that nothing of them stays on any host."""

from . import checkouts, checks
from .actor import Actor
from .errors import require

# The manual says that these copies stay until the user removes them.
REMOVE_KEPT_COPIES = r"shoal volume ls --quiet | grep -E '\.(set-aside|standby)-' | xargs -r shoal volume rm"

# An interrupted prune leaves these.
_REMOVE_UNUSED = "shoal volume rm --force unused; shoal network ls -q --filter name=unused- | xargs -r shoal network rm"

# Prints one line for each leftover. The daemon keeps its BPF file system, its default and gateway bridges, and the ingress
# network with the ID 0x1000.
_INSPECT = r"""
set +e
shoal ps --all --format 'container {{.Names}}' || echo 'the containers cannot be listed'
shoal network ls --format 'network {{.Name}}' | grep -E 'shop|notes'
for program in serve httpd restic; do pgrep --list-full --exact $program; done
findmnt --list --noheadings --output TARGET | grep -E '^/(var/lib|run)/shoal/' | grep -v '/bpf$'
ip -brief link show type veth | grep -v ^eth0
ip -brief link show type vxlan | grep -v -e '-1000 '
ip -brief link show type bridge | grep -Ev -e '-1000 |^sb'
find /var/lib/shoal/containers /run/shoal/netns /run/shoal/endpoints -mindepth 1 -maxdepth 1
find /var/lib/shoal/volumes -mindepth 1 -maxdepth 1 ! -name '.*'
find /var/lib/shoal -type f -name records
true
"""


def remove_everything(actor: Actor) -> None:
    world = actor.world
    for project in world.projects:
        checkouts.mark_stopped(project)
        actor.shoal(f"compose -p {project.name} down --remove-orphans --volumes --project-files")
    for kind in ("service", "secret", "config"):
        names = [row["Name"] for row in actor.rows(f"{kind} ls") if row["Name"] != "shoal.recovery-keys"]
        require(not names, "leftovers", f"`{kind} ls` still lists {names}")
    for host in world.hosts.names:
        if actor.look(host, "command -v shoal || true"):
            _inspect(actor, host)


def _inspect(actor: Actor, host: str) -> None:
    def is_clean() -> bool:
        actor.on(host, f"{REMOVE_KEPT_COPIES}; {_REMOVE_UNUSED}")
        return not actor.look(host, _INSPECT)

    if not actor.wait_until(is_clean):
        require(False, "leftovers", f"on {host}:\n{actor.look(host, _INSPECT)}")
    checks.check_logs(actor, host)
