//! Pool of pre-forked children, each waiting in its own cgroup.
//!
//! On cgroup v1, a container needs a cgroup in each of about ten hierarchies. A pre-forked child has already created
//! and entered them, and they are renamed to the container's. Each child is used once. On v2 a process is cloned
//! directly into its one cgroup, so no pool is needed.
//!
//! After a child has been taken, the pool *rests* for a moment: it forks only if it is empty, so that the forks do not
//! slow down the container that is starting.

use std::path::Path;
use std::time::Duration;

use shoal_backoff::Delays;

use crate::cgroup::{self, CgroupLocation, CgroupPlan, Hierarchy};
use crate::defaults::{CGROUP_PARENT, DOCKER_CGROUP_PARENT};
use crate::init_process::{FromChild, PreforkCgroup};
use crate::keeper::base::Base;
use crate::keeper::host::HostInfo;
use crate::keeper::poll::{Poller, Source, Token};
use crate::keeper::spawn::{Child, SpawnOptions, kill_and_reap, spawn};
use crate::keeper::timers::{TimerKind, Timers};
use crate::limits::STALE_CGROUP_BACKOFF;
use crate::plan::StartPlan;
use crate::spec::Resources;

/// The pre-forked children.
#[derive(Debug)]
pub(super) struct PreforkPool {
    target_size: usize,
    /// The parent of the children's cgroups.
    parent: String,
    /// Name prefix of this keeper's pre-fork cgroups.
    prefix: String,
    last_key: u64,
    children: Vec<PreforkedChild>,
    /// A child was taken less than [`REFILL_DELAY`] ago.
    is_resting: bool,
    /// Cgroups that are yet to be removed: those of discarded children, and those left by an earlier keeper with the
    /// same socket, whose children exit by themselves.
    stale_cgroups: Vec<CgroupLocation>,
    /// The delays between attempts to remove the stale cgroups. `None` if no retry is scheduled.
    stale_retries: Option<Delays>,
}

#[derive(Debug)]
struct PreforkedChild {
    key: u64,
    token: Token,
    /// The child has entered its cgroup and waits for a task.
    is_ready: bool,
    child: Child,
    location: CgroupLocation,
}

/// The namespaces that a pre-forked child is created with. It can serve only a container that needs exactly these.
const PREFORK_NAMESPACES: i32 = libc::CLONE_NEWPID | libc::CLONE_NEWIPC | libc::CLONE_NEWUTS;

impl PreforkPool {
    /// Creates an empty pool. On cgroup v2 it stays empty.
    pub(super) fn new(host: &HostInfo, target_size: usize) -> Self {
        let target_size = match host.facts.cgroups {
            Hierarchy::V1(_) => target_size,
            Hierarchy::V2 { .. } => 0,
        };
        Self {
            target_size,
            parent: host.facts.cgroup_parent.clone(),
            prefix: format!("{}{}-", host.prefork_prefix(), host.instance),
            last_key: 0,
            children: Vec::new(),
            is_resting: false,
            stale_cgroups: host.prefork_cgroups(),
            stale_retries: None,
        }
    }

    pub(super) fn pids(&self) -> impl Iterator<Item = u32> {
        self.children.iter().map(|preforked| preforked.child.pid)
    }

    /// Forks children until the pool is full. A resting pool is filled only to one child.
    pub(super) fn refill(&mut self, base: &mut Base) {
        let wanted = if self.is_resting {
            self.target_size.min(1)
        } else {
            self.target_size
        };
        while self.children.len() < wanted {
            if let Err(error) = self.fork_child(base) {
                eprintln!("failed to pre-fork a child: {error}; continuing without the pool");
                self.target_size = 0;
                return;
            }
        }
    }

    pub(super) fn end_rest(&mut self) {
        self.is_resting = false;
    }

