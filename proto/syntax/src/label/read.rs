//! Reads the values of `shoal.*` labels. A reader returns `None` for a label that is not set. A label's *row* is its
//! entry in the table of all labels, which gives the kind of its value.
//!
//! Some readers ignore white space around a value, and others reject it. Nodes of earlier releases read the same stored
//! labels and must agree on which values are valid, so a label must never switch from one kind of reader to the other.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use super::row::{Label, Object, Value};
use super::table::{all, find};

type Labels = BTreeMap<String, String>;
/// A label's parsed value, or `Ok(None)` if the label is not set.
type Read<T> = Result<Option<T>, LabelError>;

/// A label cannot be used. The message names the label, the problem and the fix.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct LabelError(String);

impl LabelError {
    /// Returns the error for any problem of a label.
    pub fn new(key: &str, problem: &str) -> Self {
        let is_of_container = find(key).is_some_and(|row| row.objects == [Object::Container]);
        let noun = if is_of_container { "container label" } else { "label" };
        Self(format!("{noun} {}: {problem}", key.escape_debug()))
    }

    /// Returns the error for an invalid value, or an invalid entry of a list.
    pub fn invalid(key: &str, value: &str, fix: &str) -> Self {
        Self::new(key, &format!("invalid value {value:?}: {fix}"))
    }

    /// Like [`Self::invalid`], but takes the fix from the label's row: it tells the user which kind of value to write.
    pub fn malformed(key: &str, value: &str) -> Self {
        let fix = match find(key).map(|row| &row.value) {
            Some(kind @ Value::Duration(_)) => format!("use {kind}, such as 30s or 5m"),
            Some(kind) => format!("use {kind}"),
            None => "remove the label".to_owned(),
        };
        // A kind is displayed in Markdown, and an error message is plain text.
        Self::invalid(key, value, &fix.replace('`', ""))
    }
}

impl From<LabelError> for String {
    fn from(error: LabelError) -> Self {
        error.0
    }
}

/// Reads a value as it is. `parse` returns `None` if it is malformed.
pub fn exact<T>(labels: &Labels, key: &str, parse: impl FnOnce(&str) -> Option<T>) -> Read<T> {
    labels
        .get(key)
        .map(|text| parse(text).ok_or_else(|| LabelError::malformed(key, text)))
        .transpose()
}

/// Like [`exact`], but ignores white space around the value.
pub fn trimmed<T>(labels: &Labels, key: &str, parse: impl FnOnce(&str) -> Option<T>) -> Read<T> {
    exact(labels, key, |text| parse(text.trim()))
}

/// Reads `true` or `false`.
pub fn boolean(labels: &Labels, key: &str) -> Read<bool> {
    exact(labels, key, |text| text.parse().ok())
}

/// Reads a port from 1 to 65535.
pub fn port(labels: &Labels, key: &str) -> Read<u16> {
    exact(labels, key, |text| text.parse().ok().filter(|port| *port > 0))
}

/// Reads a size, in bytes.
pub fn size(labels: &Labels, key: &str) -> Read<u64> {
    exact(labels, key, |text| crate::size::parse(text).ok())
}

/// Reads a duration within the range in the label's row.
pub fn duration(labels: &Labels, key: &str) -> Read<Duration> {
    trimmed(labels, key, |text| match &find(key)?.value {
        Value::Duration(range) => duration_in(range, text),
        _ => None,
    })
}

/// Parses a duration such as `90s`, `1h30m` or `2d`, if it is within the range.
pub fn duration_in(range: &RangeInclusive<Duration>, text: &str) -> Option<Duration> {
    crate::duration::parse_with_days(text)
        .ok()
        .filter(|duration| range.contains(duration))
}

/// Returns the trimmed entries of a comma-separated list, including empty ones.
pub fn entries<'a>(labels: &'a Labels, key: &str) -> Vec<&'a str> {
    labels
        .get(key)
        .map(|list| list.split(',').map(str::trim).collect())
        .unwrap_or_default()
}

/// Returns the entries that are not empty. Fails if the label is set and has none.
pub fn list<'a>(labels: &'a Labels, key: &str) -> Result<Vec<&'a str>, LabelError> {
    let mut found = entries(labels, key);
    found.retain(|entry| !entry.is_empty());
    if found.is_empty() && labels.contains_key(key) {
        return Err(LabelError::new(key, "list at least one entry, or remove the label"));
    }
    Ok(found)
}

/// Fails if a label has this prefix and is not in the table.
pub fn check_known(labels: &Labels, prefix: &str) -> Result<(), LabelError> {
    let Some(key) = labels.keys().find(|key| key.starts_with(prefix) && find(key).is_none()) else {
        return Ok(());
    };
    let known: Vec<&str> = all().filter_map(|row| row.key.strip_prefix(prefix)).collect();
    Err(LabelError::new(
        key,
        &format!("unknown option: use one of {}", known.join(", ")),
    ))
}

impl Label {
    /// Checks the value against its kind. Lists, secrets and text are left to the label's own parser.
    pub fn check_value(&self, labels: &Labels) -> Result<(), LabelError> {
        match self.value {
            Value::Boolean => boolean(labels, self.key).map(drop),
            Value::Duration(_) => duration(labels, self.key).map(drop),
            Value::Port => port(labels, self.key).map(drop),
            Value::Size => size(labels, self.key).map(drop),
            Value::OneOf(words) => exact(labels, self.key, |text| words.contains(&text).then_some(())).map(drop),
            Value::List(_) | Value::Secret(_) | Value::Config(_) | Value::Text(_) => Ok(()),
        }
    }

    /// Fails if the label is set, but none of the labels in [`Self::needs`] is.
    pub fn check_needs(&self, labels: &Labels) -> Result<(), LabelError> {
        let is_set = labels.contains_key(self.key);
        if self.needs.is_empty() || !is_set || self.needs.iter().any(|needed| labels.contains_key(*needed)) {
            return Ok(());
        }
        let problem = format!(
            "it needs another label: add {}, or remove this one",
            self.needs.join(" or ")
        );
        Err(LabelError::new(self.key, &problem))
    }
}
