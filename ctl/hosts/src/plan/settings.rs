//! Chooses the settings of a new swarm, or reads those of an existing one: encryption, the address pool for overlay
//! networks, and a limit on the size of logs.

use ipnet::Ipv4Net;
use shoal_api::types::{ClusterInfo, DoctorCheck, DoctorKind, DoctorStatus};
use shoal_console::error::daemon_text::doctor_kind;
use shoal_syntax::label::ENCRYPT_NETWORKS;

use super::{Plan, SetupRequest};
use crate::addresses::{self, DEFAULT_POOL, is_public};
use crate::facts::{Facts, Trial};
use crate::subnets;

impl Plan {
    /// Chooses the settings of a new swarm. The hosts' addresses must be chosen first.
    pub(super) fn choose_settings(&mut self, request: &SetupRequest, hosts: &[&Facts]) {
        let has_public_address = self.host_addresses().any(is_public);
        self.network.is_encrypted = has_public_address;
        let mut trials = hosts.iter().filter_map(|host| host.trial.as_ref());
        self.limits_logs = trials.any(|trial| !has_own_log_limit(trial));
        let mut taken = used_subnets(hosts);
        if let Some(takeover) = &request.takeover {
            self.network.is_encrypted |= takeover.is_encrypted;
            // Each host takes over its log settings from Docker. A default log driver of the swarm would override
            // those, so the swarm gets none.
            self.limits_logs = false;
            taken.extend(&takeover.subnets);
        }
        let pool = addresses::free_pool(&taken);
        self.network.pool = pool.unwrap_or(DEFAULT_POOL).to_string();
        if pool.is_none() {
            let problem = "the hosts' routes leave no address pool for overlay networks";
            let fix = "create the swarm with `shoal swarm init --default-addr-pool`, and then use `shoal node add`";
            self.findings.refuse("the swarm", problem, fix);
        }
    }

    /// Takes the settings of the existing swarm, and warns if new hosts would send unencrypted traffic over the
    /// internet.
    pub(super) fn adopt_settings(&mut self, cluster: &ClusterInfo, hosts: &[&Facts]) {
        let label = cluster.spec.labels.get(ENCRYPT_NETWORKS);
        self.network.is_encrypted = label.and_then(|value| shoal_syntax::boolean::parse(value)) == Some(true);
        self.limits_logs = cluster.spec.task_defaults.log_driver.is_some();
        let pool = cluster.default_addr_pool.iter().find_map(|pool| subnets::parse(pool));
        self.network.pool = pool.unwrap_or(DEFAULT_POOL).to_string();
        if self.network.is_encrypted {
            return;
        }
        let has_public_peer = self.peers.iter().copied().any(is_public);
        for (host, host_plan) in hosts.iter().zip(&self.hosts) {
            let Some(address) = host_plan.address else { continue };
            let uses_public_addresses = is_public(address) || has_public_peer;
            if host_plan.is_new() && uses_public_addresses {
                let message = "its traffic will use public addresses, but the swarm's networks are not encrypted";
                let fix = "connect the hosts by a private network or a VPN, or create the networks, including ingress, \
                           with --opt encrypted";
                self.findings.warn(&host.name, message, fix);
            }
        }
    }
}

/// Returns whether the host's own settings limit the size of logs.
fn has_own_log_limit(trial: &Trial) -> bool {
    let is_passed_limit =
        |check: &DoctorCheck| doctor_kind(check) == Some(DoctorKind::LogLimit) && check.status == DoctorStatus::Ok;
    trial.checks.iter().any(is_passed_limit)
}

/// Returns the hosts' IPv4 routes, and each of their IPv4 addresses as a subnet of its own.
fn used_subnets(hosts: &[&Facts]) -> Vec<Ipv4Net> {
    let mut used = Vec::new();
    for host in hosts {
        used.extend(&host.routes);
        for address in &host.addresses {
            if let Some(subnet) = subnets::parse(&address.to_string()) {
                used.push(subnet);
            }
        }
    }
    used
}
