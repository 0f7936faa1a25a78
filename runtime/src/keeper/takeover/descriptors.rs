//! Lists the open descriptors of a paused keeper and what each one refers to.

use std::collections::HashMap;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::fd::RawFd;
use std::os::unix::fs::MetadataExt;

use rustix::net::sockopt::socket_acceptconn;
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};
use rustix::termios::{isatty, tcgetsid};

/// A device number and an inode number.
pub(super) type FileId = (u64, u64);

pub(super) fn file_id(metadata: &Metadata) -> FileId {
    (metadata.dev(), metadata.ino())
}

#[derive(Debug)]
pub(super) struct Descriptor {
    pub(super) number: RawFd,
    pub(super) file: FileId,
    pub(super) kind: Kind,
    /// Its epoll token, if the keeper watches it.
    pub(super) token: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Listener,
    ConnectedSocket,
    Pidfd { pid: u32 },
    Terminal { session_leader: Option<u32> },
    Other,
}

/// Inspects a duplicate of each descriptor of the keeper `pid`. `epoll` is the number of its epoll descriptor.
pub(super) fn list(pid: u32, epoll: RawFd) -> io::Result<Vec<Descriptor>> {
    let process = pidfd_open(
        Pid::from_raw(pid.cast_signed()).ok_or(io::ErrorKind::InvalidInput)?,
        PidfdFlags::empty(),
    )?;
    let info = |number: RawFd| fs::read_to_string(format!("/proc/{pid}/fdinfo/{number}"));
    let tokens: HashMap<RawFd, u64> = info(epoll)?.lines().filter_map(epoll_registration).collect();
    let mut descriptors = Vec::new();
    for entry in fs::read_dir(format!("/proc/{pid}/fd"))? {
        let number = entry?.file_name().to_string_lossy().parse().map_err(io::Error::other)?;
        let copy = File::from(pidfd_getfd(&process, number, PidfdGetfdFlags::empty())?);
        let kind = kind(&copy, &info(number)?);
        descriptors.push(Descriptor {
            number,
            file: file_id(&copy.metadata()?),
            kind,
            token: tokens.get(&number).copied(),
        });
    }
    Ok(descriptors)
}

/// Classifies a descriptor. `info` is its text in `/proc/PID/fdinfo`, which has a `Pid:` line only for a pidfd.
fn kind(file: &File, info: &str) -> Kind {
    if let Some(pid) = info
        .lines()
        .find_map(|line| line.strip_prefix("Pid:")?.trim().parse().ok())
    {
        return Kind::Pidfd { pid };
    }
    match socket_acceptconn(file) {
        Ok(true) => Kind::Listener,
        Ok(false) => Kind::ConnectedSocket,
        Err(_) if isatty(file) => Kind::Terminal {
            session_leader: tcgetsid(file)
                .ok()
                .map(|pid| pid.as_raw_nonzero().get().cast_unsigned()),
        },
        Err(_) => Kind::Other,
    }
}

/// Parses `tfd: 5 events: 19 data: 1f ...` (see proc_pid_fdinfo(5)) into a descriptor and its token.
fn epoll_registration(line: &str) -> Option<(RawFd, u64)> {
    let mut words = line.strip_prefix("tfd:")?.split_whitespace();
    let descriptor = words.next()?.parse().ok()?;
    // Skip `events:`, its value and `data:`.
    let token = u64::from_str_radix(words.nth(3)?, 16).ok()?;
    Some((descriptor, token))
}
