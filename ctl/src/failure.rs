//! The errors that only this program's commands have, with their hints and exit codes. Each converts to [`Error`].

mod flag;
mod template;
#[cfg(test)]
mod tests;

use std::io;
use std::path::PathBuf;

use shoal_compose::StackError;
use shoal_console::error::{Diagnosis, EXIT_FAILED, EXIT_FORMAT, EXIT_USAGE, Error, START, daemon_text};

pub(crate) use flag::{FlagError, PairError, SubnetError};
pub(crate) use template::TemplateError;

/// Why a command has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CommandError {
    #[error("{message}")]
    InvalidFlag { message: String, hint: String },
    #[error("template parsing error")]
    Template(#[source] TemplateError),
    #[error("Error parsing format: template parsing error")]
    Format(#[source] TemplateError),
    #[error("invalid env file ({path})")]
    EnvironmentFile {
        path: PathBuf,
        line: usize,
        source: PairError,
    },
    #[error("error reading from {origin}")]
    Content { origin: String, source: Box<Error> },
    #[error("Error reading content from {path:?}")]
    ConfigContent { path: PathBuf, source: Box<Error> },
    #[error("data is empty")]
    NoContent,
    #[error("failed to read the service spec in {path}")]
    Spec {
        path: PathBuf,
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    #[error("failed to read the stack file {path}")]
    Stack { path: PathBuf, source: StackError },
    #[error("failed to encode the stack as YAML")]
    Yaml {
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    #[error(
        "network {name:?} is declared as external, but could not be found. You need to create a swarm-scoped network before the stack is deployed"
    )]
    ExternalNetwork { name: String },
    #[error("failed to run {}", .program.display())]
    Simulator { program: PathBuf, source: io::Error },
    #[error("failed to check the host with {}: {reason}", .program.display())]
    Doctor { program: PathBuf, reason: String },
    #[error("failed to simulate the stack: {message}")]
    Simulation { message: String },
    #[error("{event}")]
    Forward {
        event: String,
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    #[error("nothing found in stack: {name}")]
    EmptyStack { name: String },
    #[error("swarm is not locked")]
    NotLocked,
    #[error("This node is not part of a swarm")]
    NoSwarm,
    #[error("no unlock key is set: the swarm is not locked")]
    NoUnlockKey,
    #[error("cannot rotate because autolock is not turned on")]
    NotAutolocked,
    #[error("no passphrase was given")]
    NoPassphrase,
    #[error("this node is not in a swarm: there is nothing to recover")]
    NothingToRecover,
    #[error("service {service} {operation} paused: {message}")]
    Paused {
        service: String,
        operation: &'static str,
        message: String,
    },
    #[error("service {service} did not converge: {reason}")]
    NotConverged { service: String, reason: String },
    #[error("service {service} did not converge: {reason}")]
    TasksExited {
        service: String,
        reason: String,
        remedy: String,
    },
    #[error("service {service} did not converge: it was rolled back ({message})")]
    RolledBack {
        service: String,
        message: String,
        had_canary: bool,
    },
    #[error("node {node} was not removed")]
    RemovalDeclined { node: String },
    #[error("failed to build the image: {message}")]
    Build { message: String, code: u8 },
}

impl CommandError {
    fn hint(&self) -> Option<String> {
        Some(match self {
            Self::InvalidFlag { hint, .. } => hint.clone(),
            Self::EnvironmentFile { line, .. } => format!("write line {line} as NAME=VALUE, or start it with #"),
            Self::EmptyStack { .. } => "`shoal stack ls` lists the existing ones".into(),
            Self::Template(_) | Self::Format(_) => "`--format json` prints every field".into(),
            Self::Paused { service, .. } => format!(
                "find the cause with `shoal service ps --no-trunc {service}`, then run `shoal service update` with a corrected spec, or `shoal service rollback {service}`"
            ),
            Self::NotConverged { service, .. } => format!(
                "it keeps trying in the background: `shoal service ps --no-trunc {service}` shows its tasks, and `shoal service logs {service}` shows their output"
            ),
            Self::TasksExited { remedy, .. } => remedy.clone(),
            Self::RolledBack {
                service,
                had_canary: true,
                ..
            } => format!(
                "it is running its previous spec: `shoal service logs --since 1h {service}` includes the canary's output"
            ),
            Self::RolledBack { service, .. } => format!(
                "it is running its previous spec: `shoal service ps --no-trunc {service}` shows why the new tasks failed"
            ),
            Self::ExternalNetwork { name } => format!("create it with `shoal network create {name}`"),
            Self::Simulator { .. } => {
                "shoald runs the simulation: install it in the same directory as shoal, or on the PATH".into()
            }
            Self::Doctor { reason, .. } if reason.contains("configuration file") => {
                "correct that file; `shoald --validate` checks it".into()
            }
            Self::Doctor { .. } => {
                "install the same release of shoald in the same directory as shoal, or on the PATH".into()
            }
            Self::Simulation { message } if daemon_text::is_unknown_flag(message) => {
                "shoald is older than shoal: install the same release of both".into()
            }
            Self::NoUnlockKey => "autolock is off, so managers start without a key".into(),
            Self::NotAutolocked => {
                "`shoal swarm update --autolock=true` enables autolock and prints the unlock key".into()
            }
            Self::NoPassphrase => "provide it on standard input, use --passphrase-file, or pass --unencrypted".into(),
            Self::NothingToRecover => {
                "`shoal swarm init` creates a new swarm; check that shoald's --data-root is correct".into()
            }
            _ => return None,
        })
    }

    fn exit_code(&self) -> u8 {
        match self {
            Self::InvalidFlag { .. } => EXIT_USAGE,
            Self::Format(_) => EXIT_FORMAT,
            Self::Build { code, .. } => *code,
            _ => EXIT_FAILED,
        }
    }
}

impl From<CommandError> for Error {
    fn from(error: CommandError) -> Self {
        Self::Command(Diagnosis {
            hint: error.hint(),
            exit_code: error.exit_code(),
            error: Box::new(error),
        })
    }
}

impl From<FlagError> for Error {
    fn from(error: FlagError) -> Self {
        Self::Command(Diagnosis {
            hint: error.hint(),
            exit_code: error.exit_code(),
            error: Box::new(error),
        })
    }
}

impl From<TemplateError> for Error {
    fn from(error: TemplateError) -> Self {
        CommandError::Template(error).into()
    }
}

/// Returns the exit code of a `run` that has itself failed. As in Docker, that is usually 125, so that it can be told
/// from the exit code of the container's command. It is 126 or 127 if the command cannot be executed or is not found.
/// Closed output and a missing terminal keep their usual codes.
pub(crate) fn exit_code_of_run(error: &Error) -> u8 {
    let lacks_terminal = matches!(error.downcast_ref(), Some(FlagError::InputNoTerminal));
    match error {
        Error::Api {
            action: START, message, ..
        } => daemon_text::command_code(message).unwrap_or(EXIT_USAGE),
        Error::OutputClosed => error.exit_code(),
        _ if lacks_terminal => error.exit_code(),
        _ => EXIT_USAGE,
    }
}
