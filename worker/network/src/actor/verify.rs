//! Compares the kernel's network state with the desired state and repairs any differences.
//!
//! Runs every few seconds and on request. The `drift`, `nftables`, `mesh`, `networks` and `vip` modules do the reading
//! and the repairs.
//!
//! A full verification takes time for every container. A host with many therefore runs it only after the kernel has
//! reported a change, and at longer intervals for eBPF maps and other state that has no notifications.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fmt::Display;

use super::Actor;
use super::start::kernel;
use crate::NetworkError;
use crate::firewall::ReplyHook;
use crate::limits::{DIFFERENCES_MAX, ENDPOINTS_PER_SKIPPED_VERIFICATION};
use crate::netlink::ChangeMonitor;

/// What started a verification.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Trigger {
    Requested,
    /// Queued commands take priority over a periodic verification.
    Periodic,
}

/// Reported if the kernel cannot isolate networks. Shoal cannot repair this.
pub(super) const NO_ISOLATION: &str =
    "containers on different networks can reach each other on this host; the kernel needs NF_TABLES_BRIDGE";

/// Reported if the kernel cannot return replies to the node that forwarded a request. Shoal cannot repair this.
pub(super) const NO_RETURN_PATH: &str = "tasks on this host cannot answer clients that connect through other nodes; the kernel needs NF_CONNTRACK_ZONES, and NET_CLS_BPF or NETFILTER_EGRESS";

/// Verifies and repairs one part of the state.
type Check = fn(&mut Actor, Trigger) -> Result<Vec<String>, NetworkError>;

/// Which checks a verification includes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Depth {
    /// Only forwarding, the firewall and IPsec policies, which are quick to read.
    Quick,
    Full,
}

/// In dependency order: tunnels must exist before the entries that use them.
const CHECKS: [(Depth, Check); 8] = [
    (Depth::Quick, |actor, _| actor.ensure_forwarding()),
    (Depth::Full, |actor, _| actor.repair_drift()),
    (Depth::Quick, |actor, _| {
        actor.update_probe_replies().map(|()| Vec::new())
    }),
    (Depth::Quick, |actor, trigger| {
        Ok(actor.each_path(|path| path.verify_rules(trigger))?.concat())
    }),
    (Depth::Quick, |actor, _| {
        actor.each_path(|path| path.poll_ipsec_policies()).map(|_| Vec::new())
    }),
    (Depth::Full, verify_mesh),
    (Depth::Full, |actor, _| actor.verify_peers()),
    (Depth::Full, |actor, trigger| {
        Ok(actor.each_path(|path| path.verify_vips(trigger))?.concat())
    }),
];

/// The mesh checks its tc filters by replacing them. That must not count as a change, or every verification would be full.
fn verify_mesh(actor: &mut Actor, _: Trigger) -> Result<Vec<String>, NetworkError> {
    actor
        .verify_schedule
        .changes
        .watch_filters(false)
        .map_err(kernel("unsubscribe from tc changes"))?;
    let found = actor.each_path(|path| path.verify_mesh());
    actor
        .verify_schedule
        .changes
        .watch_filters(true)
        .map_err(kernel("subscribe to tc changes"))?;
    Ok(found?.concat())
}

/// Decides which periodic verifications are full ones.
#[derive(Debug)]
pub(super) struct VerifySchedule {
    changes: ChangeMonitor,
    /// The quick verifications that may still precede the next full one.
    skips_left: usize,
}

impl VerifySchedule {
    pub(super) fn open() -> std::io::Result<Self> {
        Ok(Self {
            changes: ChangeMonitor::open()?,
            skips_left: 0,
        })
    }

    fn next_depth(&mut self, endpoints: usize) -> Depth {
        if self.changes.take_changed() || self.skips_left == 0 {
            self.skips_left = endpoints / ENDPOINTS_PER_SKIPPED_VERIFICATION;
            return Depth::Full;
        }
        self.skips_left -= 1;
        Depth::Quick
    }
}

