//! Parses the service labels that define a schedule.

use std::time::Duration;

use jiff::tz::TimeZone;
use shoal_proto::model::{Labels, Timestamp};
use shoal_syntax::duration::parse_with_days;

use super::expression::Expression;
use super::{Concurrency, Schedule};
use crate::limits::{LABEL_DURATION_MAX, RUN_IN_TIME, RUNS_KEPT, RUNS_KEPT_MAX};

/// The cron(8) expression that sets when the job runs.
pub const SCHEDULE: &str = "shoal.schedule";
/// The time zone of the schedule. The default is UTC.
pub const TIMEZONE: &str = "shoal.schedule.timezone";
/// What happens when a run is due while an earlier one is still running: forbid, allow or replace.
pub const CONCURRENCY: &str = "shoal.schedule.concurrency";
/// What happens to a run that could not start on time: run, skip, or a duration for how late it may start.
pub const MISSED: &str = "shoal.schedule.missed";
/// How many runs are kept, with their tasks and logs.
pub const HISTORY: &str = "shoal.schedule.history";

const ALL: [&str; 5] = [SCHEDULE, TIMEZONE, CONCURRENCY, MISSED, HISTORY];

impl Schedule {
    /// Parses the schedule labels. Returns `None` if there are none.
    ///
    /// # Errors
    /// Returns one message per invalid label, each with the value and the fix.
    pub(crate) fn from_labels(labels: &Labels) -> Result<Option<Self>, Vec<String>> {
        let mut problems = Vec::new();
        let schedule_labels = labels.range(SCHEDULE.to_owned()..).take_while(|(key, _)| key.starts_with(SCHEDULE));
        let schedule_labels =
            schedule_labels.filter(|(key, _)| *key == SCHEDULE || key[SCHEDULE.len()..].starts_with('.'));
        for (key, _) in schedule_labels.filter(|(key, _)| !ALL.contains(&key.as_str())) {
            problems.push(format!("unknown label {key}: use {}", ALL.join(", ")));
        }
        let label = |key: &str| labels.get(key).map(|value| value.trim());
        let Some(text) = label(SCHEDULE) else {
            if let Some(key) = ALL.iter().find(|key| labels.contains_key(**key)) {
                problems.push(format!("label {key} requires a schedule: add {SCHEDULE}, such as '{EXAMPLE}'"));
            }
            return if problems.is_empty() { Ok(None) } else { Err(problems) };
        };
        let mut record = |result: Result<(), String>| problems.extend(result.err());
        let mut schedule = Self {
            expression: Expression::NEVER,
            zone: TimeZone::UTC,
            zone_name: "UTC".to_owned(),
            concurrency: Concurrency::default(),
            start_deadline: None,
            history: RUNS_KEPT,
        };
        record(schedule.read_expression(text));
        record(label(TIMEZONE).map_or(Ok(()), |zone| schedule.read_zone(zone)));
        record(label(CONCURRENCY).map_or(Ok(()), |word| schedule.read_concurrency(word)));
        record(label(MISSED).map_or(Ok(()), |word| schedule.read_missed(word)));
        record(label(HISTORY).map_or(Ok(()), |count| schedule.read_history(count)));
        if problems.is_empty() { Ok(Some(schedule)) } else { Err(problems) }
    }

    fn read_expression(&mut self, text: &str) -> Result<(), String> {
        let invalid = |reason: String| {
            format!(
                "label {SCHEDULE}: '{text}' {reason}: write minute, hour, day, month and weekday, such as '{EXAMPLE}'"
            )
        };
        self.expression = Expression::parse(text).map_err(invalid)?;
        // Whether the expression ever matches does not depend on the year or the zone.
        if self.after(Timestamp::default()).is_none() {
            return Err(invalid("never matches".to_owned()));
        }
        Ok(())
    }

