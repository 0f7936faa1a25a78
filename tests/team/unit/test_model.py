"""The model accepts what Shoal promises, and nothing more."""

import unittest

from .. import messages, model
from ..errors import Failure
from ..model import Alert, Period, Record, Restore, Site, Visit


def site_with(writers: list[str | None]) -> Site:
    """Visit N begins at second N."""
    visits = [Visit(number, Period(number, number + 0.5), writer) for number, writer in enumerate(writers)]
    return Site("db.shop.test", "shop", has_data=True, visits=visits)


def records(*numbers: int) -> set[Record]:
    return {(number, "a") for number in numbers}


class Writes(unittest.TestCase):
    def test_only_writes_acknowledged_before_the_read_must_exist(self) -> None:
        site = site_with(["a", None, "a"])
        model.check_records(site, records(0), read_at=2)
        self.assertRaisesRegex(Failure, "lost write", model.check_records, site, records(0), read_at=3)

    def test_another_writer_s_record_is_no_substitute(self) -> None:
        self.assertRaisesRegex(Failure, "lost write", model.check_records, site_with(["b"]), records(0), read_at=9)

    def test_an_announcement_covers_only_its_period(self) -> None:
        site = site_with(["a"] * 4)
        site.announced_losses.append(Period(1, 2.7))
        model.check_records(site, records(0, 3), read_at=9)
        for kept in (records(0), records(3)):
            self.assertRaises(Failure, model.check_records, site, kept, read_at=9)

    def test_restored_data_is_that_of_the_backup_until_the_next_switch(self) -> None:
        site = site_with(["a"] * 4)
        site.announced_losses.append(Period(1, 3))
        site.last_restore = Restore(site.announced_losses[0], records(0), records(2))
        model.check_restore(site, records(0, 3))
        for kept in (records(0, 2, 3), records(3)):
            self.assertRaisesRegex(Failure, "false success", model.check_restore, site, kept)
        # A failover that loses nothing.
        site.announced_losses.append(Period(float("inf"), 4))
        self.assertRaisesRegex(Failure, "false success", model.check_restore, site, records(0, 2))
        site.announced_losses.append(Period(3, 4))
        model.check_restore(site, records(0, 2))

    def test_a_failover_excuses_only_writes_from_shortly_before_a_fault(self) -> None:
        site = site_with([])
        site.failovers.append(model.Failover(Period(1000, 2000), Period(1995, 2000)))
        model.check_failovers(site, [Period(1010)])
        for absences in ([], [Period(0, 900)], [Period(1010, 1990)], [Period(0, 900), Period(1900)]):
            self.assertRaisesRegex(Failure, "lost write", model.check_failovers, site, absences)

    def test_a_writer_never_returns(self) -> None:
        model.check_one_writer(site_with([]), list("aabbc"))
        self.assertRaisesRegex(Failure, "two writers", model.check_one_writer, site_with([]), list("aaba"))


