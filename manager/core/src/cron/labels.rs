//! Parses the service labels that define a schedule.

use std::time::Duration;

use jiff::tz::TimeZone;
use shoal_proto::model::{Labels, Timestamp};
use shoal_syntax::label::{
    self, LabelError, SCHEDULE, SCHEDULE_CONCURRENCY, SCHEDULE_HISTORY, SCHEDULE_MISSED, SCHEDULE_TIMEZONE,
};

use super::expression::Expression;
use super::{Concurrency, Schedule};
use crate::limits::{RUN_IN_TIME, RUNS_KEPT, RUNS_KEPT_MAX};

impl Schedule {
    /// Parses a job's schedule labels. Returns `None` if there are none, and an error for each invalid label.
    pub(crate) fn from_labels(labels: &Labels) -> Result<Option<Self>, Vec<LabelError>> {
        let mut problems = Vec::new();
        if let Err(problem) = label::check_known(labels, "shoal.schedule.") {
            problems.push(problem);
        }
        if let Some(problem) = label::SCHEDULE_LABELS
            .iter()
            .find_map(|row| row.check_needs(labels).err())
        {
            problems.push(problem);
        }
        let Some(text) = labels.get(SCHEDULE) else {
            return if problems.is_empty() { Ok(None) } else { Err(problems) };
        };
        let mut schedule = Self::never();
        if let Err(problem) = schedule.read_expression(SCHEDULE, text) {
            problems.push(problem);
        }
        if let Err(problem) = schedule.read_zone(labels, SCHEDULE_TIMEZONE) {
            problems.push(problem);
        }
        let concurrency = label::trimmed(labels, SCHEDULE_CONCURRENCY, parse_concurrency);
        schedule.concurrency = value_or_report(concurrency, &mut problems).unwrap_or_default();
        let deadline = label::trimmed(labels, SCHEDULE_MISSED, parse_deadline);
        schedule.start_deadline = value_or_report(deadline, &mut problems).flatten();
        let history = label::trimmed(labels, SCHEDULE_HISTORY, parse_history);
        schedule.history = value_or_report(history, &mut problems).unwrap_or(RUNS_KEPT);
        if problems.is_empty() {
            Ok(Some(schedule))
        } else {
            Err(problems)
        }
    }

    /// Parses the expression in the label `key`, for the time zone in the label `zone_key`.
    pub(crate) fn from_label(labels: &Labels, key: &str, zone_key: &str) -> Result<Option<Self>, LabelError> {
        let Some(text) = labels.get(key) else { return Ok(None) };
        let mut schedule = Self::never();
        schedule.read_expression(key, text)?;
        schedule.read_zone(labels, zone_key)?;
        Ok(Some(schedule))
    }

    /// Returns a schedule with the default settings that is never due. The parsers fill it in.
    fn never() -> Self {
        Self {
            expression: Expression::NEVER,
            zone: TimeZone::UTC,
            zone_name: "UTC".to_owned(),
            concurrency: Concurrency::default(),
            start_deadline: None,
            history: RUNS_KEPT,
        }
    }

    fn read_expression(&mut self, key: &str, text: &str) -> Result<(), LabelError> {
        let text = text.trim();
        let invalid = |reason: &str| {
            let fix = "write minute, hour, day, month and weekday, such as '30 3 * * mon-fri'";
            LabelError::new(key, &format!("'{text}' {reason}: {fix}"))
        };
        self.expression = Expression::parse(text).map_err(|reason| invalid(&reason))?;
        // Whether the expression ever matches does not depend on the year or the zone.
        if self.after(Timestamp::default()).is_none() {
            return Err(invalid("never matches"));
        }
        Ok(())
    }

    fn read_zone(&mut self, labels: &Labels, key: &str) -> Result<(), LabelError> {
        let Some(name) = labels.get(key).map(|name| name.trim()) else {
            return Ok(());
        };
        self.zone = TimeZone::get(name).map_err(|_| LabelError::malformed(key, name))?;
        self.zone_name = self.zone.iana_name().unwrap_or(name).to_owned();
        Ok(())
    }
}

/// Returns a label's value, or adds its error to `problems`.
fn value_or_report<T>(value: Result<Option<T>, LabelError>, problems: &mut Vec<LabelError>) -> Option<T> {
    match value {
        Ok(value) => value,
        Err(error) => {
            problems.push(error);
            None
        }
    }
}

fn parse_history(text: &str) -> Option<usize> {
    text.parse().ok().filter(|count| (1..=RUNS_KEPT_MAX).contains(count))
}

fn parse_concurrency(text: &str) -> Option<Concurrency> {
    match text {
        "forbid" => Some(Concurrency::Forbid),
        "allow" => Some(Concurrency::Allow),
        "replace" => Some(Concurrency::Replace),
        _ => None,
    }
}

/// Parses [`Schedule::start_deadline`]. Returns `None` for an invalid text, and `Some(None)` for `run`, which lets a
/// missed run start however late it is.
fn parse_deadline(text: &str) -> Option<Option<Duration>> {
    match text {
        "run" => Some(None),
        "skip" => Some(Some(RUN_IN_TIME)),
        _ => label::duration_in(&label::POSITIVE, text).map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(labels: &[(&str, &str)]) -> Result<Option<Schedule>, Vec<String>> {
        let labels = labels
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
            .collect();
        Schedule::from_labels(&labels).map_err(|errors| errors.into_iter().map(String::from).collect())
    }

    #[test]
    fn parses_labels() {
        assert!(
            read(&[("a", "b"), ("shoal.rebalance", "true"), ("shoal.scheduled", "x")])
                .unwrap()
                .is_none()
        );
        let plain = read(&[(SCHEDULE, "@daily")]).unwrap().unwrap();
        assert_eq!(
            (plain.concurrency, plain.start_deadline, plain.history),
            (Concurrency::Forbid, None, RUNS_KEPT)
        );
        let full = [
            (SCHEDULE, "0 1 * * *"),
            (SCHEDULE_TIMEZONE, "europe/berlin"),
            (SCHEDULE_CONCURRENCY, "replace"),
            (SCHEDULE_MISSED, "90m"),
            (SCHEDULE_HISTORY, "9"),
        ];
        let full = read(&full).unwrap().unwrap();
        assert_eq!(
            full.format_local(Timestamp::default()),
            "1970-01-01 01:00 Europe/Berlin"
        );
        assert_eq!((full.concurrency, full.history), (Concurrency::Replace, 9));
        assert_eq!(full.start_deadline, Some(Duration::from_secs(5400)));
    }

    #[test]
    fn reports_all_errors_together() {
        let invalid = [
            (SCHEDULE, "61 * * * *"),
            ("shoal.schedule.tz", "UTC"),
            (SCHEDULE_TIMEZONE, "Europe/Bärlin"),
            (SCHEDULE_CONCURRENCY, "maybe"),
            (SCHEDULE_MISSED, "0h"),
            (SCHEDULE_HISTORY, "0"),
        ];
        let errors = read(&invalid).unwrap_err();
        assert_eq!(errors.len(), invalid.len(), "{errors:#?}");
        for (key, value) in invalid {
            assert!(
                errors
                    .iter()
                    .any(|text| text.contains(key) && (key.ends_with("tz") || text.contains(value))),
                "{key}"
            );
        }
        assert!(read(&[(SCHEDULE, "0 0 31 2 *")]).unwrap_err()[0].contains("never matches"));
        assert!(read(&[(SCHEDULE_HISTORY, "3")]).unwrap_err()[0].contains("add shoal.schedule"));
    }
}