    fn fork_child(&mut self, base: &mut Base) -> Result<(), Box<dyn std::error::Error>> {
        self.last_key += 1;
        let key = self.last_key;
        let name = format!("{}{key}", self.prefix);
        let facts = &base.host.facts;
        let plan = CgroupPlan::new(&facts.cgroups, &self.parent, &name, &Resources::default())?;
        let mut steps = plan.ancestors;
        if self.parent == facts.cgroup_parent {
            // The ancestors already exist, because the keeper's own cgroup is a sibling.
            steps.clear();
        }
        steps.extend(plan.own);
        let prefork_cgroup = PreforkCgroup {
            steps,
            location: plan.location,
        };
        let options = SpawnOptions {
            flags: PREFORK_NAMESPACES,
            prefork_cgroup: Some(&prefork_cgroup),
            ..SpawnOptions::default()
        };
        let child = spawn(&base.single, &options)?;
        let token = base.poller.watch(&child.control, Source::Prefork(key))?;
        self.children.push(PreforkedChild {
            key,
            token,
            is_ready: false,
            child,
            location: prefork_cgroup.location,
        });
        Ok(())
    }

    /// Takes a child that fits the plan, if there is one, and returns it with its cgroup.
    pub(super) fn take(&mut self, base: &mut Base, plan: &StartPlan) -> Option<(Child, CgroupLocation)> {
        if plan.namespaces.clone_flags() != PREFORK_NAMESPACES {
            return None;
        }
        // A cgroup can be renamed only within its parent.
        let parent = Path::new(&plan.cgroup.location.path).parent();
        let uses_docker_parent = parent == Some(Path::new(DOCKER_CGROUP_PARENT));
        if uses_docker_parent && self.parent == CGROUP_PARENT {
            // The daemon has Docker's socket, so the following containers will have this parent too.
            DOCKER_CGROUP_PARENT.clone_into(&mut self.parent);
            self.discard_all(&mut base.poller);
        }
        let fits =
            |preforked: &PreforkedChild| preforked.is_ready && Path::new(&preforked.location.path).parent() == parent;
        let index = self.children.iter().position(fits)?;
        let preforked = self.children.remove(index);
        base.poller.unwatch(&preforked.child.control, preforked.token);
        if !self.is_resting {
            self.is_resting = true;
            base.timers.add(REFILL_DELAY, TimerKind::RefillPool);
        }
        Some((preforked.child, preforked.location))
    }

    /// Handles a message or EOF from a pre-forked child.
    pub(super) fn control_ready(&mut self, poller: &mut Poller, key: u64) {
        let Some(index) = self.children.iter().position(|preforked| preforked.key == key) else {
            return;
        };
        let preforked = &mut self.children[index];
        let input = preforked.child.control.read();
        for report in input.reports {
            match report.message {
                FromChild::Parked => preforked.is_ready = true,
                FromChild::Failed(failure) => eprintln!("failed to pre-fork a child: {failure}"),
                FromChild::Forked { .. } | FromChild::HoldRoot | FromChild::Built | FromChild::Executing => {}
            }
        }
        if input.is_closed {
            let preforked = self.children.remove(index);
            if !preforked.is_ready {
                // Pre-forking does not work on this host, so stop trying.
                self.target_size = 0;
            }
            self.discard(poller, preforked);
        }
    }

    /// Kills all children and removes their cgroups.
    pub(super) fn discard_all(&mut self, poller: &mut Poller) {
        for preforked in std::mem::take(&mut self.children) {
            self.discard(poller, preforked);
        }
    }

    fn discard(&mut self, poller: &mut Poller, preforked: PreforkedChild) {
        poller.unwatch(&preforked.child.control, preforked.token);
        kill_and_reap(preforked.child);
        if cgroup::remove(&preforked.location).is_err() {
            self.stale_cgroups.push(preforked.location);
        }
    }

    /// Returns whether there are stale cgroups for which no timer is pending.
    pub(super) fn has_new_stale_cgroups(&self) -> bool {
        !self.stale_cgroups.is_empty() && self.stale_retries.is_none()
    }

    /// Tries to remove the stale cgroups, and schedules a retry if any remain.
    pub(super) fn remove_stale_cgroups(&mut self, timers: &mut Timers) {
        for location in std::mem::take(&mut self.stale_cgroups) {
            if cgroup::remove(&location).is_err() {
                self.stale_cgroups.push(location);
            }
        }
        if self.stale_cgroups.is_empty() {
            self.stale_retries = None;
        } else {
            let retries = self.stale_retries.get_or_insert(STALE_CGROUP_BACKOFF.start());
            timers.add(retries.advance(), TimerKind::RemoveStale);
        }
    }
}

/// How long a pool that is not empty waits to replace a child, so that this does not delay a short `run`.
const REFILL_DELAY: Duration = Duration::from_millis(50);
