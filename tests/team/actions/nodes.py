"""Drains, upgrades, and adding and retiring hosts."""

from .. import checks
from ..actor import Actor, succeeded
from ..errors import Killed, Refused, Skipped, require
from ..leftovers import REMOVE_KEPT_COPIES
from ..plan import USERS
from ..setup import package_flag


def _run_to_the_end(actor: Actor, command: str) -> None:
    """Runs a command that the user repeats after the faults if it was interrupted."""
    result = actor.attempt(command)
    if result.code != 0 and not actor.is_undisturbed:
        actor.world.may_members_differ |= command.startswith("node ")
        actor.world.disturb()
        actor.world.to_repeat.append(command)
    succeeded(result)


def drain(actor: Actor) -> None:
    world = actor.world
    with world.members_lock:
        host = actor.dice.choice(world.members)
        if len(world.members) < 3 or not actor.is_alone:
            # The standby copy, or a colleague's new task, may rightly have no node.
            world.disturb()
        try:
            _set_availability(actor, host, "drain", "--move-volumes")
            if actor.is_checked:
                is_empty = actor.wait_until(lambda: not actor.look(host, "shoal ps --quiet"))
                actor.confirm(is_empty, f"{host} still runs containers")
                _confirm_databases_elsewhere(actor, host)
        except Refused:
            actor.attempt(f"node update --availability active {host}")
            raise
        _set_availability(actor, host, "active")


def _confirm_databases_elsewhere(actor: Actor, host: str) -> None:
    def have_all_started() -> bool:
        return all(checks.running_on(actor, project.service) for project in actor.world.projects)

    actor.confirm(actor.wait_until(have_all_started), f"a database does not run while {host} is drained")


def _set_availability(actor: Actor, host: str, availability: str, *flags: str) -> None:
    actor.shoal(" ".join(["node update --availability", availability, *flags, host]))
    if actor.is_checked:
        found = actor.nodes()[host]["Availability"]
        actor.confirm(found.lower() == availability, f"the availability of {host} is {found}")


def upgrade(actor: Actor) -> None:
    world = actor.world

    def containers() -> list[str]:
        script = "shoal ps --quiet | sort | xargs -r shoal inspect --format '{{.Id}} {{.State.Pid}}'"
        return [actor.look(host, script) for host in world.members] if actor.is_undisturbed else []

    before = containers()
    # The daemons get new processes, but the hosts must not reboot.
    world.restart_targets.update(world.members)
    _run_to_the_end(actor, f"swarm upgrade --yes --monitor 2s {package_flag(world.options.release)}")
    checks.check_programs(actor)
    if actor.is_undisturbed:
        actor.confirm(containers() == before, "a container has restarted")


def add_host(actor: Actor) -> None:
    world = actor.world
    with world.members_lock:
        spare = [host for host in world.hosts.names if host not in world.members]
        if not spare or world.to_repeat:
            raise Skipped("no host is known to be spare")
        host = actor.dice.choice(spare)
        world.restart_targets.add(host)
        _run_to_the_end(actor, f"node add --yes {package_flag(world.options.release)} admin@{host}")
        world.members = sorted([*world.members, host])
        if actor.is_undisturbed:
            actor.confirm(actor.nodes().get(host, {}).get("Status") == "Ready", f"{host} is not ready")
            serves = actor.wait_until(lambda: checks.get(actor, world.shop.data, host))
            actor.confirm(serves, f"{host} serves no routes")


def retire_host(actor: Actor) -> None:
    world = actor.world
    if len(world.members) < len(world.hosts.names):
        try:
            add_host(actor)
        except Refused as refusal:
            require(isinstance(refusal, Killed) or not actor.is_checked, "refused add-host", str(refusal))
            raise
    with world.members_lock:
        if len(world.members) < 4 or world.to_repeat:
            raise Skipped("three hosts must remain")
        # Retiring a dead host gives its data up.
        host = actor.dice.choice([host for host in world.members if host not in world.damage])
        if actor.nodes()[host]["ManagerStatus"]:
            # Two managers are a problem, whose advice is to promote a third.
            world.disturb()
        actor.on(host, REMOVE_KEPT_COPIES)
        _run_to_the_end(actor, f"node retire --yes --move-volumes {host}")
        world.members = [member for member in world.members if member != host]
        world.managers = [manager for manager in world.managers if manager != host]
        if not world.damage:
            _confirm_retirement(actor, host)


def _confirm_retirement(actor: Actor, host: str) -> None:
    try:
        actor.confirm(host not in actor.nodes(), f"{host} is still a node")
        actor.confirm(not actor.look(host, "shoal ps --quiet"), f"{host} still runs containers")
        _reuse(actor, host)
    except Refused as refusal:
        # Only the retirement itself may be refused.
        actor.confirm(isinstance(refusal, Killed) or not actor.is_checked, f"after the retirement: {refusal}")
        raise


def _reuse(actor: Actor, host: str) -> None:
    """Wipes a retired host and makes another swarm of it, which nobody's context may follow."""
    actor.shell(f"on {host} 'shoal volume ls --quiet | xargs -r shoal volume rm'")
    result = actor.on(host, "shoal swarm init --advertise-addr eth0 >/dev/null")
    actor.confirm(result.code == 0, f"{host} cannot start another swarm: {result.output}")
    actor.confirm(_swarm_state(actor, host) == "active", f"{host} has not started another swarm")
    for user in USERS:
        listed = actor.try_shell(f"at {user} shoal node ls").stdout
        require(host not in listed, "wrong swarm", f"{user}'s context leads to the new swarm on {host}")
    actor.shell(f"on {host} 'shoal swarm leave --force'")
    actor.confirm(_swarm_state(actor, host) == "inactive", f"{host} has not left its own swarm")


def _swarm_state(actor: Actor, host: str) -> str:
    return actor.look(host, "shoal info --format '{{.Swarm.LocalNodeState}}'")
