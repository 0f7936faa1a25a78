"""Starts the hosts, creates the swarm, and releases the projects."""

from pathlib import Path
from shlex import quote

from . import checkouts, limits
from .actor import Actor, succeeded
from .hosts import HERE, LAPTOP_ADDRESS
from .outside import WEBHOOK_PORT
from .plan import USERS


def has_packages(release: Path) -> bool:
    return (release / "SHA256SUMS").exists()


def is_same_release(old: Path, new: Path) -> bool:
    return has_packages(old) and (old / "SHA256SUMS").read_text() == (new / "SHA256SUMS").read_text()


def package_flag(release: Path) -> str:
    """Without packages, the client installs the programs beside it."""
    return f"--package {quote(str(release))}" if has_packages(release) else ""


def _install_client(actor: Actor, release: Path) -> None:
    source = quote(str(release))
    if has_packages(release):
        actor.shell(f"dpkg-deb --extract {source}/shoal_*_amd64.deb $L/package && mv $L/package/usr/bin/* $L/bin")
    else:
        actor.shell(f"install --strip -t $L/bin {source}/{{shoal,shoald,shoal-runtime}}")


def create_swarm(actor: Actor, first_release: Path) -> None:
    world = actor.world
    actor.shell(f"mkdir $L/{{bin,{','.join(USERS)}}} && touch $L/events.jsonl")
    # Each command logs in, and the default key exchange would take a seventh of the test's CPU time.
    actor.shell("echo 'KexAlgorithms curve25519-sha256' >>$L/.ssh/config")
    for host in world.hosts.names:
        # The hosts reach no package mirror.
        actor.shell(f"on {host} 'cat >/usr/bin/restic; chmod +x /usr/bin/restic' <\"$(command -v restic)\"")
    _install_client(actor, first_release)
    destinations = " ".join(f"admin@{host}" for host in world.members)
    actor.shoal(f"swarm create --yes {package_flag(first_release)} {destinations}")
    actor.shoal(f"swarm update --dispatcher-heartbeat {limits.HEARTBEAT}s --alert-delay {limits.ALERT_DELAY}s")
    spec = succeeded(actor.ask("info --format '{{json .Swarm.Cluster.Spec}}'")).stdout
    has_settings = f'"HeartbeatPeriod":{limits.HEARTBEAT * 10**9}' in spec and "shoal.alert-delay" in spec
    actor.confirm(has_settings, f"the swarm's settings are {spec}")
    for project in world.projects:
        checkouts.release(actor, project)
    outside = f"env -C {quote(str(HERE.parent))} python3 -B -m team.outside {' '.join(world.hosts.names)}"
    actor.shell(f"(hosts exec laptop {outside} >$L/events.jsonl 2>$L/outside.log &)")
    actor.shoal(f"alert add team http://{LAPTOP_ADDRESS}:{WEBHOOK_PORT}/")
    # Without messages, no alert could be false.
    is_delivered = actor.wait_until(lambda: actor.attempt("alert test team").code == 0)
    has_arrived = '"webhook"' in world.observer.file.read_text()
    actor.confirm(is_delivered and has_arrived, "the test message has not reached the webhook")
    if first_release != world.options.release:
        _install_client(actor, world.options.release)
    actor.shell(f"at {USERS[1]} shoal context connect root@host2")
