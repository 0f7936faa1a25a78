//! Published ports of the host: held against other processes, and left to the host's own servers.
//!
//! A port is held only after nobody else has had it for a while: a server of the host that starts again, or later than this
//! daemon, finds it free. One that was another's is led to its service from then on. What a server has at one address of
//! the host, such as a resolver for virtual machines, stays its own there, and the service has the port at the others.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use shoal_proto::model::PortProtocol;
use tokio::sync::watch;

use super::DataPath;
use crate::error::protocol_name;
use crate::firewall::PortKey;
use crate::ports::{HeldPort, ServedAt, hold, served_at};
use crate::{HostPort, NetworkError};

/// Who has the ports that services publish.
#[derive(Debug)]
pub(super) struct Fronts {
    held: BTreeMap<PortKey, HeldPort>,
    /// Since when nobody was found to have others.
    free: BTreeMap<PortKey, Instant>,
    /// Ports of others.
    taken: BTreeMap<PortKey, Taken>,
    /// The same for people.
    told: watch::Sender<BTreeSet<String>>,
}

/// A port that a server of the host has.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Taken {
    at: ServedAt,
    /// Its process, for people.
    holder: String,
}

impl Taken {
    fn warn(&self, (protocol, port): PortKey) {
        let (protocol, holder) = (protocol_name(protocol), &self.holder);
        match &self.at {
            ServedAt::Everywhere => {
                tracing::warn!(port, protocol, holder, "a published port is another's on this host, and stays so");
            }
            ServedAt::Addresses(addresses) if addresses.is_empty() => {
                tracing::warn!(port, protocol, holder, "a published port leads past a process without privileges");
            }
            ServedAt::Addresses(addresses) => {
                tracing::warn!(port, protocol, holder, ?addresses, "a published port is another's at some addresses");
            }
        }
    }

    /// For whoever looks at the node from elsewhere.
    fn told(&self, (protocol, port): PortKey) -> Option<String> {
        let (protocol, holder) = (protocol_name(protocol), &self.holder);
        match &self.at {
            ServedAt::Everywhere => Some(format!("{port}/{protocol} ({holder})")),
            ServedAt::Addresses(addresses) => {
                let outer = addresses.iter().filter(|address| !address.is_loopback());
                let outer: Vec<String> = outer.map(IpAddr::to_string).collect();
                (!outer.is_empty()).then(|| format!("{port}/{protocol} at {} ({holder})", outer.join(", ")))
            }
        }
    }
}

impl Fronts {
    pub(super) fn new(told: watch::Sender<BTreeSet<String>>) -> Self {
        Self { held: BTreeMap::new(), free: BTreeMap::new(), taken: BTreeMap::new(), told }
    }

    /// Whether somebody else has the port at all addresses.
    pub(super) fn is_taken(&self, key: &PortKey) -> bool {
        self.taken.get(key).is_some_and(|taken| taken.at == ServedAt::Everywhere)
    }

    /// Ports that somebody else has at some addresses.
    pub(super) fn taken_addresses(&self) -> impl Iterator<Item = (IpAddr, PortKey)> {
        let addresses = |taken: &Taken| match &taken.at {
            ServedAt::Everywhere => BTreeSet::new(),
            ServedAt::Addresses(addresses) => addresses.clone(),
        };
        self.taken.iter().flat_map(move |(key, taken)| addresses(taken).into_iter().map(|address| (address, *key)))
    }

    /// Gives a port up for a container that is to have it alone.
    pub(super) fn release(&mut self, key: PortKey) {
        self.held.remove(&key);
    }

    /// How long nobody was found to have a port.
    fn rested(&mut self, key: PortKey) -> Duration {
        self.free.entry(key).or_insert_with(Instant::now).elapsed()
    }

    /// Holds these that have been free for as long as `rest`, and no others. Without a rest, looks only at those that are new.
    /// Whether other ports are taken now than before.
    fn hold(&mut self, wished: &BTreeSet<PortKey>, rest: Option<Duration>) -> bool {
        self.held.retain(|key, _| wished.contains(key));
        self.free.retain(|key, _| wished.contains(key));
        let mut taken = BTreeMap::new();
        for key in wished.iter().filter(|(protocol, _)| *protocol != PortProtocol::Sctp) {
            let is_known = self.free.contains_key(key) || self.taken.contains_key(key);
            if self.held.contains_key(key) || (rest.is_none() && is_known) {
                taken.extend(self.taken.get(key).map(|holder| (*key, holder.clone())));
                continue;
            }
            let (protocol, published) = *key;
            match hold(&mut HostPort { protocol, published, target: published, host_ip: None }) {
                Ok(held) if rest.is_some_and(|rest| self.rested(*key) >= rest) => drop(self.held.insert(*key, held)),
                Ok(_) => {
                    self.rested(*key);
                    taken.extend(self.taken.get(key).map(|holder| (*key, holder.clone())));
                }
                Err(NetworkError::PortTaken { holder, .. }) => {
                    self.free.remove(key);
                    taken.insert(*key, Taken { at: served_at(protocol, published), holder });
                }
                // It is led all the same.
                Err(error) => {
                    tracing::debug!(
                        published,
                        error = &error as &dyn std::error::Error,
                        "a published port is not held"
                    );
                }
            }
        }
        for (key, taken) in taken.iter().filter(|(key, taken)| self.taken.get(key) != Some(taken)) {
            taken.warn(*key);
        }
        let told: BTreeSet<String> = taken.iter().filter_map(|(key, taken)| taken.told(*key)).collect();
        self.told.send_if_modified(|known| std::mem::replace(known, told.clone()) != told);
        let differs = taken != self.taken;
        self.taken = taken;
        differs
    }
}

impl DataPath<'_> {
    /// Looks who has the ports that services publish since now.
    pub(super) fn look_at_fronts(&mut self) {
        let wished = self.published_ports().collect();
        self.fronts.hold(&wished, None);
    }

    /// Holds the ports that services publish. Whether other ports are taken now than before.
    pub(super) fn hold_fronts(&mut self) -> bool {
        let wished = self.published_ports().collect();
        self.fronts.hold(&wished, Some(self.config.port_rest))
    }
}
