//! Finds the problems of single hosts: their membership, their names, their routes and their systems.

use std::net::IpAddr;

use shoal_api::types::{DoctorCheck, DoctorKind, DoctorStatus, LocalNodeState, NetworkResource, Node};
use shoal_client::swarm::is_drill;
use shoal_console::error::daemon_text::{doctor_kind, is_about_iptables_forwarding};

use super::{HostPlan, Plan};
use crate::facts::{Facts, Trial};
use crate::findings::Severity;
use crate::limits::CLOCK_SKEW_WARNED_SECONDS;
use crate::package::version_order;
use crate::subnets;

impl Plan {
    /// Refuses a host unless it is in no swarm, or is a working node of this one.
    pub(super) fn check_membership(&mut self, host: &Facts, host_plan: &HostPlan) {
        // The state is `None` if the host's daemon does not run.
        let (message, fix) = match host.swarm.as_ref().map(|swarm| swarm.local_node_state) {
            Some(LocalNodeState::Active) if !host_plan.is_new() => return,
            Some(LocalNodeState::Active) if host.swarm.as_ref().is_some_and(is_drill) => (
                "in a drill, whose hosts cannot change",
                "repeat the drill with its original hosts, or end it with `shoal --host ssh://HOST swarm leave --force` for each",
            ),
            Some(LocalNodeState::Active) => (
                "already in another swarm",
                "to use that swarm from here, run `shoal context connect HOST`, and enlarge it with `shoal node add`; to \
                 free the host, retire it there; on a worker of a swarm that is lost, run `shoal swarm leave`",
            ),
            Some(LocalNodeState::Locked) => ("a locked manager of a swarm", "run `shoal swarm unlock` on it"),
            Some(LocalNodeState::Pending) => ("its daemon is still starting", "run the command again"),
            Some(LocalNodeState::Error) => ("in a swarm in which it cannot take part", "run `shoal doctor` on it"),
            None if host.has_swarm_data => (
                "its daemon is stopped, and has the data of a swarm",
                "run `systemctl start shoald` on it",
            ),
            Some(LocalNodeState::Inactive) | None if host.is_in_docker_swarm => (
                "already in a Docker swarm",
                "leave it out, or run `docker swarm leave` on it",
            ),
            Some(LocalNodeState::Inactive) | None => return,
        };
        self.findings.refuse(&host.name, message, fix);
    }

    /// Refuses a host whose name another of the `hosts` has, or one of the `other_nodes`.
    pub(super) fn check_name(&mut self, host: &Facts, hosts: &[&Facts], other_nodes: &[Node]) {
        let rename = "give each host its own name with `hostnamectl set-hostname NAME`";
        let namesakes: Vec<&str> = hosts
            .iter()
            .filter(|namesake| namesake.name == host.name)
            .map(|namesake| namesake.destination.as_str())
            .collect();
        if namesakes.len() > 1 {
            let message = format!("{} have the same host name", namesakes.join(" and "));
            self.findings
                .refuse(&host.name, message, format!("name a host only once, and {rename}"));
        } else if other_nodes.iter().any(|node| node.description.hostname == host.name) {
            let fix = format!("{rename}, or remove the old node with `shoal node rm`");
            self.findings
                .refuse(&host.name, "another node of the swarm has this host name", &fix);
        }
    }

    /// Warns of the host's routes that overlap one of the swarm's overlay networks.
    pub(super) fn check_routes(&mut self, host: &Facts, networks: &[NetworkResource]) {
        for network in networks.iter().filter(|network| network.driver == "overlay") {
            let configs = &network.ipam.config;
            for subnet in configs.iter().filter_map(|config| subnets::parse(&config.subnet)) {
                let Some(route) = host.routes.iter().find(|route| subnets::collide(**route, subnet)) else {
                    continue;
                };
                let message = format!("its route to {route} overlaps network {} ({subnet})", network.name);
                let fix = "if tasks or clients use those addresses, create the network again with another --subnet";
                self.findings.warn(&host.name, message, fix);
            }
        }
    }

    pub(super) fn check_floating_addresses(&mut self, host: &Facts, floating_addresses: &[IpAddr]) {
        for address in floating_addresses {
            if host.addresses.contains(address) {
                let problem = format!("{address} is its own address");
                self.findings
                    .refuse(&host.name, problem, "choose an unused --floating-address");
            }
        }
    }

    /// Reports the failed checks of `shoald doctor`, the ports that are in use, a downgrade and a wrong clock.
    pub(super) fn check_system(&mut self, host: &Facts, trial: &Trial) {
        for check in trial.checks.iter().filter(|check| check.status != DoctorStatus::Ok) {
            if let Some(severity) = self.severity_of(check, host) {
                let problem = format!("{}: {}", check.name, check.message);
                self.findings.add(severity, &host.name, problem, check.fix.clone());
            }
        }
        for port in &trial.ports_in_use {
            let fix = "stop the program that `ss -lntup` shows on that port";
            self.findings.refuse(&host.name, format!("{port} is in use"), fix);
        }
        if version_order(&host.installed_version) > version_order(&trial.version) {
            let problem = format!(
                "has Shoal {}, which cannot be downgraded to {}",
                host.installed_version, trial.version
            );
            self.findings
                .refuse(&host.name, problem, "name a newer package with --package");
        }
        if host.clock_skew > CLOCK_SKEW_WARNED_SECONDS {
            let problem = format!("its clock differs from this machine's by {} s", host.clock_skew);
            self.findings.warn(
                &host.name,
                problem,
                "run an NTP client such as chrony or systemd-timesyncd",
            );
        }
    }

    /// Judges a failed check of `shoald doctor`. Returns `None` if the plan solves the problem, or has a better test.
    fn severity_of(&self, check: &DoctorCheck, host: &Facts) -> Option<Severity> {
        let is_encrypted = self.network.is_encrypted;
        // A migration adds the rules that this check asks for, but only to the chain of iptables.
        if is_about_iptables_forwarding(check) && self.iptables_hosts.contains(&host.name) {
            return None;
        }
        match doctor_kind(check) {
            // The trial has tested the ports that this swarm really uses, and `check_system` reports those.
            Some(DoctorKind::FreePorts) => None,
            // The command installs restic.
            Some(DoctorKind::Restic) if host.needs_restic => None,
            Some(DoctorKind::LogLimit) if self.limits_logs || self.keeps_log_settings => None,
            // An encrypted swarm does without plain VXLAN.
            Some(DoctorKind::DataPortOpen) if is_encrypted => None,
            // For ufw and firewalld, `check_paths` reports the problem, with the rules that solve it.
            Some(DoctorKind::NodePortOpen | DoctorKind::DataPortOpen | DoctorKind::TunnelPortOpen)
                if host.firewall.is_some() =>
            {
                None
            }
            Some(DoctorKind::Encryption) if is_encrypted => Some(Severity::Obstacle),
            _ if check.status == DoctorStatus::Error => Some(Severity::Obstacle),
            _ => Some(Severity::Warning),
        }
    }
}
