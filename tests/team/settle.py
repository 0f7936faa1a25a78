"""Ends a round: repairs the hosts, follows the advice of `shoal status`, and requires a healthy swarm."""

import json
import re
import time
from contextlib import suppress
from shlex import quote
from typing import Any

from . import checkouts, checks, damage, limits, messages
from .actor import Actor, succeeded
from .errors import Refused, require
from .model import RULES_OF_THE_MACHINE


def settle(actor: Actor) -> None:
    damage.repair_all(actor)
    recovery = _Recovery(actor)
    if actor.world.to_repeat:
        # A repeated command has its own time limit, so the time for the recovery begins after it.
        actor.wait_until(lambda: recovery.advance() or not actor.world.to_repeat, limits.RECOVERY)
    is_healthy = actor.wait_until(recovery.advance, limits.RECOVERY)
    require(is_healthy, "no recovery", recovery.obstacle)
    actor.world.mark_settled()


class _Recovery:
    def __init__(self, actor: Actor) -> None:
        self.actor = actor
        self.world = actor.world
        self.obstacle = ""
        self._start = time.time()
        self._advice_due: dict[str, float] = {}

    def advance(self) -> bool:
        try:
            self.obstacle = self._find_obstacle()
        except Refused as refusal:
            self.obstacle = str(refusal) or "a command has failed"
        if self.obstacle:
            self.world.log(f"not healthy yet: {self.obstacle}")
            # Each look costs an SSH login.
            time.sleep(2)
        return not self.obstacle

    def _find_obstacle(self) -> str:
        status = self.actor.ask("status --format json")
        if not status.stdout:
            return f"no status: {status.stderr}"
        report = json.loads(status.stdout)
        problems = [problem for problem in report["Problems"] if _matters(problem)]
        for problem in problems:
            if problem["State"] != "recovering" and self._is_due(problem["ID"]):
                with suppress(Refused):
                    self._follow(problem)
        self._finish_own_work()
        if problems:
            return "\n".join(f"{each['Title']} ({each['State']}). {each['Cause']} {each['Fix']}" for each in problems)
        if report["Summary"]["ServicesComplete"] != report["Summary"]["Services"]:
            return "a service lacks tasks"
        return self._unfinished_work() or self._unreachable_site() or self._open_alert()

    def _is_due(self, key: str) -> bool:
        now = time.monotonic()
        if now < self._advice_due.setdefault(key, now + limits.ADVICE_DELAY):
            return False
        # A remedy needs time to show, and repeating a restart would keep a site failing.
        self._advice_due[key] = now + limits.ADVICE_INTERVAL
        return True

    def _follow(self, problem: dict[str, Any]) -> None:
        projects = [project for project in self.world.projects if project.name == problem["Subject"].get("Stack")]
        for script, host in re.findall(r"`(systemctl restart shoald)` on (host\d+)", problem["Fix"]):
            self.actor.on(host, script)
        for script in messages.unlocks(problem["Fix"]):
            script = script.replace("./FILE", "./team.recovery")
            self.actor.try_shell(f"hosts exec laptop env -C $L bash -c {quote(script)}")
        for command in messages.repairs(problem["Fix"]):
            if command == "shoal up":
                for project in projects:
                    checkouts.release(self.actor, project)
                continue
            if "rollback" in command:
                for project in projects:
                    project.forget_expectations()
                    project.released_from = None
            for part in command.split(" && "):
                self.actor.attempt(part.removeprefix("shoal "))

    def _finish_own_work(self) -> None:
        """Ends what the users have begun on purpose, which Shoal has no reason to report."""
        nodes = self.actor.nodes()
        if self.world.may_members_differ:
            self.world.members = sorted(nodes)
        details = f"the swarm has the nodes {sorted(nodes)} instead of {self.world.members}"
        require(sorted(nodes) == self.world.members, "wrong nodes", details)
        managers = [host for host, node in nodes.items() if node["ManagerStatus"]]
        demoted = sorted(set(self.world.managers) - set(managers))
        require(not demoted or self.world.may_members_differ, "wrong nodes", f"{demoted} are no longer managers")
        self.world.managers = managers
        if self.world.to_repeat:
            if self._is_due("repeat"):
                while self.world.to_repeat:
                    self.actor.attempt(self.world.to_repeat.pop(0))
            raise Refused("an interrupted command must be repeated")
        for host, node in nodes.items():
            if node["Availability"] != "Active":
                require(not self.world.is_calm, "wrong nodes", f"{host} has the availability {node['Availability']}")
                self.actor.shoal(f"node update --availability active {host}")
        away = [host for host, node in nodes.items() if node["Status"] != "Ready"]
        if away:
            raise Refused(f"{away} are not ready")
        for project in self.world.projects:
            if project.stop:
                checkouts.release(self.actor, project)

    def _unfinished_work(self) -> str:
        if self.world.is_calm:
            return ""
        maintenance = succeeded(self.actor.ask("swarm maintenance")).stdout
        if "No maintenance" not in maintenance:
            return maintenance
        for row in self.actor.rows("backup status"):
            if re.search(r"\b(restore|failover|drill): ", row["Status"]):
                return f"{row['Name']}: {row['Status']}"
        moves = succeeded(self.actor.ask("move ls")).stdout
        if re.search(r"  (checking|copying|stopping|committed)\b", moves):
            return moves
        latest = max(self.actor.rows("stack history shop"), key=lambda row: int(row["Revision"]))
        if latest["Result"].endswith("ing"):
            return f"a release is {latest['Result']}"
        services = [row["Name"] for row in self.actor.rows("service ls")]
        notes = self.world.notes
        if notes.service not in services:
            if notes.released_from is None:
                # A rename was unfinished.
                checkouts.release(self.actor, notes)
            return f"{notes.service} does not exist"
        return ""

    def _unreachable_site(self) -> str:
        self.world.observer.catch_up()
        for site in self.world.sites:
            if not any(visit.writer and visit.period.start > self._start for visit in site.visits):
                return f"{site.name} has not served the visitor"
            for host in self.world.members:
                if checks.get(self.actor, site, host) is None:
                    return f"{site.name} does not answer through {host}"
        return ""

    def _open_alert(self) -> str:
        for alert in self.world.observer.alerts():
            if alert.period.end > time.time() and alert.rule not in RULES_OF_THE_MACHINE:
                return f"no end was announced for {alert.text}"
        return ""


def _matters(problem: dict[str, Any]) -> bool:
    if problem["Rule"] == "mixed_versions":
        return True
    return problem["Severity"] != "info" and problem["Rule"] not in RULES_OF_THE_MACHINE
