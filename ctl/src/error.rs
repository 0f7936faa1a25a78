//! The one place where failures meet people: what failed, why (the chain of causes), and a `hint:` with the next
//! command. Also the exit codes.
//!
//! Every part of the command line returns `Error`; nothing else prints failures or chooses an exit code.

use std::error::Error as _;
use std::fmt::Write;
use std::io;
use std::path::PathBuf;

use clap::error::ErrorKind;

use crate::compose::StackError;
use crate::flags::FlagError;
use crate::flags::pair::PairError;
use crate::output::escape;
use crate::output::template::TemplateError;
use crate::transport::endpoint::Origin;
use crate::transport::host::HostError;
use crate::transport::stream::FrameError;

/// The command did what was asked.
pub(crate) const EXIT_DONE: u8 = 0;
/// The command failed, its arguments do not go together, or a service did not converge.
pub(crate) const EXIT_FAILED: u8 = 1;
/// `info` and `events`: the template cannot be read. Docker's code.
pub(crate) const EXIT_FORMAT: u8 = 64;
/// A flag cannot be read; nothing was sent. Docker's code; `exec` keeps lower ones for the command it runs.
pub(crate) const EXIT_USAGE: u8 = 125;
/// `exec`: the command exists and cannot be run.
pub(crate) const EXIT_NOT_EXECUTABLE: u8 = 126;
/// `exec`: the command does not exist.
pub(crate) const EXIT_NOT_FOUND: u8 = 127;
/// Stopped by Ctrl-C while the operation went on in the background.
pub(crate) const EXIT_INTERRUPTED: u8 = 130;

