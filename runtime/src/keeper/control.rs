//! Changes the cgroup of a live container: pauses and unpauses it, and updates its resource limits.

use std::fs;
use std::time::{Duration, Instant};

use crate::cgroup::{self, CgroupPlan};
use crate::failure::Failure;
use crate::keeper::clients::ReplyTo;
use crate::keeper::container::Container;
use crate::keeper::poll::Serial;
use crate::keeper::record::FROZEN;
use crate::keeper::run::Keeper;
use crate::keeper::start::system_failure;
use crate::keeper::timers::TimerKind;
use crate::limits::FREEZE_TIMEOUT;
use crate::spec::{ContainerId, Resources};

impl Keeper {
    /// Freezes a running container, for no longer than `limit`. Responds once all of its processes have stopped.
    pub(super) fn pause(&mut self, reply: ReplyTo, id: &ContainerId, limit: Option<Duration>) {
        let serial = match self.find(id) {
            Ok(serial) => serial,
            Err(failure) => return self.send_failure(reply, failure),
        };
        self.with_container(serial, |keeper, container| {
            let until = limit.map(|limit| Instant::now() + limit);
            match keeper.set_freeze_limit(container, until) {
                Ok(()) => container.pausing.push((reply, Instant::now())),
                Err(failure) => keeper.send_failure(reply, failure),
            }
        });
        if let Some(limit) = limit {
            self.timers.add(limit, TimerKind::FreezeLimit(serial));
        }
        self.continue_pause(serial);
    }

    fn set_freeze_limit(&self, container: &mut Container, until: Option<Instant>) -> Result<(), Failure> {
        if container.frozen_until.is_some() != until.is_some() {
            let marker = self.records.path(&container.record.id, FROZEN);
            let marked = if until.is_some() {
                fs::write(marker, "")
            } else {
                fs::remove_file(marker)
            };
            marked.map_err(system_failure("record the freeze"))?;
        }
        container.frozen_until = until;
        Ok(())
    }

    pub(super) fn enforce_freeze_limit(&mut self, serial: Serial) {
        self.with_container(serial, Self::thaw_if_due);
    }

    pub(super) fn end_inherited_freeze(&mut self, container: &mut Container) {
        if self.records.path(&container.record.id, FROZEN).exists() {
            container.frozen_until = Some(Instant::now());
            self.thaw_if_due(container);
        }
    }

    fn thaw_if_due(&mut self, container: &mut Container) {
        if container.frozen_until.is_some_and(|until| until <= Instant::now())
            && let Err(failure) = self.thaw(container)
        {
            eprintln!("{}: {failure}", container.record.id);
        }
    }

    /// Thaws a container. Fails unless it has been frozen without interruption.
    pub(super) fn end_freeze(&mut self, id: &ContainerId) -> Result<(), Failure> {
        let serial = self.find(id)?;
        let end = |keeper: &mut Self, container: &mut Container| match container.frozen_until {
            Some(_) => keeper.thaw(container),
            None => Err(container.wrong_status("thawed")),
        };
        self.with_container(serial, end)
            .unwrap_or_else(|| Err(Failure::NotFound { id: id.clone() }))
    }

    /// Responds to the pending pause requests if the container is frozen, and otherwise tries again later.
    pub(super) fn continue_pause(&mut self, serial: Serial) {
        self.with_container(serial, |keeper, container| {
            let Some((_, since)) = container.pausing.first() else {
                return;
            };
            let location = keeper.host.locate(&container.record.cgroup);
            let failure = match container.is_running().then(|| cgroup::freeze(&location)) {
                Some(Ok(true)) => {
                    keeper.watch_for_kill(serial, container);
                    return keeper.finish_pause(container, &Ok(()));
                }
                Some(Ok(false)) if since.elapsed() < FREEZE_TIMEOUT => {
                    return keeper.timers.add(FREEZE_POLL, TimerKind::Freeze(serial));
                }
                Some(Ok(false)) => system_failure("freeze the container")(rustix::io::Errno::TIMEDOUT.into()),
                Some(Err(error)) => system_failure("freeze the container")(error),
                None => container.wrong_status("paused"),
            };
            keeper.finish_pause(container, &Err(failure));
            if let Err(failure) = keeper.thaw(container) {
                eprintln!("{}: {failure}", container.record.id);
            }
        });
    }

