"""Reads what the hosts' stand-in for systemd has logged. That also works while a host is down or outside the swarm."""

import re

from .hosts import Hosts
from .model import Period


def read(hosts: Hosts, host: str) -> str:
    file = hosts.file(host, "/var/log/shoald.log")
    return file.read_text(errors="replace") if file.exists() else ""


def deaths(log: str) -> list[float]:
    """Returns when the daemon exited with an error or was killed. It is restarted at once, and may log nothing."""
    return [float(at) for at in re.findall(r"stand-in: shoald exited with [1-9]\d* at (\d{10}\.\d+)", log)]


def reboots(log: str) -> list[Period]:
    """Returns the period from each request for a reboot to the daemon's next start."""
    periods: list[Period] = []
    is_away = False
    for event, at in re.findall(r"stand-in: (reboot|shoald started) at (\d{10}\.\d+)", log):
        if event == "reboot":
            if not is_away:
                periods.append(Period(float(at)))
            is_away = True
        elif is_away:
            periods[-1].end = float(at)
            is_away = False
    return periods
