//! Parses the labels that ask for snapshots, backups and a standby copy.

use std::path::Path;
use std::time::Duration;

use shoal_proto::model::{FAILOVER_AFTER, Labels, Mount, MountKind, SnapshotOptions};

use crate::cron::{self, Schedule, parse_duration};
use crate::limits::{FREEZE_DEFAULT, STANDBY_INTERVAL_MIN, STANDBY_SLACK};

pub(crate) const BACKUP_TO: &str = "shoal.backup.to";
pub(crate) const BACKUP_SECRET: &str = "shoal.backup.secret";
pub(crate) const BACKUP_SCHEDULE: &str = "shoal.backup.schedule";
const BACKUP_TIMEZONE: &str = "shoal.backup.timezone";
pub(crate) const BACKUP_KEEP: &str = "shoal.backup.keep";
pub(super) const VERIFY_SCHEDULE: &str = "shoal.backup.verify-schedule";
pub(crate) const BACKUP_COMMAND: &str = "shoal.backup.command";
pub(crate) const STANDBY: &str = "shoal.standby";
pub(crate) const MAX_AGE: &str = "shoal.standby.max-age";
pub(crate) const BINDS: &str = "shoal.snapshot.binds";
const COMMAND: &str = "shoal.snapshot.command";
const MAX_FREEZE: &str = "shoal.snapshot.max-freeze";

/// The value of `BACKUP_SCHEDULE` with which the user takes care of making backups.
pub(crate) const MANUAL: &str = "manual";

/// Each label that has no effect without one of some others.
const REQUIREMENTS: [(&str, &[&str]); 13] = [
    (BACKUP_TO, &[BACKUP_SECRET]),
    (BACKUP_SECRET, &[BACKUP_TO]),
    (BACKUP_SCHEDULE, &[BACKUP_TO]),
    (BACKUP_TIMEZONE, &[BACKUP_SCHEDULE]),
    (BACKUP_KEEP, &[BACKUP_TO]),
    (VERIFY_SCHEDULE, &[BACKUP_TO]),
    (BACKUP_COMMAND, &[BACKUP_TO]),
    (FAILOVER_AFTER, &[STANDBY]),
    (MAX_AGE, &[FAILOVER_AFTER]),
    (BINDS, &[BACKUP_TO, STANDBY]),
    (SnapshotOptions::SKIP, &[BACKUP_TO, STANDBY]),
    (COMMAND, &[BACKUP_TO, STANDBY]),
    (MAX_FREEZE, &[BACKUP_TO, STANDBY]),
];

#[derive(Debug, Clone, Default)]
pub(crate) struct Settings {
    pub(crate) backup: Option<BackupSettings>,
    pub(crate) standby: Option<StandbySettings>,
    /// The sources or targets of the bind mounts that snapshots include.
    pub(crate) binds: Vec<String>,
    /// See `SnapshotOptions::skipped`.
    pub(crate) skipped: Vec<String>,
    pub(crate) command: Option<String>,
    pub(crate) max_freeze: Duration,
}

