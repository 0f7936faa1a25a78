"""Runs processes, and tests/hosts/hosts.sh in particular."""

import os
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from . import limits

HERE = Path(__file__).resolve().parent
SCRIPT = str(HERE.parent / "hosts/hosts.sh")
LAPTOP_ADDRESS = "10.97.0.100"


@dataclass(frozen=True)
class Result:
    code: int
    stdout: str
    stderr: str
    was_killed: bool

    @property
    def output(self) -> str:
        return self.stdout + self.stderr


class Hosts:
    def __init__(self, count: int) -> None:
        self.name = os.environ.get("SHOAL_HOSTS") or f"shoal-team-{os.getpid()}"
        self.names = [f"host{number + 1}" for number in range(count)]
        self.laptop = Path("/tmp", self.name, "laptop")
        # Every command line runs after these definitions, so that a person can paste the same text.
        self.preamble = (
            f"export SHOAL_HOSTS={self.name}; L={self.laptop}\n"
            f"hosts() {{ '{SCRIPT}' \"$@\"; }}\n"
            'on() { hosts exec "$1" sh -ec "$2"; }\n'
            'at() { local home=$L/${1%%/*}; hosts exec laptop env -C "$L/$1" HOME="$home" TMPDIR="$home" '
            'PATH="$L/bin:$PATH" "${@:2}" </dev/null; }\n'
        )

    def file(self, host: str, path: str) -> Path:
        """Returns a file that the host has written. Unlike a command, this also works while the host is down."""
        return self.laptop.parent / host / f"upper{path}"

    def run(self, line: str, gives_up: Callable[[float], bool] = lambda seconds: seconds > limits.COMMAND) -> Result:
        """Runs a line of Bash, and kills its process group once `gives_up` accepts the elapsed time."""
        start = time.monotonic()
        # A process that stays in the background would keep a pipe open.
        with (
            tempfile.TemporaryFile("w+", errors="replace") as stdout,
            tempfile.TemporaryFile("w+", errors="replace") as stderr,
        ):
            command = ["bash", "-c", self.preamble + line]
            process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=stdout, stderr=stderr, start_new_session=True
            )
            try:
                while process.poll() is None and not gives_up(time.monotonic() - start):
                    time.sleep(0.05)
            finally:
                was_killed = process.poll() is None
                if was_killed:
                    os.killpg(process.pid, signal.SIGKILL)
            code = process.wait()
            stdout.seek(0)
            stderr.seek(0)
            return Result(code, stdout.read(), stderr.read(), was_killed)

    def remove(self) -> None:
        """The script has its own session, so it also finishes after a further Ctrl-C."""
        environment = {**os.environ, "SHOAL_HOSTS": self.name}
        subprocess.Popen([SCRIPT, "down"], env=environment, start_new_session=True).wait()
