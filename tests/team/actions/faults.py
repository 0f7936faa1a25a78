"""Faults of hosts and of the application. Most last until the round ends."""

from .. import checks, damage, limits
from ..actor import Actor
from ..errors import Skipped
from ..world import Damage


def intact_host(actor: Actor) -> str:
    hosts = [host for host in actor.world.members if host not in actor.world.damage]
    if not hosts:
        raise Skipped("every host is damaged")
    return actor.dice.choice(hosts)


def _strike(actor: Actor, kind: Damage) -> None:
    damage.inflict(actor, intact_host(actor), kind)
    # The next step comes either before or after the managers notice.
    actor.pause(actor.dice.choice([1, 4 * limits.HEARTBEAT]))


def power_cut(actor: Actor) -> None:
    _strike(actor, Damage.POWER)


def partition(actor: Actor) -> None:
    _strike(actor, Damage.PARTITION)


def full_disk(actor: Actor) -> None:
    _strike(actor, Damage.DISK)


def dead_daemon(actor: Actor) -> None:
    _strike(actor, Damage.DAEMON)


def _kill(actor: Actor, host: str, script: str) -> None:
    actor.world.disturb()
    if actor.on(host, script).code != 0:
        raise Skipped("there was nothing to kill")


def kill_daemon(actor: Actor) -> None:
    host = intact_host(actor)
    actor.world.begin_host_fault(host)
    _kill(actor, host, "systemctl kill --signal=KILL shoald")


def crash(actor: Actor) -> None:
    """Kills all containers on a database's host. Another host may have none."""
    host = checks.home(actor, actor.dice.choice(actor.world.projects))
    list_pids = "shoal ps --quiet | xargs -r shoal inspect --format '{{.State.Pid}}' | grep -vx 0"
    _kill(actor, host, f"{list_pids} | xargs kill -KILL")
