//! The `filters` parameter of list requests: a set of values for each key. An object must match every key, and any one
//! of a key's values.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::StringMap;

/// Filters of a list request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filters(BTreeMap<String, BTreeSet<String>>);

/// A filter is invalid. The messages follow Docker's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FilterError {
    #[error("invalid filter: {reason}; expected a JSON object such as {{\"name\":{{\"web\":true}}}}")]
    Malformed {
        /// What is wrong with the JSON.
        reason: String,
    },
    #[error("invalid filter '{key}'; supported filters: {known}")]
    UnknownKey {
        key: String,
        /// The supported keys, comma-separated.
        known: String,
    },
    #[error("invalid filter '{key}={value}': use one of {known}")]
    UnknownValue {
        /// A key that accepts only a fixed set of values.
        key: &'static str,
        value: String,
        /// The accepted values, comma-separated.
        known: String,
    },
}

impl Filters {
    /// Parses the parameter's JSON in either form, `{"key":{"value":true}}` or `{"key":["value"]}`. An empty string
    /// means no filters.
    ///
    /// # Errors
    /// Returns [`FilterError::Malformed`] for anything else.
    pub fn parse(text: &str) -> Result<Self, FilterError> {
        // Go encodes a nil map or list as `null`.
        if text.is_empty() || text == "null" {
            return Ok(Self::default());
        }
        let malformed = |reason: String| FilterError::Malformed { reason };
        let object: BTreeMap<String, Value> = serde_json::from_str(text).map_err(|e| malformed(e.to_string()))?;
        let mut filters = Self::default();
        for (key, filter) in object {
            let values = match filter {
                Value::Null => continue,
                Value::Object(values) => values.into_iter().map(|(value, _)| value).collect(),
                Value::Array(values) => values
                    .into_iter()
                    .map(|value| match value {
                        Value::String(value) => Ok(value),
                        other => Err(malformed(format!("value {other} of {key:?} is not a string"))),
                    })
                    .collect::<Result<_, _>>()?,
                other => {
                    return Err(malformed(format!(
                        "{other} under {key:?} is neither an object nor a list"
                    )));
                }
            };
            filters.0.insert(key, values);
        }
        Ok(filters)
    }

    /// Serializes the filters in the map form.
    #[must_use]
    pub fn to_json(&self) -> String {
        let mut object: BTreeMap<&str, BTreeMap<&str, bool>> = BTreeMap::new();
        for (key, values) in &self.0 {
            let value_set = values.iter().map(|value| (value.as_str(), true)).collect();
            object.insert(key, value_set);
        }
        serde_json::json!(object).to_string()
    }