#[derive(Debug, Clone)]
pub(crate) struct BackupSettings {
    pub(crate) to: String,
    pub(crate) secret: String,
    pub(crate) schedule: Option<Schedule>,
    /// The user has chosen to have no schedule.
    pub(crate) is_manual: bool,
    pub(crate) verify_schedule: Option<Schedule>,
    /// See `Repository::keep`.
    pub(crate) keep: Vec<String>,
    pub(crate) command: Option<String>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct StandbySettings {
    pub(crate) interval: Duration,
    pub(crate) failover_after: Option<Duration>,
    /// The most writes that an automatic failover may lose.
    pub(crate) max_age: Duration,
}

pub(crate) fn is_requested(labels: &Labels) -> bool {
    labels.contains_key(BACKUP_TO) || labels.contains_key(STANDBY)
}

/// Returns whether a leader of format version 11 would ignore or refuse one of the settings.
pub(crate) fn needs_version_12(labels: &Labels) -> bool {
    labels.contains_key(VERIFY_SCHEDULE) || is_manual(labels)
}

fn is_manual(labels: &Labels) -> bool {
    labels.get(BACKUP_SCHEDULE).is_some_and(|text| text.trim() == MANUAL)
}

/// Returns whether two sets of labels have the same settings.
pub(crate) fn are_same(one: &Labels, other: &Labels) -> bool {
    REQUIREMENTS.iter().map(|(key, _)| *key).chain([STANDBY]).all(|key| one.get(key) == other.get(key))
}

/// Returns the age at which a standby copy is late.
pub(crate) fn late_after(interval: Duration) -> Duration {
    2 * interval + STANDBY_SLACK
}

impl Settings {
    pub(crate) fn from_labels(labels: &Labels) -> Result<Self, String> {
        for (key, needed) in REQUIREMENTS {
            if labels.contains_key(key) && !needed.iter().any(|needed| labels.contains_key(*needed)) {
                return Err(format!(
                    "label {key} needs the label {}: add that, or remove this one",
                    needed.join(" or ")
                ));
            }
        }
        Ok(Self {
            backup: backup(labels)?,
            standby: standby(labels)?,
            binds: paths(labels, BINDS),
            skipped: paths(labels, SnapshotOptions::SKIP),
            command: labels.get(COMMAND).cloned(),
            max_freeze: duration(labels, MAX_FREEZE, Duration::from_millis(1))?.unwrap_or(FREEZE_DEFAULT),
        })
    }
}

fn paths(labels: &Labels, key: &str) -> Vec<String> {
    labels.get(key).into_iter().flat_map(|list| list.split(',')).map(|path| path.trim().to_owned()).collect()
}

fn duration(labels: &Labels, key: &str, least: Duration) -> Result<Option<Duration>, String> {
    let Some(text) = labels.get(key).map(|text| text.trim()) else { return Ok(None) };
    let parsed = if matches!(text, "0" | "0s") { Some(Duration::ZERO) } else { parse_duration(text) };
    match parsed {
        Some(duration) if duration >= least => Ok(Some(duration)),
        Some(_) => Err(format!("label {key}: {text:?} is too short: use at least {least:?}")),
        None => Err(format!("label {key}: invalid duration {text:?}: write one such as 30s or 5m")),
    }
}

fn standby(labels: &Labels) -> Result<Option<StandbySettings>, String> {
    let Some(interval) = duration(labels, STANDBY, STANDBY_INTERVAL_MIN)? else { return Ok(None) };
    Ok(Some(StandbySettings {
        interval,
        failover_after: duration(labels, FAILOVER_AFTER, Duration::ZERO)?,
        max_age: duration(labels, MAX_AGE, interval)?.unwrap_or(late_after(interval)),
    }))
}

fn backup(labels: &Labels) -> Result<Option<BackupSettings>, String> {
    let (Some(to), Some(secret)) = (labels.get(BACKUP_TO), labels.get(BACKUP_SECRET)) else { return Ok(None) };
    Ok(Some(BackupSettings {
        to: location(to.trim())?,
        secret: secret.trim().to_owned(),
        schedule: if is_manual(labels) { None } else { schedule(labels, BACKUP_SCHEDULE)? },
        is_manual: is_manual(labels),
        verify_schedule: schedule(labels, VERIFY_SCHEDULE)?,
        keep: labels.get(BACKUP_KEEP).map_or(Ok(Vec::new()), |text| retention(text))?,
        command: labels.get(BACKUP_COMMAND).cloned(),
    }))
}

fn schedule(labels: &Labels, key: &str) -> Result<Option<Schedule>, String> {
    let Some(expression) = labels.get(key) else { return Ok(None) };
    let mut as_job = Labels::from([(cron::SCHEDULE.to_owned(), expression.clone())]);
    as_job.extend(labels.get(BACKUP_TIMEZONE).map(|zone| (cron::TIMEZONE.to_owned(), zone.clone())));
    Schedule::from_labels(&as_job)
        .map_err(|problems| problems.join("; ").replace(cron::TIMEZONE, BACKUP_TIMEZONE).replace(cron::SCHEDULE, key))
}

/// The types `sftp` and `rclone` are missing because restic runs a command for them.
fn location(text: &str) -> Result<String, String> {
    let text = text.strip_prefix("local:").unwrap_or(text);
    if !text.starts_with('/') && !text.starts_with("sftp:") && text.contains('@') {
        return Err(format!("label {BACKUP_TO} must not contain a user or a password: put them in the secret"));
    }
    let has_safe_type = text
        .split_once(':')
        .is_some_and(|(kind, rest)| ["s3", "b2", "azure", "gs", "swift", "rest"].contains(&kind) && !rest.is_empty());
    if !(has_safe_type || text.starts_with('/')) || text.contains(char::is_control) || text.len() > 1024 {
        return Err(format!(
            "label {BACKUP_TO}: unsupported repository {text:?}: use an absolute path or the type s3, b2, azure, gs, swift or rest, \
             such as s3:https://s3.example.com/bucket"
        ));
    }
    Ok(text.to_owned())
}

fn retention(text: &str) -> Result<Vec<String>, String> {
    let count = |text: &str| text.trim().parse::<u16>().ok().filter(|count| *count > 0);
    let mut rules = std::collections::BTreeMap::new();
    for part in text.split(',').map(str::trim) {
        let rule = match part.split_once('=') {
            Some((period @ ("last" | "hourly" | "daily" | "weekly" | "monthly" | "yearly"), number)) => {
                count(number).map(|count| (period, count.to_string()))
            }
            Some(_) => None,
            None => match part.strip_suffix(['h', 'd']) {
                Some(number) => count(number).map(|count| ("within", format!("{count}{}", &part[number.len()..]))),
                None => count(part).map(|count| ("last", count.to_string())),
            },
        };
        if rule.is_none_or(|(period, value)| rules.insert(period, value).is_some()) {
            return Err(format!(
                "label {BACKUP_KEEP}: invalid or repeated rule {part:?}: give a number of backups such as 7, an age such as 30d, or \
                 a list such as daily=7,weekly=4,monthly=12"
            ));
        }
    }
    Ok(rules.into_iter().map(|(period, value)| format!("{period}={value}")).collect())
}

/// Returns the source of a bind mount, if `listed` is that or its target.
pub(crate) fn bind_source<'a>(mount: &'a Mount, listed: &str) -> Option<&'a String> {
    let MountKind::Bind { source, .. } = &mount.kind else { return None };
    [source, &mount.target].iter().any(|path| Path::new(path) == Path::new(listed)).then_some(source)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(key: &str, value: &str) -> Result<Settings, String> {
        let pairs = [(BACKUP_TO, "/backups"), (BACKUP_SECRET, "keys"), (STANDBY, "1m"), (key, value)];
        Settings::from_labels(&pairs.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect())
    }

    #[test]
    fn retention_becomes_options_of_restic() {
        for (text, expected) in
            [("7", "last=7"), ("30d", "within=30d"), ("weekly=4, daily=7,12h", "daily=7 weekly=4 within=12h")]
        {
            assert_eq!(parse(BACKUP_KEEP, text).unwrap().backup.unwrap().keep.join(" "), expected);
        }
    }

    #[test]
    fn an_invalid_value_is_refused_with_its_label() {
        let cases: [(&str, &[&str]); 9] = [
            (
                BACKUP_TO,
                &[
                    "sftp:user@host:/x",
                    "rclone:remote:x",
                    "local:relative",
                    "relative",
                    "--option=x",
                    "s3:",
                    "",
                    "rest:https://a:hunter2@host/",
                ],
            ),
            (BACKUP_KEEP, &["0", "", "-1", "daily=0", "tag=1", "5m", "7,8", "7 --prune"]),
            (BACKUP_SCHEDULE, &["daily", "0 3 * *"]),
            (VERIFY_SCHEDULE, &["true", "manual"]),
            (BACKUP_TIMEZONE, &["UTC"]),
            (STANDBY, &["true", "0s", "10ms", "60"]),
            (FAILOVER_AFTER, &["", "-1s"]),
            (MAX_AGE, &["5m"]),
            (MAX_FREEZE, &["0"]),
        ];
        for (key, values) in cases {
            for value in values {
                let error = parse(key, value).unwrap_err();
                assert!(error.starts_with(&format!("label {key}")) && !error.contains("hunter2"), "{value:?}: {error}");
            }
        }
    }
}
