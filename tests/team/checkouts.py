"""Brings a user's checkout up to date, and releases it."""

import re
import time
from shlex import quote

from . import checks, messages
from .actor import Actor, succeeded
from .hosts import HERE, Result
from .model import Period
from .projects import ABSENT, REPLICAS, Project


def pull(actor: Actor, project: Project) -> None:
    """Writes the files that differ, either in place or by a rename, as editors do."""
    checkout = project.checkout(actor.user)
    directory = actor.world.hosts.laptop / checkout
    if not directory.exists():
        actor.shell(f"mkdir -p $L/{checkout}/{{conf,data,image,site}}")
        actor.shell(f'cp {quote(str(HERE))}/image/* "$(command -v busybox)" $L/{checkout}/image')
    project.used_checkouts.add(checkout)
    project.written.update(project.settings.items())
    project.data.has_had_cache = ("cache", "rw") in project.written
    writes_in_place = actor.step.seed % 2 == 0
    for name, content in project.files().items():
        file = directory / name
        present = file.read_text().strip() if file.exists() else ABSENT
        path = f"$L/{checkout}/{name}"
        if present == content:
            continue
        if content == ABSENT:
            actor.shell(f"rm {path}")
        elif writes_in_place:
            actor.shell(f"echo {quote(content)} >{path}")
        else:
            actor.shell(f"echo {quote(content)} >{path}~ && mv {path}~ {path}")


def send(actor: Actor, project: Project, arguments: str) -> Result:
    """Runs a command that sends edits, and follows the hints for a second checkout and for conflicts."""
    result = actor.attempt(arguments, project)
    has_other_checkout = len(project.used_checkouts) > 1
    if has_other_checkout and arguments.startswith(project.up) and "if this is the same project" in result.stderr:
        arguments += " --use-checkout"
        result = actor.attempt(arguments, project)
    # A hint names one path, so ./conf and ./data may each need an attempt.
    for _ in range(2):
        remedy = messages.conflict_remedy(result.stderr)
        # Only another checkout, a restore or a failover can have changed the swarm's copy of an edited file.
        if remedy is None or not (has_other_checkout or project.data.announced_losses):
            break
        actor.shoal(remedy, project)
        result = actor.attempt(arguments, project)
    return result


def release(actor: Actor, project: Project, flags: str = "") -> None:
    with project.release_lock:
        pull(actor, project)
        project.forget_expectations()
        project.released_from = None
        start = time.time()
        change = actor.world.until_settled(start)
        project.volume_changes.append(change)
        output = succeeded(send(actor, project, f"{project.up} {flags}".strip())).output
        project.released_from = project.checkout(actor.user)
        project.released_at = start
        for revision in re.findall(r"revision (\d+): succeeded", output):
            project.revisions[revision] = dict(project.settings)
        mark_started(project)
        expect_settings(actor, project, start)
        if actor.is_undisturbed:
            change.end = time.time()


def expect_settings(actor: Actor, project: Project, sent_at: float) -> None:
    project.expected = dict(project.settings)
    project.replicas = REPLICAS
    if Period(sent_at).overlaps(project.data.announced_losses):
        # A restore also takes ./conf back.
        project.expected.pop("setting", None)
    checks.check_settings(actor, project)


def stop(actor: Actor, project: Project, command: str) -> None:
    """Runs a command that stops or removes all of the project's services."""
    mark_stopped(project)
    actor.shoal(command, project)
    if not actor.is_undisturbed:
        return
    listed = [row["Name"] for row in actor.rows("service ls")]
    for service in map(project.service_of, project.sites):
        actor.confirm(not checks.running_on(actor, service), f"{service} still runs after `{command}`")
        if "down" in command:
            actor.confirm(service not in listed, f"{service} still exists after `{command}`")


def mark_stopped(project: Project) -> None:
    if project.stop is None:
        project.stop = Period(time.time())
        for site in project.sites:
            site.excuses.append(project.stop)


def mark_started(project: Project) -> None:
    if project.stop:
        project.stop.end = time.time()
        project.stop = None
