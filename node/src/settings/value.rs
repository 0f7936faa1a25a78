//! Raw setting values by flag name, as given on the command line or in the configuration file.

use std::collections::BTreeMap;

use super::error::SettingsError;
use super::flags::FLAGS;

/// The values given for each flag, in order.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(super) struct Values(BTreeMap<&'static str, Given>);

#[derive(Debug, Default, Clone, PartialEq, Eq)]
struct Given {
    values: Vec<String>,
    /// The line in the configuration file. `None` for the command line.
    line: Option<usize>,
}

impl Values {
    /// Collects the values from the command line.
    pub(super) fn from_matches(matches: &clap::ArgMatches) -> Self {
        let mut given = BTreeMap::new();
        for flag in FLAGS {
            if let Some(values) = matches.get_many::<String>(flag.long) {
                let values = values.cloned().collect();
                given.insert(flag.long, Given { values, line: None });
            }
        }
        Self(given)
    }

    /// Adds a value from a line of the configuration file.
    pub(super) fn push(&mut self, long: &'static str, value: String, line: usize) {
        let given = self.0.entry(long).or_default();
        given.values.push(value);
        given.line = Some(line);
    }

    /// Returns the line of the configuration file that sets a flag, unless the command line overrides it.
    pub(super) fn line(&self, long: &str) -> Option<usize> {
        self.0.get(long)?.line
    }

    /// Merges two sets. For a flag that both set, the values in `self` win.
    pub(super) fn merged_over(self, mut others: Values) -> Values {
        others.0.extend(self.0);
        others
    }

    pub(super) fn is_set(&self, long: &str) -> bool {
        self.0.contains_key(long)
    }

    pub(super) fn last(&self, long: &str) -> Option<&str> {
        self.0
            .get(long)
            .and_then(|given| given.values.last())
            .map(String::as_str)
    }

    /// Returns the last value, unless it is empty: dockerd reads an empty string as "not set".
    pub(super) fn text(&self, long: &str) -> Option<&str> {
        self.last(long).filter(|value| !value.is_empty())
    }

    pub(super) fn all(&self, long: &str) -> Vec<String> {
        self.0.get(long).map(|given| given.values.clone()).unwrap_or_default()
    }

    /// Returns the value of a switch that is off by default.
    pub(super) fn flag(&self, long: &str) -> Result<bool, SettingsError> {
        self.flag_or(long, false)
    }

    /// Returns a switch's value, accepting the spellings of Go's `ParseBool`.
    pub(super) fn flag_or(&self, long: &str, default: bool) -> Result<bool, SettingsError> {
        let Some(text) = self.last(long) else {
            return Ok(default);
        };
        shoal_syntax::boolean::parse(text).ok_or_else(|| SettingsError::invalid(long, text, "expected true or false"))
    }

    /// Parses a command line whose arguments are separated by whitespace.
    #[cfg(test)]
    pub(super) fn from_arguments(arguments: &str) -> Self {
        let arguments = std::iter::once("shoald").chain(arguments.split_whitespace());
        Self::from_matches(&super::flags::command().try_get_matches_from(arguments).unwrap())
    }
}