    fn finish_pause(&mut self, container: &mut Container, outcome: &Result<(), Failure>) {
        for (reply, _) in std::mem::take(&mut container.pausing) {
            self.send_result(reply, outcome.clone());
        }
    }

    pub(super) fn unpause(&mut self, id: &ContainerId) -> Result<(), Failure> {
        let serial = self.find(id)?;
        let unpause = |keeper: &mut Self, container: &mut Container| {
            if container.is_running() {
                keeper.thaw(container)
            } else {
                Err(container.wrong_status("unpaused"))
            }
        };
        self.with_container(serial, unpause).unwrap_or(Ok(()))
    }

    /// Thaws a container and cancels a pause that is in progress. On cgroup v1, even SIGKILL waits for this.
    pub(super) fn thaw(&mut self, container: &mut Container) -> Result<(), Failure> {
        if !container.pausing.is_empty() {
            let cancelled = system_failure("freeze the container")(rustix::io::Errno::CANCELED.into());
            self.finish_pause(container, &Err(cancelled));
        }
        cgroup::thaw(&self.host.locate(&container.record.cgroup)).map_err(system_failure("thaw the container"))?;
        self.set_freeze_limit(container, None)
    }

    /// When the init process of a PID namespace exits, the kernel kills the other processes and waits for them. On cgroup
    /// v1 a frozen process cannot die, so a paused container in a shared namespace is polled for that signal.
    pub(super) fn watch_for_kill(&mut self, serial: Serial, container: &Container) {
        if container.record.host_pids && !self.host.locate(&container.record.cgroup).v2 && self.is_paused(container) {
            self.timers.add(KILL_POLL, TimerKind::ThawIfKilled(serial));
        }
    }

    pub(super) fn thaw_if_killed(&mut self, serial: Serial) {
        self.with_container(serial, |keeper, container| {
            if !(container.is_running() && has_pending_kill(container.record.pid)) {
                keeper.watch_for_kill(serial, container);
            } else if let Err(failure) = keeper.thaw(container) {
                eprintln!("{}: {failure}", container.record.id);
            }
        });
    }

    pub(super) fn is_paused(&self, container: &Container) -> bool {
        container.is_running() && cgroup::is_frozen(&self.host.locate(&container.record.cgroup))
    }

    /// Applies the limits that `resources` sets to a container that has not exited.
    pub(super) fn update(&mut self, id: &ContainerId, resources: &Resources) -> Result<(), Failure> {
        let serial = self.find(id)?;
        self.with_container(serial, |keeper, container| {
            keeper.update_container(container, resources)
        })
        .unwrap_or(Ok(()))
    }

    fn update_container(&self, container: &mut Container, resources: &Resources) -> Result<(), Failure> {
        if container.process.is_none() {
            return Err(container.wrong_status("updated"));
        }
        let record = &mut container.record;
        let steps = CgroupPlan::update(&self.host.facts.cgroups, &record.cgroup, resources)?;
        cgroup::apply_or_revert(&steps).map_err(|error| system_failure(&error.what)(error.source))?;
        if resources.memory.is_some() && !record.memory_limited {
            self.oom
                .watch(&self.host.locate(&record.cgroup))
                .map_err(system_failure("watch for OOM kills"))?;
            record.memory_limited = true;
        }
        if resources.nano_cpus.is_some() || resources.cpu_quota.is_some() {
            record.milli_cpus = cgroup::milli_cpus(resources);
        }
        self.records
            .mark_updated(record)
            .map_err(system_failure("record the update"))
    }
}

fn has_pending_kill(pid: u32) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let mask = status
        .lines()
        .find_map(|line| u128::from_str_radix(line.strip_prefix("ShdPnd:")?.trim(), 16).ok());
    mask.is_some_and(|mask| mask & (1 << (libc::SIGKILL - 1)) != 0)
}

/// How long a paused container can delay the exit of the container whose PID namespace it shares.
const KILL_POLL: Duration = Duration::from_millis(200);
/// Delay between checks of a cgroup that is being frozen. Its processes usually stop within a scheduler tick.
const FREEZE_POLL: Duration = Duration::from_millis(2);
