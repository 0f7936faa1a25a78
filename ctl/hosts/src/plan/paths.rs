//! Checks the network paths between the hosts, and says which firewall to open if one is blocked.
//!
//! Only a new host has a [`Trial`], which has the results of its `shoald doctor` and of its probes of the other hosts.

use std::collections::BTreeSet;
use std::net::IpAddr;

use shoal_api::types::{DoctorKind, DoctorStatus, Node};
use shoal_console::error::daemon_text::doctor_kind;

use super::Plan;
use crate::facts::{Facts, Trial};
use crate::findings::Severity;
use crate::firewall::Firewall;

const ALLOW_BY_HAND: &str = "allow that between the hosts, in their own firewalls and in those of the network";

/// What the command does to the hosts' ufw and firewalld.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Firewalls {
    /// The command opens them, and checks the paths to the hosts behind them afterwards.
    WillBeOpened,
    /// The command leaves them as they are.
    Stay,
}

impl Plan {
    /// Reports the new hosts and the nodes that cannot be reached.
    pub(crate) fn check_paths(&mut self, hosts: &[&Facts], nodes: &[Node], firewalls: Firewalls) {
        let addresses: Vec<Option<IpAddr>> = self.hosts.iter().map(|host_plan| host_plan.address).collect();
        for (host, address) in hosts.iter().zip(addresses) {
            let Some(trial) = &host.trial else { continue };
            match host.firewall {
                None => {
                    if let Some(problem) = self.blockage(hosts, &host.name, address) {
                        self.findings.refuse(&host.name, problem, ALLOW_BY_HAND);
                    }
                }
                Some(firewall) if firewalls == Firewalls::Stay => {
                    self.check_firewall(hosts, host, trial, address, firewall);
                }
                // The paths to this host are checked again once its firewall has been opened.
                Some(_) => {}
            }
        }
        if firewalls == Firewalls::Stay {
            for node in nodes {
                self.check_node(hosts, node);
            }
        }
    }

    /// Gives the user the rules for a host's firewall. That is only a warning if nothing is known to be blocked.
    fn check_firewall(
        &mut self,
        hosts: &[&Facts],
        host: &Facts,
        trial: &Trial,
        address: Option<IpAddr>,
        firewall: Firewall,
    ) {
        let sources = self.firewall_sources(address);
        if sources.is_empty() {
            return;
        }
        let blockage = self.blockage(hosts, &host.name, address);
        // Only new hosts send probes, so nothing has probed a single new host. The firewall check of its own `shoald
        // doctor` decides instead.
        let is_only_new_host = hosts.iter().filter(|host| host.trial.is_some()).count() == 1;
        let doctor_finds_port_closed = is_only_new_host && denies_node_port(trial);
        let is_blocked = blockage.is_some() || doctor_finds_port_closed;
        let severity = if is_blocked {
            Severity::Obstacle
        } else {
            Severity::Warning
        };
        let problem = blockage.unwrap_or_else(|| "its firewall must admit the other nodes".to_owned());
        let fix = format!(
            "add --open-firewall, or run there:\n{}",
            firewall.commands(&self.network, &sources)
        );
        self.findings.add(severity, &host.name, problem, fix);
    }

    /// Reports an existing node that some new host does not reach. A host cannot join unless it reaches the managers.
    fn check_node(&mut self, hosts: &[&Facts], node: &Node) {
        let name = &node.description.hostname;
        let Some(problem) = self.blockage(hosts, name, node.status.addr.parse().ok()) else {
            return;
        };
        let new_hosts = self.hosts.iter().filter(|host_plan| host_plan.is_new());
        let new_addresses: Vec<IpAddr> = new_hosts.filter_map(|host_plan| host_plan.address).collect();
        let rules = Firewall::Ufw.commands(&self.network, &new_addresses);
        let fix = format!("{ALLOW_BY_HAND}; --open-firewall does it for firewalld, and for ufw with:\n{rules}");
        let severity = if node.manager_status.is_some() {
            Severity::Obstacle
        } else {
            Severity::Warning
        };
        self.findings.add(severity, name, problem, fix);
    }

    /// Describes which of `hosts` cannot reach the host `name` at `address`, and on which ports. Returns `None` if no
    /// probe of a needed port has failed, or if the host has no address.
    fn blockage(&self, hosts: &[&Facts], name: &str, address: Option<IpAddr>) -> Option<String> {
        let address = address?;
        let needed_ports = self.network.needed_ports();
        let mut senders = BTreeSet::new();
        let mut closed_ports = BTreeSet::new();
        for sender in hosts {
            let Some(trial) = &sender.trial else { continue };
            for target in &trial.unreachable {
                // A target without a token is the port of an existing node's daemon, which must always be reachable.
                let is_of_daemon = target.token.is_empty();
                let is_needed = is_of_daemon || needed_ports.contains(&target.port);
                if target.host == name && target.address == address && is_needed {
                    senders.insert(sender.name.as_str());
                    closed_ports.insert(target.port.to_string());
                }
            }
        }
        if closed_ports.is_empty() {
            return None;
        }
        let senders = Vec::from_iter(senders).join(", ");
        let closed_ports = Vec::from_iter(closed_ports).join(", ");
        Some(format!("{senders} cannot reach it at {address} on {closed_ports}"))
    }
}

/// Returns whether `shoald doctor` has found that the host's firewall blocks the node port.
fn denies_node_port(trial: &Trial) -> bool {
    let mut failed = trial.checks.iter().filter(|check| check.status != DoctorStatus::Ok);
    failed.any(|check| doctor_kind(check) == Some(DoctorKind::NodePortOpen))
}
