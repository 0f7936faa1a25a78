"""Reads the sites and the hosts, and compares them with the model."""

import re
import time
from contextlib import suppress

from . import model, unit_log
from .actor import Actor
from .errors import Refused, Skipped, require
from .model import Period, Record, Site
from .projects import Project
from .world import Daemon

# Drills and test runs append this to what must be a scratch copy.
SCRATCH_MARK = "scratch-mark"
# Stands for the daemon of a host that has never been added.
_NO_PID = "none"
# Prints the mount namespace of each container in which the application has /data.
_LIST_DATABASES = (
    "for pid in $(pgrep --exact serve); do test -d /proc/$pid/root/data && readlink /proc/$pid/ns/mnt || true; done"
    " | sort --unique"
)


def request(site: Site, host: str, query: str) -> str:
    return f"hosts exec laptop curl -fsS -m 5 -H 'Host: {site.name}' 'http://{host}/cgi-bin/app?{query}'"


def get(actor: Actor, site: Site, host: str, query: str = "settings") -> str | None:
    body = actor.world.hosts.run(request(site, host, query)).stdout
    return body.removesuffix("end\n") if body.endswith("end\n") else None


def read(actor: Actor, site: Site, query: str) -> str | None:
    """Returns the site's first answer. During a fault, a host may serve an old state, so the check is left to `settle`."""
    world = actor.world
    body = None

    def is_done() -> bool:
        nonlocal body
        for host in world.members:
            if body is None and world.is_calm:
                body = get(actor, site, host, query)
        is_stopped = any(project.stop for project in world.projects if project.name == site.stack)
        return body is not None or is_stopped or not actor.is_undisturbed

    actor.confirm(actor.wait_until(is_done), f"{site.name} does not answer")
    return body if world.is_calm else None


def parse_settings(body: str) -> dict[str, str]:
    return dict(re.findall(r"(\w+) (.*)", body))


def check_settings(actor: Actor, project: Project) -> None:
    for site in project.sites:
        body = read(actor, site, "settings")
        if body is not None:
            _compare_settings(project, site, body)


def _compare_settings(project: Project, site: Site, body: str) -> None:
    reported = parse_settings(body)
    expected = dict(project.expected)
    for key in project.settings if site is project.sites[0] else ["version"]:
        found = f"{site.name} has the {key} {reported[key]}"
        require((key, reported[key]) in project.written, f"wrong {key}", f"{found}, which nobody has written")
        if key in expected:
            require(reported[key] == expected[key], f"wrong {key}", f"{found} instead of {expected[key]}")


def check_replicas(actor: Actor, project: Project, site: Site) -> None:
    """Counts the site's containers, and asks each for its settings. A request may always reach the same one."""
    service = project.service_of(site)
    replicas = 1 if site.has_data else project.replicas
    if replicas is not None:
        is_complete = actor.wait_until(lambda: len(running_on(actor, service)) == replicas)
        require(is_complete, "wrong replicas", f"{service} does not have {replicas} containers")
    bodies: list[str] = []

    def have_all_answered() -> bool:
        bodies[:] = _ask_containers(actor, service)
        return len(bodies) == len(running_on(actor, service))

    require(actor.wait_until(have_all_answered), "wrong replicas", f"a container of {service} does not answer")
    for body in bodies:
        _compare_settings(project, site, body)


def _ask_containers(actor: Actor, service: str) -> list[str]:
    """Returns the settings of each container that answers. One that is stopping does not."""
    script = f"for id in $({_list_containers(service)}); do shoal exec $id /www/cgi-bin/app || true; done"
    output = "\n".join(actor.look(host, script) for host in actor.world.members)
    return re.findall(r"^writer .*?^end$", output, re.MULTILINE | re.DOTALL)


def parse_records(text: str) -> set[Record]:
    return {(int(number), writer) for number, writer in re.findall(r"^(\d+) (\w{8})$", text, re.MULTILINE)}


def check_data(actor: Actor, site: Site) -> None:
    start = time.time()
    records = read(actor, site, "records")
    actor.world.observer.catch_up()
    if records is not None:
        (actor.world.logs / f"{site.name}.records").write_text(records)
        require(SCRATCH_MARK not in records, "two writers", f"a drill or a test run has written to {site.name}")
        model.check_records(site, parse_records(records), start)
        model.check_restore(site, parse_records(records))
    model.check_failovers(site, actor.world.host_faults + actor.world.reboots)
    # The signatures show two writers of one directory, and the visits show two live copies.
    model.check_one_writer(site, re.findall(r"\w{8}", read(actor, site, "writers") or ""))
    model.check_one_writer(site, [visit.writer for visit in site.visits if visit.writer])


