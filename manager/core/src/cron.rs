//! Job schedules: parses a service's schedule labels and computes the next run.
//!
//! Schedules are labels so that stack files and every client can carry them. They are validated when a service is
//! created or updated. The service's cron state records which runs have started, and `reconcile::cron` starts the next.
//!
//! Daylight saving time: a schedule that names specific hours follows local time. A run in a skipped period happens
//! once, as soon as the period is over, and a run in a repeated period happens only the first time. An hourly schedule
//! follows elapsed time. The time zone database is compiled in.

mod expression;
mod labels;
mod status;

use std::time::Duration;

use jiff::civil::DateTime;
use jiff::tz::{AmbiguousOffset, TimeZone};
use jiff::{SignedDuration, Timestamp as Instant};
use shoal_proto::model::Timestamp;

use crate::limits::{CLOCK_CHANGES_MAX, RUNS_FOLDED_MAX};
use expression::Expression;

pub(crate) use status::{format_duration, schedule_status};

/// When a job runs, and what happens to runs that cannot start on time.
#[derive(Debug, Clone)]
pub(crate) struct Schedule {
    expression: Expression,
    zone: TimeZone,
    zone_name: String,
    pub(crate) concurrency: Concurrency,
    /// How late a run may start. `None` means no limit.
    pub(crate) start_deadline: Option<Duration>,
    /// The number of runs to keep, including the latest.
    pub(crate) history: usize,
}

/// What happens when a run is due while an earlier one is still running.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Concurrency {
    /// The new run waits for the earlier one, and then starts late unless its start deadline has passed.
    #[default]
    Forbid,
    /// Both run.
    Allow,
    /// The earlier one is stopped.
    Replace,
}

impl Schedule {
    /// Returns the first due time after `last`, if there is one.
    pub(crate) fn after(&self, last: Timestamp) -> Option<Timestamp> {
        let last = Instant::from_nanosecond(i128::from(last.0)).ok()?;
        let next = if self.expression.is_hourly() {
            self.next_by_elapsed_time(last)
        } else {
            self.next_by_local_time(last)
        };
        i64::try_from(next?.as_nanosecond()).ok().map(Timestamp)
    }

    /// Formats a time in the schedule's time zone.
    pub(crate) fn format_local(&self, at: Timestamp) -> String {
        let Ok(at) = Instant::from_nanosecond(i128::from(at.0)) else {
            return String::new();
        };
        let local = self.zone.to_datetime(at);
        let date = local.date();
        let hour = local.hour();
        let minute = local.minute();
        format!("{date} {hour:02}:{minute:02} {}", self.zone_name)
    }

    /// Finds the next run by elapsed time. Between two offset transitions this equals local time.
    fn next_by_elapsed_time(&self, last: Instant) -> Option<Instant> {
        let mut offset = self.zone.to_offset(last);
        let mut from = minute_after(offset.to_datetime(last))?;
        let mut clock_changes = self.zone.following(last);
        for _ in 0..CLOCK_CHANGES_MAX {
            let next_change = clock_changes.next();
            let at = offset.to_timestamp(self.expression.first_from(from)?).ok()?;
            match next_change {
                // The offset changes before that time, so search again from the change, with the new offset.
                Some(change) if at >= change.timestamp() => {
                    offset = change.offset();
                    from = offset.to_datetime(change.timestamp());
                }
                _ => return Some(at),
            }
        }
        None
    }

    fn next_by_local_time(&self, last: Instant) -> Option<Instant> {
        let mut from = minute_after(self.zone.to_datetime(last))?;
        for _ in 0..RUNS_FOLDED_MAX {
            let local = self.expression.first_from(from)?;
            let at = self.first_instant(local)?;
            if at > last {
                return Some(at);
            }
            // This local time is repeated, and its first occurrence has passed.
            from = minute_after(local)?;
        }
        None
    }

