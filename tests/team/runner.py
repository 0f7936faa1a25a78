"""Runs one plan on new hosts, and keeps its logs."""

import sys
import time
import traceback
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from shlex import quote

from . import checks, leftovers, limits, plan, setup
from .actions import ACTIONS, FAULTS, MAY_BE_REFUSED, Action
from .actor import Actor
from .errors import Failure, Killed, Refused, Skipped, require
from .hosts import SCRIPT
from .model import clock
from .plan import KILL_CLIENT, SETTLE, UPGRADE, Step
from .settle import settle
from .world import Options, World

# A success is also *checked* if all of its postconditions applied, because it began alone in a healthy swarm.
OUTCOMES = ("succeeded", "checked", "refused", "killed", "skipped")


@dataclass
class Report:
    logs: Path
    # The steps that have begun.
    steps: list[Step] = field(default_factory=list)
    # The definitions, and the commands that start the hosts and set the swarm up.
    preamble: str = ""
    start: str = ""
    commands: list[str] = field(default_factory=list)
    # By action and outcome.
    counts: Counter[tuple[str, str]] = field(default_factory=Counter)
    is_set_up: bool = False
    failure: Failure | None = None

    @property
    def script(self) -> str:
        """The commands to paste. None runs after a failed setup, or on the hosts of an earlier paste."""
        body = "\n".join(self.commands) or "true"
        return f"{self.preamble}if {self.start}; then\n{body}\nfi\n"