    /// Adds a value for a key.
    pub fn insert(&mut self, key: impl Into<String>, value: impl Into<String>) {
        self.0.entry(key.into()).or_default().insert(value.into());
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether the key is present.
    #[must_use]
    pub fn contains(&self, key: &str) -> bool {
        self.0.contains_key(key)
    }

    /// Returns the values of a key, which are empty if the key is absent.
    pub fn values(&self, key: &str) -> impl Iterator<Item = &str> {
        self.0.get(key).into_iter().flatten().map(String::as_str)
    }

    pub fn keys(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    /// Checks that all keys are in `known`.
    ///
    /// # Errors
    /// Returns [`FilterError::UnknownKey`] for the first key that is not.
    pub fn allow_only(&self, known: &[&str]) -> Result<(), FilterError> {
        match self.keys().find(|key| !known.contains(key)) {
            Some(key) => Err(FilterError::UnknownKey {
                key: key.to_owned(),
                known: known.join(", "),
            }),
            None => Ok(()),
        }
    }

    /// Checks that all values of `key` are in `known`.
    ///
    /// # Errors
    /// Returns [`FilterError::UnknownValue`] for the first value that is not.
    pub fn allow_values(&self, key: &'static str, known: &[&str]) -> Result<(), FilterError> {
        match self.values(key).find(|value| !known.contains(value)) {
            Some(value) => Err(FilterError::UnknownValue {
                key,
                value: value.to_owned(),
                known: known.join(", "),
            }),
            None => Ok(()),
        }
    }

    /// Returns true if `key` has no values, or `accepts` returns true for one of them.
    pub fn matches(&self, key: &str, accepts: impl FnMut(&str) -> bool) -> bool {
        let mut values = self.values(key).peekable();
        values.peek().is_none() || values.any(accepts)
    }

    /// Returns true if `key` is absent or one of its values is a prefix of `field`. This is how swarm mode matches
    /// names and IDs.
    #[must_use]
    pub fn matches_prefix(&self, key: &str, field: &str) -> bool {
        self.matches(key, |value| field.starts_with(value))
    }

    /// Returns true if `key` is absent or one of its values equals `field`.
    #[must_use]
    pub fn matches_exact(&self, key: &str, field: &str) -> bool {
        self.matches(key, |value| field == value)
    }

    /// Matches regular expressions against a name, with and without the leading slash of container names.
    #[cfg(feature = "server")]
    #[must_use]
    pub fn matches_name(&self, key: &str, name: &str) -> bool {
        self.matches(key, |pattern| {
            let regex = regex_lite::RegexBuilder::new(pattern)
                .size_limit(crate::limits::NAME_PATTERN_BYTES_MAX)
                .build();
            // As in Docker, a malformed pattern matches nothing.
            regex.is_ok_and(|regex| regex.is_match(name) || regex.is_match(&format!("/{name}")))
        })
    }

    /// Returns true if `labels` matches none of the key's values, each of which is `LABEL` or `LABEL=VALUE`.
    #[must_use]
    pub fn matches_no_label(&self, key: &str, labels: &StringMap) -> bool {
        !self.values(key).any(|filter| label_matches(filter, labels))
    }

    /// Returns true if `labels` matches all of the key's values, each of which is `LABEL` or `LABEL=VALUE`. Unlike
    /// other filters, label filters are ANDed.
    #[must_use]
    pub fn matches_labels(&self, key: &str, labels: &StringMap) -> bool {
        self.values(key).all(|filter| label_matches(filter, labels))
    }
}

/// Returns whether `labels` matches `LABEL` or `LABEL=VALUE`.
fn label_matches(filter: &str, labels: &StringMap) -> bool {
    match filter.split_once('=') {
        Some((label, value)) => labels.get(label).is_some_and(|actual| actual == value),
        None => labels.contains_key(filter),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn names_match_by_substring_and_anchors() {
        for (filter, expected) in [
            ("ver", true),
            ("^over", true),
            ("lay$", true),
            ("^over$", false),
            ("^/overlay$", true),
            ("/overlay", true),
            ("^lay", false),
            ("^/?(bridge|over.*)$", true),
        ] {
            let filters = Filters::parse(&format!("{{\"name\":[\"{filter}\"]}}")).unwrap();
            assert_eq!(filters.matches_name("name", "overlay"), expected, "{filter}");
        }
        assert!(Filters::default().matches_name("name", "overlay"));
    }

    #[test]
    fn both_forms_mean_the_same() {
        let maps = Filters::parse(r#"{"label":{"a=b":true,"c":true}}"#).unwrap();
        let lists = Filters::parse(r#"{"label":["c","a=b"]}"#).unwrap();
        assert_eq!(maps, lists);
        assert_eq!(maps.to_json(), r#"{"label":{"a=b":true,"c":true}}"#);
        for empty in ["", "null", r#"{"label":null}"#] {
            assert_eq!(Filters::parse(empty).unwrap(), Filters::default());
        }
    }

    #[test]
    fn errors_name_the_problem() {
        for broken in ["{", "[]", "3", r#"{"name":3}"#, r#"{"name":[3]}"#, "name=web"] {
            let error = Filters::parse(broken).unwrap_err().to_string();
            assert!(error.starts_with("invalid filter: "), "{broken}: {error}");
        }
        let error = Filters::parse(r#"{"nmae":["x"]}"#)
            .unwrap()
            .allow_only(&["id", "name"])
            .unwrap_err();
        assert_eq!(error.to_string(), "invalid filter 'nmae'; supported filters: id, name");
        let role = Filters::parse(r#"{"role":["boss"]}"#).unwrap();
        let error = role.allow_values("role", &["manager", "worker"]).unwrap_err();
        assert_eq!(
            error.to_string(),
            "invalid filter 'role=boss': use one of manager, worker"
        );
    }

    #[test]
    fn values_are_ored_and_labels_are_anded() {
        let mut filters = Filters::default();
        assert!(filters.matches_prefix("name", "web"));
        filters.insert("name", "db");
        filters.insert("name", "we");
        assert!(filters.matches_prefix("name", "web"));
        assert!(!filters.matches_exact("name", "web"));
        let labels = StringMap::from([("a".into(), "b".into()), ("c".into(), String::new())]);
        filters.insert("label", "a=b");
        filters.insert("label", "c");
        assert!(filters.matches_labels("label", &labels));
        filters.insert("label", "a=c");
        assert!(!filters.matches_labels("label", &labels));
        assert!(!filters.matches_no_label("label", &labels) && filters.matches_no_label("label!", &labels));
    }

    proptest! {
        #[test]
        fn arbitrary_text_round_trips_or_is_rejected(text in ".*") {
            if let Ok(filters) = Filters::parse(&text) {
                prop_assert_eq!(Filters::parse(&filters.to_json()).unwrap(), filters);
            }
        }

        #[test]
        fn arbitrary_json_round_trips_or_is_rejected(text in r#"\{("[a-z]{1,3}":(\[("[^"\\]{0,4}"|[0-9]|null)?\]|\{("x":(true|false|1))?\}|[0-9]|"y"|null))?\}"#) {
            if let Ok(filters) = Filters::parse(&text) {
                prop_assert_eq!(Filters::parse(&filters.to_json()).unwrap(), filters);
            }
        }

        #[test]
        fn filters_round_trip(entries in proptest::collection::vec((".{0,8}", ".{0,8}"), 0..6)) {
            let mut filters = Filters::default();
            for (key, value) in entries {
                filters.insert(key, value);
            }
            prop_assert_eq!(Filters::parse(&filters.to_json()).unwrap(), filters);
        }
    }
}
