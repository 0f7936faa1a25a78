//! `key=value` flags: labels, options, environment variables, filters.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::path::Path;
use std::str::FromStr;

use shoal_client::Filters;
use shoal_console::error::Error;
use shoal_console::input;

use crate::failure::{CommandError, PairError};
use crate::limits::SPEC_BYTES_MAX;

pub(crate) use shoal_compose::variable_name;

/// One `key=value`. The value is empty if there is no `=`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Pair {
    pub(crate) key: String,
    pub(crate) value: String,
}

/// A list filter: `key=value`, with the key in lower case.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Filter(Pair);

impl FromStr for Pair {
    type Err = Infallible;

    fn from_str(text: &str) -> Result<Self, Infallible> {
        let (key, value) = text.split_once('=').unwrap_or((text, ""));
        Ok(Self {
            key: key.to_owned(),
            value: value.to_owned(),
        })
    }
}

impl FromStr for Filter {
    type Err = PairError;

    fn from_str(text: &str) -> Result<Self, PairError> {
        let (key, value) = text.split_once('=').ok_or(PairError::NoValue)?;
        Ok(Self(Pair {
            key: key.trim().to_ascii_lowercase(),
            value: value.trim().to_owned(),
        }))
    }
}

/// Parses a label, whose key must be non-empty and contain no whitespace.
pub(crate) fn label(text: &str) -> Result<Pair, PairError> {
    let Ok(pair) = text.parse::<Pair>();
    match pair.key.trim_start() {
        "" => Err(PairError::Label(text.to_owned())),
        key if key.contains([' ', '\t']) => Err(PairError::LabelBlank(key.to_owned())),
        _ => Ok(pair),
    }
}

/// Parses a log driver option. Like Docker, it treats the option as an environment variable.
pub(crate) fn log_option(text: &str) -> Result<Pair, PairError> {
    let Ok(pair) = with_inherited_value(&variable(text)?).parse::<Pair>();
    Ok(pair)
}

/// Validates an environment variable. A missing value is filled in later by `with_inherited_value`.
pub(crate) fn variable(text: &str) -> Result<String, PairError> {
    if variable_name(text).is_empty() {
        Err(PairError::Variable(text.to_owned()))
    } else {
        Ok(text.to_owned())
    }
}

/// Converts pairs to a map. The last value of a key wins.
pub(crate) fn to_map(pairs: &[Pair]) -> BTreeMap<String, String> {
    pairs
        .iter()
        .map(|pair| (pair.key.clone(), pair.value.clone()))
        .collect()
}

/// Converts filters to the API's form.
pub(crate) fn to_filters(filters: &[Filter]) -> Filters {
    let mut all = Filters::new();
    for Filter(pair) in filters {
        all.entry(pair.key.clone())
            .or_default()
            .insert(pair.value.clone(), true);
    }
    all
}

/// Builds the environment from the files of `--env-file`, followed by the values of `--env`, each in the order given.
///
/// A name without a value takes its value from this process. If it is unset here, it is dropped if it comes from a
/// file, and stays a bare name if it comes from `--env`. An assignment is dropped if its name occurs again later.
pub(crate) fn environment(files: &[impl AsRef<Path>], variables: &[String]) -> Result<Vec<String>, Error> {
    let mut all = Vec::new();
    for path in files {
        all.extend(read_pairs(path.as_ref(), inherited)?);
    }
    all.extend(variables.iter().map(|variable| with_inherited_value(variable)));
    // Walk backwards, so that the last occurrence of each name is seen first.
    let mut later_names = BTreeSet::new();
    let mut kept = Vec::new();
    for variable in all.into_iter().rev() {
        let is_last = later_names.insert(variable_name(&variable).to_owned());
        let is_bare_name = !variable.contains('=');
        if is_last || is_bare_name {
            kept.push(variable);
        }
    }
    kept.reverse();
    Ok(kept)
}

/// Builds the labels from `--label-file` and `--label`. The last value of a key wins, and the files come first.
pub(crate) fn labels(files: &[impl AsRef<Path>], labels: &[Pair]) -> Result<BTreeMap<String, String>, Error> {
    let mut all = Vec::new();
    for path in files {
        let lines = read_pairs(path.as_ref(), |name| Some(name.to_owned()))?;
        for line in lines {
            let Ok(pair) = line.parse::<Pair>();
            all.push(pair);
        }
    }
    all.extend_from_slice(labels);
    Ok(to_map(&all))
}

