"""Reboots that patch the hosts."""

import re
import time
from collections.abc import Iterator
from contextlib import contextmanager
from shlex import quote

from .. import checks, limits
from ..actor import Actor, check_exit_code, succeeded
from ..errors import Killed, Refused, require
from ..model import Period
from ..plan import USERS

_BOOT_ID = "/proc/sys/kernel/random/boot_id"


@contextmanager
def _maintenance(actor: Actor) -> Iterator[None]:
    """Excuses outages until the sites are back. If the reboot may go on, the excuse lasts until the round ends."""
    world = actor.world
    period = world.excuse_outages()
    world.reboots.append(period)
    try:
        yield
    except Refused as refusal:
        if not isinstance(refusal, Killed) and "No maintenance" in actor.ask("swarm maintenance").stdout:
            period.end = time.time()
        raise
    for site in world.sites:
        checks.read(actor, site, "settings")
    period.end = time.time()


def _command(patch: str, target: str) -> str:
    return f"node reboot --yes --monitor 2s --run {quote(patch)} {target}"


def _new_marker(actor: Actor) -> str:
    """Returns a file for a patch to write."""
    return f"/root/patched-{actor.world.new_value()}"


def _named_by_all(actor: Actor) -> list[str]:
    """Returns the hosts that `--all` may reboot. A colleague, or an interrupted command, may still add one."""
    world = actor.world
    if actor.is_alone and not world.may_members_differ:
        return list(world.members)
    return world.hosts.names


def reboot(actor: Actor) -> None:
    with _maintenance(actor):
        _patch_and_confirm(actor, actor.dice.choice([*actor.world.members, "--all"]))


def rival_reboots(actor: Actor) -> None:
    """Both users reboot a host at the same moment. One of them must wait or be refused."""
    hosts = actor.dice.sample(actor.world.members, len(USERS))
    marker = _new_marker(actor)
    patch = f"date +%s.%N >{marker}; sleep {limits.PATCH}; date +%s.%N >>{marker}"
    commands = [
        f"(at {user} shoal {_command(patch, host)} && echo {host} is done || {{ echo exit code $?; false; }})"
        for user, host in zip(USERS, hosts, strict=True)
    ]
    actor.world.reboot_targets.update(hosts)
    boots = {host: actor.look(host, f"cat {_BOOT_ID}") for host in hosts if actor.is_checked}
    with _maintenance(actor):
        # This succeeds if either command does.
        result = actor.try_shell(f"({commands[0]} & {commands[1]}; second=$?; wait $! || exit $second)")
        for code in re.findall(r"^exit code (\d+)$", result.stdout, re.MULTILINE):
            check_exit_code("node reboot", int(code))
        patches = {host: period for host in hosts if (period := _patch_period(actor, host, marker))}
        if len(patches) == len(hosts):
            first, second = patches.values()
            require(not first.overlaps([second]), "two reboots", f"{hosts} were patched together")
        output = succeeded(result).stdout
        _confirm_unpatched(actor, marker, hosts)
        for host in hosts:
            is_done = f"{host} is done" in output
            actor.confirm(host in patches or not is_done, f"the command has not run on {host}")
            if not actor.is_checked:
                continue
            has_rebooted = actor.look(host, f"cat {_BOOT_ID}") != boots[host]
            if is_done:
                actor.confirm(has_rebooted, f"{host} has not rebooted")
            else:
                was_touched = has_rebooted or host in patches
                require(not was_touched, "two reboots", f"the refused command has patched or rebooted {host}")


def _patch_period(actor: Actor, host: str, marker: str) -> Period | None:
    file = actor.world.hosts.file(host, marker)
    times = file.read_text().split() if file.exists() else []
    return Period(float(times[0]), float(times[1])) if len(times) == 2 else None


def corrected_reboot(actor: Actor) -> None:
    """A patch fails on one host, and the user tries another. That one must also reach the hosts that were done."""
    host = actor.dice.choice(actor.world.members)
    with _maintenance(actor):
        actor.world.disturb()
        actor.world.reboot_targets.update(_named_by_all(actor))
        boot = actor.look(host, f"cat {_BOOT_ID}") if actor.is_checked else None
        result = actor.fail(_command(f"test $(hostname) != {host}", "--all"))
        if actor.is_checked:
            actor.confirm(result.code != 0, f"the reboot has succeeded, although its command fails on {host}")
            has_rebooted = actor.look(host, f"cat {_BOOT_ID}") != boot
            require(not has_rebooted, "two reboots", f"{host} has rebooted, although its command failed")
        _patch_and_confirm(actor, "--all")


def _patch_and_confirm(actor: Actor, target: str) -> None:
    world = actor.world
    members = list(world.members)
    marker = _new_marker(actor)
    named = _named_by_all(actor) if target == "--all" else [target]
    world.reboot_targets.update(named)
    actor.shoal(_command(f"cat {_BOOT_ID} >{marker}", target))
    _confirm_unpatched(actor, marker, named)
    if world.may_members_differ:
        nodes = actor.nodes()
        members = [host for host in members if host in nodes]
    for host in members if target == "--all" else [target]:
        if host in world.members and host not in world.damage:
            _confirm_reboot(actor, host, marker)


def _confirm_unpatched(actor: Actor, marker: str, named: list[str]) -> None:
    hosts = actor.world.hosts
    for host in hosts.names:
        actor.confirm(host in named or not hosts.file(host, marker).exists(), f"the command has also run on {host}")


def _confirm_reboot(actor: Actor, host: str, marker: str) -> None:
    boots = actor.look(host, f"cat {_BOOT_ID} {marker} || true").split()
    actor.confirm(len(boots) == 2, f"the command has not run on {host}")
    actor.confirm(boots[0] != boots[1], f"{host} has not rebooted")
