//! Runs `shoal-runtime take-over`, which replaces a running keeper's program with the installed one.

use std::os::unix::net::UnixStream;
use std::process::{Command, Output, Stdio};
use std::sync::mpsc::sync_channel;
use std::thread;

use crate::client::KeeperOptions;
use crate::limits::SPAWN_TIMEOUT;

/// Outcome of the takeover that `Keeper::launch` attempts on an already running keeper.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Takeover {
    /// No keeper was running, or it already ran the installed program.
    NotNeeded,
    /// The keeper now runs the installed program.
    Done,
    /// The keeper still runs its previous program, for this reason.
    Failed(String),
}

impl Takeover {
    /// What `shoal-runtime take-over` prints after it has replaced a keeper.
    pub const DONE_MESSAGE: &str = "replaced the keeper";

    pub(super) fn attempt(options: &KeeperOptions) -> Self {
        if UnixStream::connect(&options.socket).is_err() {
            return Self::NotNeeded;
        }
        match run(options) {
            Ok(output) if !output.status.success() => Self::Failed(format!(
                "{} failed ({}): {}",
                options.binary.display(),
                output.status,
                String::from_utf8_lossy(&output.stderr).trim()
            )),
            Ok(output) if output.stdout.starts_with(Self::DONE_MESSAGE.as_bytes()) => Self::Done,
            Ok(_) => Self::NotNeeded,
            Err(error) => Self::Failed(format!("cannot run {}: {error}", options.binary.display())),
        }
    }
}

fn run(options: &KeeperOptions) -> std::io::Result<Output> {
    let mut command = Command::new(&options.binary);
    command
        .arg("take-over")
        .arg("--socket")
        .arg(&options.socket)
        .arg("--state-dir")
        .arg(&options.state_directory);
    command.current_dir("/").stdin(Stdio::null());
    // The command runs on a thread of its own, so that the wait can time out without killing it. It may be attached to
    // the keeper with ptrace, and killing it then could crash the keeper.
    let (sender, receiver) = sync_channel(1);
    thread::Builder::new()
        .name("keeper-takeover".to_owned())
        .spawn(move || drop(sender.send(command.output())))?;
    receiver.recv_timeout(SPAWN_TIMEOUT).map_err(std::io::Error::other)?
}