def check_database_count(actor: Actor) -> None:
    """Finds a second writer that no request reaches. It looks at processes, so the container needs no label."""
    world = actor.world
    counts: dict[str, int] = {}

    def has_one_each() -> bool:
        counts.update({host: len(actor.look(host, _LIST_DATABASES).split()) for host in world.hosts.names})
        return sum(counts.values()) == len(world.projects)

    if not any(project.stop for project in world.projects):
        require(actor.wait_until(has_one_each), "two writers", f"the hosts run these numbers of databases: {counts}")


def check_invariants(actor: Actor) -> None:
    """Runs between batches."""
    world = actor.world
    for project in world.projects:
        check_data(actor, project.data)
        check_settings(actor, project)
        if world.is_calm and not project.stop:
            for site in project.sites:
                check_replicas(actor, project, site)
    if world.is_calm:
        check_nodes(actor)
        check_database_count(actor)
    check_alerts(actor)
    check_hosts(actor)


def check_nodes(actor: Actor) -> None:
    """Runs while nothing has gone wrong, because a later fault would excuse what an earlier command has left."""
    world = actor.world
    nodes = actor.nodes()
    require(sorted(nodes) == world.members, "wrong nodes", f"the nodes are {sorted(nodes)} instead of {world.members}")
    for host, node in nodes.items():
        require(node["Availability"] == "Active", "wrong nodes", f"{host} has the availability {node['Availability']}")
        is_manager = bool(node["ManagerStatus"])
        require(is_manager == (host in world.managers), "wrong nodes", f"{host} has another role than before")


def check_programs(actor: Actor) -> None:
    """Two builds may have one version number, so this compares the files."""
    expected = actor.look("laptop", f"cksum <{actor.world.hosts.laptop}/bin/shoald")
    for host in actor.world.members:
        running = actor.look(host, "cksum </proc/$(pgrep -ox shoald)/exe")
        require(running == expected, "wrong version", f"{host} runs another daemon than the release under test")


def remember_boots(actor: Actor) -> None:
    """Runs before any host has a daemon."""
    for host in actor.world.hosts.names:
        _check_daemon(actor, host)


def check_hosts(actor: Actor) -> None:
    world = actor.world
    logs = {host: unit_log.read(world.hosts, host) for host in world.hosts.names}
    for host, log in logs.items():
        model.check_deaths(host, unit_log.deaths(log), world.faults_by_host[host])
    model.check_reboots({host: unit_log.reboots(log) for host, log in logs.items()}, world.host_faults)
    for host in [host for host in world.hosts.names if host not in world.damage]:
        # The host may still be booting.
        with suppress(Refused):
            check_logs(actor, host)
            _check_daemon(actor, host)
            # An interrupted reboot may still follow.
            if world.is_calm:
                world.reboot_targets.discard(host)
                world.restart_targets.discard(host)


def _check_daemon(actor: Actor, host: str) -> None:
    world = actor.world
    now = time.time()
    boot, pid = actor.look(host, f"cat /proc/sys/kernel/random/boot_id; pgrep -ox shoald || echo {_NO_PID}").split()
    if last := world.daemons.get(host):
        since = Period(last.seen_at, now)
        if last.boot != boot:
            is_expected = host in world.reboot_targets or since.overlaps(world.faults_by_host[host])
            require(is_expected, "two reboots", f"{host} has rebooted, although no command named it")
        elif last.pid not in (pid, _NO_PID):
            is_expected = host in world.restart_targets or since.overlaps(world.disturbances)
            require(is_expected, "restarted daemon", f"the daemon of {host} has restarted in a healthy swarm")
    world.daemons[host] = Daemon(boot, pid, now)


def check_logs(actor: Actor, host: str) -> None:
    # The proxy's standard error goes to its access log, and that of the other helpers to output.log.
    names = "-name keeper.log -o -name 'output.log*' -o -name 'access.log*'"
    logs = f"/var/log/shoald.log $(find /var/lib/shoal /run/shoal {names} 2>/dev/null)"
    panics = actor.look(host, f"grep --text -A 2 'panicked at' {logs} || true")
    require(not panics, "panic", f"on {host}: {panics}")


def check_alerts(actor: Actor) -> None:
    world = actor.world
    alerts = world.observer.alerts()
    for site in world.sites:
        model.check_outages(site, alerts)
    for alert in alerts:
        model.check_alert(alert, world.sites, world.disturbances, world.reboots)


def _list_containers(service: str) -> str:
    return f"shoal ps --quiet --filter label=com.docker.swarm.service.name={service}"


def running_on(actor: Actor, service: str) -> list[str]:
    """Returns the host of each running container. It asks the hosts instead of the managers."""
    return [host for host in actor.world.members for _ in actor.look(host, _list_containers(service)).split()]


def home(actor: Actor, project: Project) -> str:
    for task in actor.rows(f"service ps {project.service}"):
        if task["Node"] in actor.world.members:
            return str(task["Node"])
    details = f"{project.service} has no task on a node"
    require(project.stop or not actor.is_undisturbed, "wrong replicas", details)
    raise Skipped(details)
