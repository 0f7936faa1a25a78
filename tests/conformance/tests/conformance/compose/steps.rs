//! A step: one shell command that is run unchanged under Compose and under Shoal, and what its user knows about it.

use std::fmt;

/// A service of a project.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ServiceName {
    pub(super) project: String,
    pub(super) service: String,
}

impl fmt::Display for ServiceName {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}", self.project, self.service)
    }
}

#[derive(Clone, Debug)]
pub(super) struct Step {
    /// The working directory, relative to `$ROOT`.
    pub(super) directory: String,
    pub(super) command: Command,
}

#[derive(Clone, Debug)]
pub(super) enum Command {
    Local(LocalCommand),
    Compose(ComposeCommand),
}

/// A command that changes only local files. Its paths are relative to `$ROOT`.
#[derive(Clone, Debug, Default)]
pub(super) struct LocalCommand {
    pub(super) text: String,
    /// The file or directory whose present content the user edits, copies or moves.
    pub(super) needs: Option<String>,
    /// The checkout that the user leaves for another of the same project, or the mounted directory that is deleted.
    pub(super) abandons: Option<String>,
}

#[derive(Clone, Debug)]
pub(super) struct ComposeCommand {
    pub(super) project: String,
    /// What comes before the verb.
    pub(super) options: String,
    pub(super) verb: &'static str,
    pub(super) arguments: String,
    pub(super) intent: Intent,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Intent {
    /// `up`, `start` or `restart` of these services.
    Start(Vec<ServiceName>),
    /// `stop` or `down`.
    Stop,
    /// `run` of a program that exits with this code.
    Run {
        exit_code: i32,
    },
    Exec,
    /// An `exec` that ends the service's process.
    EndProcess(ServiceName),
}

impl Step {
    pub(super) fn text(&self) -> String {
        match &self.command {
            Command::Local(local) => local.text.clone(),
            Command::Compose(compose) => compose.text(""),
        }
    }

    pub(super) fn intent(&self) -> Option<&Intent> {
        match &self.command {
            Command::Local(_) => None,
            Command::Compose(compose) => Some(&compose.intent),
        }
    }
}

impl ComposeCommand {
    /// Returns the command line, with more flags after the verb.
    pub(super) fn text(&self, flags: &str) -> String {
        let line = format!("compose {} {} {flags} {}", self.options, self.verb, self.arguments);
        line.split_whitespace().collect::<Vec<_>>().join(" ")
    }

    /// Returns whether the command did its work, given its exit code. That of `run` is its program's.
    pub(super) fn has_succeeded(&self, code: i32) -> bool {
        match self.intent {
            Intent::Run { exit_code } => code == exit_code,
            Intent::Start(_) | Intent::Stop | Intent::Exec => code == 0,
            // The end of the container may kill the `exec`.
            Intent::EndProcess(_) => code == 0 || code == 137,
        }
    }
}
