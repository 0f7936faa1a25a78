"""Generates a plan from a seed. Steps name no host or revision, so any sublist of a plan is a plan."""

import json
import math
import random
from collections.abc import Iterator
from dataclasses import asdict, dataclass, replace
from itertools import islice

USERS = ("ann", "bob")
SETTLE = "settle"
UPGRADE = "upgrade"
KILL_CLIENT = "kill-client"
# These faults take a site down, and wait for its alert. An earlier fault's alert could stand in for that, so they come
# first in their round.
OUTAGES = ("hang", "lose-home", "shut-down-home", "lose-both-copies")
BATCHES_PER_ROUND = 4
FAULTS_PER_ROUND = 3


@dataclass(frozen=True)
class Step:
    action: str
    user: str = USERS[0]
    # Seeds the choices that the action makes when it runs.
    seed: int = 0
    # Seconds after the start of the previous step's batch. Without it, the step waits for that batch to end.
    joins_after: float | None = None
    # Seconds after which the step's clients are killed.
    kill_after: float | None = None

    def __post_init__(self) -> None:
        """Checks the values, because a person may have edited the plan."""
        if self.user not in USERS:
            raise ValueError(f"unknown user '{self.user}'; choose from {', '.join(USERS)}")
        for seconds in (self.joins_after, self.kill_after):
            if not isinstance(seconds, int | float | None):
                raise TypeError(f"'{seconds}' is not a number of seconds")
        if self.action == SETTLE and (self.joins_after is not None or self.kill_after is not None):
            raise ValueError(f"{SETTLE} runs alone and to its end; remove its joins_after and kill_after")
        if self.joins_after is not None and not 0 <= self.joins_after < math.inf:
            raise ValueError(f"joins_after is {self.joins_after}; give 0 or more seconds")
        if self.kill_after is not None and not 0 < self.kill_after < math.inf:
            raise ValueError(f"kill_after is {self.kill_after}; give more than 0 seconds")
        if not isinstance(self.seed, int):
            raise TypeError(f"the seed '{self.seed}' is not an integer")
        if self.action == KILL_CLIENT:
            raise ValueError(f"{KILL_CLIENT} is no step; give another step a kill_after")


def generate(seed: int, rounds: int, actions: list[str], faults: list[str]) -> list[Step]:
    """Returns rounds that each end with SETTLE. Every third has no faults, so that false alerts show.

    In the first round, each action runs alone in a healthy swarm, where all of its effects can be checked.
    """
    dice = random.Random(seed)
    action_deck = _deal(dice, [name for name in actions if name != UPGRADE])
    outages = [name for name in faults if name in OUTAGES]
    outage_deck = _deal(dice, outages)
    fault_deck = _deal(dice, [name for name in faults if name not in OUTAGES])
    steps = []
    if UPGRADE in actions and (seed % 2 == 0 or set(actions) == {UPGRADE}):
        # The last release has known faults, so nothing else runs on it.
        upgrade = Step(UPGRADE)
        if KILL_CLIENT in faults and dice.random() < 0.3:
            upgrade = replace(upgrade, kill_after=dice.randint(5, 40))
        steps += [upgrade, Step(SETTLE)]
    for action in islice(action_deck, BATCHES_PER_ROUND):
        steps += [Step(action, dice.choice(USERS), dice.getrandbits(24)), Step(SETTLE)]
    for number in range(1, rounds):
        has_faults = number % 3 != 0
        fault_count = FAULTS_PER_ROUND if has_faults else 0
        if has_faults and outages:
            outage = next(outage_deck)
            # The first of each kind meets a healthy swarm, and later ones begin during a command.
            is_repeated = any(step.action == outage for step in steps)
            batch = _actions(dice, action_deck) if is_repeated else []
            _add_fault(dice, batch, outage)
            steps += batch
            fault_count -= 1
        round_faults: list[str] = []
        for position in range(BATCHES_PER_ROUND):
            batch = _actions(dice, action_deck)
            if position == 1:
                round_faults = list(islice(fault_deck, fault_count))
            if round_faults:
                _add_fault(dice, batch, round_faults.pop(0))
            steps += batch
        steps.append(Step(SETTLE))
    return steps


def _deal(dice: random.Random, names: list[str]) -> Iterator[str]:
    """Yields every name before it repeats one, so that a short run covers much."""
    while names:
        yield from dice.sample(names, len(names))


def _actions(dice: random.Random, deck: Iterator[str]) -> list[Step]:
    action = next(deck, None)
    if action is None:
        return []
    first, second = dice.sample(USERS, 2)
    batch = [Step(action, first, dice.getrandbits(24))]
    if dice.random() < 0.6:
        # Colleagues sometimes have the same idea.
        other = action if dice.random() < 0.2 else next(deck)
        batch.append(Step(other, second, dice.getrandbits(24), joins_after=dice.choice([0, 0, 0.5, 2])))
    return batch


def _add_fault(dice: random.Random, batch: list[Step], fault: str) -> None:
    delay = round(dice.uniform(0.3, 3), 1)
    if fault != KILL_CLIENT:
        batch.append(Step(fault, dice.choice(USERS), dice.getrandbits(24), joins_after=delay if batch else None))
    elif batch:
        batch[0] = replace(batch[0], kill_after=delay * dice.choice([1, 1, 4]))


def names_in(steps: list[Step]) -> set[str]:
    """Returns the plan's actions and faults."""
    names = {step.action for step in steps} - {SETTLE}
    if any(step.kill_after for step in steps):
        names.add(KILL_CLIENT)
    return names


def batches(steps: list[Step]) -> list[list[Step]]:
    """Groups the steps that run at once. SETTLE follows an upgrade and the last step, also in a sublist."""
    result: list[list[Step]] = []
    previous = SETTLE
    for step in [*steps, Step(SETTLE)]:
        if step.action == previous == SETTLE:
            continue
        if step.joins_after is None or previous == SETTLE:
            result.append([])
        result[-1].append(step)
        previous = step.action
        if step.action == UPGRADE:
            result.append([Step(SETTLE)])
            previous = SETTLE
    return result


def encode(steps: list[Step]) -> str:
    return "".join(json.dumps(asdict(step)) + "\n" for step in steps)


def decode(text: str) -> list[Step]:
    steps = []
    for number, line in enumerate(text.splitlines(), start=1):
        if not line.strip():
            continue
        try:
            fields = json.loads(line)
            if not isinstance(fields, dict) or not isinstance(fields.get("action"), str):
                raise TypeError('write an object such as {"action": "release"}')
            known = asdict(Step(SETTLE))
            if unknown := [key for key in fields if key not in known]:
                raise ValueError(f"unknown key '{unknown[0]}'; choose from {', '.join(known)}")
            steps.append(Step(**fields))
        except (TypeError, ValueError) as error:
            raise ValueError(f"line {number}: {error}") from error
    return steps