    fn read_zone(&mut self, name: &str) -> Result<(), String> {
        self.zone = TimeZone::get(name).map_err(|_| {
            format!("label {TIMEZONE}: unknown time zone '{name}': use a name such as Europe/Berlin or UTC")
        })?;
        self.zone_name = self.zone.iana_name().unwrap_or(name).to_owned();
        Ok(())
    }

    fn read_concurrency(&mut self, value: &str) -> Result<(), String> {
        self.concurrency = match value {
            "forbid" => Concurrency::Forbid,
            "allow" => Concurrency::Allow,
            "replace" => Concurrency::Replace,
            _ => return Err(format!("label {CONCURRENCY}: invalid value '{value}': use forbid, allow or replace")),
        };
        Ok(())
    }

    fn read_missed(&mut self, value: &str) -> Result<(), String> {
        self.start_deadline = match value {
            "run" => None,
            "skip" => Some(RUN_IN_TIME),
            _ => Some(parse_duration(value).ok_or_else(|| {
                format!(
                    "label {MISSED}: invalid value '{value}': use run, skip, or how late a run may start, such as 30m or 2h"
                )
            })?),
        };
        Ok(())
    }

    fn read_history(&mut self, text: &str) -> Result<(), String> {
        self.history = text
            .parse()
            .ok()
            .filter(|count| (1..=RUNS_KEPT_MAX).contains(count))
            .ok_or_else(|| format!("label {HISTORY}: '{text}' is out of range: keep 1 to {RUNS_KEPT_MAX} runs"))?;
        Ok(())
    }
}

/// Parses the positive duration in a label, such as `90s`, `1h30m` or `2d`.
pub(crate) fn parse_duration(text: &str) -> Option<Duration> {
    parse_with_days(text).ok().filter(|duration| !duration.is_zero() && *duration <= LABEL_DURATION_MAX)
}

const EXAMPLE: &str = "30 3 * * mon-fri";

#[cfg(test)]
mod tests {
    use super::*;

    fn read(labels: &[(&str, &str)]) -> Result<Option<Schedule>, Vec<String>> {
        Schedule::from_labels(&labels.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect())
    }

    #[test]
    fn parses_labels() {
        assert!(read(&[("a", "b"), ("shoal.rebalance", "true"), ("shoal.scheduled", "x")]).unwrap().is_none());
        let plain = read(&[(SCHEDULE, "@daily")]).unwrap().unwrap();
        assert_eq!((plain.concurrency, plain.start_deadline, plain.history), (Concurrency::Forbid, None, RUNS_KEPT));
        let full = [
            (SCHEDULE, "0 1 * * *"),
            (TIMEZONE, "europe/berlin"),
            (CONCURRENCY, "replace"),
            (MISSED, "90m"),
            (HISTORY, "9"),
        ];
        let full = read(&full).unwrap().unwrap();
        assert_eq!(full.format_local(Timestamp::default()), "1970-01-01 01:00 Europe/Berlin");
        assert_eq!((full.concurrency, full.history), (Concurrency::Replace, 9));
        assert_eq!(full.start_deadline, Some(Duration::from_secs(5400)));
    }

    #[test]
    fn reports_all_errors_together() {
        let invalid = [
            (SCHEDULE, "61 * * * *"),
            ("shoal.schedule.tz", "UTC"),
            (TIMEZONE, "Europe/Bärlin"),
            (CONCURRENCY, "maybe"),
            (MISSED, "0h"),
            (HISTORY, "0"),
        ];
        let errors = read(&invalid).unwrap_err();
        assert_eq!(errors.len(), invalid.len(), "{errors:#?}");
        for (key, value) in invalid {
            assert!(
                errors.iter().any(|text| text.contains(key) && (key.ends_with("tz") || text.contains(value))),
                "{key}"
            );
        }
        assert!(read(&[(SCHEDULE, "0 0 31 2 *")]).unwrap_err()[0].contains("never matches"));
        assert!(read(&[(HISTORY, "3")]).unwrap_err()[0].contains("add shoal.schedule"));
    }
}
