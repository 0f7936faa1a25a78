//! Takes over from a version 1 keeper, which cannot hand its state over by itself.
//!
//! The keeper is the container supervisor. It is upgraded by executing the new binary, which reads the descriptors and
//! state to continue with from a *handover* file. This module pauses the old keeper with ptrace, reconstructs that
//! handover from the outside, and makes it call execve(2). It relies on details of that release's code, which no longer
//! changes; each is noted where it is used.
//!
//! A *partial line* is a container's output after its last newline, which the keeper holds in memory until the line is
//! complete. Descriptors and records do not show it, so it is extracted by making the keeper finish the line.
//!
//! Stop timers are not recovered. The new daemon repeats the stop request for every task that must stop.

use std::collections::{HashMap, HashSet};
use std::fs;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::path::Path;
use std::time::Duration;

use serde::Deserialize;

use super::Program;
use super::descriptors::{self, Descriptor, FileId, Kind, file_id};
use super::paused::PausedKeeper;
use crate::clock::boot_time;
use crate::keeper::KeepError;
use crate::keeper::handover::{ChildHandover, ContainerHandover, Handover};
use crate::keeper::record::{Record, Records};
use crate::limits::RECOVERED_LEASE_MAX;
use crate::spec::ContainerId;

/// Makes the keeper execute `program`. `terminals` are copies of the containers' terminal masters.
pub(super) fn take_over(
    pid: u32,
    directory: &Path,
    terminals: &[(ContainerId, OwnedFd)],
    program: &Program,
) -> Result<(), KeepError> {
    let mut keeper =
        PausedKeeper::attach(pid).map_err(KeepError::host(format!("attach to the keeper (pid {pid}) with ptrace")))?;
    let descriptors =
        descriptors::list(pid, keeper.epoll()).map_err(KeepError::host("list the keeper's descriptors"))?;
    let mut handover = reconstruct(&keeper, &descriptors, &Records::new(directory), terminals)
        .map_err(KeepError::host("reconstruct the keeper's state"))?;
    let tokens: EpollTokens = descriptors
        .iter()
        .filter_map(|descriptor| Some((descriptor.number, descriptor.token?)))
        .collect();

    let outcome = take_partial_lines(&mut keeper, &mut handover, &tokens)
        .and_then(|()| execute_program(&mut keeper, &handover, directory, program));
    let Err(error) = outcome else { return Ok(()) };

    // The old program continues, so it needs its partial lines back.
    restore_partial_lines(&mut keeper, &handover, &tokens).map_err(KeepError::host("restore a partial log line"))?;
    Err(KeepError::host("execute the new program")(error))
}

/// The epoll token of each descriptor that the keeper watches.
type EpollTokens = HashMap<RawFd, u64>;

/// Returns an output's descriptor and its epoll token, unless the output is absent or the keeper does not watch it.
fn watched_output(tokens: &EpollTokens, output: Option<RawFd>) -> Option<(RawFd, u64)> {
    let descriptor = output?;
    let token = *tokens.get(&descriptor)?;
    Some((descriptor, token))
}

/// Moves the partial line of every output from the keeper into the handover.
fn take_partial_lines(keeper: &mut PausedKeeper, handover: &mut Handover, tokens: &EpollTokens) -> io::Result<()> {
    for container in handover.containers.values_mut() {
        for (output, line) in container.outputs.into_iter().zip(&mut container.partial_lines) {
            if let Some(output) = watched_output(tokens, output) {
                *line = take_partial_line(keeper, output)?;
            }
        }
    }
    Ok(())
}

/// Feeds the handover's partial lines back to the keeper.
fn restore_partial_lines(keeper: &mut PausedKeeper, handover: &Handover, tokens: &EpollTokens) -> io::Result<()> {
    for container in handover.containers.values() {
        for (output, line) in container.outputs.into_iter().zip(&container.partial_lines) {
            if let Some(output) = watched_output(tokens, output)
                && !line.is_empty()
            {
                keeper.feed(output, line, |_| false)?;
            }
        }
    }
    Ok(())
}

/// Writes the handover file, and makes the keeper execute `program` with the handover's descriptors kept open.
fn execute_program(
    keeper: &mut PausedKeeper,
    handover: &Handover,
    directory: &Path,
    program: &Program,
) -> io::Result<()> {
    handover.save_and(directory, || {
        for descriptor in handover.descriptors() {
            keeper.keep_on_exec(descriptor)?;
        }
        let path = format!("/proc/{}/fd/{}", std::process::id(), program.file.as_raw_fd());
        keeper.execute(&path, &program.arguments)
    })
}

