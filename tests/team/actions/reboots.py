"""Reboots that patch the hosts."""

import time
from shlex import quote

from .. import checks
from ..actor import Actor
from ..errors import require
from ..model import Period

_BOOT_ID = "/proc/sys/kernel/random/boot_id"


def reboot(actor: Actor) -> None:
    world = actor.world
    members = list(world.members)
    target = actor.dice.choice([*members, "--all"])
    marker = f"/root/patched-{actor.step.seed}"
    period = world.excuse_outages()
    world.reboots.append(period)
    actor.shoal(f"node reboot --yes --monitor 2s --run {quote(f'cat {_BOOT_ID} >{marker}')} {target}")
    for host in members if target == "--all" else [target]:
        if host in world.members and host not in world.damage:
            _confirm_reboot(actor, host, marker)
    for site in world.sites:
        checks.read(actor, site, "settings")
    period.end = time.time()


def _confirm_reboot(actor: Actor, host: str, marker: str) -> None:
    world = actor.world
    boots = actor.look(host, f"cat {_BOOT_ID} {marker} || true").split()
    actor.confirm(len(boots) == 2, f"the command has not run on {host}")
    actor.confirm(boots[0] != boots[1], f"{host} has not rebooted")
    if world.is_calm:
        patched, booted = actor.look(host, f"stat -c %.3Y {marker} /run/sshd.pid").split()
        absence = Period(float(patched), float(booted))
        require(not absence.overlaps(world.absences), "two reboots", f"{host} rebooted together with another host")
        world.absences.append(absence)
