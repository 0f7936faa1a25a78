"""The checks of deaths and reboots, from the log's text to the verdict."""

import unittest

from .. import model, unit_log
from ..errors import Failure
from ..model import Period

START = 1_800_000_000


def log(*events: tuple[str, int]) -> str:
    return "".join(f"systemctl stand-in: {event} at {START + second}.0\n" for event, second in events)


class UnitLogTest(unittest.TestCase):
    def test_a_death_needs_a_fault(self) -> None:
        deaths = unit_log.deaths(log(("shoald exited with 0", 1), ("shoald exited with 137", 5)))
        model.check_deaths("host1", deaths, [Period(START + 4)])
        with self.assertRaisesRegex(Failure, "restarted daemon"):
            model.check_deaths("host1", deaths, [Period(START + 6)])

    def test_a_reboot_must_wait_for_the_daemon_of_the_previous_host(self) -> None:
        first = unit_log.reboots(log(("shoald started", 0), ("reboot", 10), ("shoald started", 20)))
        model.check_reboots({"host1": first, "host2": unit_log.reboots(log(("reboot", 21)))}, [])
        together = {"host1": first, "host2": unit_log.reboots(log(("reboot", 19)))}
        model.check_reboots(together, [Period(START)])
        with self.assertRaisesRegex(Failure, "two reboots"):
            model.check_reboots(together, [])
