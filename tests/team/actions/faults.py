"""Faults of hosts and of the application. Most last until the round ends."""

import json
import time

from .. import checks, damage, limits, messages, model
from ..actor import Actor
from ..errors import Failure, Killed, Refused, Skipped
from ..model import Period, Site
from ..world import Damage
from . import data


def _intact_host(actor: Actor) -> str:
    hosts = [host for host in actor.world.members if host not in actor.world.damage]
    if not hosts:
        raise Skipped("every host is damaged")
    return actor.dice.choice(hosts)


def _strike(actor: Actor, kind: Damage) -> None:
    damage.inflict(actor, _intact_host(actor), kind)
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
    _kill(actor, _intact_host(actor), "systemctl kill --signal=KILL shoald")


def crash(actor: Actor) -> None:
    """Kills all containers on a database's host. Another host may have none."""
    host = checks.home(actor, actor.dice.choice(actor.world.projects))
    list_pids = "shoal ps --quiet | xargs shoal inspect --format '{{.State.Pid}}' | grep -vx 0"
    _kill(actor, host, f"{list_pids} | xargs kill -KILL")


def _await_alert(actor: Actor, site: Site) -> None:
    """Lets an outage last until it is announced, has ended, or is long enough for the model to demand an alert."""
    start = time.time()

    def is_over() -> bool:
        alerts = actor.world.observer.alerts()
        is_back = any(visit.writer and visit.period.start > start for visit in site.visits)
        return is_back or model.is_announced(site, Period(time.time()), alerts)

    actor.wait_until(is_over, limits.UNANNOUNCED_OUTAGE + 4 * limits.VISIT_TIMEOUT)
    model.check_outages(site, actor.world.observer.alerts())


def hang(actor: Actor) -> None:
    """The application stops answering. Only the advice of `shoal status`, or a release, restarts it."""
    site = actor.dice.choice(actor.world.projects).data
    actor.world.disturb()
    if actor.try_shell(checks.request(site, _intact_host(actor), "hang")).code != 0:
        raise Skipped(f"{site.name} is down already")
    _await_alert(actor, site)


def lose_home(actor: Actor) -> None:
    _recover_from_loss(actor, is_clean=False)


def shut_down_home(actor: Actor) -> None:
    _recover_from_loss(actor, is_clean=True)


def _recover_from_loss(actor: Actor, *, is_clean: bool) -> None:
    """A database's host is shut down or loses power. The user waits for the alert, and pastes the advised recovery."""
    world = actor.world
    project = actor.dice.choice(world.projects)

    def is_rebooting() -> bool:
        return Period(time.time()).overlaps(world.reboots)

    # A reboot that has failed counts as running until the round ends.
    actor.wait_until(lambda: not is_rebooting() or not world.is_calm)
    with world.members_lock, project.release_lock, project.data_lock:
        if world.damage or is_rebooting() or project.stop or len(world.managers) < 3:
            raise Skipped("the swarm cannot spare a host")
        host = checks.home(actor, project)
        was_calm = world.is_calm
        world.disturb()
        if is_clean:
            actor.on(host, "systemctl stop shoal-containers shoald")
        damage.inflict(actor, host, Damage.POWER)
        _await_alert(actor, project.data)
        problems = json.loads(actor.ask("status --format json").stdout or "{}").get("Problems", [])
        fixes = " ".join(problem["Fix"] for problem in problems)
        advice = messages.recoveries(fixes, project.service)
        if not advice:
            return
        command = advice[0].removeprefix("shoal ")
        latest = None
        if command.startswith("service failover"):
            command += " --yes"
        else:
            latest = max(
                (model.parse_time(row["Time"]) for row in actor.rows(f"backup ls {project.service}")), default=None
            )
            if latest is None and messages.BACKUP_CONDITION in fixes:
                return
        try:
            data.switch(actor, project, command, latest)
        except Refused as refusal:
            # An automatic failover can come first.
            if isinstance(refusal, Killed) or not was_calm or world.shop.fails_over_automatically:
                raise
            raise Failure("refused advice", f"{advice[0]}: {refusal}") from refusal
