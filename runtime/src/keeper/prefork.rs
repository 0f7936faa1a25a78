//! Pool of pre-forked children, each waiting in its own cgroup.
//!
//! On cgroup v1, a container needs a cgroup in each of about ten hierarchies. A pre-forked child has already created
//! and entered them, and they are renamed to the container's. Each child is used once. On v2 a process is cloned
//! directly into its one cgroup, so no pool is needed.

use std::os::fd::AsFd;
use std::path::Path;
use std::time::Duration;

use crate::cgroup::{self, CgroupLocation, CgroupPlan, Hierarchy};
use crate::init_process::{FromChild, PreforkCgroup};
use crate::keeper::host::Host;
use crate::keeper::poll::{Source, Token};
use crate::keeper::run::Keeper;
use crate::keeper::spawn::{Child, SpawnOptions, kill_and_reap, spawn};
use crate::keeper::timers::TimerKind;
use crate::plan::StartPlan;
use crate::spec::Resources;

/// The pre-forked children.
#[derive(Debug)]
pub(super) struct PreforkPool {
    target_size: usize,
    /// Name prefix of this keeper's pre-fork cgroups.
    prefix: String,
    next: u64,
    children: Vec<PreforkedChild>,
    /// A child was taken less than [`REFILL_DELAY`] ago.
    pub(super) is_resting: bool,
    /// Cgroups left by an earlier keeper with the same socket. Its children in them exit by themselves.
    stale: Vec<CgroupLocation>,
    /// Current delay before retrying their removal. `None` if no retry is scheduled.
    stale_pause: Option<Duration>,
}

/// One pre-forked child.
#[derive(Debug)]
pub(super) struct PreforkedChild {
    key: u64,
    token: Token,
    ready: bool,
    pub(super) child: Child,
    pub(super) location: CgroupLocation,
}

/// The namespaces that a pre-forked child is created with. It can serve only a container that needs exactly these.
const PREFORK_NAMESPACES: i32 = libc::CLONE_NEWPID | libc::CLONE_NEWIPC | libc::CLONE_NEWUTS;

impl PreforkPool {
    pub(super) fn new(host: &Host, target_size: usize) -> Self {
        let target_size = if matches!(host.facts.cgroups, Hierarchy::V1(_)) {
            target_size
        } else {
            0
        };
        let prefix = format!("{}{}-", host.prefork_prefix(), host.instance);
        Self {
            target_size,
            prefix,
            next: 0,
            children: Vec::new(),
            is_resting: false,
            stale: host.prefork_cgroups(),
            stale_pause: None,
        }
    }

    pub(super) fn pids(&self) -> impl Iterator<Item = u32> {
        self.children.iter().map(|preforked| preforked.child.pid)
    }
}

impl Keeper {
    /// Forks children until the pool is full. Does nothing while containers are being set up, to avoid competing with
    /// them.
    pub(super) fn refill_prefork_pool(&mut self) {
        if !self.prefork.stale.is_empty() && self.prefork.stale_pause.is_none() {
            self.remove_stale();
        }
        // A host that has never had a container spends no memory on the pool.
        if self.next_serial == 0 {
            return;
        }
        let wanted = if self.prefork.is_resting { 1 } else { usize::MAX };
        while self.building == 0 && self.prefork.children.len() < self.prefork.target_size.min(wanted) {
            if let Err(error) = self.prefork_child() {
                eprintln!("failed to pre-fork a child: {error}; continuing without the pool");
                self.prefork.target_size = 0;
            }
        }
    }

    fn prefork_child(&mut self) -> Result<(), Box<dyn std::error::Error>> {
        self.prefork.next += 1;
        let key = self.prefork.next;
        let name = format!("{}{key}", self.prefork.prefix);
        let facts = &self.host.facts;
        let plan = CgroupPlan::new(&facts.cgroups, &facts.cgroup_parent, &name, &Resources::default())?;
        // The ancestors already exist, because the keeper's own cgroup is a sibling.
        let prefork_cgroup = PreforkCgroup {
            steps: plan.own,
            location: plan.location,
        };
        let child = spawn(
            &self.single,
            &SpawnOptions {
                flags: PREFORK_NAMESPACES,
                prefork_cgroup: Some(&prefork_cgroup),
                ..Default::default()
            },
        )?;
        let token = self.poller.watch(&child.control, Source::Prefork(key))?;
        self.prefork.children.push(PreforkedChild {
            key,
            token,
            ready: false,
            child,
            location: prefork_cgroup.location,
        });
        Ok(())
    }

