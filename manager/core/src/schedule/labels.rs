//! The labels of a service that say when it runs.

use std::time::Duration;

use jiff::tz::TimeZone;
use shoal_proto::model::{Labels, Timestamp};
use shoal_syntax::duration::parse_with_days;

use super::expression::Expression;
use super::{Concurrency, Schedule};
use crate::limits::{LABEL_DURATION_MAX, RUN_IN_TIME, RUNS_KEPT, RUNS_KEPT_MAX};

/// When the job runs: an expression as of cron(8).
pub const SCHEDULE: &str = "shoal.schedule";
/// Whose clocks that goes by; UTC unless said.
pub const TIMEZONE: &str = "shoal.schedule.timezone";
/// What comes of a run that is due while an earlier one goes on: forbid, allow or replace.
pub const CONCURRENCY: &str = "shoal.schedule.concurrency";
/// What comes of a run that could not begin in time: run, skip, or how late it may begin.
pub const MISSED: &str = "shoal.schedule.missed";
/// How many runs are kept, with their tasks and logs.
pub const HISTORY: &str = "shoal.schedule.history";

const ALL: [&str; 5] = [SCHEDULE, TIMEZONE, CONCURRENCY, MISSED, HISTORY];

impl Schedule {
    /// What the labels say; `None`: nothing of a schedule.
    ///
    /// # Errors
    /// All that is wrong with them: field, value and remedy.
    pub(crate) fn of(labels: &Labels) -> Result<Option<Self>, Vec<String>> {
        let mut problems = Vec::new();
        let about = labels.range(SCHEDULE.to_owned()..).take_while(|(key, _)| key.starts_with(SCHEDULE));
        let about = about.filter(|(key, _)| *key == SCHEDULE || key[SCHEDULE.len()..].starts_with('.'));
        for (key, _) in about.filter(|(key, _)| !ALL.contains(&key.as_str())) {
            problems.push(format!("label {key} means nothing: use {}", ALL.join(", ")));
        }
        let said = |key: &str| labels.get(key).map(|value| value.trim());
        let Some(text) = said(SCHEDULE) else {
            if let Some(key) = ALL.iter().find(|key| labels.contains_key(**key)) {
                problems.push(format!("label {key} needs one that says when: add {SCHEDULE}, such as '{EXAMPLE}'"));
            }
            return if problems.is_empty() { Ok(None) } else { Err(problems) };
        };
        let mut take = |taken: Result<(), String>| problems.extend(taken.err());
        let mut schedule = Self {
            expression: Expression::NEVER,
            zone: TimeZone::UTC,
            zone_name: "UTC".to_owned(),
            concurrency: Concurrency::default(),
            patience: None,
            history: RUNS_KEPT,
        };
        take(schedule.read_expression(text));
        take(said(TIMEZONE).map_or(Ok(()), |zone| schedule.read_zone(zone)));
        take(said(CONCURRENCY).map_or(Ok(()), |word| schedule.read_concurrency(word)));
        take(said(MISSED).map_or(Ok(()), |word| schedule.read_missed(word)));
        take(said(HISTORY).map_or(Ok(()), |count| schedule.read_history(count)));
        if problems.is_empty() { Ok(Some(schedule)) } else { Err(problems) }
    }

    fn read_expression(&mut self, text: &str) -> Result<(), String> {
        let wrong = |why: String| {
            format!("label {SCHEDULE}: '{text}' {why}: write minute, hour, day, month and weekday, such as '{EXAMPLE}'")
        };
        self.expression = Expression::parse(text).map_err(wrong)?;
        // Of any year: whether it ever comes does not depend on the zone.
        if self.after(Timestamp::default()).is_none() {
            return Err(wrong("never comes".to_owned()));
        }
        Ok(())
    }

