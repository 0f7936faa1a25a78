"""Moves, backups, restores, drills, failovers and prunes."""

import re
import time
from shlex import quote

from .. import checks, damage, limits, messages
from ..actor import Actor, succeeded
from ..errors import Refused, Skipped, require
from ..hosts import LAPTOP_ADDRESS
from ..model import Failover, Period, Record, Restore, parse_time
from ..projects import Backup, Project

STORAGE = f"{LAPTOP_ADDRESS}:8000"


def _confirm_home(actor: Actor, project: Project, host: str) -> None:
    """Does not wait, because a user may switch the old host off as soon as the command has returned."""
    if actor.is_undisturbed and not project.stop:
        hosts = checks.running_on(actor, project.service)
        actor.confirm(hosts == [host], f"{project.service} runs on {hosts} instead of {host}")


def move(actor: Actor) -> None:
    project = actor.dice.choice(actor.world.projects)
    with project.data_lock:
        source = checks.home(actor, project)
        target = actor.dice.choice([host for host in actor.world.members if host != source])
        actor.shoal(f"service move {project.service} {target}")
        _confirm_home(actor, project, target)


def _enable_backups(actor: Actor) -> None:
    world = actor.world
    with world.storage_lock:
        if not (world.hosts.laptop / "storage").exists():
            actor.shell("mkdir $L/storage")
            actor.shell(f"(hosts exec laptop rclone serve restic --addr {STORAGE} $L/storage &>$L/storage.log &)")
            actor.shell(f"hosts exec laptop curl -s --retry 60 --retry-delay 1 --retry-connrefused http://{STORAGE}/")
        if not world.has_backups:
            actor.shoal(f"backup enable rest:http://{STORAGE}/team --output $L/team.recovery")
            world.has_backups = True


def back_up(actor: Actor, project: Project) -> Backup:
    _enable_backups(actor)
    # A backup's time is in whole seconds, and must follow the last release.
    actor.pause(1)
    start = time.time()
    output = actor.shoal(f"backup create {project.service}")
    finished = time.time()
    times = [row["Time"] for row in actor.rows(f"backup ls {project.service}") if row["ID"] in output]
    actor.confirm(times, f"the backup is not listed: {output}")
    actor.confirm(parse_time(times[0]) >= int(start), f"the backup is from {times[0]}, before the command")
    project.backups.append(Backup(project.service, times[0], finished, list(project.data.announced_losses)))
    # Pasted commands make their backups at other times, so a restore reads the time from a file.
    time_file = project.backups[-1].time_file
    (actor.world.hosts.laptop / time_file).write_text(times[0])
    listing = f"shoal backup ls {project.service} --format '{{{{.Time}}}}'"
    actor.transcript.append(f"at {actor.user} {listing} | tail -n 1 >$L/{time_file}")
    return project.backups[-1]


def _some_backup(actor: Actor, project: Project) -> Backup:
    backups = [backup for backup in project.backups if backup.service == project.service]
    return actor.dice.choice(backups[-2:]) if backups else back_up(actor, project)


def backup(actor: Actor) -> None:
    project = actor.dice.choice(actor.world.projects)
    with project.data_lock:
        back_up(actor, project)


def switch(actor: Actor, project: Project, command: str, requested: float | None = None) -> str:
    """Runs a restore or a failover, and permits the loss that it announces.

    A restore continues without its client, and then announces nothing. It may lose the writes since `requested`.
    """
    world = actor.world
    damage.fence(actor)
    # Until the command ends, this period covers no write, and only tells a colleague's release of the switch.
    loss = world.until_settled(float("inf"))
    project.data.announced_losses.append(loss)
    project.expected.pop("setting", None)
    start = time.time()
    result = actor.attempt(command)
    since = messages.loss_since(result.output)
    may_continue = result.code != 0 and not actor.is_undisturbed
    if may_continue:
        world.disturb()
        since = since or requested
    else:
        loss.end = time.time()
    if since and (may_continue or result.code == 0):
        loss.start = since
        if command.startswith("service failover"):
            end = time.time()
            project.data.failovers.append(Failover(Period(since, end), Period(start, end)))
    return succeeded(result).output


def _writes_after(actor: Actor, project: Project, chosen: Backup, until: float) -> set[Record]:
    actor.world.observer.catch_up()
    return {visit.record for visit in project.data.acknowledged(until) if visit.period.start > chosen.finished}


def _writes_before(project: Project, chosen: Backup) -> set[Record]:
    # The message of an automatic failover can arrive after the backup.
    losses = chosen.losses + [failover.loss for failover in project.data.failovers]
    visits = project.data.acknowledged(parse_time(chosen.time))
    return {visit.record for visit in visits if not visit.period.overlaps(losses)}


