"""Names the actions and faults. Each returns if it has succeeded, and raises one of errors.py otherwise."""

from collections.abc import Callable

from ..actor import Actor
from ..plan import UPGRADE
from . import compose, data, faults, nodes, outages, reboots, releases

Action = Callable[[Actor], None]

ACTIONS: dict[str, Action] = {
    "release": releases.release,
    "rollback": releases.rollback,
    "broken-release": releases.broken_release,
    "scale": releases.scale,
    "rotate-secret": releases.rotate_secret,
    "toggle-failover": releases.toggle_failover,
    "down-and-up": releases.down_and_up,
    "edit-file": compose.edit_file,
    "edit-mounts": compose.edit_mounts,
    "rename-service": compose.rename_service,
    "move-checkout": compose.move_checkout,
    "restart": compose.restart,
    "run": compose.run,
    "other-file": compose.other_file,
    "fetch": compose.fetch,
    "move": data.move,
    "backup": data.backup,
    "restore": data.restore,
    "drill": data.drill,
    "failover": data.failover,
    "prune": data.prune,
    "drain": nodes.drain,
    "reboot": reboots.reboot,
    "rival-reboots": reboots.rival_reboots,
    "corrected-reboot": reboots.corrected_reboot,
    "add-host": nodes.add_host,
    "retire-host": nodes.retire_host,
    UPGRADE: nodes.upgrade,
}

FAULTS: dict[str, Action] = {
    "power-cut": faults.power_cut,
    "partition": faults.partition,
    "full-disk": faults.full_disk,
    "kill-daemon": faults.kill_daemon,
    "dead-daemon": faults.dead_daemon,
    "crash": faults.crash,
    "hang": outages.hang,
    "lose-home": outages.lose_home,
    "shut-down-home": outages.shut_down_home,
    "lose-both-copies": outages.lose_both_copies,
}

# With fewer hosts, these are always skipped.
HOSTS_NEEDED = {"add-host": 4, "retire-host": 4, "lose-both-copies": 4, "lose-home": 3, "shut-down-home": 3}

# A healthy swarm in which nobody else works has no reason to refuse any other action. A host may have the last copy of a
# scratch volume, and is then rightly not retired.
MAY_BE_REFUSED = {"retire-host", *FAULTS} - {"lose-both-copies"}