    fn read_zone(&mut self, name: &str) -> Result<(), String> {
        self.zone = TimeZone::get(name).map_err(|_| {
            format!("label {TIMEZONE}: '{name}' is no time zone: use a name such as Europe/Berlin or UTC")
        })?;
        self.zone_name = self.zone.iana_name().unwrap_or(name).to_owned();
        Ok(())
    }

    fn read_concurrency(&mut self, word: &str) -> Result<(), String> {
        self.concurrency = match word {
            "forbid" => Concurrency::Forbid,
            "allow" => Concurrency::Allow,
            "replace" => Concurrency::Replace,
            _ => return Err(format!("label {CONCURRENCY}: '{word}' is not known: use forbid, allow or replace")),
        };
        Ok(())
    }

    fn read_missed(&mut self, word: &str) -> Result<(), String> {
        self.patience = match word {
            "run" => None,
            "skip" => Some(RUN_IN_TIME),
            _ => Some(duration(word).ok_or_else(|| {
                format!(
                    "label {MISSED}: '{word}' is not known: use run, skip, or how late a run may begin, such as 30m or 2h"
                )
            })?),
        };
        Ok(())
    }

    fn read_history(&mut self, text: &str) -> Result<(), String> {
        self.history = text.parse().ok().filter(|count| (1..=RUNS_KEPT_MAX).contains(count)).ok_or_else(|| {
            format!("label {HISTORY}: '{text}' is out of range: use 1 to {RUNS_KEPT_MAX}, the runs that are kept")
        })?;
        Ok(())
    }
}

/// Parses the positive duration in a label, such as `90s`, `1h30m` or `2d`.
pub(crate) fn duration(text: &str) -> Option<Duration> {
    parse_with_days(text).ok().filter(|duration| !duration.is_zero() && *duration <= LABEL_DURATION_MAX)
}

const EXAMPLE: &str = "30 3 * * mon-fri";

#[cfg(test)]
mod tests {
    use super::*;

    fn read(said: &[(&str, &str)]) -> Result<Option<Schedule>, Vec<String>> {
        Schedule::of(&said.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect())
    }

    #[test]
    fn reads_what_is_said() {
        assert!(read(&[("a", "b"), ("shoal.rebalance", "true"), ("shoal.scheduled", "x")]).unwrap().is_none());
        let plain = read(&[(SCHEDULE, "@daily")]).unwrap().unwrap();
        assert_eq!((plain.concurrency, plain.patience, plain.history), (Concurrency::Forbid, None, RUNS_KEPT));
        let full = [
            (SCHEDULE, "0 1 * * *"),
            (TIMEZONE, "europe/berlin"),
            (CONCURRENCY, "replace"),
            (MISSED, "90m"),
            (HISTORY, "9"),
        ];
        let full = read(&full).unwrap().unwrap();
        assert_eq!(full.shown(Timestamp::default()), "1970-01-01 01:00 Europe/Berlin");
        assert_eq!((full.concurrency, full.history), (Concurrency::Replace, 9));
        assert_eq!(full.patience, Some(Duration::from_secs(5400)));
    }

    #[test]
    fn says_all_that_is_wrong_at_once() {
        let wrong = [
            (SCHEDULE, "61 * * * *"),
            ("shoal.schedule.tz", "UTC"),
            (TIMEZONE, "Europe/Bärlin"),
            (CONCURRENCY, "maybe"),
            (MISSED, "0h"),
            (HISTORY, "0"),
        ];
        let told = read(&wrong).unwrap_err();
        assert_eq!(told.len(), wrong.len(), "{told:#?}");
        for (key, value) in wrong {
            assert!(
                told.iter().any(|text| text.contains(key) && (key.ends_with("tz") || text.contains(value))),
                "{key}"
            );
        }
        assert!(read(&[(SCHEDULE, "0 0 31 2 *")]).unwrap_err()[0].contains("never comes"));
        assert!(read(&[(HISTORY, "3")]).unwrap_err()[0].contains("add shoal.schedule"));
    }
}
