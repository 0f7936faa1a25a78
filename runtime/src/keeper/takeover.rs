//! `shoal-runtime take-over`: makes the running keeper execute this program.
//!
//! The new program drives the takeover itself, so a binary that cannot run never replaces one that does. If any step
//! fails, the old keeper continues to serve. A current keeper hands its state over on request (`handover`). A version 1
//! keeper has no such request and is driven through ptrace (`version1`).

mod descriptors;
mod paused;
mod version1;

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::client::{Keeper, KeeperError};
use crate::keeper::daemon::read_only_program;
use crate::keeper::record::Records;
use crate::keeper::{KeepError, TakeoverOptions, format};
use crate::sys;

/// The program that the keeper is to execute, and its command line.
#[derive(Debug)]
struct Program {
    file: OwnedFd,
    arguments: Vec<String>,
}

/// Replaces the running keeper's program with this one. Returns `false` if the keeper already runs this file.
///
/// # Errors
/// Fails if the keeper cannot be replaced, in which case it keeps running.
pub fn take_over(options: &TakeoverOptions) -> Result<bool, KeepError> {
    // A signal sent to the daemon's process group must not kill this process while it edits the keeper's registers.
    sys::block_signals().map_err(KeepError::host("block signals"))?;
    let keeper = Keeper::connect(&options.socket).map_err(client_error("query the keeper"))?;
    let pid = keeper.info().map_err(client_error("query the keeper"))?.pid;
    if runs_this_program(pid)? {
        return Ok(false);
    }
    let directory = &options.state_directory;
    format::check(directory).map_err(|source| KeepError::StateDirectory {
        path: directory.clone(),
        source,
    })?;
    check_records(&keeper, directory)?;
    let program = Program::new(pid).map_err(KeepError::host("prepare the new program"))?;
    let handed_over = if options.ptrace {
        false
    } else {
        request_handover(&keeper, &program)?
    };
    if !handed_over {
        version1::take_over(pid, directory, &keeper.terminals(), &program)?;
    }
    if runs_this_program(pid)? {
        Ok(true)
    } else {
        Err(takeover_error("the keeper still runs its previous program"))
    }
}

/// Asks the keeper to execute the program. Returns `false` if it does not know the request.
fn request_handover(keeper: &Keeper, program: &Program) -> Result<bool, KeepError> {
    let file = program
        .file
        .try_clone()
        .map_err(KeepError::host("duplicate a descriptor"))?;
    match keeper.hand_over(file, program.arguments.clone()) {
        // A successful execve(2) closes the connection without a response.
        Ok(()) | Err(KeeperError::Disconnected) => Ok(true),
        Err(KeeperError::Rejected(failure)) if failure.is_unknown_request() => Ok(false),
        Err(error) => Err(client_error("hand over")(error)),
    }
}

/// Returns whether the process `pid` runs the same file as this process, by device and inode. The running keeper pins
/// its inode, so a replacement at the same path always differs.
fn runs_this_program(pid: u32) -> Result<bool, KeepError> {
    let inspect = |path: &str| fs::metadata(path).map_err(KeepError::host(format!("inspect {path}")));
    let theirs = inspect(&format!("/proc/{pid}/exe"))?;
    let ours = inspect("/proc/self/exe")?;
    Ok(theirs.dev() == ours.dev() && theirs.ino() == ours.ino())
}

/// Fails if the keeper supervises a container whose record it can read, but this program cannot. A takeover would lose
/// control of that container.
fn check_records(keeper: &Keeper, directory: &Path) -> Result<(), KeepError> {
    // The keeper sends its terminal descriptors before it responds to `list`, so `Keeper::terminals` is complete after
    // this.
    let supervised = keeper.list().map_err(client_error("list the containers"))?;
    let unreadable_for_keeper = keeper
        .unreadable_records()
        .map_err(client_error("list the unreadable records"))?;
    let records = Records::new(directory);
    let (_, unreadable) = records
        .read_all()
        .map_err(KeepError::host(format!("read {}", directory.display())))?;
    for record in &unreadable {
        let is_supervised = supervised.iter().any(|state| record.id().as_ref() == Some(&state.id));
        let is_unreadable_for_keeper = unreadable_for_keeper.iter().any(|other| other.path == record.path);
        if is_supervised && !is_unreadable_for_keeper {
            let reason = format!("cannot read {}: {}", record.path.display(), record.reason);
            return Err(takeover_error(reason));
        }
    }
    Ok(())
}

impl Program {
    /// Returns this program with the options that the running keeper was started with.
    fn new(pid: u32) -> io::Result<Self> {
        let command_line = fs::read_to_string(format!("/proc/{pid}/cmdline"))?;
        let options = command_line
            .split_terminator('\0')
            .skip(1)
            .filter(|argument| *argument != RESUME);
        let mut arguments = vec![std::env::current_exe()?.to_string_lossy().into_owned()];
        arguments.extend(options.chain([RESUME]).map(str::to_owned));
        Ok(Self {
            file: read_only_program()?,
            arguments,
        })
    }
}

fn client_error(what: &str) -> impl FnOnce(KeeperError) -> KeepError {
    move |error| KeepError::host(what)(io::Error::other(shoal_fs::chain(&error)))
}

fn takeover_error(reason: impl Into<String>) -> KeepError {
    KeepError::host("replace the keeper")(io::Error::other(reason.into()))
}

const RESUME: &str = "--resume";
