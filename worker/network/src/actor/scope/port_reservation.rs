//! Reserves the published ports of services by binding them, so that no other process takes them later. The host's own
//! servers have priority.
//!
//! A port is reserved only after it has been free for a grace period, so a host server that restarts, or starts after
//! this daemon, can still bind it. While another process has a port, the port is not forwarded to the service;
//! forwarding resumes when the port is reserved. If a server binds only one host address (a DNS resolver for virtual
//! machines, for example), it keeps the port there and the service gets it on all other addresses. During a migration
//! from Docker, a port that Docker frees is forwarded at once.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use shoal_proto::model::PortProtocol;
use tokio::sync::watch;

use super::DataPath;
use crate::error::protocol_name;
use crate::firewall::PortKey;
use crate::limits::RESERVED_PORTS_MAX;
use crate::notifications::publish;
use crate::ports::{BoundAt, HeldPort, bound_at, hold, is_docker_port, is_free, ports_in_use};
use crate::{HostPort, NetworkError};

/// Tracks who owns each port that services publish.
#[derive(Debug)]
pub(super) struct PortReservations {
    reserved: BTreeMap<PortKey, HeldPort>,
    /// For ports that are not reserved yet, the time since which they have been free.
    free_since: BTreeMap<PortKey, Instant>,
    /// Ports that other processes have bound.
    taken: BTreeMap<PortKey, PortConflict>,
    /// The same conflicts in human-readable form.
    conflicts: watch::Sender<BTreeSet<String>>,
    /// A file that exists while the host is migrating from Docker.
    migration_marker: Option<PathBuf>,
}

/// A port that a server on the host has bound.
#[derive(Debug, Clone, PartialEq, Eq)]
struct PortConflict {
    /// The addresses on which the server keeps the port. The list is empty for an unprivileged process, which may not
    /// take a port from a service.
    at: BoundAt,
    /// A human-readable description of the process.
    holder: String,
    /// Docker has bound it, and will hand it over in a migration.
    is_docker: bool,
}

/// What [`PortReservations::reconcile`] does with the ports that are not reserved yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Pass {
    /// Look for conflicts on the ports that have not been checked before, and reserve nothing.
    CheckNew,
    /// Check all of them, and reserve those that have been free for at least `grace`.
    Reserve { grace: Duration },
}

impl PortConflict {
    fn warn(&self, (protocol, port): PortKey) {
        let protocol = protocol_name(protocol);
        let holder = &self.holder;
        match &self.at {
            BoundAt::Everywhere => {
                tracing::warn!(
                    port,
                    protocol,
                    holder,
                    "published port is in use by another process on this host; not forwarding it"
                );
            }
            BoundAt::Addresses(addresses) if addresses.is_empty() => {
                tracing::warn!(
                    port,
                    protocol,
                    holder,
                    "published port is bound by an unprivileged process; forwarding it to the service anyway"
                );
            }
            BoundAt::Addresses(addresses) => {
                tracing::warn!(
                    port,
                    protocol,
                    holder,
                    ?addresses,
                    "published port is in use by another process on some addresses"
                );
            }
        }
    }

    /// Describes the conflict for the node's status. Returns `None` if it affects only loopback addresses.
    fn describe(&self, (protocol, port): PortKey) -> Option<String> {
        let protocol = protocol_name(protocol);
        let holder = &self.holder;
        match &self.at {
            BoundAt::Everywhere => Some(format!("{port}/{protocol} ({holder})")),
            BoundAt::Addresses(addresses) => {
                let external = addresses.iter().filter(|address| !address.is_loopback());
                let external: Vec<String> = external.map(IpAddr::to_string).collect();
                if external.is_empty() {
                    return None;
                }
                Some(format!("{port}/{protocol} at {} ({holder})", external.join(", ")))
            }
        }
    }
}

impl PortReservations {
    pub(super) fn new(conflicts: watch::Sender<BTreeSet<String>>, migration_marker: Option<PathBuf>) -> Self {
        Self {
            reserved: BTreeMap::new(),
            free_since: BTreeMap::new(),
            taken: BTreeMap::new(),
            conflicts,
            migration_marker,
        }
    }

    /// Returns the ports that other processes have bound on all addresses.
    pub(super) fn taken_everywhere(&self) -> impl Iterator<Item = PortKey> {
        self.taken
            .iter()
            .filter(|(_, taken)| taken.at == BoundAt::Everywhere)
            .map(|(key, _)| *key)
    }

    /// Returns the ports that other processes have bound on specific addresses.
    pub(super) fn taken_addresses(&self) -> impl Iterator<Item = (IpAddr, PortKey)> {
        let addresses = |taken: &PortConflict| match &taken.at {
            BoundAt::Everywhere => BTreeSet::new(),
            BoundAt::Addresses(addresses) => addresses.clone(),
        };
        self.taken
            .iter()
            .flat_map(move |(key, taken)| addresses(taken).into_iter().map(|address| (address, *key)))
    }

    /// Returns the ports that Docker has bound.
    pub(super) fn taken_by_docker(&self) -> impl Iterator<Item = PortKey> {
        self.taken
            .iter()
            .filter(|(_, taken)| taken.is_docker)
            .map(|(key, _)| *key)
    }

    /// Returns how long the port has been free, starting the clock if necessary.
    fn free_for(&mut self, key: PortKey) -> Duration {
        self.free_since.entry(key).or_insert_with(Instant::now).elapsed()
    }

