//! Builds and runs the load program and parses its output.
//!
//! The benchmarks choose its arguments. A started process is killed when its owner is dropped.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use shoal_cluster_tests::{run, wait_for};

use super::interrupt;
use super::limits::CLIENT_SLACK;

/// The path of the program in its image.
pub(super) const IN_IMAGE: &str = "/program";

/// Builds the program in `directory` and returns its path.
pub(super) fn build(directory: &Path) -> PathBuf {
    let program = directory.join("load");
    let sources = [
        "main.c",
        "sum.c",
        "serve.c",
        "stream.c",
        "connections.c",
        "requests.c",
        "resolve.c",
    ];
    let source_directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("load");
    let mut command = Command::new("cc");
    command
        .args(["-static", "-O2", "-Wall", "-Wextra", "-Werror", "-o"])
        .arg(&program);
    command.args(sources.map(|name| source_directory.join(name)));
    run(&mut command, Duration::from_secs(60)).ok();
    program
}

/// A client's output, with its `name value` lines parsed.
#[derive(Debug, Default)]
pub(super) struct ClientOutput {
    values: BTreeMap<String, f64>,
    /// The `fail` lines, without that prefix.
    pub(super) failures: Vec<String>,
    text: String,
}

impl ClientOutput {
    fn parse(text: &str) -> Self {
        let mut output = Self {
            text: text.to_owned(),
            ..Self::default()
        };
        for line in text.lines() {
            let Some((name, value)) = line.split_once(' ') else {
                continue;
            };
            if name == "fail" {
                output.failures.push(value.to_owned());
            } else if let Ok(value) = value.parse() {
                output.values.insert(name.to_owned(), value);
            }
        }
        output
    }

    /// Returns a value that the client always reports.
    ///
    /// # Panics
    /// Panics if it is missing.
    #[track_caller]
    pub(super) fn value(&self, name: &str) -> f64 {
        let value = self.values.get(name).copied();
        value.unwrap_or_else(|| panic!("the client did not report {name}:\n{}", self.text))
    }

    /// Returns the values whose names start with `prefix`, keyed by the rest of the name.
    pub(super) fn values_with_prefix<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a str, f64)> {
        self.values
            .iter()
            .filter_map(move |(name, value)| Some((name.strip_prefix(prefix)?, *value)))
    }

    /// Returns the total number of failures.
    pub(super) fn failed(&self) -> f64 {
        FAILURES.iter().map(|name| self.value(name)).sum()
    }

    /// Returns a value divided by the run's duration in seconds.
    #[track_caller]
    pub(super) fn rate(&self, name: &str) -> f64 {
        self.value(name) / (self.value("us") / 1e6)
    }

    /// Returns the raw output, for error messages.
    pub(super) fn text(&self) -> &str {
        &self.text
    }
}

/// The kinds of failures that clients count.
pub(super) const FAILURES: [&str; 6] = ["refused", "reset", "closed", "timeout", "unreachable", "wrong"];

/// Runs a client to completion, which should take about `seconds`.
///
/// # Panics
/// Panics if the client fails or the benchmark is interrupted.
#[track_caller]
pub(super) fn run_client(command: &mut Command, seconds: u32) -> ClientOutput {
    interrupt::check();
    let limit = Duration::from_secs(seconds.into()) + CLIENT_SLACK;
    let output = ClientOutput::parse(run(command, limit).ok());
    interrupt::check();
    output
}

/// A child process that is killed on drop.
#[derive(Debug)]
pub(super) struct BackgroundProcess {
    child: Child,
    output: PathBuf,
}

impl BackgroundProcess {
    /// Starts the command with stdout redirected to the file `output`.
    pub(super) fn start(command: &mut Command, output: PathBuf) -> Self {
        let file = File::create(&output).expect("failed to create the output file");
        let child = command
            .stdin(Stdio::piped())
            .stdout(file)
            .stderr(Stdio::inherit())
            .spawn();
        Self {
            child: child.expect("failed to start the program"),
            output,
        }
    }

    /// Stops a client by closing its stdin and returns its output.
    ///
    /// # Panics
    /// Panics if the client fails or does not exit.
    #[track_caller]
    pub(super) fn finish(mut self) -> ClientOutput {
        drop(self.child.stdin.take());
        let status = wait_for("the client exits", CLIENT_SLACK, || {
            self.child
                .try_wait()
                .ok()
                .flatten()
                .ok_or_else(|| "still running".to_owned())
        });
        let text = std::fs::read_to_string(&self.output).unwrap_or_default();
        assert!(status.success(), "the client failed: {status}\n{text}");
        ClientOutput::parse(&text)
    }

    /// Panics if the process has exited.
    #[track_caller]
    pub(super) fn assert_running(&mut self) {
        let text = std::fs::read_to_string(&self.output).unwrap_or_default();
        assert!(
            matches!(self.child.try_wait(), Ok(None)),
            "a program exited early:\n{text}"
        );
    }
}

impl Drop for BackgroundProcess {
    fn drop(&mut self) {
        if let Ok(None) = self.child.try_wait() {
            drop(self.child.kill());
            drop(self.child.wait());
        }
    }
}
