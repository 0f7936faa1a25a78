"""Reboots that patch the hosts."""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from shlex import quote

from .. import checks, limits
from ..actor import Actor, succeeded
from ..errors import require
from ..model import Period
from ..plan import USERS

_BOOT_ID = "/proc/sys/kernel/random/boot_id"


@contextmanager
def _maintenance(actor: Actor) -> Iterator[None]:
    """Excuses outages until the sites are back. After an exception, the excuse lasts until the round ends."""
    world = actor.world
    period = world.excuse_outages()
    world.reboots.append(period)
    yield
    for site in world.sites:
        checks.read(actor, site, "settings")
    period.end = time.time()


def _command(patch: str, target: str) -> str:
    return f"node reboot --yes --monitor 2s --run {quote(patch)} {target}"


def reboot(actor: Actor) -> None:
    with _maintenance(actor):
        _patch_and_confirm(actor, actor.dice.choice([*actor.world.members, "--all"]))


def rival_reboots(actor: Actor) -> None:
    """Both users reboot a host at the same moment. One of them must wait or be refused."""
    world = actor.world
    hosts = actor.dice.sample(world.members, len(USERS))
    marker = f"/root/rival-{actor.step.seed}"
    patch = f"date +%s.%N >{marker}; sleep {limits.PATCH}; date +%s.%N >>{marker}"
    lines = [f"at {user} shoal {_command(patch, host)}" for user, host in zip(USERS, hosts, strict=True)]
    boots = {host: actor.look(host, f"cat {_BOOT_ID}") for host in hosts if actor.is_undisturbed}
    with _maintenance(actor):
        # This succeeds if either command does.
        result = actor.try_shell(f"({lines[0]} & {lines[1]}; second=$?; wait $! || exit $second)")
        patches: list[Period] = []
        for host in hosts:
            # Unlike a command on the host, this also works while it boots.
            file = world.hosts.laptop.parent / host / f"upper{marker}"
            times = file.read_text().split() if file.exists() else []
            if len(times) == 2:
                period = Period(float(times[0]), float(times[1]))
                require(not period.overlaps(patches), "two reboots", f"{hosts} were patched together")
                patches.append(period)
        succeeded(result)
        actor.confirm(patches, f"the command has run on neither of {hosts}")
        if actor.is_undisturbed:
            has_rebooted = any(actor.look(host, f"cat {_BOOT_ID}") != boot for host, boot in boots.items())
            actor.confirm(has_rebooted, f"neither of {hosts} has rebooted")


def corrected_reboot(actor: Actor) -> None:
    """A patch fails on one host, and the user tries another. That one must also reach the hosts that were done."""
    host = actor.dice.choice(actor.world.members)
    with _maintenance(actor):
        actor.world.disturb()
        actor.attempt(_command(f"test $(hostname) != {host}", "--all"))
        _patch_and_confirm(actor, "--all")


def _patch_and_confirm(actor: Actor, target: str) -> None:
    world = actor.world
    members = list(world.members)
    marker = f"/root/patched-{actor.step.seed}"
    actor.shoal(_command(f"cat {_BOOT_ID} >{marker}", target))
    for host in members if target == "--all" else [target]:
        if host in world.members and host not in world.damage:
            _confirm_reboot(actor, host, marker)


def _confirm_reboot(actor: Actor, host: str, marker: str) -> None:
    world = actor.world
    boots = actor.look(host, f"cat {_BOOT_ID} {marker} || true").split()
    actor.confirm(len(boots) == 2, f"the command has not run on {host}")
    actor.confirm(boots[0] != boots[1], f"{host} has not rebooted")
    if not world.has_host_fault:
        patched, booted = actor.look(host, f"stat -c %.3Y {marker} /run/sshd.pid").split()
        absence = Period(float(patched), float(booted))
        require(not absence.overlaps(world.absences), "two reboots", f"{host} rebooted together with another host")
        world.absences.append(absence)
