"""Removes the projects, and requires that nothing of them stays on any host."""

from . import checkouts, checks
from .actor import Actor
from .errors import require

# The manual says that these copies stay until the user removes them.
REMOVE_KEPT_COPIES = r"shoal volume ls --quiet | grep -E '\.(set-aside|standby)-' | xargs -r shoal volume rm"

# An interrupted prune leaves these.
_REMOVE_UNUSED = "shoal volume rm --force unused; shoal network ls -q --filter name=unused- | xargs -r shoal network rm"

# Each script prints one line for each thing of its kind. The daemon keeps its BPF file system, its default and gateway
# bridges, and the ingress network with the ID 0x1000.
_SEARCHES = {
    "container": "shoal ps --all --format '{{.Names}}' || echo 'the containers cannot be listed'",
    "network": "shoal network ls --format '{{.Name}}' | grep -E 'shop|notes'",
    "process": "for program in serve httpd restic; do pgrep --list-full --exact $program; done",
    "mount": "findmnt --list --noheadings --output TARGET | grep -E '^/(var/lib|run)/shoal/' | grep -v '/bpf$'",
    "veth": "ip -brief link show type veth | grep -v ^eth0",
    "vxlan": "ip -brief link show type vxlan | grep -v -e '-1000 '",
    "bridge": "ip -brief link show type bridge | grep -Ev -e '-1000 |^sb'",
    "directory": "find /var/lib/shoal/container -mindepth 1 -maxdepth 1",
    "namespace": "find /run/shoal/netns -mindepth 1 -maxdepth 1",
    "endpoint": "find /run/shoal/endpoints -mindepth 1 -maxdepth 1",
    "volume": "find /var/lib/shoal/volumes -mindepth 1 -maxdepth 1 ! -name '.*'",
    "records": "find /var/lib/shoal -type f -name records",
}
_INSPECT = "set +e\n" + "".join(f"({script}) | sed 's/^/{kind} /'\n" for kind, script in _SEARCHES.items())


def _check_searches(actor: Actor) -> None:
    """A search that finds nothing while the projects run would find no leftover either."""
    lines = [line for host in actor.world.members for line in actor.look(host, _INSPECT).splitlines()]
    blind = _SEARCHES.keys() - {line.split()[0] for line in lines}
    require(not blind, "harness", f"these searches for leftovers find nothing of running projects: {sorted(blind)}")


def remove_everything(actor: Actor) -> None:
    world = actor.world
    if world.is_calm:
        _check_searches(actor)
    for project in world.projects:
        # The removal of one project must leave the next one's data alone.
        checks.check_data(actor, project.data)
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
        # One attempt is enough to paste.
        if actor.transcript[-2:-1] == actor.transcript[-1:]:
            actor.transcript.pop()
        return not actor.look(host, _INSPECT)

    if not actor.wait_until(is_clean):
        require(False, "leftovers", f"on {host}:\n{actor.look(host, _INSPECT)}")
    checks.check_logs(actor, host)
