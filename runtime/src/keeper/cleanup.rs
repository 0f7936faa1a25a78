//! Stops all containers and the keeper, and removes their cgroups, when no daemon is running.
//!
//! It works from the records and sends no request, so it handles a keeper of any format version, a hung one, or none.
//! It touches only processes and cgroups that a record of this boot names or that carry this keeper's ID, because the
//! cgroup parent may be shared with other software.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::apparmor;
use crate::cgroup::{self, CgroupLocation};
use crate::client::KeeperOptions;
use crate::defaults;
use crate::keeper::KeepError;
use crate::keeper::host::HostInfo;
use crate::keeper::record::{Record, Records, open_process, start_ticks};
use crate::limits::{CGROUP_REMOVAL_MAX, GRACE_MAX, KILL_TIMEOUT};
use crate::signal::Signal;
use crate::sys;
use crate::wire::listener_pid;

/// Stops the containers of the keeper in `directory` in parallel, each with its stop signal and grace period, then ends
/// the keeper, removes the cgroups and unloads the AppArmor profile if nothing else uses it. Returns the number of
/// containers that were running. Idempotent. The directory's files are left in place.
///
/// # Errors
/// Fails if the directory cannot be read, or a cgroup or the profile cannot be removed.
pub fn cleanup(directory: &Path, cgroup_parent: Option<&str>) -> Result<usize, KeepError> {
    // Only the socket's path is needed, so the binary is left empty.
    let socket = KeeperOptions::in_directory("", directory).socket;
    let host = HostInfo::detect(&socket, cgroup_parent.unwrap_or(defaults::CGROUP_PARENT))?;
    let keeper_cgroup = host
        .own_cgroup()
        .map_err(io::Error::other)
        .map_err(KeepError::host("find the keeper's cgroup"))?;
    let records = Records::new(directory);
    let (mut running, mut cgroups) = find_containers(&host, &records).map_err(|source| KeepError::StateDirectory {
        path: directory.to_owned(),
        source,
    })?;

    stop_containers(&mut running, &cgroups);
    if let Some(keeper) = find_keeper(&socket) {
        // The keeper writes a container's last output before it records the exit, so waiting for the records ensures
        // that the logs are complete.
        wait_until(Instant::now() + KILL_TIMEOUT, || are_exits_recorded(&records, &running));
        keeper.signal(Signal::KILL);
        wait_until(Instant::now() + KILL_TIMEOUT, || keeper.has_exited());
    }

    cgroups.push(keeper_cgroup.location);
    let removed = remove_cgroups(cgroups);
    // The cgroups of pre-forked children are listed only now, because a child that was still in the keeper's cgroup may
    // have been creating one.
    let prefork_removed = remove_cgroups(host.prefork_cgroups());
    removed?;
    prefork_removed?;
    host.remove_parents();
    apparmor::unload_default_profile().map_err(KeepError::host("unload the AppArmor profile"))?;
    Ok(running.len())
}

/// Sends each init process its stop signal, and kills it after its grace period. All `cgroups` are thawed, so that
/// paused containers receive the signals too.
fn stop_containers(running: &mut [Process], cgroups: &[CgroupLocation]) {
    // Plugins stop last, because containers use their volumes until they exit.
    running.sort_by_key(|process| (process.is_plugin, process.grace));
    for group in running.chunk_by(|left, right| left.is_plugin == right.is_plugin) {
        let signalled = Instant::now();
        for process in group {
            process.signal(process.stop_signal);
        }
        for location in cgroups {
            // A cgroup that stays frozen is reported when it cannot be removed.
            let _thawed = cgroup::thaw(location);
        }
        for process in group {
            wait_until(signalled + process.grace, || process.has_exited());
            process.signal(Signal::KILL);
        }
    }
}

/// Returns whether the keeper has recorded the exit of every process in `stopped`.
fn are_exits_recorded(records: &Records, stopped: &[Process]) -> bool {
    let Ok((readable, _)) = records.read_all() else {
        return false;
    };
    let mut without_exit = readable.iter().filter(|record| record.exit.is_none());
    !without_exit.any(|record| stopped.iter().any(|process| process.pid == record.pid))
}

/// A process to stop. It holds no pidfd, because there may be more containers than the caller may open files.
struct Process {
    pid: u32,
    start_ticks: Option<u64>,
    stop_signal: Signal,
    grace: Duration,
    is_plugin: bool,
}