class Alerts(unittest.TestCase):
    def test_a_long_outage_needs_a_timely_alert_for_its_stack(self) -> None:
        site = site_with([None] * 300)
        model.check_outages(site, [Alert("node_down", "shop_db", 0, Period(60), critical_at=60)])
        for text, period in (("notes", Period(60)), ("shop", Period(290)), ("shop", Period(-9, -1))):
            self.assertRaises(Failure, model.check_outages, site, [Alert("node_down", text, 0, period, period.start)])

    def test_an_alert_announces_an_outage_only_until_it_ends(self) -> None:
        site = site_with([None] * 300)
        early = Alert("node_down", "shop_db", 0, Period(20, 40), critical_at=20)
        self.assertRaisesRegex(Failure, "silent outage", model.check_outages, site, [early])
        later = Alert("route_errors", "shop_db", 0, Period(200), critical_at=200)
        model.check_outages(site, [later, early])

    def test_a_warning_does_not_announce_an_outage(self) -> None:
        site = site_with([None] * 300)
        for critical_at in (None, 290):
            alert = Alert("route_errors", "shop", 0, Period(60), critical_at)
            self.assertRaisesRegex(Failure, "silent outage", model.check_outages, site, [alert])

    def test_an_excuse_covers_only_its_period(self) -> None:
        site = site_with([None] * 300)
        site.excuses = [Period(0, 200)]
        model.check_outages(site, [])
        site.excuses = [Period(0, 10)]
        self.assertRaisesRegex(Failure, "silent outage", model.check_outages, site, [])

    def test_an_alert_needs_a_disturbance(self) -> None:
        alert = Alert("node_down", "host1", 50, Period(60))
        model.check_alert(alert, [], [Period(40, 55)], [])
        self.assertRaisesRegex(Failure, "false alert", model.check_alert, alert, [], [Period(0, 40)], [])

    def test_a_late_repetition_is_a_false_alert(self) -> None:
        alert = Alert("node_down", "host1", 50, Period(60, 70), repeated_at=[65])
        model.check_alert(alert, [], [Period(40, 80)], [])
        alert.repeated_at.append(400)
        self.assertRaisesRegex(Failure, "false alert", model.check_alert, alert, [], [Period(40, 80)], [])

    def test_backups_are_of_other_data_only_after_a_volume_was_replaced(self) -> None:
        site = site_with([])
        alert = Alert("data_copy_problem", "the backups of shop_db.1 are of other data", 50, Period(60))
        self.assertRaisesRegex(Failure, "false alert", model.check_alert, alert, [site], [], [])
        site.has_had_cache = True
        model.check_alert(alert, [site], [], [])

    def test_failed_requests_justify_an_alert_except_during_a_reboot(self) -> None:
        site = site_with(["a", None, "b"])
        alert = Alert("route_errors", site.name, 1, Period(60))
        model.check_alert(alert, [site], [], [])
        self.assertRaises(Failure, model.check_alert, alert, [site], [], [Period(0, 5)])


class Messages(unittest.TestCase):
    def test_a_lossless_failover_announces_no_loss(self) -> None:
        copy = "The standby copy is 6s old, from 1970-01-01T00:01:00Z."
        self.assertIsNone(messages.loss_since(f"{copy} host3 is up, and sends its later writes first."))
        self.assertEqual(messages.loss_since(f"{copy} Later writes will be lost."), 60)

    def test_repairs_give_nothing_up(self) -> None:
        fix = "Run `shoal explain db` or `shoal backup restore db.1`. If it is gone, run `shoal node rm x`."
        self.assertEqual(messages.repairs(fix), ["shoal explain db"])
        self.assertEqual(messages.recoveries(fix, "db"), ["shoal backup restore db.1"])

    def test_a_recovery_needs_no_backticks(self) -> None:
        fix = "Wait; or, to fail over: shoal service failover db.1; to restore: shoal backup restore db.1. Run `shoal x`."
        self.assertEqual(messages.recoveries(fix, "db"), ["shoal service failover db.1", "shoal backup restore db.1"])

    def test_data_is_fetched_only_after_a_restore(self) -> None:
        hint = "hint: run `shoal compose fetch ./data/records`; or run `shoal compose replace ./data/records`"
        self.assertIsNone(messages.conflict_remedy(f"./data/records changed both here and in the swarm\n{hint}"))
        self.assertEqual(messages.conflict_remedy(f"a restore or a failover has...\n{hint}"), "compose fetch ./data")

    def test_an_unlock_is_found(self) -> None:
        script = "(set -a; . ./FILE && restic -r rest:http://storage/team unlock --remove-all)"
        self.assertEqual(messages.unlocks(f"Remove its locks with `{script}`, then `shoal backup create`."), [script])

    def test_ages_are_lower_bounds(self) -> None:
        ages = ("Less than a second ago, in 1s", "1 second ago", "12 seconds ago, in 4s", "About a minute ago", "never")
        self.assertEqual([messages.least_age(text) for text in ages], [0, 1, 12, 60, float("inf")])
