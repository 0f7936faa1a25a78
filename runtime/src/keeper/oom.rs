//! Detects OOM kills. The kernel's notification does not identify the cgroup, so the per-container counters are
//! scanned.

use std::fs::File;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::time::Duration;

use rustix::event::{EventfdFlags, eventfd};
use rustix::fs::inotify;

use crate::cgroup::{self, CgroupLocation, Hierarchy};
use crate::keeper::host::Host;
use crate::keeper::poll::{Poller, Source};
use crate::keeper::run::Keeper;
use crate::keeper::timers::TimerKind;
use crate::state::Event;

/// One descriptor for all containers: an eventfd that v1's memory cgroups signal, or an inotify on v2's event files.
#[derive(Debug)]
pub(super) enum OomWatch {
    V1(OwnedFd),
    V2(OwnedFd),
}

impl OomWatch {
    pub(super) fn new(poller: &mut Poller, host: &Host) -> io::Result<Self> {
        let watch = match host.facts.cgroups {
            Hierarchy::V1(_) => Self::V1(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?),
            Hierarchy::V2 { .. } => Self::V2(inotify::init(
                inotify::CreateFlags::CLOEXEC | inotify::CreateFlags::NONBLOCK,
            )?),
        };
        let (Self::V1(descriptor) | Self::V2(descriptor)) = &watch;
        poller.watch(descriptor, Source::Oom)?;
        Ok(watch)
    }

    /// Watches a cgroup until it is removed.
    pub(super) fn watch(&self, location: &CgroupLocation) -> io::Result<()> {
        let Some(directory) = location.directory("memory") else {
            return Ok(());
        };
        match self {
            Self::V1(eventfd) => {
                let control = File::open(directory.join("memory.oom_control"))?;
                let line = format!("{} {}", eventfd.as_raw_fd(), control.as_fd().as_raw_fd());
                std::fs::write(directory.join("cgroup.event_control"), line)
            }
            Self::V2(inotify) => {
                inotify::add_watch(inotify, directory.join("memory.events"), inotify::WatchFlags::MODIFY)?;
                Ok(())
            }
        }
    }

    fn drain(&self) {
        let (Self::V1(descriptor) | Self::V2(descriptor)) = self;
        let mut buffer = [MaybeUninit::uninit(); DRAIN_BYTES];
        // The content is irrelevant, and it may have been drained already.
        while matches!(rustix::io::read(descriptor, &mut buffer), Ok((taken, _)) if taken.len() == DRAIN_BYTES) {}
    }
}

impl Keeper {
    /// Handles an OOM notification, which also fires when a watched cgroup is removed.
    pub(super) fn oom_ready(&mut self) {
        self.oom.drain();
        // v1 notifies when the limit is hit, before the kill is counted, so a scan that is about to run is not enough.
        if std::mem::replace(&mut self.oom_scans_due, 2) == 0 {
            self.schedule_oom_scan();
        }
    }

    /// The delay grows with the cost of a scan, so that removing all containers takes linear time.
    fn schedule_oom_scan(&mut self) {
        let count = u32::try_from(self.containers.len()).unwrap_or(u32::MAX);
        self.timers
            .add(SCAN_DELAY + SCAN_DELAY_PER_CONTAINER * count, TimerKind::OomScan);
    }

    /// Scans the OOM kill counters of all running containers with a memory limit.
    pub(super) fn oom_scan(&mut self) {
        self.oom_scans_due = self.oom_scans_due.saturating_sub(1);
        if self.oom_scans_due > 0 {
            self.schedule_oom_scan();
        }
        let mut hit = Vec::new();
        for container in self.containers.values_mut() {
            if container.record.memory_limited && container.is_running() {
                let kills = cgroup::oom_kills(&self.host.locate(&container.record.cgroup));
                if kills > container.oom_kills {
                    container.oom_kills = kills;
                    hit.push(container.record.id.clone());
                }
            }
        }
        for id in hit {
            self.broadcast(&Event::OomKilled { id });
        }
    }
}

const SCAN_DELAY: Duration = Duration::from_millis(20);
/// About fifty times as long as reading one counter takes.
const SCAN_DELAY_PER_CONTAINER: Duration = Duration::from_millis(1);
const DRAIN_BYTES: usize = 4096;