/// Builds the handover, except for the partial lines. Does not change the keeper.
fn reconstruct(
    keeper: &PausedKeeper,
    descriptors: &[Descriptor],
    records: &Records,
    terminals: &[(ContainerId, OwnedFd)],
) -> io::Result<Handover> {
    let index = Index::new(descriptors);
    let (mut live, _) = records.read_all()?;
    live.retain(|record| record.start_ticks.is_some() && record.exit.is_none());
    let missing = |what: &str| io::Error::other(format!("cannot find the {what}"));
    let lease = match find_lease(&keeper.stack()?, boot_time()) {
        Some(lease) => lease,
        None if live.iter().any(|record| record.leased && record.started_at.is_some()) => return Err(missing("lease")),
        None => Duration::ZERO,
    };
    let lock = index
        .by_path(&records.directory().join("lock"), UNWATCHED)
        .ok_or_else(|| missing("lock"))?;
    let listener = descriptors
        .iter()
        .find(|descriptor| descriptor.kind == Kind::Listener)
        .ok_or_else(|| missing("socket"))?;
    let mut containers = HashMap::new();
    for record in &live {
        containers.insert(record.id.clone(), index.container(record, records, terminals)?);
    }
    let handover = Handover {
        lock,
        listener: listener.number,
        lease,
        containers,
        children: index.pidfds.keys().map(|pid| index.child(*pid)).collect(),
    };
    // Closing a terminal would hang up its container, so give up if any container's terminal is not in the handover.
    let kept: HashSet<RawFd> = handover.descriptors().collect();
    let mut container_terminals = descriptors
        .iter()
        .filter(|descriptor| matches!(descriptor.kind, Kind::Terminal { .. }) && descriptor.token.is_some());
    if container_terminals.all(|descriptor| kept.contains(&descriptor.number)) {
        Ok(handover)
    } else {
        Err(missing("container for a terminal"))
    }
}

// Whether a descriptor is registered with the keeper's epoll instance.
const WATCHED: bool = true;
const UNWATCHED: bool = false;

/// The keeper's descriptors, by what they refer to.
#[derive(Debug, Default)]
struct Index {
    /// By file and by whether it is watched. A container's terminal is watched; those of its exec processes, which
    /// share its inode, are not.
    files: HashMap<(FileId, bool), RawFd>,
    /// The epoll token of each process's pidfd, by process ID.
    pidfds: HashMap<u32, Option<u64>>,
    /// By epoll token.
    sockets: HashMap<u64, RawFd>,
    /// By the process ID of the session leader.
    exec_terminals: HashMap<u32, RawFd>,
}

impl Index {
    fn new(descriptors: &[Descriptor]) -> Self {
        let mut index = Self::default();
        for descriptor in descriptors {
            let Descriptor {
                number,
                file,
                kind,
                token,
            } = *descriptor;
            index.files.insert((file, token.is_some()), number);
            match (kind, token) {
                (Kind::Pidfd { pid }, _) => {
                    index.pidfds.insert(pid, token);
                }
                (Kind::ConnectedSocket, Some(token)) => {
                    index.sockets.insert(token, number);
                }
                (
                    Kind::Terminal {
                        session_leader: Some(pid),
                    },
                    None,
                ) => {
                    index.exec_terminals.insert(pid, number);
                }
                _ => {}
            }
        }
        index
    }

    /// Returns the keeper's descriptor of the file at `path`. `watched` says whether it is registered with epoll, as
    /// the outputs are, but stdin and the lock are not.
    fn by_path(&self, path: &Path, watched: bool) -> Option<RawFd> {
        let metadata = fs::metadata(path).ok()?;
        self.files.get(&(file_id(&metadata), watched)).copied()
    }

    fn container(
        &self,
        record: &Record,
        records: &Records,
        terminals: &[(ContainerId, OwnedFd)],
    ) -> io::Result<ContainerHandover> {
        let fifo = |name: &str, watched| self.by_path(&records.path(&record.id, name), watched);
        let stdout = match terminals.iter().find(|(id, _)| *id == record.id) {
            Some((_, master)) => {
                let master = fs::File::from(master.try_clone()?);
                self.files.get(&(file_id(&master.metadata()?), WATCHED)).copied()
            }
            None => fifo("stdout", WATCHED),
        };
        // The keeper registers the control socket with epoll directly after the pidfd, and tokens are sequential.
        let token = self.pidfds.get(&record.pid).copied().flatten();
        Ok(ContainerHandover {
            stdin: fifo("stdin", UNWATCHED),
            outputs: [stdout, fifo("stderr", WATCHED)],
            control: token.and_then(|token| self.sockets.get(&(token + 1))).copied(),
            ..ContainerHandover::default()
        })
    }

