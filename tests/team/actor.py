"""Runs the commands of one step as its user, and records those that change something."""

import json
import random
import signal
import time
from collections.abc import Callable
from shlex import quote
from typing import Any

from . import limits, messages
from .errors import Killed, Refused, require
from .hosts import Result
from .plan import Step
from .projects import Project
from .world import World

# A shell adds a signal's number to this.
_SIGNAL_BASE = 128
# The test's faults send other signals, such as SIGKILL, so these mean that a program has crashed.
_CRASH_SIGNALS = (signal.SIGILL, signal.SIGTRAP, signal.SIGABRT, signal.SIGBUS, signal.SIGFPE, signal.SIGSEGV)


class Actor:
    def __init__(self, world: World, step: Step, is_alone: bool = True) -> None:
        self.world = world
        self.step = step
        self.user = step.user
        self.dice = random.Random(step.seed)
        self.is_alone = is_alone
        # Whether every postcondition applies. The step's own disturbances do not change that.
        self.is_checked = self.is_undisturbed
        # Set if a command must end although a host is damaged.
        self.is_patient = False
        self.started_at = time.time()
        self.transcript: list[str] = []

    @property
    def is_undisturbed(self) -> bool:
        """Whether neither a fault nor a colleague can have changed the effect of a command."""
        return self.is_alone and self.world.is_calm

    def shell(self, line: str) -> None:
        """Changes something without Shoal. An error is one of the test."""
        result = self.try_shell(line)
        require(result.code == 0, "harness", f"{line}: {result.output}")

    def try_shell(self, line: str) -> Result:
        self.transcript.append(line)
        return self._run(line)

    def on(self, host: str, script: str) -> Result:
        return self.try_shell(f"on {host} {quote(script)}")

    def look(self, host: str, script: str) -> str:
        """Returns the output of a script that changes nothing."""
        return succeeded(self._run(f"on {host} {quote(script)}")).stdout.strip()

    def attempt(self, arguments: str, project: Project | None = None) -> Result:
        """Runs the client, in a project's checkout or else in the user's home."""
        directory = project.checkout(self.user) if project else self.user
        start = time.monotonic()
        line = f"at {directory} shoal {arguments}"
        self.transcript.append(line)
        result = self._run(line, self.step.kill_after)
        if result.was_killed:
            self.transcript[-1] = f"at {directory} timeout -s KILL {time.monotonic() - start:.1f} shoal {arguments}"
        return result

    def fail(self, arguments: str) -> Result:
        """Runs a client command that should fail. Unlike a refusal, the loss of the client ends the step."""
        result = self.attempt(arguments)
        if result.was_killed:
            raise Killed("the client was killed")
        return result

    def shoal(self, arguments: str, project: Project | None = None) -> str:
        return succeeded(self.attempt(arguments, project)).output

    def ask(self, arguments: str) -> Result:
        """Runs a client command that changes nothing."""
        return self._run(f"at {self.user} shoal {arguments}")

    def rows(self, arguments: str) -> list[dict[str, Any]]:
        return [json.loads(line) for line in succeeded(self.ask(f"{arguments} --format json")).stdout.splitlines()]

    def nodes(self) -> dict[str, dict[str, Any]]:
        rows = self.rows("node ls")
        nodes = {node["Hostname"]: node for node in rows}
        require(len(nodes) == len(rows) or not self.world.is_calm, "wrong nodes", f"a host is listed twice: {rows}")
        return nodes

    def confirm(self, condition: object, details: str) -> None:
        """Checks a postcondition of a command that has exited with 0."""
        require(condition, f"false success of {self.step.action}", details)

    def pause(self, seconds: float) -> None:
        self.transcript.append(f"sleep {seconds}")
        time.sleep(seconds)

    def wait_until(self, condition: Callable[[], object], seconds: float = limits.EFFECT) -> bool:
        start = time.monotonic()
        while not (is_met := bool(condition())) and time.monotonic() - start < seconds:
            if self.world.is_ending:
                raise Killed("the run is ending")
            time.sleep(1.5)
        if (waited := time.monotonic() - start) > 3:
            self.transcript.append(f"sleep {waited:.0f}")
        return is_met

    def _run(self, line: str, kill_after: float | None = None) -> Result:
        world = self.world

        def gives_up(seconds: float) -> bool:
            may_wait_forever = world.damage and not self.is_patient
            patience = limits.COMMAND_DURING_FAULT if may_wait_forever else limits.COMMAND
            return world.is_ending or seconds > (kill_after or patience)

        start = time.monotonic()
        result = world.hosts.run(line, gives_up)
        seconds = time.monotonic() - start
        world.log(f"$ {line}  # exit {result.code} after {seconds:.1f} s\n{result.output}")
        require("panicked at" not in result.stderr, "panic", f"{line}: {result.stderr}")
        check_exit_code(line, result.code)
        require(not messages.is_usage_error(result.stderr), "invalid command", f"{line}: {result.stderr}")
        if result.was_killed:
            require(seconds < limits.COMMAND, "hung command", f"{line}: {result.output}")
            world.disturb()
        return result


def check_exit_code(command: str, code: int) -> None:
    number = code - _SIGNAL_BASE
    require(number not in _CRASH_SIGNALS, "panic", f"{command} died of signal {number}")


def succeeded(result: Result) -> Result:
    if result.was_killed:
        raise Killed("the client was killed")
    if result.code != 0:
        raise Refused(result.stderr.strip() or result.stdout.strip() or f"a command exited with {result.code}")
    return result
