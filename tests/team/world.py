"""The state that the steps of one run share."""

import itertools
import math
import threading
import time
from dataclasses import dataclass
from enum import Enum, auto
from pathlib import Path

from .hosts import Hosts
from .model import Period, clock
from .observer import Observer
from .projects import Project, new_projects


@dataclass(frozen=True)
class Options:
    # Release files, or the three programs.
    release: Path
    old: Path | None
    host_count: int


@dataclass(frozen=True)
class Daemon:
    boot: str
    pid: str
    seen_at: float


class Damage(Enum):
    POWER = auto()
    PARTITION = auto()
    DISK = auto()
    DAEMON = auto()


class World:
    def __init__(self, options: Options, logs: Path) -> None:
        self.options = options
        self.logs = logs
        self.hosts = Hosts(options.host_count)
        self.shop, self.notes = new_projects()
        self.projects: list[Project] = [self.shop, self.notes]
        self.sites = self.shop.sites + self.notes.sites
        self.observer = Observer(self.hosts.laptop / "events.jsonl", self.sites)
        self.members = self.hosts.names[:3]
        # Set while an addition or a retirement has failed, and may or may not take effect.
        self.may_members_differ = False
        # `swarm create` makes an odd number of managers.
        self.managers = self.members[: 3 if len(self.members) == 3 else 1]
        self.has_backups = False
        self.damage: dict[str, Damage] = {}
        self.daemons: dict[str, Daemon] = {}
        self.disturbances: list[Period] = []
        # The disturbances that can make a host unreachable.
        self.faults_by_host: dict[str, list[Period]] = {host: [] for host in self.hosts.names}
        self.reboots: list[Period] = []
        # The hosts that a reboot has named since they were last inspected.
        self.reboot_targets: set[str] = set()
        # Likewise, the hosts whose daemon a command may restart.
        self.restart_targets: set[str] = set()
        # Interrupted commands that the manual says to run again.
        self.to_repeat: list[str] = []
        self._numbers = itertools.count(1)
        self.is_ending = False
        self.damage_lock = threading.RLock()
        self.members_lock = threading.Lock()
        self.storage_lock = threading.Lock()
        self._open_periods: list[Period] = []

    @property
    def is_calm(self) -> bool:
        """Whether nothing has gone wrong since the swarm was last found healthy."""
        return all(period.end < math.inf for period in self.disturbances)

    @property
    def host_faults(self) -> list[Period]:
        return [period for periods in self.faults_by_host.values() for period in periods]

    def new_value(self) -> str:
        """Returns a number that no step has used. The steps of a replay may have equal seeds."""
        return str(next(self._numbers))

    def disturb(self) -> None:
        self.disturbances.append(self.until_settled(time.time()))

    def begin_host_fault(self, host: str) -> None:
        self.disturb()
        self.faults_by_host[host].append(self.until_settled(time.time()))

    def until_settled(self, start: float) -> Period:
        period = Period(start)
        self._open_periods.append(period)
        return period

    def excuse_outages(self) -> Period:
        period = self.until_settled(time.time())
        for site in self.sites:
            site.excuses.append(period)
        return period

    def mark_settled(self) -> None:
        for period in self._open_periods:
            period.end = min(period.end, time.time())
        self._open_periods.clear()
        self.may_members_differ = False

    def log(self, text: str) -> None:
        with (self.logs / "commands.log").open("a") as file:
            file.write(f"{clock(time.time())} {text.rstrip()}\n")
