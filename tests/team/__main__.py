"""Runs plans with consecutive seeds until the time is up or one fails, and shrinks that one."""

import argparse
import itertools
import math
import os
import random
import re
import shlex
import shutil
import signal
import sys
import tempfile
import time
from collections import Counter
from contextlib import suppress
from pathlib import Path

from . import limits, plan
from .actions import ACTIONS, FAULTS, HOSTS_NEEDED
from .hosts import HERE
from .plan import KILL_CLIENT, UPGRADE, Step
from .runner import OUTCOMES, Report, Runner
from .setup import has_packages, is_same_release
from .shrink import shrink
from .world import Options

ROUNDS = 9


def directory(text: str) -> Path:
    if not Path(text).is_dir():
        raise argparse.ArgumentTypeError(f"{text} is not a directory")
    return Path(text).resolve()


def release_directory(text: str) -> Path:
    path = directory(text)
    missing = [name for name in ("shoal", "shoald", "shoal-runtime") if not (path / name).is_file()]
    if missing and not has_packages(path):
        raise argparse.ArgumentTypeError(f"{text} has neither release files nor {', '.join(missing)}")
    return path


def positive(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError(f"{text} is too small; give at least 1")
    return int(text)


def minutes(text: str) -> float:
    if not 0 <= float(text) < math.inf:
        raise argparse.ArgumentTypeError(f"{text} is not a duration; give 0 or more minutes")
    return float(text)


def name_list(text: str) -> list[str]:
    return text.split(",")


def plan_file(text: str) -> list[Step]:
    try:
        steps = plan.decode(Path(text).read_text())
    except (OSError, ValueError) as error:
        raise argparse.ArgumentTypeError(f"{text} is not a plan: {error}") from error
    if not plan.names_in(steps):
        raise argparse.ArgumentTypeError(f"{text} has no action")
    return steps


def parse_arguments() -> argparse.Namespace:
    names = [*ACTIONS, *FAULTS, KILL_CLIENT]
    parser = argparse.ArgumentParser(prog="tests/team/run.sh", description=__doc__, allow_abbrev=False)
    add = parser.add_argument
    add("--release", type=release_directory, required=True, metavar="DIR", help="release files, or the programs")
    add("--old", type=release_directory, metavar="DIR", help="the last release's files, to test the upgrade")
    add("--seed", type=int, help="the first plan's seed (default: random)")
    add("--minutes", type=minutes, help="begin no step after this time (default: run one plan)")
    add("--only", type=name_list, action="extend", metavar="ACTIONS", help=f"some of: {', '.join(names)}")
    add("--rounds", type=positive, help=f"rounds in a plan (default: {ROUNDS})")
    add("--hosts", type=int, default=4, choices=[2, 3, 4], help="the fourth begins as a spare (default: 4)")
    add("--shrink-minutes", type=minutes, default=20, help="time for shortening a failed plan (default: 20)")
    add("--replay", type=plan_file, metavar="FILE", help="run this plan.jsonl instead")
    add("--strict", action="store_true", help="fail unless each action and fault has succeeded and was checked")
    add("--logs", type=directory, metavar="DIR", help="where to keep a failure's logs (default: TMPDIR)")
    arguments = parser.parse_args()
    if arguments.minutes == 0:
        parser.error("--minutes 0 leaves no time for a step")
    hosts_name = os.environ.get("SHOAL_HOSTS")
    if hosts_name and not re.fullmatch("shoal[a-z0-9-]+", hosts_name):
        parser.error(f"SHOAL_HOSTS is '{hosts_name}'; write 'shoal' and then lower-case letters, digits or hyphens")
    is_selection = arguments.only is not None and arguments.replay is None
    if arguments.replay is not None:
        for option in ("minutes", "only", "rounds", "seed"):
            if getattr(arguments, option) is not None:
                parser.error(f"a replay runs its whole plan unchanged; leave out --{option}")
        arguments.only = sorted(plan.names_in(arguments.replay))
    if arguments.seed is None:
        arguments.seed = random.randrange(10**9)
    if arguments.rounds is None:
        arguments.rounds = ROUNDS
    if arguments.only is None:
        possible = [name for name in names if HOSTS_NEEDED.get(name, 0) <= arguments.hosts]
        arguments.only = [name for name in possible if arguments.old or name != UPGRADE]
    for name in arguments.only:
        if name not in names:
            parser.error(f"unknown action '{name}'; choose from {', '.join(names)}")
        if HOSTS_NEEDED.get(name, 0) > arguments.hosts:
            parser.error(f"{name} needs --hosts {HOSTS_NEEDED[name]}")
    if UPGRADE in arguments.only and not arguments.old:
        parser.error("an upgrade needs --old")
    if UPGRADE in arguments.only and not has_packages(arguments.release):
        parser.error(f"an upgrade needs release files, and {arguments.release} has none; run deploy/package.sh")
    if UPGRADE in arguments.only and is_same_release(arguments.old, arguments.release):
        parser.error("--old and --release have the same files, so an upgrade would change nothing")
    if arguments.old and UPGRADE not in arguments.only:
        print("--old is not used, because the selection has no upgrade", file=sys.stderr)
    if is_selection and arguments.rounds == 1 and not set(arguments.only) <= set(ACTIONS):
        parser.error("the first round has no faults; add rounds")
    if (is_selection or arguments.strict) and not arguments.minutes:
        planned = plan.names_in(steps_for(arguments, arguments.seed))
        if missing := [name for name in arguments.only if name not in planned]:
            parser.error(f"the plan of seed {arguments.seed} lacks {', '.join(missing)}; add rounds or actions")
    return arguments


def steps_for(arguments: argparse.Namespace, seed: int) -> list[Step]:
    if arguments.replay is not None:
        return list(arguments.replay)
    actions = [name for name in arguments.only if name in ACTIONS]
    faults = [name for name in arguments.only if name not in ACTIONS]
    return plan.generate(seed, arguments.rounds, actions, faults)


def shorten(options: Options, failed: Report, check: str, seconds: float) -> Report:
    deadline = time.monotonic() + seconds
    numbers = itertools.count(1)
    shortest = failed

    def still_fails(steps: list[Step]) -> bool:
        nonlocal shortest
        print(f"== replaying {len(steps)} of {len(failed.steps)} steps", flush=True)
        replay = Runner(options, failed.logs / f"replay-{next(numbers)}").run(steps, deadline)
        if not replay.is_set_up or replay.failure is None or replay.failure.check != check:
            return False
        shortest = replay
        return True

    # Ctrl-C ends only the search, so that the failure is still printed.
    with suppress(KeyboardInterrupt):
        shrink(failed.steps, still_fails, lambda: time.monotonic() < deadline)
    return shortest


def print_failure(options: Options, title: str, report: Report) -> None:
    replay = [str(HERE / "run.sh"), "--release", str(options.release), "--hosts", str(options.host_count)]
    if options.old:
        replay += ["--old", str(options.old)]
    text = (
        f"\nPaste these commands into Bash as root, and clean up with `hosts down`:\n\n{report.script}\n"
        f"FAILED with {title}: {report.failure}\nLogs: {report.logs}\n"
        f"Replay: {shlex.join([*replay, '--replay', str(report.logs / 'plan.jsonl')])}"
    )
    try:
        print(text, flush=True)
    except BrokenPipeError:
        # Ctrl-C has also ended the program that read the output, such as tee.
        print(text, file=sys.stderr)


def print_summary(names: list[str], counts: Counter[tuple[str, str]]) -> None:
    print(f"\n{'ACTION':16}" + "".join(f"{outcome.upper():>11}" for outcome in OUTCOMES))
    for name in dict.fromkeys(names):
        print(f"{name:16}" + "".join(f"{counts[name, outcome]:11}" for outcome in OUTCOMES))


def has_tested_nothing(selected: list[str], untested: list[str]) -> bool:
    """A fault nearly always succeeds, so it counts only if the selection has no action."""
    actions = [name for name in selected if name in ACTIONS]
    return all(name in untested for name in actions or selected)


def main() -> int:
    arguments = parse_arguments()
    # The hosts are then removed as after Ctrl-C. Under nohup, SIGHUP stays ignored.
    for number in (signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, signal.default_int_handler)
    options = Options(arguments.release, arguments.old, arguments.hosts)
    logs = Path(tempfile.mkdtemp(prefix="team-logs-", dir=arguments.logs))
    seconds = (arguments.minutes or 0) * 60
    deadline = time.monotonic() + (seconds or math.inf)
    counts: Counter[tuple[str, str]] = Counter()
    for seed in itertools.count(arguments.seed):
        is_replay = arguments.replay is not None
        plan_logs = logs / ("replay" if is_replay else str(seed))
        title = "the replay" if is_replay else f"seed {seed}"
        print(f"== {title}, with logs in {plan_logs}", flush=True)
        try:
            report = Runner(options, plan_logs).run(steps_for(arguments, seed), deadline)
        except KeyboardInterrupt:
            print(f"Logs: {plan_logs}", file=sys.stderr)
            raise
        counts += report.counts
        if report.failure:
            print_summary(arguments.only, counts)
            if report.is_set_up:
                report = shorten(options, report, report.failure.check, arguments.shrink_minutes * 60)
            print_failure(options, title, report)
            return 1
        if not seconds or time.monotonic() > deadline:
            break
    print_summary(arguments.only, counts)
    untested = [name for name in arguments.only if not counts[name, "succeeded"]]
    unchecked = [name for name in arguments.only if not counts[name, "checked"]]
    if untested:
        print(f"Not tested, because they never succeeded: {', '.join(untested)}")
    if partly_checked := [name for name in unchecked if name not in untested]:
        print(f"Partly checked, because they never ran alone in a healthy swarm: {', '.join(partly_checked)}")
    lacks_success = untested and seconds >= limits.LONG_RUN
    if has_tested_nothing(arguments.only, unchecked) or lacks_success or (unchecked and arguments.strict):
        print(f"FAILED: too little was tested; no check has failed, but the plan needs more lone steps\nLogs: {logs}")
        return 1
    shutil.rmtree(logs)
    print("passed")
    return 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        print("interrupted", file=sys.stderr)
        sys.exit(128 + signal.SIGINT)
