//! Compares the kernel's network state with the desired state and repairs any differences.
//!
//! A verification runs every few seconds and on request. This module puts its checks in order and collects their
//! findings. The parts of the actor do the reading and the repairs.

use std::error::Error;

use super::Actor;
use super::differences::{NO_ISOLATION, NO_RETURN_PATH, Trigger};
use super::forwarding::ensure_forwarding;
use super::verify_schedule::Depth;
use crate::NetworkError;
use crate::firewall::ReplyHook;
use crate::limits::DIFFERENCES_MAX;

/// One part of the state that is verified and repaired.
#[derive(Debug, Clone, Copy)]
enum Check {
    Forwarding,
    Drift,
    ProbeReplies,
    Rules,
    IpsecPolicies,
    Mesh,
    Peers,
    VirtualIps,
}

impl Check {
    /// In dependency order: VXLAN interfaces must exist before the entries that use them.
    const ALL: [Self; 8] = [
        Self::Forwarding,
        Self::Drift,
        Self::ProbeReplies,
        Self::Rules,
        Self::IpsecPolicies,
        Self::Mesh,
        Self::Peers,
        Self::VirtualIps,
    ];

    /// Returns the least depth of a verification that includes this check.
    fn depth(self) -> Depth {
        match self {
            Self::Forwarding | Self::ProbeReplies | Self::Rules | Self::IpsecPolicies => Depth::Quick,
            Self::Drift | Self::Mesh | Self::Peers | Self::VirtualIps => Depth::Full,
        }
    }
}

impl Actor {
    /// Verifies and repairs the kernel's state. Returns one line for each difference. If a check fails, the others
    /// still run.
    pub(super) fn verify(&mut self, trigger: Trigger) -> Result<Vec<String>, NetworkError> {
        let depth = match trigger {
            Trigger::Requested => Depth::Full,
            Trigger::Periodic => self.verify_schedule.next_depth(self.endpoints.count()),
        };
        let mut results = Vec::new();
        for check in Check::ALL.into_iter().filter(|check| check.depth() <= depth) {
            results.push(self.run_check(check, trigger));
            // Nobody waits for a periodic verification, so queued jobs run between its checks.
            if trigger == Trigger::Periodic {
                self.serve_queued();
            }
        }
        let mut found = Vec::new();
        for result in results {
            found.extend(result?);
        }
        for difference in &found {
            tracing::warn!(
                difference,
                "kernel network state differed from the desired state; reapplied it"
            );
        }
        if trigger == Trigger::Requested {
            self.add_unrepaired_faults(&mut found);
        }
        if found.len() > DIFFERENCES_MAX {
            let more = found.len() - DIFFERENCES_MAX;
            found.truncate(DIFFERENCES_MAX);
            found.push(format!("and {more} more"));
        }
        Ok(found)
    }

    /// Runs a periodic verification and logs any error.
    pub(super) fn verify_periodically(&mut self) {
        if let Err(error) = self.verify(Trigger::Periodic) {
            self.verify_schedule.make_next_full();
            tracing::warn!(
                error = &error as &dyn Error,
                "failed to verify the kernel network state"
            );
        }
    }

    fn run_check(&mut self, check: Check, trigger: Trigger) -> Result<Vec<String>, NetworkError> {
        match check {
            Check::Forwarding => ensure_forwarding(&self.config, &mut self.executor),
            Check::Drift => self.repair_drift(),
            Check::ProbeReplies => {
                self.if_in_swarm(|path| path.update_probe_replies())?;
                Ok(Vec::new())
            }
            Check::Rules => Ok(self.each_path(|path| path.verify_rules(trigger))?.concat()),
            Check::IpsecPolicies => {
                self.each_path(|path| path.poll_ipsec_policies())?;
                Ok(Vec::new())
            }
            Check::Mesh => self.verify_mesh(),
            Check::Peers => self.overlays.verify_peers(&mut self.executor),
            Check::VirtualIps => Ok(self.each_path(|path| path.verify_vips(trigger))?.concat()),
        }
    }

    /// Verifies the eBPF programs for published ports. That checks their tc filters by replacing them, so filter
    /// changes are ignored meanwhile. Otherwise each full verification would trigger another one.
    fn verify_mesh(&mut self) -> Result<Vec<String>, NetworkError> {
        self.verify_schedule.ignore_filters()?;
        let found = self.each_path(|path| path.verify_mesh());
        self.verify_schedule.watch_filters()?;
        Ok(found?.concat())
    }

    /// Adds the faults that Shoal only reports: missing kernel features, and changes that containers made themselves.
    fn add_unrepaired_faults(&self, found: &mut Vec<String>) {
        if self.scopes.lacks_isolation() {
            found.insert(0, NO_ISOLATION.to_owned());
        }
        if self.scopes.namespaces_track_return_path() && self.reply_hook == ReplyHook::Missing {
            found.push(NO_RETURN_PATH.to_owned());
        }
        found.extend(self.endpoints.check_container_interfaces());
    }
}