    fn child(&self, pid: u32) -> ChildHandover {
        ChildHandover {
            pid,
            terminal: self.exec_terminals.get(&pid).copied(),
        }
    }
}

/// Finds the lease deadline in the keeper's stack, where it is a `Duration`: 64 bits of seconds, then 32 of nanoseconds.
///
/// The deadline is a whole number of milliseconds in the near future. With a fraction of a second, other data is very
/// unlikely to match; only copies of earlier deadlines do, so the latest match is the current deadline. A whole number
/// of seconds could be any integer, so the earliest match is used, which can never extend the lease.
fn find_lease(stack: &[u8], now: Duration) -> Option<Duration> {
    let is_in_near_future = |deadline: &Duration| now < *deadline && *deadline - now <= RECOVERED_LEASE_MAX;
    let aligned_windows = stack
        .windows(size_of::<u64>() + size_of::<u32>())
        .step_by(size_of::<u64>());
    let candidates = aligned_windows.filter_map(whole_milliseconds).filter(is_in_near_future);
    let latest_fractional = candidates.clone().filter(|deadline| deadline.subsec_nanos() != 0).max();
    latest_fractional.or_else(|| candidates.min())
}

/// Decodes the bytes of a `Duration`, if they are valid and have no fraction of a millisecond.
fn whole_milliseconds(bytes: &[u8]) -> Option<Duration> {
    let seconds = u64::from_ne_bytes(*bytes.first_chunk()?);
    let nanos = u32::from_ne_bytes(*bytes.last_chunk()?);
    if nanos >= 1_000_000_000 || nanos % 1_000_000 != 0 {
        return None;
    }
    Some(Duration::new(seconds, nanos))
}

/// Removes the partial line that the keeper has buffered for an output, and returns it. The keeper is fed the end of the
/// line, and its write to the log file is intercepted.
fn take_partial_line(keeper: &mut PausedKeeper, output: (RawFd, u64)) -> io::Result<Vec<u8>> {
    #[derive(Deserialize)]
    struct Entry {
        log: String,
    }
    let mut line = String::new();
    keeper.feed(output, LINE_END, |data| {
        let entries: Result<Vec<Entry>, _> = serde_json::Deserializer::from_slice(data).into_iter().collect();
        let Ok(entries) = entries else { return false };
        line.extend(entries.into_iter().map(|entry| entry.log));
        true
    })?;
    Ok(without_line_end(&line))
}

/// Ends a partial line. The line may stop inside a UTF-8 character, whose bytes the keeper would replace in the log and
/// so lose. Three continuation bytes therefore precede the newline, to complete such a character.
///
/// No byte is valid after every lead byte. With 0xA0, a character is still lost if the line stops right after 0xED or
/// 0xF4.
const LINE_END: &[u8] = b"\xa0\xa0\xa0\n";

/// Removes `LINE_END` from a logged line. Each of its continuation bytes either completed a character or became U+FFFD.
fn without_line_end(line: &str) -> Vec<u8> {
    let mut line = line.strip_suffix('\n').unwrap_or(line);
    let mut continuations = LINE_END.len() - 1;
    while continuations > 0
        && let Some(rest) = line.strip_suffix(char::REPLACEMENT_CHARACTER)
    {
        line = rest;
        continuations -= 1;
    }
    line.as_bytes()[..line.len().saturating_sub(continuations)].to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partial_line_is_recovered_wherever_it_was_cut() {
        let text = "a é € 🐟 \u{fffd}".as_bytes();
        for partial in (0..=text.len()).map(|end| &text[..end]) {
            assert_eq!(
                without_line_end(&String::from_utf8_lossy(&[partial, LINE_END].concat())),
                partial
            );
        }
    }

    #[test]
    fn the_lease_is_found_among_other_data() {
        let find = |words: &[u64]| {
            let stack: Vec<u8> = words.iter().flat_map(|word| word.to_ne_bytes()).collect();
            find_lease(&stack, Duration::from_secs(1000)).map(|lease| lease.as_millis())
        };
        // An earlier deadline, the deadline, an integer, an instant, and a pointer.
        let stack = [
            1006,
            250_000_000,
            1008,
            251_000_000,
            1020,
            0,
            1009,
            123_456_789,
            0x7ffc_0000_0000,
            1_000_000,
        ];
        assert_eq!(find(&stack), Some(1_008_251));
        assert_eq!(find(&[1020, 0, 1008, 0]), Some(1_008_000));
        assert_eq!(find(&[999, 250_000_000, 1_000_000, 0]), None);
    }
}
