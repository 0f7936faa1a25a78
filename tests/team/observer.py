"""Feeds the events that outside.py prints into the model."""

import json
import threading
from pathlib import Path
from typing import Any

from . import limits, messages
from .model import Alert, Failover, Period, Site, Visit, parse_time


class Observer:
    def __init__(self, file: Path, sites: list[Site]) -> None:
        self.file = file
        self._sites = {site.name: site for site in sites}
        self._alerts: dict[str, Alert] = {}
        self._offset = 0
        self._lock = threading.Lock()

    def alerts(self) -> list[Alert]:
        self.catch_up()
        return list(self._alerts.values())

    def catch_up(self) -> None:
        with self._lock, self.file.open("rb") as lines:
            lines.seek(self._offset)
            for line in lines:
                if not line.endswith(b"\n"):
                    break
                self._offset += len(line)
                event = json.loads(line)
                if "webhook" in event:
                    self._receive(event["webhook"]["type"], event["webhook"]["data"], event["end"])
                else:
                    visit = Visit(
                        event["number"], Period(event["start"], event["end"]), event["by"], event["connected"]
                    )
                    self._sites[event["site"]].visits.append(visit)

    def _receive(self, kind: str, data: dict[str, Any], time: float) -> None:
        if kind.startswith("problem."):
            new = Alert(data["rule"], json.dumps(data), parse_time(data["since"]), Period(time))
            alert = self._alerts.setdefault(data["occurrence"], new)
            if kind == "problem.ended":
                alert.period.end = time
            elif alert is not new:
                alert.text += new.text
                alert.repeated_at.append(time)
            if data["severity"] == "critical" and alert.critical_at is None:
                alert.critical_at = time
        elif kind == "event" and (since := messages.loss_since(data["cause"])):
            # An automatic failover has no command, so this event announces its loss.
            for site in self._sites.values():
                if site.stack == data["subject"]["stack"]:
                    site.announced_losses.append(Period(since, time))
                    site.failovers.append(Failover(Period(since, time), Period(time - limits.EVENT_DELAY, time)))
