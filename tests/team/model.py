"""What must be true of writes, writers and alerts. It does no I/O. Times are seconds since the epoch."""

import math
from dataclasses import dataclass, field
from datetime import UTC, datetime
from itertools import combinations, groupby

from . import limits
from .errors import require

# These rules describe the test's machine, which is overloaded and gives each host a tiny disk.
RULES_OF_THE_MACHINE = ("node_pressure", "disk_filling_up")

# A request's number, and the container that wrote it. The number alone is the same in every database.
Record = tuple[int, str | None]


def clock(time: float) -> str:
    return datetime.fromtimestamp(time, UTC).strftime("%H:%M:%S")


def parse_time(text: str) -> float:
    return datetime.fromisoformat(text).timestamp()


@dataclass
class Period:
    start: float
    end: float = math.inf

    def overlaps(self, periods: list["Period"]) -> bool:
        return any(self.start <= other.end and other.start <= self.end for other in periods)


@dataclass(frozen=True)
class Visit:
    number: int
    period: Period
    # The container that acknowledged the request, if any did.
    writer: str | None
    was_connected: bool = True

    @property
    def record(self) -> Record:
        return self.number, self.writer


@dataclass
class Alert:
    rule: str
    text: str
    # When the problem began.
    since: float
    # From the message of its start to that of its end.
    period: Period
    # When its first critical message arrived.
    critical_at: float | None = None
    # When later messages said that it is open.
    repeated_at: list[float] = field(default_factory=list)


@dataclass(frozen=True)
class Restore:
    loss: Period
    # The records that the data had at the time of its backup.
    earlier_records: set[Record]
    # The records that were acknowledged between its backup and its start.
    later_records: set[Record]


@dataclass(frozen=True)
class Failover:
    loss: Period
    # When it can have happened.
    period: Period


@dataclass
class Site:
    name: str
    stack: str
    has_data: bool
    # In order, and never two at once.
    visits: list[Visit] = field(default_factory=list)
    announced_losses: list[Period] = field(default_factory=list)
    # Their losses are among the announced ones.
    failovers: list[Failover] = field(default_factory=list)
    last_restore: Restore | None = None
    # When it may be down without an alert, as after `compose stop`.
    excuses: list[Period] = field(default_factory=list)
    # Whether it has had a volume that `down --volumes` or a prune rightly removes.
    has_had_cache: bool = False

    def acknowledged(self, before: float) -> list[Visit]:
        return [visit for visit in self.visits if visit.writer and visit.period.end < before]


def check_records(site: Site, records: set[Record], read_at: float) -> None:
    missing = [visit for visit in site.acknowledged(read_at) if visit.record not in records]
    lost = [visit for visit in missing if not visit.period.overlaps(site.announced_losses)]
    examples = [f"{visit.number} by {visit.writer} at {clock(visit.period.end)}" for visit in lost[:3] + lost[3:][-1:]]
    require(not lost, "lost write", f"{site.name} lacks {len(lost)} acknowledged records: {', '.join(examples)}")


def check_restore(site: Site, records: set[Record]) -> None:
    """The data has the backup's records and lacks the later ones, until a restore or failover announces a loss."""
    restore = site.last_restore
    losses = [loss for loss in site.announced_losses if loss.start < math.inf]
    if restore and losses and restore.loss is losses[-1]:
        missing = sorted(restore.earlier_records - records)
        require(not missing, "false success of restore", f"{site.name} lacks records of the backup: {missing}")
        remaining = sorted(records & restore.later_records)
        details = f"{site.name} has records from after the backup: {remaining}"
        require(not remaining, "false success of restore", details)


def check_failovers(site: Site, absences: list[Period]) -> None:
    """A failover may lose writes only while a host may be away. Until then, the standby copy was current."""
    for failover in site.failovers:
        loss = failover.loss
        began = min((period.start for period in absences if period.overlaps([failover.period])), default=math.inf)
        details = f"a failover of {site.name} at {clock(loss.end)} gave up the writes since {clock(loss.start)}"
        require(loss.start > began - limits.STANDBY_AGE, "lost write", details)