impl Actor {
    /// Verifies and repairs the kernel's state. Returns one line for each difference.
    pub(super) fn verify(&mut self, trigger: Trigger) -> Result<Vec<String>, NetworkError> {
        let depth = match trigger {
            Trigger::Requested => Depth::Full,
            Trigger::Periodic => self.verify_schedule.next_depth(self.endpoints.len()),
        };
        let mut parts = Vec::new();
        for (_, check) in CHECKS.iter().filter(|(needed, _)| *needed <= depth) {
            parts.push(check(self, trigger));
            if trigger == Trigger::Periodic {
                self.serve_queued();
            }
        }
        let mut found = Vec::new();
        for part in parts {
            found.extend(part?);
        }
        for difference in &found {
            tracing::warn!(
                difference,
                "kernel network state differed from the desired state; reapplied it"
            );
        }
        if trigger == Trigger::Requested && self.scopes.values().any(|scope| scope.rules.lacks_bridge_table) {
            found.insert(0, NO_ISOLATION.to_owned());
        }
        if trigger == Trigger::Requested {
            let lacks_return_path = self.namespaces_track_return_path() && self.reply_hook == ReplyHook::Missing;
            found.extend(lacks_return_path.then(|| NO_RETURN_PATH.to_owned()));
            found.extend(self.check_container_interfaces());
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
            self.verify_schedule.skips_left = 0;
            tracing::warn!(
                error = &error as &dyn Error,
                "failed to verify the kernel network state"
            );
        }
    }
}

/// Returns one line for each key whose actual values differ from the desired ones.
pub(super) fn compare<K: Ord, V: PartialEq>(
    desired: &BTreeMap<K, Vec<V>>,
    actual: &BTreeMap<K, Vec<V>>,
    name: impl Fn(&K) -> String,
    value: impl Fn(&V) -> String,
) -> Vec<String> {
    let keys: BTreeSet<&K> = desired.keys().chain(actual.keys()).collect();
    let differing = keys.into_iter().filter(|key| desired.get(key) != actual.get(key));
    let line = |key: &K| {
        let list = |values: Option<&Vec<V>>| match values {
            None => "nothing".to_owned(),
            Some(values) if values.is_empty() => "a reject rule".to_owned(),
            Some(values) => values.iter().map(&value).collect::<Vec<_>>().join(" "),
        };
        format!(
            "{}: found {}, expected {}",
            name(key),
            list(actual.get(key)),
            list(desired.get(key))
        )
    };
    differing.map(line).collect()
}

/// Like [`compare`], for maps with one value per key.
pub(super) fn compare_each<K: Ord + Clone, V: PartialEq + Clone + Display>(
    desired: &BTreeMap<K, V>,
    actual: &BTreeMap<K, V>,
    name: impl Fn(&K) -> String,
) -> Vec<String> {
    let listed = |table: &BTreeMap<K, V>| {
        table
            .iter()
            .map(|(key, value)| (key.clone(), vec![value.clone()]))
            .collect()
    };
    compare(&listed(desired), &listed(actual), name, V::to_string)
}

#[cfg(test)]
mod tests {
    use nix::sched::{CloneFlags, unshare};

    use super::Depth::{Full, Quick};
    use super::*;
    use crate::netlink::{RouteChannel, on_temporary_thread};
    use crate::plan::Step;

    #[test]
    fn a_host_with_many_endpoints_skips_full_verifications_until_something_changes() {
        let opened = on_temporary_thread(|| {
            unshare(CloneFlags::CLONE_NEWNET)?;
            Ok((VerifySchedule::open()?, RouteChannel::open(0)?))
        });
        let (mut schedule, mut routes) = opened.unwrap();
        let many = 2 * ENDPOINTS_PER_SKIPPED_VERIFICATION;
        assert_eq!([1; 2].map(|few| schedule.next_depth(few)), [Full, Full]);
        assert_eq!(
            [many; 4].map(|many| schedule.next_depth(many)),
            [Full, Quick, Quick, Full]
        );
        routes.queue(&Step::LinkUp { name: "lo".to_owned() }, 0, None).unwrap();
        routes.flush().unwrap();
        assert_eq!(schedule.next_depth(many), Full);
    }
}
