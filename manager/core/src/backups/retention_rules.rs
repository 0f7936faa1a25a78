//! Compares the rules of retention before and after a change. Only restic applies them.

use shoal_proto::model::Timestamp;

use crate::cron::Schedule;
use crate::labels::backups::BackupSettings;

/// How many runs of a schedule are examined for its longest pause. That covers a week of hourly ones.
const RUNS_EXAMINED: usize = 7 * 24;

const SECONDS_PER_HOUR: u64 = 3600;

/// A rule, which is written `PERIOD=AMOUNT`.
#[derive(Clone, Copy)]
struct Rule<'a> {
    period: &'a str,
    /// A count, or for `within` a duration in hours.
    amount: u64,
}

impl<'a> Rule<'a> {
    fn parse(rule: &'a str) -> Option<Self> {
        let (period, value) = rule.split_once('=')?;
        let number: u32 = value.trim_end_matches(['h', 'd']).parse().ok()?;
        let factor = if value.ends_with('d') { 24 } else { 1 };
        Some(Self {
            period,
            amount: u64::from(number) * factor,
        })
    }

    /// Returns how many hours older than the latest backup the oldest is that this rule keeps, at most.
    fn reach(self, schedule: Option<&Schedule>) -> Option<u64> {
        let pause = longest_pause_in_seconds(schedule?)?;
        let period_in_hours = match self.period {
            "last" => 0,
            "hourly" => 1,
            "daily" => 24,
            "weekly" => 7 * 24,
            "monthly" => 31 * 24,
            "yearly" => 366 * 24,
            _ => return None,
        };
        let seconds = self.amount * pause.max(period_in_hours * SECONDS_PER_HOUR);
        Some(seconds.div_ceil(SECONDS_PER_HOUR))
    }
}

/// Returns whether the new rules may remove a backup that the old ones keep. An empty list of rules keeps every backup.
pub(super) fn keeps_fewer(old: &BackupSettings, new: &BackupSettings) -> bool {
    if new.keep.is_empty() {
        return false;
    }
    if old.keep.is_empty() {
        return true;
    }
    let new_rules: Vec<Rule<'_>> = new.keep.iter().filter_map(|rule| Rule::parse(rule)).collect();
    let is_covered = |rule: Rule<'_>| {
        // Every rule keeps the latest backup.
        let keeps_only_latest = rule.period != "within" && rule.amount == 1;
        let covers = |other: &Rule<'_>| {
            if other.period == rule.period {
                return other.amount >= rule.amount;
            }
            other.period == "within"
                && rule
                    .reach(old.schedule.as_ref())
                    .is_some_and(|reach| reach <= other.amount)
        };
        keeps_only_latest || new_rules.iter().any(covers)
    };
    !old.keep.iter().filter_map(|rule| Rule::parse(rule)).all(is_covered)
}

fn longest_pause_in_seconds(schedule: &Schedule) -> Option<u64> {
    let runs = std::iter::successors(schedule.after(Timestamp::default()), |run| schedule.after(*run));
    let runs: Vec<Timestamp> = runs.take(RUNS_EXAMINED).collect();
    let longest = runs.windows(2).map(|pair| pair[1].since(pair[0])).max()?;
    Some(longest.as_secs())
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::Labels;

    use super::*;
    use crate::labels::backups::Settings;

    fn settings(schedule: &str, keep: &str) -> BackupSettings {
        let pairs = [("to", "/a"), ("secret", "keys"), ("schedule", schedule), ("keep", keep)];
        let labels = pairs.map(|(key, value)| (format!("shoal.backup.{key}"), value.to_owned()));
        Settings::from_labels(&Labels::from(labels)).unwrap().backup.unwrap()
    }

    #[test]
    fn an_hour_covers_a_few_frequent_backups() {
        let each_minute = |keep| settings("* * * * *", keep);
        assert!(!keeps_fewer(&each_minute("3"), &each_minute("1h")));
        assert!(keeps_fewer(&each_minute("90"), &each_minute("1h")));
    }

    #[test]
    fn a_duration_covers_the_counts_that_reach_no_further() {
        let daily = |keep| settings("@daily", keep);
        for (old, new, is_fewer) in [
            ("1", "daily=7", false),
            ("7", "400d", false),
            ("7", "2d", true),
            ("daily=7,weekly=4", "30d", false),
            ("daily=7,monthly=12", "30d", true),
            ("30d", "daily=400", true),
            ("30d", "2d", true),
        ] {
            assert_eq!(keeps_fewer(&daily(old), &daily(new)), is_fewer, "{old} to {new}");
        }
    }
}