class Runner:
    def __init__(self, options: Options, logs: Path) -> None:
        logs.mkdir(parents=True)
        self.world = World(options, logs)
        hosts = self.world.hosts
        start = f"hosts up --minimal --small-disk {len(hosts.names)}"
        self.report = Report(logs, preamble=hosts.preamble, start=start)
        self._owns_hosts = True

    def run(self, steps: list[Step], deadline: float) -> Report:
        """After the deadline, which is monotonic, it goes straight to the final checks."""
        hosts = self.world.hosts
        if hosts.laptop.parent.exists():
            sys.exit(f"the hosts {hosts.name} exist; remove them with: SHOAL_HOSTS={hosts.name} {SCRIPT} down")
        try:
            try:
                self._set_up(steps)
                self._play(steps, deadline)
            except Failure as failure:
                self.report.failure = failure
                self._say(f"FAILED: {failure}")
            finally:
                self._keep_logs()
        finally:
            if self._owns_hosts:
                hosts.remove()
        return self.report

    def _set_up(self, steps: list[Step]) -> None:
        options = self.world.options
        release = options.release
        if options.old and any(step.action == UPGRADE for step in steps):
            release = options.old
        # If the setup fails, a replay needs the whole plan to choose the same release.
        self.report.steps = list(steps)
        started = self.world.hosts.run(self.report.start)
        # A failed start removes its own hosts. Any that remain belong to someone who took the name first.
        self._owns_hosts = started.code == 0 or started.was_killed
        require(started.code == 0, "harness", f"{self.report.start}: {started.output}")
        self._phase("setup", checks.remember_boots)
        self._phase("setup", lambda actor: setup.create_swarm(actor, release))
        self._phase("setup", checks.check_hosts)
        self._phase(SETTLE, settle)
        self.report.steps = []
        self.report.is_set_up = True
        script = self.report.logs / "setup.sh"
        # Some of its commands may rightly fail, so the last line gives the script's result.
        requests = [checks.request(site, "host1", "settings") + " --retry 10" for site in self.world.sites]
        script.write_text("\n".join([*self.report.commands, " && ".join(requests)]) + "\n")
        self.report.start += f" && source {quote(str(script))}"
        self.report.commands = []

    def _play(self, steps: list[Step], deadline: float) -> None:
        for planned in plan.batches(steps):
            is_late = time.monotonic() > deadline
            batch = [Step(SETTLE)] if is_late else planned
            self.report.steps += batch
            if batch[0].action == SETTLE:
                self._phase(SETTLE, settle)
                self._say("the swarm is healthy")
            else:
                was_calm = self.world.is_calm
                self._run_batch(batch)
                if was_calm and not self.world.is_calm and not any(_has_fault(step) for step in batch):
                    # Otherwise a failed release or a refusal would postpone the checks, and excuse the later steps.
                    self._phase(SETTLE, settle)
            self._phase("the last steps", checks.check_invariants)
            if is_late:
                break
        if UPGRADE in plan.names_in(self.report.steps):
            # Its result is unknown if it was interrupted and repeated.
            self._phase("the last steps", checks.check_programs)
        self._phase("removal", leftovers.remove_everything)
        self._phase("removal", lambda actor: actor.pause(2 * limits.ALERT_DELAY))
        self._phase("removal", checks.check_alerts)
        self._phase("removal", checks.check_hosts)

    def _phase(self, name: str, action: Action) -> None:
        """Runs something that must succeed."""
        actor = Actor(self.world, Step(name))
        try:
            action(actor)
        except Refused as refusal:
            raise Failure(f"refused {name}", str(refusal)) from refusal
        except Failure:
            raise
        except Exception as error:
            raise Failure("harness", traceback.format_exc()) from error
        finally:
            self.report.commands += actor.transcript

    def _run_batch(self, batch: list[Step]) -> None:
        actors = [Actor(self.world, step, is_alone=len(batch) == 1) for step in batch]
        with ThreadPoolExecutor(len(actors)) as pool:
            futures = [pool.submit(self._run_step, actor) for actor in actors]
            try:
                errors = [future.exception() for future in futures]
            except KeyboardInterrupt:
                self.world.is_ending = True
                raise
        self.report.commands += _script(actors)
        for error in errors:
            if isinstance(error, Failure):
                raise error
            if error:
                raise Failure("harness", "".join(traceback.format_exception(error)))

    def _run_step(self, actor: Actor) -> None:
        step = actor.step
        if step.joins_after:
            actor.pause(step.joins_after)
        self.world.log(f"== {step}")
        reason = ""
        is_checked = actor.is_checked or step.action in FAULTS
        try:
            (ACTIONS | FAULTS)[step.action](actor)
            outcome = "succeeded"
            self.report.counts[step.action, "checked"] += is_checked
        except Skipped as skip:
            outcome = "skipped"
            reason = str(skip)
        except Killed:
            outcome = "killed"
            if step.kill_after:
                self.report.counts.update([(KILL_CLIENT, "succeeded"), (KILL_CLIENT, "checked")])
            else:
                reason = "the run is ending" if self.world.is_ending else "the user gave up waiting"
        except Refused as refusal:
            outcome = "refused"
            reason = str(refusal)
            require(not actor.is_checked or step.action in MAY_BE_REFUSED, f"refused {step.action}", reason)
            if not actor.is_alone:
                # A colleague may have cut the command short, as by rebooting its manager.
                self.world.disturb()
        self.report.counts[step.action, outcome] += 1
        summary = reason.rpartition("error: ")[2].partition("\n")[0]
        self._say(f"{step.user} {step.action} {outcome}" + (f": {summary}" if summary else ""))

    def _say(self, text: str) -> None:
        self.world.log(f"== {text}")
        print(clock(time.time()), text, flush=True)

    def _keep_logs(self) -> None:
        hosts = self.world.hosts
        logs = self.report.logs
        (logs / "plan.jsonl").write_text(plan.encode(self.report.steps))
        (logs / "commands.sh").write_text(self.report.script)
        if not self._owns_hosts:
            return
        hosts.run(f"cp $L/events.jsonl $L/*.log {quote(str(logs))}")
        for host in hosts.names:
            # This also works for a host without power.
            hosts.run(f"cp $L/../{host}/upper/var/log/shoald.log {quote(str(logs))}/{host}.log")
        if self.report.failure:
            tasks = "service ps --no-trunc $(shoal service ls --quiet)"
            views = ("status --no-trunc --since 24h", "node ls", tasks, "volume ls --swarm", "backup status", "move ls")
            script = "; ".join(f"shoal {view}" for view in views)
            result = hosts.run(f"at {plan.USERS[0]} sh -c {quote(script)} 2>&1", lambda seconds: seconds > 60)
            (logs / "state.txt").write_text(result.stdout)


def _has_fault(step: Step) -> bool:
    return step.action in FAULTS or step.kill_after is not None


def _script(actors: list[Actor]) -> list[str]:
    lines = []
    for actor in actors:
        lines.append(f"# {actor.user}: {actor.step.action}")
        if actor.is_alone:
            lines += actor.transcript
        elif actor.transcript:
            lines += ["(", *(f"    {line}" for line in actor.transcript), ") &"]
    # In a subshell, `wait` ignores the other jobs of the user's shell.
    return lines if len(actors) == 1 else ["(", *lines, "wait", ")"]