    /// Returns the first instant at which local time is `local` or later.
    fn first_instant(&self, local: DateTime) -> Option<Instant> {
        match self.zone.to_ambiguous_timestamp(local).offset() {
            AmbiguousOffset::Unambiguous { offset } | AmbiguousOffset::Fold { before: offset, .. } => {
                offset.to_timestamp(local).ok()
            }
            AmbiguousOffset::Gap { after, .. } => {
                // The clocks skip this local time. Read with the later offset, it lies just before the change.
                let before_gap = after.to_timestamp(local).ok()?;
                self.zone.following(before_gap).next().map(|change| change.timestamp())
            }
        }
    }
}

/// Returns the start of the next minute.
fn minute_after(local: DateTime) -> Option<DateTime> {
    let minute_start = local.date().at(local.hour(), local.minute(), 0, 0);
    minute_start.checked_add(SignedDuration::from_mins(1)).ok()
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::Labels;

    use shoal_syntax::label::{SCHEDULE, SCHEDULE_TIMEZONE};

    use super::*;

    /// Returns the next `count` runs after a given time.
    fn runs(expression: &str, zone: &str, after: &str, count: usize) -> Vec<String> {
        let pairs = [(SCHEDULE, expression), (SCHEDULE_TIMEZONE, zone)];
        let labels: Labels = pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        let schedule = Schedule::from_labels(&labels).unwrap().unwrap();
        let mut last = Timestamp(i64::try_from(after.parse::<Instant>().unwrap().as_nanosecond()).unwrap());
        let mut found = Vec::new();
        while found.len() < count
            && let Some(next) = schedule.after(last)
        {
            assert!(next > last);
            found.push(Instant::from_nanosecond(i128::from(next.0)).unwrap().to_string());
            last = next;
        }
        found
    }

    #[test]
    fn fixed_hours_follow_local_time() {
        // From winter to summer time, the same local hour is a different UTC hour.
        assert_eq!(
            runs("30 3 * * *", "Europe/Berlin", "2026-03-27T12:00:00Z", 3),
            ["2026-03-28T02:30:00Z", "2026-03-29T01:30:00Z", "2026-03-30T01:30:00Z"]
        );
        assert_eq!(
            runs("0 0 29 2 *", "UTC", "2096-03-01T00:00:00Z", 1),
            ["2104-02-29T00:00:00Z"]
        );
    }

    #[test]
    fn skipped_time_runs_once_when_it_is_over() {
        // The clocks jump from 02:00 to 03:00.
        assert_eq!(
            runs("0,30 2 * * *", "Europe/Berlin", "2026-03-28T12:00:00Z", 2),
            ["2026-03-29T01:00:00Z", "2026-03-30T00:00:00Z"]
        );
        // Samoa skipped this whole day.
        assert_eq!(
            runs("0 9 30 12 *", "Pacific/Apia", "2011-12-29T12:00:00Z", 1),
            ["2011-12-30T10:00:00Z"]
        );
    }

    #[test]
    fn repeated_time_runs_only_the_first_time() {
        // The clocks go back from 03:00 to 02:00.
        assert_eq!(
            runs("30 2 * * *", "Europe/Berlin", "2026-10-24T12:00:00Z", 2),
            ["2026-10-25T00:30:00Z", "2026-10-26T01:30:00Z"]
        );
    }

    #[test]
    fn hourly_schedules_follow_elapsed_time() {
        let spring = runs("30 * * * *", "Europe/Berlin", "2026-03-29T00:00:00Z", 3);
        assert_eq!(
            spring,
            ["2026-03-29T00:30:00Z", "2026-03-29T01:30:00Z", "2026-03-29T02:30:00Z"]
        );
        let autumn = runs("*/30 * * * *", "Europe/Berlin", "2026-10-25T00:00:00Z", 4);
        assert_eq!(
            autumn,
            [
                "2026-10-25T00:30:00Z",
                "2026-10-25T01:00:00Z",
                "2026-10-25T01:30:00Z",
                "2026-10-25T02:00:00Z"
            ]
        );
        // Lord Howe Island shifts its clocks by only half an hour.
        let island = runs("0 * * * *", "Australia/Lord_Howe", "2026-04-04T14:10:00Z", 2);
        assert_eq!(island, ["2026-04-04T15:30:00Z", "2026-04-04T16:30:00Z"]);
    }
}