/// Everything that can go wrong, by cause.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("{message}")]
    Unreadable { message: String, hint: String },
    #[error("{message}")]
    Misused { message: String, hint: String },
    #[error(transparent)]
    Arguments(clap::Error),
    #[error("failed to use {value:?} as the address of a daemon")]
    Host { value: String, origin: Origin, source: HostError },
    #[error("failed to connect to {host}")]
    Connect { host: String, origin: Origin, source: io::Error },
    #[error("failed to connect to {host}: {reason}")]
    Handshake { host: String, reason: String, hint: &'static str },
    #[error("failed to run ssh")]
    SshProgram { source: io::Error },
    #[error("context {name:?}, selected by {selected_by}: context not found")]
    NoContext { name: String, selected_by: &'static str },
    #[error("invalid client configuration in {path}")]
    ConfigFile { path: PathBuf, source: serde_json::Error },
    #[error("invalid TLS file {path}: {reason}")]
    TlsFile { path: PathBuf, reason: String },
    #[error("failed to set up TLS")]
    Tls(#[source] rustls::Error),
    #[error("the daemon speaks API version {server}, older than any that shoal speaks")]
    VersionTooOld { server: String },
    #[error("failed to {action}: Error response from daemon: {message}")]
    Api { action: &'static str, status: u16, message: String },
    #[error("failed to {action}: the daemon answered {status} where it should have given over the connection")]
    NotTakenOver { action: &'static str, status: u16 },
    #[error("failed to {action}: the connection broke")]
    Transport { action: &'static str, source: hyper::Error },
    #[error("failed to {action}: the answer could not be read to its end")]
    Body { action: &'static str, source: Box<dyn std::error::Error + Send + Sync> },
    #[error("failed to {action}: the daemon's answer makes no sense")]
    Answer { action: &'static str, source: Box<dyn std::error::Error + Send + Sync> },
    #[error("failed to {action}: the daemon's stream makes no sense")]
    Frames { action: &'static str, source: FrameError },
    #[error("failed to {action}: the request could not be written as JSON")]
    Encode { action: &'static str, source: serde_json::Error },
    #[error("failed to {action}: the request is no valid HTTP")]
    Request { action: &'static str, source: hyper::http::Error },
    #[error("failed to {action}: {message}")]
    Stream { action: &'static str, message: String },
    #[error(transparent)]
    Flag(#[from] FlagError),
    #[error("template parsing error")]
    Template(#[from] TemplateError),
    #[error("Error parsing format: template parsing error")]
    Format(#[source] TemplateError),
    #[error("open {path}")]
    ReadFile { path: PathBuf, source: io::Error },
    #[error("invalid env file ({path})")]
    EnvironmentFile { path: PathBuf, source: PairError },
    #[error("error reading from {origin}")]
    Content { origin: String, source: Box<Error> },
    #[error("Error reading content from {path:?}")]
    ConfigContent { path: PathBuf, source: Box<Error> },
    #[error("data is empty")]
    NoContent,
    #[error("failed to write {}", .path.display())]
    WriteFile { path: PathBuf, source: io::Error },
    #[error("failed to read the service spec in {path}")]
    Spec { path: PathBuf, source: Box<dyn std::error::Error + Send + Sync> },
    #[error("failed to read the stack file {path}")]
    Stack { path: PathBuf, source: StackError },
    #[error("the stack can't be written as YAML")]
    Yaml { source: Box<dyn std::error::Error + Send + Sync> },
    #[error(
        "network {name:?} is declared as external, but could not be found. You need to create a swarm-scoped network before the stack is deployed"
    )]
    ExternalNetwork { name: String },
    #[error("failed to run {}", .program.display())]
    Simulator { program: PathBuf, source: io::Error },
    #[error("failed to simulate the stack: {message}")]
    Simulation { message: String },
    #[error("failed to write the output")]
    Output { source: io::Error },
    #[error("the reader of the output went away")]
    OutputClosed,
    #[error("failed to read the standard input")]
    Input { source: io::Error },
    #[error("failed to use the terminal")]
    Terminal { source: io::Error },
    #[error("failed to watch for signals")]
    Signals { source: io::Error },
    #[error("no such {kind}: {name}")]
    NotFound { kind: &'static str, name: String },
    #[error("{kind} not found: {name}")]
    Reference { kind: &'static str, name: String },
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
    #[error("this node is in no swarm: there is nothing to recover")]
    NothingToRecover,
    #[error("service {service} {operation} paused: {message}")]
    Paused { service: String, operation: &'static str, message: String },
    #[error("service {service} did not converge: {reason}")]
    NotConverged { service: String, reason: String },
    #[error("service {service} did not converge: {reason}")]
    Ended { service: String, reason: String, remedy: String },
    #[error("service {service} did not converge: it was rolled back ({message})")]
    RolledBack { service: String, message: String },
    #[error("node {node} can't be emptied: {reason}")]
    NotDrained { node: String, reason: String },
    #[error("stopped watching; the operation continues in the background")]
    Interrupted { service: String },
    #[error("{} of the objects failed", .0.len())]
    Several(Vec<Error>),
}

impl Error {
    /// Success when nothing failed; one failure stands for itself.
    pub(crate) fn all(mut failures: Vec<Self>) -> Result<(), Self> {
        match failures.len() {
            0 => Ok(()),
            1 => Err(failures.remove(0)),
            _ => Err(Self::Several(failures)),
        }
    }

    /// Words the daemon's "not found" as docker's client does for some commands.
    pub(crate) fn or_no_such(self, kind: &'static str, name: &str) -> Self {
        match self {
            Self::Api { status: 404, .. } => Self::NotFound { kind, name: name.to_owned() },
            other => other,
        }
    }

    /// The exit code that tells scripts what kind of failure this is.
    pub(crate) fn exit_code(&self) -> u8 {
        match self {
            Self::Arguments(help) if help.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => EXIT_DONE,
            Self::Arguments(_) | Self::Unreadable { .. } => EXIT_USAGE,
            // To `plan` and `simulate`, code 1 is an answer.
            Self::Flag(
                FlagError::ServiceWithoutImage
                | FlagError::MoreManagers { .. }
                | FlagError::NoneLeft { .. }
                | FlagError::MoreLabels { .. },
            ) => EXIT_USAGE,
            Self::Format(_) => EXIT_FORMAT,
            Self::Interrupted { .. } => EXIT_INTERRUPTED,
            // `shoal ps | head` is no failure of either.
            Self::OutputClosed => EXIT_DONE,
            Self::Api { action: EXEC, message, .. } | Self::Stream { action: EXEC, message } => exec_code(message),
            _ => EXIT_FAILED,
        }
    }

    /// All that standard error shows: the failure, its causes, and a hint where there is one.
    pub(crate) fn report(&self) -> String {
        match self {
            Self::OutputClosed => return String::new(),
            Self::Arguments(problem) => return escape::text(&problem.to_string()),
            Self::Several(errors) => return errors.iter().map(Self::report).collect(),
            Self::Interrupted { service } => {
                let service = escape::line(service);
                return format!(
                    "Operation continuing in background.\nUse `shoal service ps {service}` to check progress.\n"
                );
            }
            _ => {}
        }
        let mut text = format!("error: {self}");
        let mut cause = self.source();
        while let Some(error) = cause {
            let _infallible = write!(text, ": {}", reason(error));
            cause = error.source();
        }
        text = escape::message(&text) + "\n";
        if let Some(hint) = self.hint() {
            let _infallible = writeln!(text, "hint: {}", escape::message(&hint));
        }
        text
    }

    fn hint(&self) -> Option<String> {
        Some(match self {
            Self::Connect { source, .. } if source.kind() == io::ErrorKind::PermissionDenied => {
                "the socket belongs to root: run the command with sudo, or as a user of the socket's group".into()
            }
            Self::Connect { origin, .. } => format!("is shoald running? {}", address_advice(origin)),
            Self::Host { origin, .. } => address_advice(origin),
            Self::Handshake { hint, .. } => (*hint).into(),
            Self::SshProgram { .. } => "ssh:// addresses need the OpenSSH client on the PATH".into(),
            Self::NoContext { .. } => "`docker context ls` lists the contexts; `--context default` uses none".into(),
            Self::ConfigFile { .. } => "correct the file, or use another directory with --config".into(),
            Self::VersionTooOld { .. } => "upgrade the daemon; `shoal version` shows both sides".into(),
            Self::Transport { .. } | Self::Body { .. } => {
                "the daemon may be restarting: run the command again, and see its log if that fails too".into()
            }
            Self::Answer { .. } | Self::Frames { .. } | Self::NotTakenOver { .. } => {
                "check with `shoal version` that the address belongs to shoald or dockerd".into()
            }
            Self::Api { action, status, message } => return api_hint(action, *status, message),
            Self::Stream { message, .. } => return image_hint(message),
            Self::Unreadable { hint, .. } | Self::Misused { hint, .. } => hint.clone(),
Self::EmptyStack { .. } => "`shoal stack ls` shows what there is".into(),
Self::Template(_) | Self::Format(_) => "`--format json` prints every field".into(),
            Self::Paused { service, .. } => format!(
                "see why with `shoal service ps --no-trunc {service}`, then `shoal service update` with a mended spec, or `shoal service rollback {service}`"
            ),
            Self::NotConverged { service, .. } => format!(
                "it keeps trying in the background: `shoal service ps --no-trunc {service}` shows its tasks, `shoal service logs {service}` what they wrote"
            ),
            Self::Ended { remedy, .. } => remedy.clone(),
            Self::NotDrained { .. } => {
                "make room for them elsewhere, as `shoal explain SERVICE` says; or stop the host, and they are down until it is back".into()
            }
            Self::RolledBack { service, .. } => format!(
                "it runs as before the update: `shoal service ps --no-trunc {service}` shows why the new tasks failed"
            ),
            Self::ExternalNetwork { name } => format!("`shoal network create {name}` makes it"),
            Self::Simulator { .. } => "shoald does the playing: install it beside shoal, or on the PATH".into(),
            Self::Simulation { message } if message.contains("unexpected argument") => {
                "shoald is of an earlier release than shoal: install both of one".into()
            }
            Self::NoUnlockKey => "managers are not locked: they start without a key".into(),
            Self::NotAutolocked => "`shoal swarm update --autolock=true` locks managers, and prints their key".into(),
            Self::NoPassphrase => {
                "write it on standard input, name a file with --passphrase-file, or say --unencrypted".into()
            }
            Self::NothingToRecover => {
                "`shoal swarm init` makes a new swarm; look whether shoald's --data-root is right".into()
            }
            Self::NotFound { kind, .. } | Self::Reference { kind, .. } => return listing_of(kind).map(|list| format!("`{list}` shows what there is")),
            Self::Flag(error) => return error.hint(),
            _ => return None,
        })
    }
}

/// A cause as text; one of the system's as docker writes it, in lower case and without its number.
pub(crate) fn reason(cause: &(dyn std::error::Error + 'static)) -> String {
    let text = cause.to_string();
    match text.split_once(" (os error ") {
        Some((words, _)) if cause.is::<io::Error>() => words.to_lowercase(),
        _ => text,
    }
}

/// The action under which `exec` runs its command, whose failures have their own exit codes.
pub(crate) const EXEC: &str = "run the command in the container";

fn exec_code(message: &str) -> u8 {
    if message.contains("permission denied") {
        EXIT_NOT_EXECUTABLE
    } else if message.contains("executable file not found") || message.contains("no such file or directory") {
        EXIT_NOT_FOUND
    } else {
        EXIT_FAILED
    }
}

fn address_advice(origin: &Origin) -> String {
    match origin {
        Origin::Flag => "check the address given with --host".into(),
        Origin::ShoalHost => "check the address in the environment variable SHOAL_HOST".into(),
        Origin::DockerHost => {
            "the address comes from the environment variable DOCKER_HOST; --host or SHOAL_HOST overrides it".into()
        }
        Origin::Context { name, selected_by } => {
            format!("the address comes from context {name:?}, selected by {selected_by}; `--context default` uses none")
        }
        Origin::Default => "start it, or name another daemon with --host or SHOAL_HOST".into(),
    }
}

/// The next command for a failure that the daemon reported.
fn api_hint(action: &str, status: u16, message: &str) -> Option<String> {
    let known: &[(&str, &str)] = &[
        ("update out of sequence", "someone changed it at the same moment: look at it again and repeat the command"),
        ("already part of a swarm", "`shoal swarm leave` first, if it should belong to another swarm"),
        (
            "not part of a swarm",
            "make this host a manager with `shoal swarm init`, or let it join with `shoal swarm join`",
        ),
        (
            "not a swarm manager",
            "run the command on a manager, or make this host one: `shoal swarm init` for a new swarm, `shoal node promote` from a manager",
        ),
        (
            "does not have a leader",
            "more than half of the managers must run: start them; if they are lost for good, `shoal swarm recover` goes on with this one",
        ),
        ("is not down and can't be removed", "stop the daemon there first, or add --force"),
        ("must be demoted", "`shoal node demote NODE` first"),
        ("attempting to demote the last manager", "promote another node first: `shoal node promote NODE`"),
        ("loss of quorum", "bring the other managers back first: `shoal node ls` shows who is unreachable"),
        ("is already in use by service", "choose another published port; `shoal service ls` shows those taken"),
        (
            "name conflicts with an existing object",
            "choose another --name, or change the one there with `shoal service update`",
        ),
        (
            "does not have a previous spec",
            "there is nothing to roll back to: `shoal service update` with the spec that you want",
        ),
        ("invalid join token", "`shoal swarm join-token worker` (or manager) on a manager prints the right one"),
        ("You are attempting to leave the swarm", "add --force if this is meant"),
        (
            "Swarm is encrypted",
            "`shoal swarm unlock` asks for the key; `shoal swarm unlock-key` on another manager prints it",
        ),
    ];
    if let Some((_, hint)) = known.iter().find(|(text, _)| message.contains(text)) {
        return Some((*hint).to_owned());
    }
    if status == 404 {
        // What a registry does not have, no list here shows.
        if action.contains("pull") {
            return image_hint(message);
        }
        let kind =
            ["service", "node", "task", "network", "image", "container"].into_iter().find(|kind| action.contains(kind));
        return kind.and_then(listing_of).map(|list| format!("`{list}` shows what there is"));
    }
    image_hint(message)
}

fn image_hint(message: &str) -> Option<String> {
    if message.contains("No such image") {
        Some("`shoal pull IMAGE` fetches it".into())
    } else if message.contains("server gave HTTP response to HTTPS client") {
        Some("if the registry speaks plain HTTP, start shoald with --insecure-registry HOST:PORT".into())
    } else {
        None
    }
}

fn listing_of(kind: &str) -> Option<&'static str> {
    Some(match kind {
        "service" | "task" | "task or service" => "shoal service ls",
        "node" => "shoal node ls",
        "network" => "shoal network ls",
        "image" => "shoal image ls",
        "container" => "shoal ps --all",
        "secret" => "shoal secret ls",
        "config" => "shoal config ls",
        _ => return None,
    })
}

#[cfg(test)]
#[path = "error/tests.rs"]
mod tests;