def check_one_writer(site: Site, writers: list[str]) -> None:
    """Each start has a new identity, so a writer that returns after another has run beside it."""
    turns = [writer for writer, _ in groupby(writers)]
    repeated = sorted({writer for writer in turns if turns.count(writer) > 1})
    require(not repeated, "two writers", f"{repeated} wrote to {site.name} both before and after another writer")


def check_deaths(host: str, deaths: list[float], host_faults: list[Period]) -> None:
    for at in deaths:
        require(Period(at, at).overlaps(host_faults), "restarted daemon", f"the daemon of {host} died at {clock(at)}")


def check_reboots(reboots: dict[str, list[Period]], host_faults: list[Period]) -> None:
    """No two hosts are away together, unless a fault may have delayed the return of one."""
    for one, other in combinations(reboots, 2):
        for reboot in reboots[one]:
            is_shared = reboot.overlaps(reboots[other]) and not reboot.overlaps(host_faults)
            require(not is_shared, "two reboots", f"{one} rebooted at {clock(reboot.start)}, together with {other}")


def outages(site: Site) -> list[Period]:
    """Returns the periods in which every visit failed without an excuse."""

    def is_down(visit: Visit) -> bool:
        return visit.writer is None and not visit.period.overlaps(site.excuses)

    runs = [list(visits) for down, visits in groupby(site.visits, is_down) if down]
    return [Period(run[0].period.start, run[-1].period.end) for run in runs]


def announcements(site: Site, alerts: list[Alert]) -> list[Period]:
    """Returns when the site had a critical alert. A channel that wakes someone gets no warnings."""
    critical = []
    for alert in alerts:
        is_about_site = site.stack in alert.text or alert.rule == "no_leader"
        if is_about_site and alert.critical_at is not None:
            critical.append(Period(alert.critical_at, alert.period.end))
    return critical


def _uncovered(period: Period, covers: list[Period]) -> list[Period]:
    gaps = []
    start = period.start
    for cover in sorted(covers, key=lambda cover: cover.start):
        gaps.append(Period(start, min(cover.start, period.end)))
        start = max(start, cover.end)
    gaps.append(Period(start, period.end))
    return [gap for gap in gaps if gap.start < gap.end]


def check_outages(site: Site, alerts: list[Alert]) -> None:
    for outage in outages(site):
        for silence in _uncovered(outage, announcements(site, alerts)):
            details = f"{site.name} was down without an alert from {clock(silence.start)} to {clock(silence.end)}"
            require(silence.end - silence.start <= limits.UNANNOUNCED_OUTAGE, "silent outage", details)


def check_alert(alert: Alert, sites: list[Site], disturbances: list[Period], reboots: list[Period]) -> None:
    if alert.rule in RULES_OF_THE_MACHINE:
        return
    if "of other data" in alert.text and any(site.has_had_cache and site.stack in alert.text for site in sites):
        # Shoal pauses the scheduled backups of a service that has got an empty volume in place of a backed-up one.
        return
    unplanned_failures = []
    if alert.rule == "route_errors":
        # Requests really fail while a database is replaced. Only for reboots does the manual promise silence.
        visits = [visit for site in sites if site.name in alert.text for visit in site.visits]
        failed = [visit.period for visit in visits if visit.was_connected and not visit.writer]
        unplanned_failures = [period for period in failed if not period.overlaps(reboots)]
    for received in [alert.period.start, *alert.repeated_at]:
        recent = Period(received - limits.ERROR_MEMORY, received)
        was_disturbed = Period(max(alert.since, recent.start), received).overlaps(disturbances)
        is_justified = was_disturbed or recent.overlaps(unplanned_failures)
        require(is_justified, "false alert", f"at {clock(received)}: {alert.text}")
