//! A container's cgroup: reads its counters, updates its limits, and removes it after the container has exited.

use std::time::{Duration, Instant};

use super::{Container, Phase};
use crate::cgroup::{self, CgroupLocation, CgroupPlan};
use crate::failure::Failure;
use crate::keeper::base::Base;
use crate::keeper::error::system_failure;
use crate::keeper::oom::OomWatch;
use crate::keeper::timers::TimerKind;
use crate::limits::CGROUP_REMOVAL_MAX;
use crate::spec::Resources;
use crate::state::Stats;

/// Progress of removing a container's cgroup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CgroupRemoval {
    /// The cgroup is still in use.
    Pending,
    /// The first attempt failed at this time.
    FailingSince(Instant),
    /// The cgroup was removed, or the keeper gave up.
    Done,
}

impl Container {
    pub(in crate::keeper) fn cgroup(&self, base: &Base) -> CgroupLocation {
        base.host.locate(&self.record.cgroup)
    }

    pub(in crate::keeper) fn stats(&self, base: &Base) -> Result<Stats, Failure> {
        if !self.is_live() {
            return Err(self.wrong_status("queried for stats"));
        }
        Ok(cgroup::stats(&self.cgroup(base)))
    }

    /// Reads the OOM kill counter, and returns whether it has grown since the last call.
    pub(in crate::keeper) fn take_new_oom_kills(&mut self, base: &Base) -> bool {
        if !self.record.memory_limited || !self.is_running() {
            return false;
        }
        let kills = cgroup::oom_kills(&self.cgroup(base));
        let has_grown = kills > self.oom_kills;
        if has_grown {
            self.oom_kills = kills;
        }
        has_grown
    }

    /// Applies the limits that `resources` sets to a container that has not exited.
    pub(in crate::keeper) fn update(
        &mut self,
        base: &Base,
        oom: &OomWatch,
        resources: &Resources,
    ) -> Result<(), Failure> {
        if !self.is_live() {
            return Err(self.wrong_status("updated"));
        }
        let steps = CgroupPlan::update(&base.host.facts.cgroups, &self.record.cgroup, resources)?;
        cgroup::apply_or_revert(&steps).map_err(|error| system_failure(&error.what)(error.source))?;
        if resources.memory.is_some() && !self.record.memory_limited {
            oom.watch(&self.cgroup(base))
                .map_err(system_failure("watch for OOM kills"))?;
            self.record.memory_limited = true;
        }
        if resources.nano_cpus.is_some() || resources.cpu_quota.is_some() {
            self.record.milli_cpus = cgroup::milli_cpus(resources);
        }
        base.records
            .mark_updated(&self.record)
            .map_err(system_failure("record the update"))
    }

    /// Removes the cgroup if the container has exited. Schedules a retry if that fails, because the kernel may need a
    /// moment to release the processes.
    pub(in crate::keeper) fn try_remove_cgroup(&mut self, base: &mut Base) {
        let has_exited = matches!(self.phase, Phase::Exited | Phase::Discarding { .. });
        if !has_exited || self.cgroup_removal == CgroupRemoval::Done {
            return;
        }
        let Err(error) = cgroup::remove(&self.cgroup(base)) else {
            self.cgroup_removal = CgroupRemoval::Done;
            return;
        };
        let since = match self.cgroup_removal {
            CgroupRemoval::FailingSince(since) => since,
            CgroupRemoval::Pending | CgroupRemoval::Done => Instant::now(),
        };
        if since.elapsed() < CGROUP_REMOVAL_MAX {
            self.cgroup_removal = CgroupRemoval::FailingSince(since);
            self.kill_members_in_shared_pid_namespace(base);
            base.timers.add(REMOVAL_PAUSE, TimerKind::RemoveCgroup(self.serial));
        } else {
            eprintln!(
                "{}: {error}: {}; leaving the cgroup in place",
                self.record.id, error.source
            );
            self.cgroup_removal = CgroupRemoval::Done;
        }
    }
}

/// Delay between attempts to remove a cgroup.
const REMOVAL_PAUSE: Duration = Duration::from_millis(2);
