"""Edits of a Compose project and its life cycle, of the kinds that the generated Compose test has."""

import time
from shlex import quote

from .. import checkouts, checks, model
from ..actor import Actor, succeeded
from ..projects import ABSENT


def _take_over(actor: Actor) -> None:
    """Only the checkout of the last `up` sends edits with the other commands."""
    notes = actor.world.notes
    # A restore or a failover may have returned the swarm's copy to the files of an earlier checkout.
    may_have_earlier_files = model.Period(notes.released_at).overlaps(notes.data.announced_losses)
    if notes.stop or may_have_earlier_files or notes.released_from != notes.checkout(actor.user):
        checkouts.release(actor, notes)


def _edit_file(actor: Actor) -> None:
    notes = actor.world.notes
    new = actor.world.new_value()
    key, value = actor.dice.choice([("setting", new), ("setting", new), ("page", new), ("page", ABSENT)])
    notes.settings[key] = new if notes.settings[key] == value else value
    notes.forget_expectations()
    checkouts.pull(actor, notes)


def edit_file(actor: Actor) -> None:
    notes = actor.world.notes
    with notes.release_lock:
        _edit_file(actor)
        flag = actor.dice.choice(["", "--force-recreate", "-V", "--wait"])
        before = checks.read(actor, notes.data, "settings")
        checkouts.release(actor, notes, flag)
        if flag == "--force-recreate":
            _confirm_new_process(actor, before)


def _confirm_new_process(actor: Actor, before: str | None) -> None:
    after = checks.read(actor, actor.world.notes.data, "settings")
    if before and after:
        actor.confirm(checks.parse_settings(before)["writer"] not in after, "the old process still answers")


def edit_mounts(actor: Actor) -> None:
    notes = actor.world.notes
    long_syntax = {"type": "bind", "source": "./data", "target": "/data"}
    spellings: list[object] = ["./data:/data", "./conf/../data:/data", "./data/:/data:rw", long_syntax]
    with notes.release_lock:
        notes.data_mount = actor.dice.choice(spellings)
        notes.settings["conf"] = actor.dice.choice(["ro", "rw"])
        notes.settings["cache"] = actor.dice.choice(["rw", ABSENT])
        notes.has_inactive_writer = actor.dice.random() < 0.5
        # The mounts may be the same as before, so this shows that the release has happened.
        notes.settings["variable"] = actor.world.new_value()
        checkouts.release(actor, notes)
        if actor.is_checked:
            actor.confirm(not checks.running_on(actor, "notes_tool"), "the service of an inactive profile runs")


def rename_service(actor: Actor) -> None:
    notes = actor.world.notes
    with notes.release_lock, notes.data_lock:
        _rename(actor)
        # The second rename is an atomic release, and comes while the one that created the service is monitored.
        notes.released_from = None
        checkouts.stop(actor, notes, "compose down")
        checkouts.release(actor, notes, "--monitor 30s")
        _rename(actor, "--monitor 5s")
        # Return to Compose's life cycle.
        checkouts.release(actor, notes)


def _rename(actor: Actor, flags: str = "") -> None:
    notes = actor.world.notes
    old = notes.service
    notes.database = f"db-{actor.world.new_value()}"
    checkouts.release(actor, notes, flags)
    if actor.is_undisturbed:
        actor.confirm(not checks.running_on(actor, old), f"{old} still runs")


def move_checkout(actor: Actor) -> None:
    """Renames the user's directory, copies it, or clones the project again."""
    notes = actor.world.notes
    with notes.release_lock:
        checkouts.pull(actor, notes)
        old = notes.checkout(actor.user)
        notes.directories[actor.user] = f"notes-{actor.world.new_value()}"
        program = actor.dice.choice(["mv", "cp -a", None])
        if program:
            actor.shell(f"{program} $L/{old} $L/{notes.checkout(actor.user)}")
        notes.settings["variable"] = actor.world.new_value()
        checkouts.release(actor, notes)


def restart(actor: Actor) -> None:
    notes = actor.world.notes
    with notes.release_lock:
        _take_over(actor)
        _edit_file(actor)
        start = time.time()
        before = checks.read(actor, notes.data, "settings")
        checkouts.mark_stopped(notes)
        command = actor.dice.choice(["restart", "start"])
        if command == "start":
            checkouts.stop(actor, notes, "compose stop")
        succeeded(checkouts.send(actor, notes, f"compose {command}"))
        checkouts.mark_started(notes)
        checkouts.expect_settings(actor, notes, start)
        _confirm_new_process(actor, before)


def run(actor: Actor) -> None:
    """A one-off command sees the latest edit, and writes to the volume that an override file gives it."""
    notes = actor.world.notes
    with notes.release_lock:
        _take_over(actor)
        page = f"run-{actor.world.new_value()}"
        notes.settings["page"] = page
        notes.expected.pop("page", None)
        checkouts.pull(actor, notes)
        script = quote(f"cat /site/page && echo {checks.SCRATCH_MARK} >>/data/records")
        command = f"compose -f compose.yaml -f scratch.yaml run --rm {notes.database} sh -c {script}"
        earlier_runs = _one_off_services(actor)
        output = succeeded(checkouts.send(actor, notes, command)).stdout
        actor.confirm(page in output, f"the command printed {output!r} instead of {page}")
        if actor.is_undisturbed:
            remaining = _one_off_services(actor) - earlier_runs
            actor.confirm(not remaining, f"--rm has left {remaining}")


def _one_off_services(actor: Actor) -> set[str]:
    return {row["Name"] for row in actor.rows("service ls") if "-run-" in row["Name"]}


def other_file(actor: Actor) -> None:
    """Starts and removes the services of another file of the project, which must leave the real ones alone."""
    notes = actor.world.notes
    with notes.release_lock:
        checkouts.pull(actor, notes)
        before = checks.read(actor, notes.data, "writers")
        actor.shoal("compose -f test.yaml up -d", notes)
        if actor.is_undisturbed:
            actor.confirm(checks.running_on(actor, "notes_test"), "notes_test does not run")
        actor.shoal("compose -f test.yaml down --volumes", notes)
        if actor.is_undisturbed:
            actor.confirm(not checks.running_on(actor, "notes_test"), "notes_test still runs")
            actor.confirm(checks.read(actor, notes.data, "writers") == before, f"{notes.service} has restarted")


def fetch(actor: Actor) -> None:
    """Fetches the data. That copy is stale at once, so no later command may send it back."""
    world = actor.world
    notes = world.notes
    with notes.release_lock, notes.data_lock:
        _take_over(actor)
        checkouts.stop(actor, notes, "compose stop")
        start = time.time()
        actor.shoal("compose fetch data", notes)
        file = world.hosts.laptop / notes.checkout(actor.user) / "data/records"
        world.observer.catch_up()
        model.check_records(notes.data, checks.parse_records(file.read_text() if file.exists() else ""), start)
        checkouts.release(actor, notes)
