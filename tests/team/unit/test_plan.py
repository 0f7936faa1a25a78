"""Plans can be repeated and shortened."""

import unittest

from .. import plan
from ..actions import ACTIONS, FAULTS
from ..plan import SETTLE, Step
from ..shrink import shrink


def generate(seed: int) -> list[Step]:
    return plan.generate(seed, 9, list(ACTIONS), [*FAULTS, plan.KILL_CLIENT])


class Plans(unittest.TestCase):
    def test_a_seed_or_a_file_repeats_a_plan(self) -> None:
        self.assertEqual(plan.decode(plan.encode(generate(1))), generate(1))
        self.assertNotEqual(generate(1), generate(3))

    def test_one_plan_has_every_action_and_fault(self) -> None:
        self.assertEqual(plan.names_in(generate(2)), {*ACTIONS, *FAULTS, plan.KILL_CLIENT})

    def test_the_first_actions_run_alone_in_a_healthy_swarm(self) -> None:
        batches = plan.batches(plan.generate(1, 2, ["move", "scale"], ["crash"]))
        self.assertEqual([len(batch) for batch in batches[:4]], [1, 1, 1, 1])
        self.assertEqual({batches[0][0].action, batches[2][0].action}, {"move", "scale"})
        self.assertEqual(batches[1], [Step(SETTLE)])

    def test_each_outage_first_meets_a_healthy_swarm(self) -> None:
        batches = plan.batches(generate(2))
        for outage in plan.OUTAGES:
            first = next(index for index, batch in enumerate(batches) if batch[-1].action == outage)
            self.assertEqual(len(batches[first]), 1)
            self.assertEqual(batches[first - 1], [Step(SETTLE)])

    def test_a_sublist_settles_alone_and_last(self) -> None:
        joiner = Step("move", joins_after=0)
        settle = Step(SETTLE)
        batches = plan.batches([joiner, settle, settle, joiner, joiner])
        self.assertEqual(batches, [[joiner], [settle], [joiner, joiner], [settle]])


class Shrinking(unittest.TestCase):
    def test_it_keeps_only_the_causes(self) -> None:
        self.assertEqual(shrink(list(range(40)), lambda items: {3, 17, 39} <= set(items), lambda: True), [3, 17, 39])

    def test_it_returns_its_best_result_when_the_time_is_up(self) -> None:
        replays: list[list[int]] = []

        def still_fails(items: list[int]) -> bool:
            replays.append(items)
            return 39 in items

        self.assertEqual(shrink(list(range(40)), still_fails, lambda: not replays), [37, 38, 39])
        self.assertEqual(len(replays), 1)