/// Fills in a missing value from this process's environment. A variable that is unset there stays a bare name.
pub(crate) fn with_inherited_value(variable: &str) -> String {
    if variable.contains('=') {
        return variable.to_owned();
    }
    inherited(variable).unwrap_or_else(|| variable.to_owned())
}

/// Reads the `name=value` lines of a file. For a line that has only a name, `complete` returns the line to use instead,
/// or `None` to drop it.
fn read_pairs(path: &Path, complete: fn(&str) -> Option<String>) -> Result<Vec<String>, Error> {
    let input::CommentedText { text, encoding_error } = input::read_commented_text(path, SPEC_BYTES_MAX)?;
    // A file without any LF has CR line endings. Convert them, or the whole file would be one variable or comment.
    let text = if text.contains('\n') {
        text
    } else {
        text.replace('\r', "\n")
    };
    let mut variables = Vec::new();
    for (index, line) in text.lines().enumerate() {
        let line = line.trim_start();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        // Bytes that are not UTF-8 are harmless in a comment, so they are an error only in a line that is used.
        if line.contains(char::REPLACEMENT_CHARACTER)
            && let Some(error) = encoding_error
        {
            return Err(error);
        }
        let name = variable_name(line);
        let error = if name.is_empty() {
            Some(PairError::Line(line.to_owned()))
        } else if name.contains(char::is_whitespace) {
            Some(PairError::Blank(name.to_owned()))
        } else {
            None
        };
        if let Some(source) = error {
            return Err(CommandError::EnvironmentFile {
                path: path.to_owned(),
                line: index + 1,
                source,
            }
            .into());
        }
        if line.contains('=') {
            variables.push(line.to_owned());
        } else if let Some(completed) = complete(line) {
            variables.push(completed);
        }
    }
    Ok(variables)
}

/// Returns `name=value` with the value from this process's environment, or `None` if the variable is unset.
fn inherited(name: &str) -> Option<String> {
    std::env::var(name).ok().map(|value| format!("{name}={value}"))
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn files_come_first_and_the_last_value_wins() {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        writeln!(file, "# note\nA=file\n\n  B=two words \nSURELY_UNSET_NAME").unwrap();
        let variables = ["C=3", "A=flag"].map(str::to_owned);
        assert_eq!(
            environment(&[file.path()], &variables).unwrap(),
            ["B=two words ", "C=3", "A=flag"]
        );
        writeln!(file, "BAD NAME=1").unwrap();
        assert!(environment(&[file.path()], &[]).is_err());
    }

    #[test]
    fn env_files_as_editors_save_them() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |bytes: &[u8]| {
            std::fs::write(file.path(), bytes).unwrap();
            environment(&[file.path()], &[]).map_err(|error| error.report())
        };
        let text = "\u{feff}A=2\r\n# note\r\nB=x\r\nA=1\r\n";
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(read(text.as_bytes()).unwrap(), ["B=x", "A=1"]);
        assert_eq!(read(&utf16).unwrap(), ["B=x", "A=1"]);
        assert_eq!(read(b"# note\rA=1\rB=2\r").unwrap(), ["A=1", "B=2"]);
        assert_eq!(read(b"# caf\xe9\nA=1\n").unwrap(), ["A=1"]);
        assert!(
            read(b"A=1\nB=#caf\xe9\n")
                .unwrap_err()
                .contains("line 2 is not valid UTF-8")
        );
        assert!(read(b"A=1\n\nexport B=2\n").unwrap_err().contains("line 3"));
        assert!(
            environment(&["/dev/zero"], &[])
                .unwrap_err()
                .report()
                .contains("limit of 4 MiB")
        );
    }

    #[test]
    fn filters_are_grouped_by_key() {
        let filters: Vec<Filter> = ["Name=web", "name=db", "label=a=b"]
            .map(|text| text.parse().unwrap())
            .into();
        let text = serde_json::to_string(&to_filters(&filters)).unwrap();
        assert_eq!(text, r#"{"label":{"a=b":true},"name":{"db":true,"web":true}}"#);
    }
}
