//! The command lines of `shoal-runtime keep` and `shoal-runtime take-over`.

use std::path::PathBuf;

use crate::defaults;
use crate::limits::PREFORKED_MAX;

/// Options of `shoal-runtime keep`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeepOptions {
    pub socket: PathBuf,
    /// Directory for state that must outlive the keeper.
    pub state_directory: PathBuf,
    /// Absolute cgroup path for containers that name none.
    pub cgroup_parent: String,
    /// Run in the background in a new session. The command returns once the keeper is serving.
    pub detach: bool,
    /// Number of pre-forked children, each in its own cgroup. 0 disables them.
    pub prefork_count: usize,
    /// This process runs from a read-only copy of the program already.
    pub sealed: bool,
    /// This process was a keeper before it executed this program, and continues from the handover file.
    pub resume: bool,
}

/// Which keeper to take over.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TakeoverOptions {
    pub socket: PathBuf,
    pub state_directory: PathBuf,
    /// Treat it as a version 1 keeper. This lets tests cover that path without old binaries.
    pub ptrace: bool,
}

impl TakeoverOptions {
    /// Parses the arguments after `take-over`: those of `keep`, and `--ptrace`.
    ///
    /// # Errors
    /// Fails if an argument is unknown, has no value or is missing.
    pub fn parse(arguments: impl IntoIterator<Item = String>) -> Result<Self, OptionsError> {
        let (ptrace, others): (Vec<_>, Vec<_>) = arguments.into_iter().partition(|argument| argument == "--ptrace");
        let KeepOptions {
            socket,
            state_directory,
            ..
        } = KeepOptions::parse(others)?;
        Ok(Self {
            socket,
            state_directory,
            ptrace: !ptrace.is_empty(),
        })
    }
}

/// Parses the value of `--spares`.
fn parse_prefork_count(text: &str) -> Result<usize, OptionsError> {
    match text.parse::<usize>() {
        Ok(count) if count <= PREFORKED_MAX => Ok(count),
        _ => Err(OptionsError(format!(
            "--spares {text:?} is not a number from 0 to {PREFORKED_MAX}"
        ))),
    }
}

/// An invalid command line.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0}; usage: shoal-runtime keep|take-over --socket PATH --state-dir PATH [--cgroup-parent PATH] [--spares N] [--detach]"
)]
pub struct OptionsError(String);

impl KeepOptions {
    /// Parses the arguments after `keep`.
    ///
    /// # Errors
    /// Fails if an argument is unknown, has no value or is missing.
    pub fn parse(arguments: impl IntoIterator<Item = String>) -> Result<Self, OptionsError> {
        let mut arguments = arguments.into_iter();
        let mut socket = None;
        let mut state = None;
        let mut options = Self {
            socket: PathBuf::new(),
            state_directory: PathBuf::new(),
            cgroup_parent: defaults::CGROUP_PARENT.to_owned(),
            detach: false,
            prefork_count: PREFORKED_MAX,
            sealed: false,
            resume: false,
        };
        while let Some(argument) = arguments.next() {
            let mut value = || {
                arguments
                    .next()
                    .ok_or_else(|| OptionsError(format!("{argument} requires a value")))
            };
            match argument.as_str() {
                "--socket" => socket = Some(value()?),
                "--state-dir" => state = Some(value()?),
                "--cgroup-parent" => options.cgroup_parent = value()?,
                "--spares" => options.prefork_count = parse_prefork_count(&value()?)?,
                "--detach" => options.detach = true,
                "--sealed" => options.sealed = true,
                "--resume" => options.resume = true,
                other => return Err(OptionsError(format!("unknown option {other:?}"))),
            }
        }
        options.socket = required_absolute_path("--socket", socket)?;
        options.state_directory = required_absolute_path("--state-dir", state)?;
        Ok(options)
    }
}

fn required_absolute_path(flag: &str, value: Option<String>) -> Result<PathBuf, OptionsError> {
    match value.map(PathBuf::from) {
        Some(path) if path.is_absolute() => Ok(path),
        Some(path) => Err(OptionsError(format!("{flag} {} is not absolute", path.display()))),
        None => Err(OptionsError(format!("{flag} is missing"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<KeepOptions, OptionsError> {
        KeepOptions::parse(line.split_whitespace().map(str::to_owned))
    }

    #[test]
    fn command_line_is_parsed() {
        let options = parse("--socket /run/k.sock --state-dir /run/k --cgroup-parent /x --detach --spares 0").unwrap();
        assert_eq!(
            (options.cgroup_parent.as_str(), options.detach, options.prefork_count),
            ("/x", true, 0)
        );
        for bad in [
            "",
            "--socket /a",
            "--socket a --state-dir /b",
            "--socket",
            "--nope",
            "--socket /a --state-dir /b --spares 99",
        ] {
            assert!(parse(bad).is_err(), "{bad:?} was accepted");
        }
    }
}