    /// Checks or reserves the desired ports, and releases the others. Returns whether the set of conflicts changed.
    fn reconcile(&mut self, desired: &BTreeSet<PortKey>, pass: Pass) -> bool {
        self.reserved.retain(|key, _| desired.contains(key));
        self.free_since.retain(|key, _| desired.contains(key));
        let mut taken = BTreeMap::new();
        for &key in desired.iter().filter(|(protocol, _)| *protocol != PortProtocol::Sctp) {
            let was_checked_before = self.free_since.contains_key(&key) || self.taken.contains_key(&key);
            let is_due = matches!(pass, Pass::Reserve { .. }) || !was_checked_before;
            let needs_check = is_due && !self.reserved.contains_key(&key);
            let conflict = if needs_check {
                self.try_reserve(key, pass)
            } else {
                self.taken.get(&key).cloned()
            };
            if let Some(conflict) = conflict {
                taken.insert(key, conflict);
            }
        }
        self.report(&taken);
        let has_changed = taken != self.taken;
        self.taken = taken;
        has_changed
    }

    /// Binds a port, and keeps it if `pass` allows that. Returns the conflict that the port has now.
    fn try_reserve(&mut self, key: PortKey, pass: Pass) -> Option<PortConflict> {
        let (protocol, published) = key;
        let mut port = HostPort {
            protocol,
            published,
            target: published,
            host_ip: None,
        };
        match hold(&mut port) {
            Ok(held) => {
                let free_for = self.free_for(key);
                if let Pass::Reserve { grace } = pass
                    && free_for >= grace
                {
                    self.reserved.insert(key, held);
                    return None;
                }
                // The previous holder may be restarting, so its conflict lasts for the grace period. Docker will not
                // take the port back, so its conflict ends now.
                self.taken.get(&key).filter(|conflict| !conflict.is_docker).cloned()
            }
            Err(NetworkError::PortTaken { holder, .. }) => {
                self.free_since.remove(&key);
                let is_docker = self.is_held_by_migrating_docker(key, &holder);
                Some(PortConflict {
                    at: bound_at(protocol, published),
                    holder,
                    is_docker,
                })
            }
            // Any other failure is no conflict, so the port is forwarded without a reservation.
            Err(error) => {
                tracing::debug!(
                    published,
                    error = &error as &dyn std::error::Error,
                    "failed to reserve a published port"
                );
                None
            }
        }
    }

    fn is_held_by_migrating_docker(&self, key: PortKey, holder: &str) -> bool {
        let is_migrating = self.migration_marker.as_ref().is_some_and(|marker| marker.exists());
        if !is_migrating {
            return false;
        }
        let (protocol, port) = key;
        match self.taken.get(&key) {
            Some(known) if known.holder == holder => known.is_docker,
            _ => is_docker_port(protocol, port),
        }
    }

    /// Logs the conflicts that are new, and publishes all of them for the node's status.
    fn report(&self, taken: &BTreeMap<PortKey, PortConflict>) {
        for (key, conflict) in taken {
            if self.taken.get(key) != Some(conflict) {
                conflict.warn(*key);
            }
        }
        let descriptions = taken.iter().filter_map(|(key, conflict)| conflict.describe(*key));
        publish(&self.conflicts, descriptions.collect());
    }
}

impl DataPath<'_> {
    /// Returns the published ports to reserve. A large range would need too many sockets, so only its ports that are
    /// already in use are returned, in order to find their conflicts.
    fn ports_to_bind(&self) -> BTreeSet<PortKey> {
        let mut keys = BTreeSet::new();
        let mut in_use_by_protocol = BTreeMap::new();
        for (protocol, ports) in self.published_ports() {
            if ports.len() <= RESERVED_PORTS_MAX {
                keys.extend(ports.keys().map(|port| (protocol, *port)));
            } else {
                let in_use = in_use_by_protocol
                    .entry(protocol)
                    .or_insert_with(|| ports_in_use(protocol));
                let conflicting = in_use.iter().filter(|port| ports.contains_key(port));
                keys.extend(conflicting.map(|port| (protocol, *port)));
            }
        }
        keys
    }

    /// Checks newly published ports for conflicts.
    pub(super) fn check_new_ports(&mut self) {
        let desired = self.ports_to_bind();
        self.port_reservations.reconcile(&desired, Pass::CheckNew);
    }

    /// Forwards the ports that Docker has freed.
    pub(in crate::actor) fn take_over_from_docker(&mut self) -> Result<(), NetworkError> {
        let has_freed = self
            .port_reservations
            .taken_by_docker()
            .any(|(protocol, port)| is_free(protocol, port));
        if has_freed {
            self.reserve_published_ports()?;
        }
        Ok(())
    }

    /// Reserves the ports that services publish, and updates the nftables rules if that changes the set of conflicts.
    pub(super) fn reserve_published_ports(&mut self) -> Result<(), NetworkError> {
        let desired = self.ports_to_bind();
        let grace = self.config.port_grace_period;
        let conflicts_changed = self.port_reservations.reconcile(&desired, Pass::Reserve { grace });
        if conflicts_changed {
            self.update_rules()?;
        }
        Ok(())
    }

    /// Releases a service's reservation of a port, so that a container can publish it exclusively.
    pub(in crate::actor) fn release_service_port(&mut self, port: &HostPort) {
        self.port_reservations.reserved.remove(&(port.protocol, port.published));
    }
}