impl Process {
    fn with_defaults(pid: u32) -> Self {
        let grace = Duration::from_secs(defaults::STOP_TIMEOUT_S);
        Self {
            pid,
            start_ticks: start_ticks(pid),
            stop_signal: defaults::STOP_SIGNAL,
            grace,
            is_plugin: false,
        }
    }

    fn of(record: &Record) -> Self {
        let grace = Duration::from_secs(record.stop_timeout_s.unwrap_or(defaults::STOP_TIMEOUT_S)).min(GRACE_MAX);
        // Before it has executed its command, only SIGKILL affects an init process.
        let stop_signal = if record.started_at.is_some() {
            record.stop_signal
        } else {
            Signal::KILL
        };
        let is_plugin = record.id.plugin().is_some();
        Self {
            pid: record.pid,
            start_ticks: record.start_ticks,
            stop_signal,
            grace,
            is_plugin,
        }
    }

    fn open(&self) -> Option<OwnedFd> {
        open_process(self.pid, self.start_ticks?)
    }

    fn signal(&self, signal: Signal) {
        if let Some(pidfd) = self.open() {
            // A process that survives is reported when its cgroup cannot be removed.
            let _sent = sys::send_signal(pidfd, signal);
        }
    }

    fn has_exited(&self) -> bool {
        let Some(pidfd) = self.open() else {
            return true;
        };
        // A process that has exited but has not been reaped can still be opened, and its pidfd is readable.
        let no_wait = Timespec { tv_sec: 0, tv_nsec: 0 };
        poll(&mut [PollFd::new(&pidfd, PollFlags::IN)], Some(&no_wait)) == Ok(1)
    }
}

/// Returns the init processes that are alive, and the cgroups of all containers.
fn find_containers(host: &HostInfo, records: &Records) -> io::Result<(Vec<Process>, Vec<CgroupLocation>)> {
    let (readable, unreadable) = match records.read_all() {
        Err(error) if error.kind() == ErrorKind::NotFound => Default::default(),
        outcome => outcome?,
    };
    let mut processes = Vec::new();
    let mut cgroups = Vec::new();
    for record in readable.iter().filter(|record| record.boot_id == host.boot_id) {
        processes.push(Process::of(record));
        cgroups.push(host.locate(&record.cgroup));
    }
    // Without a readable record, assume the default cgroup, and that its lowest PID is the init process.
    for id in unreadable.iter().filter_map(|record| record.id()) {
        let location = host.default_cgroup_of(&id);
        if let Some(init_pid) = cgroup::member_pids(&location).into_iter().min() {
            processes.push(Process::with_defaults(init_pid));
        }
        cgroups.push(location);
    }
    processes.retain(|process| !process.has_exited());
    Ok((processes, cgroups))
}

/// Returns the process that listens on the socket, if its command line shows that it is a keeper.
fn find_keeper(socket: &Path) -> Option<Process> {
    let process = Process::with_defaults(listener_pid(socket)?);
    let command_line = fs::read(format!("/proc/{}/cmdline", process.pid)).ok()?;
    let subcommand = command_line.split(|byte| *byte == 0).nth(1)?;
    (subcommand == b"keep").then_some(process)
}

/// Kills the processes that remain in the cgroups, and removes the cgroups.
pub(super) fn remove_cgroups(mut cgroups: Vec<CgroupLocation>) -> Result<(), KeepError> {
    let mut last_error = None;
    wait_until(Instant::now() + CGROUP_REMOVAL_MAX, || {
        last_error = None;
        for location in std::mem::take(&mut cgroups) {
            // If this fails, so does the removal.
            let _killed = cgroup::kill(&location);
            if let Err(error) = cgroup::remove(&location) {
                last_error = Some(error);
                cgroups.push(location);
            }
        }
        cgroups.is_empty()
    });
    match last_error {
        None => Ok(()),
        Some(error) => Err(KeepError::host(error.what)(error.source)),
    }
}

/// Polls until `done` returns `true` or the deadline passes. It is called at least once.
fn wait_until(deadline: Instant, mut done: impl FnMut() -> bool) {
    while !done() && Instant::now() < deadline {
        thread::sleep(POLL_INTERVAL);
    }
}

const POLL_INTERVAL: Duration = Duration::from_millis(20);