def restore(actor: Actor) -> None:
    project = actor.dice.choice(actor.world.projects)
    target = actor.dice.choice([None, actor.dice.choice(actor.world.members)])
    with project.data_lock:
        chosen = _some_backup(actor, project)
        # Without a later write, a restore that does nothing would pass.
        actor.wait_until(lambda: _writes_after(actor, project, chosen, time.time()), 10)
        start = time.time()
        command = f'backup restore {project.service} --at "$(cat $L/{chosen.time_file})"'
        if target:
            command += f" --node {target}"
        loss_number = len(project.data.announced_losses)
        try:
            output = switch(actor, project, command, parse_time(chosen.time))
        except Refused as refusal:
            may_lack_cache = project.data.has_had_cache and not project.is_current(chosen)
            if may_lack_cache and messages.volume_to_forget(str(refusal)):
                raise Skipped("the backup may be older than the cache") from refusal
            raise
        actor.confirm(chosen.time in output, f"it did not restore the backup of {chosen.time}: {output}")
        loss = project.data.announced_losses[loss_number]
        later = _writes_after(actor, project, chosen, start)
        project.data.last_restore = Restore(loss, _writes_before(project, chosen), later)
        if target:
            _confirm_home(actor, project, target)
        if actor.is_undisturbed:
            actor.confirm(later <= _stored_records(actor), "the replaced data was not set aside")


def _stored_records(actor: Actor) -> set[Record]:
    """Returns the records in all hosts' data roots. A standby copy does not count, because it follows its original."""
    script = "find /var/lib/shoal -type f -name records ! -path '*.standby-*' -exec cat {} + || true"
    return checks.parse_records("\n".join(actor.look(host, script) for host in actor.world.members))


def drill(actor: Actor) -> None:
    project = actor.dice.choice(actor.world.projects)
    with project.data_lock:
        # A drill needs a backup of the present service, and `down` or a rename may have replaced that.
        back_up(actor, project)
        if actor.is_checked or actor.dice.random() < 0.5:
            _fail_drill(actor, project)
        script = quote(f"test -s /data/records && echo {checks.SCRATCH_MARK} >>/data/records")
        # Ages are in whole seconds, so this tells an earlier drill's proof from the new one.
        actor.pause(3)
        start = time.time()
        actor.shoal(f"backup drill {project.service} --command {script}")
        if actor.is_checked:
            proofs = _proofs(actor, project)
            is_new = any(messages.least_age(proof) <= time.time() - start + 1 for proof in proofs)
            actor.confirm(is_new, f"this drill has not proven the restore: {proofs}")


def _fail_drill(actor: Actor, project: Project) -> None:
    """Only a failure shows that a drill runs its command. Its alert is right."""
    actor.world.disturb()
    start = time.time()
    result = actor.fail(f"backup drill {project.service} --command 'test -s /data/missing'")
    actor.confirm(result.code != 0, "a drill whose command fails has succeeded")
    if actor.is_checked:
        # An age of more than a minute is rounded.
        least_age = min(time.time() - start - 1, 60)
        proofs = _proofs(actor, project)
        is_old = all(messages.least_age(proof) >= least_age for proof in proofs)
        actor.confirm(is_old, f"a failed drill has proven the restore: {proofs}")


def _proofs(actor: Actor, project: Project) -> list[str]:
    return [row["Proven"] for row in actor.rows(f"backup status {project.service}")]


def await_standby(actor: Actor) -> str:
    """Returns the host with the standby copy of the shop's database."""
    hosts: list[str] = []

    def has_copy() -> bool:
        rows = actor.rows(f"backup status {actor.world.shop.service}")
        hosts.extend(row["Standby"] for row in rows if row["StandbyAge"] != "none")
        return bool(hosts)

    if not actor.wait_until(has_copy, limits.EFFECT if actor.is_undisturbed else 2 * limits.STANDBY_INTERVAL):
        require(not actor.is_undisturbed, "wrong replicas", "a healthy swarm has no standby copy")
        raise Skipped("there is no standby copy")
    return hosts[0]


def failover(actor: Actor) -> None:
    shop = actor.world.shop
    with shop.data_lock:
        await_standby(actor)
        sources = checks.running_on(actor, shop.service) if actor.is_undisturbed else []
        output = switch(actor, shop, f"service failover --yes {shop.service}")
        targets = re.findall(r"failed over to (host\d+)", output)
        actor.confirm(targets, f"it names no new node: {output}")
        actor.confirm(targets[0] not in sources, f"it names the old node: {output}")
        _confirm_home(actor, shop, targets[0])


def prune(actor: Actor) -> None:
    """Prunes every host. An unused volume and network must go, and the later checks show whether anything else went."""
    world = actor.world
    # After `down`, a project's volumes are rightly unused.
    with world.shop.release_lock, world.notes.release_lock:
        if any(project.stop for project in world.projects):
            raise Skipped("a project is down")
        network = f"unused-{actor.world.new_value()}"
        list_unused = f"find /var/lib/shoal/volumes -name unused -printf '%f '; shoal network ls -q -f name={network}"
        for host in [host for host in world.members if host not in world.damage]:
            succeeded(actor.on(host, f"shoal volume create unused; shoal network create --driver bridge {network}"))
            actor.confirm(len(actor.look(host, list_unused).split()) == 2, f"{host} has not created them")
            succeeded(actor.on(host, "shoal system prune --all --force --volumes; shoal volume prune --all --force"))
            remaining = actor.look(host, list_unused).split()
            actor.confirm(not remaining, f"{host} has kept {remaining}")
