"""A run does not pass by overlooking a failure."""

import subprocess
import tempfile
import unittest
from pathlib import Path

from ..__main__ import has_tested_nothing
from ..actor import Actor
from ..errors import Failure
from ..plan import Step
from ..runner import Report
from ..world import Options, World


class Verdicts(unittest.TestCase):
    def test_a_panic_in_any_command_is_a_failure(self) -> None:
        with tempfile.TemporaryDirectory() as logs:
            actor = Actor(World(Options(Path(logs), None, 2), Path(logs)), Step("move"))
            with self.assertRaises(Failure) as raised:
                actor.try_shell("echo \"thread 'main' panicked at main.rs\" >&2; exit 101")
        self.assertEqual(raised.exception.check, "panic")

    def test_a_fault_is_no_success_beside_a_refused_action(self) -> None:
        self.assertTrue(has_tested_nothing(["move", "kill-daemon"], untested=["move"]))
        self.assertFalse(has_tested_nothing(["move", "scale"], untested=["move"]))
        self.assertFalse(has_tested_nothing(["kill-daemon"], untested=[]))

    def test_pasted_commands_run_only_on_new_hosts(self) -> None:
        for start, expected in (("true", "defined\n"), ("false", "")):
            script = Report(Path(), preamble="L=defined\n", start=start, commands=["echo $L"]).script
            self.assertEqual(subprocess.check_output(["bash", "-c", script], text=True), expected)
