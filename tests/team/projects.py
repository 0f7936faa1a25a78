"""The team's two projects: their files as in version control, and what the team believes is deployed."""

import json
import threading
from abc import ABC, abstractmethod
from dataclasses import dataclass

from . import limits
from .model import Period, Site, parse_time

# What the application reports for a missing file.
ABSENT = "none"
# Of a stateless site, as its Compose file says.
REPLICAS = 2


@dataclass(frozen=True)
class Backup:
    service: str
    # As `backup ls` prints it.
    time: str
    finished: float
    # The losses that had been announced by then.
    losses: list[Period]

    @property
    def time_file(self) -> str:
        return f"backup-{self.service}-{self.time}"


class Project(ABC):
    def __init__(self, name: str, up: str, sites: list[Site]) -> None:
        self.name = name
        self.up = up
        # The first reports the settings, and the last has the data.
        self.sites = sites
        self.data = sites[-1]
        self.database = "db"
        self.settings = {"version": "0", "variable": "0", "secret": "0", "page": "0"}
        # What the site must report. It is empty while the outcome of a command is unknown.
        self.expected: dict[str, str] = {}
        # Each key and value that has been in a checkout.
        self.written: set[tuple[str, str]] = set()
        # The number of containers of its stateless site, which is `None` in the same case.
        self.replicas: int | None = None
        self.revisions: dict[str, dict[str, str]] = {}
        self.backups: list[Backup] = []
        # When a release or `volume forget` may have given it a new volume.
        self.volume_changes: list[Period] = []
        # Each user's directory, if it has been moved.
        self.directories: dict[str, str] = {}
        self.used_checkouts: set[str] = set()
        # The checkout of the last `up`, if that succeeded.
        self.released_from: str | None = None
        # When that `up` began.
        self.released_at = 0.0
        # Set from a command that stops the project until one has started it.
        self.stop: Period | None = None
        # Two releases take turns, and so do two commands for the data, because each has an exact postcondition.
        # A release does run beside a move, a backup, a restore or a failover.
        self.release_lock = threading.RLock()
        self.data_lock = threading.RLock()

    @property
    def service(self) -> str:
        return f"{self.name}_{self.database}"

    def service_of(self, site: Site) -> str:
        return self.service if site.has_data else f"{self.name}_web"

    def is_current(self, backup: Backup) -> bool:
        """Returns whether the backup must have all of the present service's volumes."""
        return backup.service == self.service and not Period(parse_time(backup.time)).overlaps(self.volume_changes)

    def forget_expectations(self) -> None:
        self.expected = {}
        self.replicas = None

    def checkout(self, user: str) -> str:
        return f"{user}/{self.directories.get(user, self.name)}"

    @abstractmethod
    def compose(self) -> dict[str, object]: ...

    def files(self) -> dict[str, str]:
        compose = {"name": self.name, "secrets": {"key": {"file": "./key"}}, **self.compose()}
        return {
            "compose.yaml": json.dumps(compose),
            ".env": f"VARIABLE={self.settings['variable']}",
            "image/version": self.settings["version"],
            "key": self.settings["secret"],
            "site/page": self.settings["page"],
            "site/index": "index",
        }


def _service(site: Site, volumes: list[object], labels: dict[str, str], replicas: int = 1) -> dict[str, object]:
    if site.has_data:
        labels = {**labels, "shoal.backup.drill-timeout": f"{limits.DRILL}s"}
    deploy = {"replicas": replicas, "labels": {"shoal.route": f"http://{site.name}:80", **labels}}
    return {"build": "image", "restart": "always", "volumes": volumes, "deploy": deploy}


_SETTINGS = {"environment": ["VARIABLE"], "secrets": ["key"]}


class Shop(Project):
    """A stateless site, and a database with a named volume and a standby copy."""

    def __init__(self) -> None:
        sites = [Site("web.shop.test", "shop", has_data=False), Site("db.shop.test", "shop", has_data=True)]
        super().__init__("shop", "up --monitor 2s", sites)
        self.fails_over_automatically = False
        self.has_ever_had_failover = False

    def compose(self) -> dict[str, object]:
        labels = {"shoal.standby": f"{limits.STANDBY_INTERVAL}s"}
        if self.fails_over_automatically:
            labels["shoal.standby.failover-after"] = f"{limits.FAILOVER_DELAY}s"
        web = {**_service(self.sites[0], ["./site:/site:ro"], {}, REPLICAS), **_SETTINGS}
        return {"services": {"web": web, "db": _service(self.data, ["data:/data"], labels)}, "volumes": {"data": {}}}


class Notes(Project):
    """One service with Compose's life cycle, whose data is in the project's directory."""

    def __init__(self) -> None:
        sites = [Site("notes.test", "notes", has_data=True)]
        super().__init__("notes", "compose up -d --remove-orphans", sites)
        self.settings.update(setting="0", conf="rw", cache=ABSENT)
        self.data_mount: object = "./data:/data"
        self.has_inactive_writer = False

    def compose(self) -> dict[str, object]:
        volumes = [self.data_mount, "./site:/site:ro", f"./conf:/conf:{self.settings['conf']}"]
        if self.settings["cache"] != ABSENT:
            volumes.append("cache:/cache")
        services = {self.database: {**_service(self.data, volumes, {}), **_SETTINGS}}
        if self.has_inactive_writer:
            services["tool"] = {"build": "image", "profiles": ["tools"], "volumes": ["./conf:/conf"]}
        return {"services": services, "volumes": {"cache": {}}}

    def files(self) -> dict[str, str]:
        scratch = {"services": {self.database: {"volumes": ["scratch:/data"]}}, "volumes": {"scratch": {}}}
        return {
            **super().files(),
            "conf/setting": self.settings["setting"],
            "scratch.yaml": json.dumps(scratch),
            "test.yaml": json.dumps({"name": self.name, "services": {"test": {"build": "image"}}}),
        }


def new_projects() -> tuple[Shop, Notes]:
    return Shop(), Notes()
