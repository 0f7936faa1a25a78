//! Detects OOM kills. The kernel's notification does not identify the cgroup, so the per-container counters are
//! scanned.

use std::fs::File;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::Duration;

use rustix::event::{EventfdFlags, eventfd};
use rustix::fs::inotify;

use crate::cgroup::{CgroupLocation, Hierarchy};
use crate::keeper::host::HostInfo;
use crate::keeper::poll::{Poller, Source};
use crate::keeper::timers::{TimerKind, Timers};

/// Receives the kernel's notifications for all containers, and schedules the scans.
#[derive(Debug)]
pub(super) struct OomWatch {
    notifier: Notifier,
    /// How many more times the OOM kill counters will be scanned. A timer is pending unless it is 0.
    scans_due: u8,
}

#[derive(Debug)]
enum Notifier {
    /// The memory cgroups of v1 signal this descriptor.
    EventFd(OwnedFd),
    /// Watches the event files of v2.
    Inotify(OwnedFd),
}

impl Notifier {
    fn descriptor(&self) -> &OwnedFd {
        match self {
            Self::EventFd(descriptor) | Self::Inotify(descriptor) => descriptor,
        }
    }

    /// Discards the pending notifications, if there are any.
    fn drain(&self) {
        let mut buffer = [MaybeUninit::uninit(); DRAIN_BYTES];
        while let Ok((filled, _)) = rustix::io::read(self.descriptor(), &mut buffer) {
            if filled.len() < DRAIN_BYTES {
                break;
            }
        }
    }
}

impl OomWatch {
    pub(super) fn new(poller: &mut Poller, host: &HostInfo) -> io::Result<Self> {
        let notifier = match host.facts.cgroups {
            Hierarchy::V1(_) => Notifier::EventFd(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?),
            Hierarchy::V2 { .. } => {
                let flags = inotify::CreateFlags::CLOEXEC | inotify::CreateFlags::NONBLOCK;
                Notifier::Inotify(inotify::init(flags)?)
            }
        };
        poller.watch(notifier.descriptor(), Source::Oom)?;
        Ok(Self { notifier, scans_due: 0 })
    }

    /// Watches a cgroup until it is removed.
    pub(super) fn watch(&self, location: &CgroupLocation) -> io::Result<()> {
        let Some(directory) = location.directory("memory") else {
            return Ok(());
        };
        match &self.notifier {
            Notifier::EventFd(eventfd) => {
                let control = File::open(directory.join("memory.oom_control"))?;
                let line = format!("{} {}", eventfd.as_raw_fd(), control.as_raw_fd());
                std::fs::write(directory.join("cgroup.event_control"), line)
            }
            Notifier::Inotify(inotify) => {
                inotify::add_watch(inotify, directory.join("memory.events"), inotify::WatchFlags::MODIFY)?;
                Ok(())
            }
        }
    }

    /// Handles an OOM notification, which also fires when a watched cgroup is removed.
    pub(super) fn notified(&mut self, timers: &mut Timers, container_count: usize) {
        self.notifier.drain();
        if self.scans_due == 0 {
            schedule_scan(timers, container_count);
        }
        self.scans_due = SCANS_PER_NOTIFICATION;
    }

    /// Counts a scan that the caller is about to make, and schedules the next if one is due.
    pub(super) fn count_scan(&mut self, timers: &mut Timers, container_count: usize) {
        self.scans_due = self.scans_due.saturating_sub(1);
        if self.scans_due > 0 {
            schedule_scan(timers, container_count);
        }
    }
}

/// Schedules a scan after a delay that grows with its cost. Removing a cgroup also causes a notification, so with a
/// fixed delay, removing all containers would take quadratic time.
fn schedule_scan(timers: &mut Timers, container_count: usize) {
    let count = u32::try_from(container_count).unwrap_or(u32::MAX);
    timers.add(SCAN_DELAY + SCAN_DELAY_PER_CONTAINER * count, TimerKind::OomScan);
}

/// v1 notifies when the limit is hit, before the kill is counted. A scan that is already scheduled may therefore come
/// too early, so a second one follows it.
const SCANS_PER_NOTIFICATION: u8 = 2;
const SCAN_DELAY: Duration = Duration::from_millis(20);
/// About fifty times as long as reading one counter takes.
const SCAN_DELAY_PER_CONTAINER: Duration = Duration::from_millis(1);
const DRAIN_BYTES: usize = 4096;
