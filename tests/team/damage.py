"""Damages hosts and repairs them."""

from .actor import Actor
from .errors import Skipped, require
from .world import Damage

_FILLER = "/var/lib/shoal/filler"
# `fallocate` takes most of the space without writing it, and `cat` takes the rest. Only a small disk is ever filled.
_FILL = (
    "findmnt -no SOURCE /var/lib/shoal | grep -q ^/dev/loop; "
    f"fallocate -l 2G {_FILLER} || cat /dev/zero >{_FILLER}-rest || true"
)
_DAMAGED_HOSTS_MAX = 2


def inflict(actor: Actor, host: str, damage: Damage) -> None:
    world = actor.world
    with world.damage_lock:
        if host not in world.damage and len(world.damage) >= _DAMAGED_HOSTS_MAX:
            raise Skipped("enough hosts are damaged")
        world.begin_host_fault(host)
        match damage:
            case Damage.POWER:
                result = actor.try_shell(f"hosts power-off {host}")
            case Damage.PARTITION:
                result = actor.try_shell(f"hosts partition {host}")
            case Damage.DISK:
                result = actor.on(host, _FILL)
            case Damage.DAEMON:
                result = actor.on(host, "systemctl kill --signal=KILL shoald; systemctl stop shoald")
        if result.code != 0:
            # The host may be rebooting.
            raise Skipped(result.output)
        world.damage[host] = damage
        if all(manager in world.damage for manager in world.managers):
            # Nobody is left to send an alert.
            world.excuse_outages()


def fence(actor: Actor) -> None:
    """Powers off the hosts that may still write unseen, as the manual demands before a failover or a restore."""
    for host, damage in list(actor.world.damage.items()):
        if damage in (Damage.PARTITION, Damage.DAEMON):
            inflict(actor, host, Damage.POWER)


def repair_all(actor: Actor) -> None:
    damaged = actor.world.damage
    actor.world.damage = {}
    if damaged:
        actor.shell("hosts heal")
    for host, damage in damaged.items():
        _repair(actor, host, damage)


def _repair(actor: Actor, host: str, damage: Damage) -> None:
    if damage == Damage.POWER:
        # This gives up on a slow boot, for which the next command waits.
        actor.try_shell(f"hosts power-on {host}")
    script = f"test -e /run/sshd.pid; rm -f {_FILLER} {_FILLER}-rest"
    if damage == Damage.DAEMON:
        script += "; systemctl start shoald"
    require(actor.wait_until(lambda: actor.on(host, script).code == 0), "no recovery", f"{host} does not start")