    /// Takes a pre-forked child that fits the plan, if there is one.
    pub(super) fn take_preforked(&mut self, plan: &StartPlan) -> Option<(Child, CgroupLocation)> {
        let own = &plan.cgroup.location.path;
        let has_same_parent =
            |preforked: &PreforkedChild| Path::new(&preforked.location.path).parent() == Path::new(own).parent();
        if plan.namespaces.clone_flags() != PREFORK_NAMESPACES {
            return None;
        }
        let at = self
            .prefork
            .children
            .iter()
            .position(|preforked| preforked.ready && has_same_parent(preforked))?;
        let preforked = self.prefork.children.remove(at);
        self.poller.unwatch(preforked.child.control.as_fd(), preforked.token);
        if !self.prefork.is_resting {
            self.prefork.is_resting = true;
            self.timers.add(REFILL_DELAY, TimerKind::RefillPool);
        }
        Some((preforked.child, preforked.location))
    }

    /// Handles a message or EOF from a pre-forked child.
    pub(super) fn preforked_ready(&mut self, key: u64) {
        let Some(at) = self.prefork.children.iter().position(|preforked| preforked.key == key) else {
            return;
        };
        let preforked = &mut self.prefork.children[at];
        let (messages, open) = preforked.child.control.read();
        for (message, _) in messages {
            match message {
                FromChild::Parked => preforked.ready = true,
                FromChild::Failed(failure) => eprintln!("failed to pre-fork a child: {failure}"),
                FromChild::Forked { .. } | FromChild::HoldRoot | FromChild::Built | FromChild::Executing => {}
            }
        }
        if !open {
            let preforked = self.prefork.children.remove(at);
            if !preforked.ready {
                // Pre-forking does not work on this host, so stop trying.
                self.prefork.target_size = 0;
            }
            self.discard_preforked(preforked);
        }
    }

    fn discard_preforked(&mut self, preforked: PreforkedChild) {
        self.poller.unwatch(preforked.child.control.as_fd(), preforked.token);
        kill_and_reap(preforked.child);
        if cgroup::remove(&preforked.location).is_err() {
            self.prefork.stale.push(preforked.location);
        }
    }

    /// Tries to remove the cgroups that earlier keepers left.
    pub(super) fn remove_stale(&mut self) {
        self.prefork.stale.retain(|location| cgroup::remove(location).is_err());
        let last = self.prefork.stale_pause.take();
        if !self.prefork.stale.is_empty() {
            // Back off, because the cgroup may stay occupied by another keeper's children or a stuck process.
            let pause = last.map_or(STALE_PAUSES.0, |last| (last * 2).min(STALE_PAUSES.1));
            self.prefork.stale_pause = Some(pause);
            self.timers.add(pause, TimerKind::RemoveStale);
        }
    }

    /// Kills the pre-forked children and removes the keeper's own cgroups.
    pub(super) fn close(&mut self) {
        for preforked in std::mem::take(&mut self.prefork.children) {
            self.discard_preforked(preforked);
        }
        let own = self.host.own_cgroup().map(|plan| plan.location);
        if let Ok(own) = own {
            let left = cgroup::enter(&self.host.locate("/")).and_then(|()| cgroup::remove(&own));
            if let Err(error) = left {
                eprintln!("failed to leave the keeper's cgroup: {error}: {}", error.source);
            }
        }
        // The parent stays when another keeper uses it.
        cgroup::remove_empty(&self.host.locate(&self.host.facts.cgroup_parent));
    }
}

/// How long a pool that is not empty waits to replace a child, so that this does not delay a short `run`.
const REFILL_DELAY: Duration = Duration::from_millis(50);
/// Initial and maximum delay between attempts to remove stale cgroups.
const STALE_PAUSES: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(10));
