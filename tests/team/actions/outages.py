"""Faults that take a site down. The user waits for the alert, and pastes any advised recovery of the data."""

import json
import time

from .. import checks, damage, limits, messages, model
from ..actor import Actor
from ..errors import Failure, Killed, Refused, Skipped, require
from ..model import Period, Site
from ..projects import Project
from ..world import Damage
from . import data, nodes, releases
from .faults import intact_host


def _await_alert(actor: Actor, site: Site) -> None:
    """Lets an outage last until it is announced, has ended, or is long enough for the model to demand an alert."""
    start = time.time()

    def is_over() -> bool:
        alerts = actor.world.observer.alerts()
        is_back = any(visit.writer and visit.period.start > start for visit in site.visits)
        return is_back or Period(time.time()).overlaps(model.announcements(site, alerts))

    actor.wait_until(is_over, limits.UNANNOUNCED_OUTAGE + 4 * limits.VISIT_TIMEOUT)
    model.check_outages(site, actor.world.observer.alerts())


def hang(actor: Actor) -> None:
    """The application stops answering. Only the advice of `shoal status`, or a release, restarts it."""
    site = actor.dice.choice(actor.world.projects).data
    actor.world.disturb()
    if actor.try_shell(checks.request(site, intact_host(actor), "hang")).code != 0:
        raise Skipped(f"{site.name} is down already")
    _await_alert(actor, site)


def lose_home(actor: Actor) -> None:
    _lose_home(actor, actor.dice.choice(actor.world.projects), is_clean=False)


def shut_down_home(actor: Actor) -> None:
    world = actor.world
    # An automatic failover would end the outage before it needs an alert.
    project = world.notes if _may_fail_over(actor) else actor.dice.choice(world.projects)
    _lose_home(actor, project, is_clean=True)


def _may_fail_over(actor: Actor) -> bool:
    """After a rollback, the service's label may differ from the checkout's."""
    if actor.is_undisturbed:
        return releases.has_failover_label(actor)
    return actor.world.shop.has_ever_had_failover


def _lose_home(actor: Actor, project: Project, *, is_clean: bool) -> None:
    """A database's host is shut down or loses power."""
    world = actor.world
    _await_end_of_reboots(actor)
    with world.members_lock, project.release_lock, project.data_lock:
        _check_can_spare_host(actor, project)
        host = checks.home(actor, project)
        # An automatic failover can come before the user's.
        must_succeed = world.is_calm and not _may_fail_over(actor)
        needs_advice = must_succeed and (project is world.shop or _has_current_backup(project))
        if must_succeed and project is world.shop:
            data.await_standby(actor)
        world.disturb()
        if is_clean:
            actor.on(host, "systemctl stop shoal-containers shoald")
        damage.inflict(actor, host, Damage.POWER)
        _recover(actor, project, must_succeed=must_succeed, needs_advice=needs_advice)


def lose_both_copies(actor: Actor) -> None:
    """The hosts of a database and of its standby copy lose power. One is a worker, so the managers keep their quorum."""
    world = actor.world
    shop = world.shop
    _await_end_of_reboots(actor)
    if len(world.members) < len(world.hosts.names):
        nodes.add_host(actor)
    with world.members_lock, shop.release_lock, shop.data_lock:
        _check_can_spare_host(actor, shop)
        workers = [host for host, node in actor.nodes().items() if not node["ManagerStatus"]]
        if not workers:
            raise Skipped("the swarm has no worker")
        home = workers[0]
        if checks.home(actor, shop) != home:
            actor.shoal(f"service move {shop.service} {home}")
        data.back_up(actor, shop)
        standby = data.await_standby(actor)
        must_succeed = world.is_calm
        for host in (standby, home):
            damage.inflict(actor, host, Damage.POWER)
        _recover(actor, shop, must_succeed=must_succeed, needs_advice=must_succeed)


def _is_rebooting(actor: Actor) -> bool:
    return Period(time.time()).overlaps(actor.world.reboots)


def _await_end_of_reboots(actor: Actor) -> None:
    # A reboot that has failed counts as running until the round ends.
    actor.wait_until(lambda: not _is_rebooting(actor) or not actor.world.is_calm)


def _check_can_spare_host(actor: Actor, project: Project) -> None:
    world = actor.world
    if world.damage or _is_rebooting(actor) or project.stop or len(world.managers) < 3:
        raise Skipped("the swarm cannot spare a host")


def _recover(actor: Actor, project: Project, *, must_succeed: bool, needs_advice: bool) -> None:
    """Waits for the alert, and runs the first recovery that `shoal status` advises.

    There is rightly none if the project has no copy, or has failed over by itself.
    """
    _await_alert(actor, project.data)
    if Period(actor.started_at).overlaps(actor.world.reboots):
        # With a colleague's reboot, the managers may rightly have lost their quorum.
        must_succeed = False
        needs_advice = False
    actor.is_patient = must_succeed and actor.is_alone
    try:
        has_switched = _follow_advice(actor, project, needs_advice=needs_advice)
    except Refused as refusal:
        if isinstance(refusal, Killed) or not must_succeed:
            raise
        raise Failure("refused advice", f"for {project.service}: {refusal}") from refusal
    if has_switched and must_succeed and actor.is_alone:
        _confirm_recovery(actor, project)


def _follow_advice(actor: Actor, project: Project, *, needs_advice: bool) -> bool:
    """Returns whether a restore or a failover has run."""
    problems = json.loads(actor.ask("status --format json").stdout or "{}").get("Problems", [])
    fixes = " ".join(problem["Fix"] for problem in problems)
    advice = messages.recoveries(fixes, project.service)
    if not advice:
        require(not needs_advice, "no recovery", f"nothing is advised for {project.service}: {fixes}")
        return False
    command = advice[0].removeprefix("shoal ")
    latest = None
    if command.startswith("service failover"):
        command += " --yes"
    else:
        backups = actor.rows(f"backup ls {project.service}")
        latest = max((model.parse_time(row["Time"]) for row in backups), default=None)
        if latest is None and messages.BACKUP_CONDITION in fixes:
            require(not needs_advice, "no recovery", f"no backup of {project.service} is listed")
            return False
    _switch_without_cache(actor, project, command, latest)
    return True


def _confirm_recovery(actor: Actor, project: Project) -> None:
    """Reads the data before the lost hosts return, because their return would end the outage too."""
    site = project.data
    host = intact_host(actor)
    start = time.time()
    records = ""

    def has_answered() -> bool:
        nonlocal records
        records = checks.get(actor, site, host, "records") or ""
        return bool(records)

    actor.confirm(actor.wait_until(has_answered), f"{site.name} is still down after the advised recovery")
    actor.world.observer.catch_up()
    model.check_records(site, checks.parse_records(records), start)


def _has_current_backup(project: Project) -> bool:
    return any(project.is_current(backup) for backup in project.backups)


def _switch_without_cache(actor: Actor, project: Project, command: str, latest: float | None) -> None:
    try:
        data.switch(actor, project, command, latest)
    except Refused as refusal:
        forget = messages.volume_to_forget(str(refusal))
        if forget is None or _has_current_backup(project):
            raise
        project.volume_changes.append(actor.world.until_settled(time.time()))
        actor.shoal(forget)
        data.switch(actor, project, command, latest)
