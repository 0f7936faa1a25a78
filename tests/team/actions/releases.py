"""Releases, rollbacks, scaling and secret rotation."""

import time

from .. import checkouts, checks
from ..actor import Actor, succeeded
from ..errors import Skipped, require
from ..projects import ABSENT, REPLICAS, Project


def _change(actor: Actor, key: str) -> None:
    project = actor.dice.choice(actor.world.projects)
    with project.release_lock:
        project.settings[key] = actor.world.new_value()
        checkouts.release(actor, project)


def release(actor: Actor) -> None:
    _change(actor, actor.dice.choice(["version", "version", "variable", "page"]))


def rotate_secret(actor: Actor) -> None:
    _change(actor, "secret")


def broken_release(actor: Actor) -> None:
    """Releases a program that exits at once. That must fail, be reverted and be announced."""
    world = actor.world
    shop = world.shop
    with shop.release_lock:
        world.disturb()
        version = shop.settings["version"]
        shop.settings["version"] = "broken"
        checkouts.pull(actor, shop)
        shop.settings["version"] = version
        settings = shop.expected
        replicas = shop.replicas
        shop.forget_expectations()
        image = _web_image(actor) if actor.is_checked else None
        start = time.time()
        result = actor.attempt("up --monitor 15s web", shop)
        actor.confirm(result.code != 0, "the release of a program that cannot start has succeeded")
        if result.was_killed or "reverted" not in result.output:
            succeeded(result)
        if actor.is_checked:
            actor.confirm(_web_image(actor) == image, "the release says that it was reverted, but its image remains")
            shop.expected = settings
            shop.replicas = replicas
            checks.check_replicas(actor, shop, shop.sites[0])

            def is_announced() -> bool:
                alerts = [alert for alert in world.observer.alerts() if alert.rule == "release_failed"]
                return any(alert.period.start > start and shop.name in alert.text for alert in alerts)

            require(actor.wait_until(is_announced), "silent failure", "no alert followed the failed release")


def _web_image(actor: Actor) -> str:
    return succeeded(actor.ask("service inspect --format '{{.Spec.TaskTemplate.ContainerSpec.Image}}' shop_web")).stdout


def _other_revisions(project: Project) -> list[str]:
    """Returns the revisions to which a rollback would change something."""
    return [number for number, settings in project.revisions.items() if settings != project.expected]


def rollback(actor: Actor) -> None:
    shop = actor.world.shop
    with shop.release_lock:
        if not shop.revisions:
            raise Skipped("no release has succeeded")
        if not _other_revisions(shop):
            shop.settings["version"] = actor.world.new_value()
            checkouts.release(actor, shop)
        if not (revisions := _other_revisions(shop)):
            raise Skipped("no revision differs from the running one")
        revision = actor.dice.choice(revisions[-3:])
        expected = dict(shop.revisions[revision])
        flags = "--monitor 2s"
        if "secret" in shop.expected and actor.dice.random() < 0.3:
            flags += " --keep-secrets"
            expected["secret"] = shop.expected["secret"]
        shop.forget_expectations()
        actor.shoal(f"stack rollback {flags} shop {revision}")
        shop.expected = expected
        shop.replicas = REPLICAS
        checks.check_settings(actor, shop)


def scale(actor: Actor) -> None:
    running = len(checks.running_on(actor, "shop_web")) if actor.is_undisturbed else 0
    replicas = actor.dice.choice([count for count in range(1, 5) if count != running])
    shop = actor.world.shop
    with shop.release_lock:
        shop.replicas = None
        actor.shoal(f"service scale shop_web={replicas}")
        if actor.is_undisturbed:
            # Surplus containers may still be stopping.
            wanted = succeeded(actor.ask("service inspect --format '{{.Spec.Mode.Replicated.Replicas}}' shop_web"))
            actor.confirm(wanted.stdout.strip() == str(replicas), f"shop_web wants {wanted.stdout.strip()} replicas")
            actor.confirm(len(checks.running_on(actor, "shop_web")) >= replicas, "shop_web lacks containers")
        # An interrupted release may still go on, or be reverted.
        if shop.expected or actor.world.is_calm:
            shop.replicas = replicas


def toggle_failover(actor: Actor) -> None:
    shop = actor.world.shop
    with shop.release_lock:
        shop.fails_over_automatically = not shop.fails_over_automatically
        shop.has_ever_had_failover = True
        checkouts.release(actor, shop)
        if actor.is_undisturbed:
            actor.confirm(has_failover_label(actor) == shop.fails_over_automatically, "the label has not changed")


def has_failover_label(actor: Actor) -> bool:
    service = actor.world.shop.service
    return "failover-after" in succeeded(actor.ask(f"service inspect --format '{{{{.Spec.Labels}}}}' {service}")).stdout


def down_and_up(actor: Actor) -> None:
    for project in actor.world.projects:
        _recreate(actor, project)


def _recreate(actor: Actor, project: Project) -> None:
    # `--volumes` must keep a project's directories.
    command = "down" if project is actor.world.shop else "compose down --remove-orphans --volumes"
    with project.release_lock:
        if actor.is_checked and project.settings.get("cache") == ABSENT:
            # Otherwise there is no volume to remove.
            project.settings["cache"] = "rw"
            checkouts.release(actor, project)
        checkouts.pull(actor, project)
        project.revisions.clear()
        project.released_from = None
        checkouts.stop(actor, project, command)
        if actor.is_checked and "--volumes" in command:
            for host in actor.world.members:
                volumes = actor.look(host, "ls /var/lib/shoal/volumes").split()
                actor.confirm("notes_cache" not in volumes, f"{host} has kept the volume notes_cache")
        checkouts.release(actor, project)
