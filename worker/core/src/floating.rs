//! Decides which floating addresses this host has, and which of them it announces to its neighbours.
//!
//! The host that the leader has chosen for an address is its holder. A holder announces the address only while it has a
//! session with the leader. Without a session, it keeps the address, but gives it up when another host announces it.
//!
//! A node may not know that its session is dead or that its leader is deposed. So when a holder with a session hears
//! another host announce the address, it stops announcing until a quorum has confirmed its leader. Only the rightful
//! holder gets that confirmation, so it announces last.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{FloatingRole, Timestamp};

use crate::{Action, CoreLimits};

/// This host's floating addresses: the roles that the leader has assigned, and what the shell was last told.
#[derive(Debug, Clone, Default)]
pub(crate) struct Floating {
    roles: BTreeMap<IpAddr, FloatingRole>,
    /// Whether `roles` came from this session's leader.
    is_current: bool,
    /// The addresses that another host has announced since the leader was last confirmed.
    contested: BTreeSet<IpAddr>,
    /// The roles in the last `SetFloating`.
    applied: BTreeMap<IpAddr, FloatingRole>,
    /// The announced addresses in the last `SetFloating`.
    announced: BTreeSet<IpAddr>,
    /// The addresses that the kernel had at startup, until the first step.
    found: BTreeSet<IpAddr>,
    shutdown_began: Option<Timestamp>,
    /// Until when a host shutdown waits for the addresses to move.
    handover_deadline: Option<Timestamp>,
}

impl Floating {
    /// Keeps the addresses that the kernel has at startup, until a leader assigns the roles.
    pub(crate) fn adopt(&mut self, found: BTreeSet<IpAddr>) {
        self.roles = found.iter().map(|address| (*address, FloatingRole::HOLD)).collect();
        self.found = found;
    }

    /// Applies the roles of an assignment diff. `leader` is the leader's format version, or `None` if the node is
    /// leaving or was removed.
    pub(crate) fn assign(
        &mut self,
        is_full: bool,
        roles: BTreeMap<IpAddr, Option<FloatingRole>>,
        leader: Option<FormatVersion>,
    ) {
        // A leader before format version 15 knows no floating addresses, so its diffs must not clear the roles.
        if leader.is_some_and(|version| version < FormatVersion::V15) {
            return;
        }
        if is_full {
            self.roles.clear();
            self.is_current = true;
        }
        for (address, role) in roles {
            match role {
                Some(role) => self.roles.insert(address, role),
                None => self.roles.remove(&address),
            };
        }
        self.contested.retain(|address| is_holder(self.roles.get(address)));
    }

    pub(crate) fn reset_session(&mut self) {
        self.is_current = false;
        self.contested.clear();
    }

    /// Handles another host's announcement.
    pub(crate) fn heard(&mut self, address: IpAddr) {
        if !self.is_current {
            self.roles.remove(&address);
        } else if is_holder(self.roles.get(&address)) {
            self.contested.insert(address);
        }
    }

    /// Returns whether a quorum must confirm the leader before this host announces a contested address again.
    pub(crate) fn needs_confirmation(&self) -> bool {
        !self.contested.is_empty()
    }

    pub(crate) fn leader_confirmed(&mut self) {
        self.contested.clear();
    }

    pub(crate) fn begin_shutdown(&mut self, now: Timestamp) {
        self.shutdown_began = Some(now);
    }

    pub(crate) fn handover_deadline(&self) -> Option<Timestamp> {
        self.handover_deadline
    }

    /// Returns a `SetFloating` action if anything has changed. Unless the host `can_serve` its routes and ports, it
    /// keeps the addresses that it has, but takes no new one.
    pub(crate) fn step(&mut self, now: Timestamp, can_serve: bool, limits: &CoreLimits) -> Option<Action> {
        let found = std::mem::take(&mut self.found);
        let mut roles = self.roles.clone();
        roles.retain(|address, role| {
            let is_on_host = self.applied.contains_key(address) || found.contains(address);
            let may_take = can_serve && is_holder(Some(&*role));
            is_on_host || may_take
        });
        let may_announce = |address: &IpAddr| self.is_current && !self.contested.contains(address);
        let held = roles.keys().copied().filter(|address| is_holder(roles.get(address)));
        let announced: BTreeSet<IpAddr> = held.filter(may_announce).collect();

        self.handover_deadline = self.pending_handover_deadline(&roles, now, limits);

        // Addresses that were found at startup always cause an action, so that the shell removes those without a role.
        if found.is_empty() && roles == self.applied && announced == self.announced {
            return None;
        }
        self.applied.clone_from(&roles);
        self.announced.clone_from(&announced);
        Some(Action::SetFloating { roles, announced })
    }

    /// Returns until when a host shutdown waits for these addresses to move, or `None` if it does not wait.
    fn pending_handover_deadline(
        &self,
        roles: &BTreeMap<IpAddr, FloatingRole>,
        now: Timestamp,
        limits: &CoreLimits,
    ) -> Option<Timestamp> {
        let began = self.shutdown_began?;
        if roles.is_empty() {
            return None;
        }
        let is_handing_over = roles.values().any(|role| *role == FloatingRole::HandOver);
        let wait = if is_handing_over {
            limits.handover_max
        } else {
            limits.handover_start
        };
        let deadline = began + wait;
        (now < deadline).then_some(deadline)
    }
}

fn is_holder(role: Option<&FloatingRole>) -> bool {
    matches!(role, Some(FloatingRole::Hold { .. }))
}
