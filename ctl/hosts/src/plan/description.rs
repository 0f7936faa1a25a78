//! Describes a plan for the user: a row for each host, and then the swarm's settings.

use shoal_api::types::NodeRole;
use shoal_console::table::aligned;
use shoal_syntax::label::SSH;

use super::{Plan, SetupRequest, Step};
use crate::facts::Facts;
use crate::firewall::Port;

impl Plan {
    pub(crate) fn describe(&self, request: &SetupRequest, hosts: &[&Facts]) -> String {
        let is_new_swarm = self.peers.is_empty();
        let mut rows = vec![
            ["DESTINATION", "NAME", "ADDRESS", "ROLE", "CHANGES"]
                .map(str::to_owned)
                .to_vec(),
        ];
        for (index, (host, step)) in hosts.iter().zip(&self.steps).enumerate() {
            let entry = if is_new_swarm && index == 0 { "init" } else { "join" };
            let changes = self.changes(request, host, step, entry);
            let is_refused = host.trial.is_none() && step.node.is_none();
            let changes = if changes.is_empty() || is_refused {
                "none".to_owned()
            } else {
                changes.join(", ")
            };
            let address = step.address.map(|address| address.to_string()).unwrap_or_default();
            let role = if step.role == NodeRole::Manager {
                "manager"
            } else {
                "worker"
            };
            rows.push(vec![
                host.destination.clone(),
                host.name.clone(),
                address,
                role.to_owned(),
                changes,
            ]);
        }
        let mut text = aligned(&rows);
        if is_new_swarm {
            text += &format!(
                "Overlay networks use {}. Tasks wait for their volumes.\n",
                self.openings.pool
            );
            if self.limits_logs {
                text += "A task's log is limited to three files of 10 MB.\n";
            }
            if self.openings.is_encrypted {
                let is_kept = request.takeover.as_ref().is_some_and(|takeover| takeover.is_encrypted);
                let reason = if is_kept {
                    "Docker's ingress network is"
                } else {
                    "the addresses are public"
                };
                text += &format!("Networks are encrypted, because {reason}.\n");
            }
            if request.takeover.is_some() && hosts.len() > 1 {
                let ports: Vec<String> = self.openings.ports().iter().map(Port::to_string).collect();
                text += &format!("The hosts must always reach each other on {}.\n", ports.join(", "));
            }
        } else if self.opens_firewalls(request) {
            text += "The firewalls of the other nodes will admit the new ones.\n";
        }
        for address in &request.floating {
            text += &format!("{address} is a floating address.\n");
        }
        text
    }

    /// `entry` is how a new host enters the swarm.
    fn changes(&self, request: &SetupRequest, host: &Facts, step: &Step, entry: &str) -> Vec<String> {
        let mut changes = Vec::new();
        if self.opens_firewalls(request) && host.firewall.is_some() {
            changes.push("open the firewall".to_owned());
        }
        if let Some(trial) = &host.trial {
            if !trial.is_current {
                changes.push(format!("install {}", trial.package));
            }
            changes.push(entry.to_owned());
        }
        if let Some(node) = &step.node {
            if step.is_unfinished() {
                changes.push(format!("set the label {SSH}"));
            }
            if node.spec.role != step.role {
                changes.push("promote".to_owned());
            }
        }
        if let Some(user) = &host.user_without_access {
            changes.push(format!("add {user} to the group docker"));
        }
        changes
    }
}
