"""Reads Shoal's messages as a user does: which writes they give up, and which commands they advise."""

import math
import re

from .model import parse_time

# Advice with these words applies only if `backup ls` lists a backup.
BACKUP_CONDITION = "if its repository has one"

_TIME = r"(\d{4}-\d\d-\d\dT[\d:]{8}Z)"
_LOSSES = (rf"from {_TIME}\. Later writes will be lost", f"without the writes since {_TIME}", f"the backup of {_TIME}")
_RECOVERIES = ("shoal service failover ", "shoal backup restore ")
_LAST_RESORTS = ("shoal node rm ", "shoal node demote ", "shoal volume forget ", "shoal swarm recover", *_RECOVERIES)


def is_usage_error(text: str) -> bool:
    return re.search(r"error: unknown (command|flag|shorthand flag)|--help` shows the usage", text) is not None


def loss_since(text: str) -> float | None:
    times = [parse_time(time) for pattern in _LOSSES for time in re.findall(pattern, text)]
    return min(times, default=None)


def least_age(text: str) -> float:
    """Returns the fewest seconds that an age such as "2 seconds ago" can stand for. Without one, it is infinite."""
    if found := re.match(r"(\d+) seconds? ago", text):
        return int(found[1])
    if text.startswith("Less than a second ago"):
        return 0
    return 60 if " ago" in text else math.inf


def commands(text: str) -> list[str]:
    return re.findall(r"`(shoal [^`]+)`", text)


def _commands_of_both_forms(text: str) -> list[str]:
    """The scheduler's advice for a waiting task has the form "PURPOSE: COMMAND; PURPOSE: COMMAND."."""
    found = re.finditer(r"`(shoal [^`]+)`|: (shoal [^`;,]+?)(?=[;,]|\.? *$|\. )", text)
    return [match[1] or match[2] for match in found]


def conflict_remedy(refusal: str) -> str | None:
    """Returns the hinted arguments that keep the user's ./conf, or else the swarm's ./data after a restore."""
    for command in commands(refusal):
        if command.startswith("shoal compose replace ./conf"):
            return command.removeprefix("shoal ")
        if command.startswith("shoal compose fetch ./data") and "a restore or a failover" in refusal:
            return "compose fetch ./data"
    return None


def volume_to_forget(refusal: str) -> str | None:
    """Returns the hinted arguments that give up the cache, if it was added after the last backup."""
    found = re.search(r"without that volume: shoal (volume forget notes_cache --node host\d+)", refusal)
    return found[1] if found else None


def unlocks(fix: str) -> list[str]:
    """Returns the scripts that remove the lock of a restic whose host has died. They read the recovery file ./FILE."""
    return re.findall(r"`(\(set -a; [^`]+ unlock --remove-all\))`", fix)


def repairs(fix: str) -> list[str]:
    """Returns the advice that applies when all hosts are back, so that nothing needs to be given up."""
    return [command for command in commands(fix) if not command.startswith(_LAST_RESORTS)]


def recoveries(fix: str, service: str) -> list[str]:
    """Returns the advice that starts a service without its host."""
    advised = _commands_of_both_forms(fix)
    return [command for command in advised if command.startswith(_RECOVERIES) and service in command]
