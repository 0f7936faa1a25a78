//! The phases of a stack simulation, and the results collected after each.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_manager_core::{dry_run, explain};
use shoal_proto::model::{
    CANARY, ControlReply, ControlRequest, DomainSurvival, NodeId, NodeSpec, NodeState, Rollback, Service, ServiceId,
    ServiceMode, Stage, Task, TaskState, UpdateStatus,
};

use super::runner::{Runner, TaskCounts};
use super::{Loss, LossReport, PhaseReport, ServiceReport, StackSimConfig, StackSimError};
use crate::network::HostId;

impl Runner {
    /// Forms a swarm and deploys the stack. Returns the runner and the deployment's report.
    pub(super) fn deployed(config: &StackSimConfig) -> Result<(Self, PhaseReport), StackSimError> {
        let mut runner = Self::formed(config)?;
        runner.label_nodes(config)?;
        runner.begin_phase();
        for network in &config.networks {
            let spec = Box::new(network.clone());
            runner.send_request(&format!("network {}", network.name), |_| {
                Some(ControlRequest::CreateNetwork { spec: spec.clone() })
            })?;
        }
        for service in &config.services {
            let spec = Box::new(service.clone());
            let subject = format!("service {}", service.name);
            let reply =
                runner.send_request(&subject, |_| Some(ControlRequest::CreateService { spec: spec.clone() }))?;
            if let ControlReply::ServiceCreated { service, .. } = reply {
                let since = runner.phase_started;
                runner.services.push((
                    service,
                    TaskCounts {
                        since,
                        ..TaskCounts::default()
                    },
                ));
            }
        }
        let report = runner.finish_phase()?;
        Ok((runner, report))
    }

    fn label_nodes(&mut self, config: &StackSimConfig) -> Result<(), StackSimError> {
        for (number, node) in config.nodes.iter().enumerate() {
            if node.labels.is_empty() {
                continue;
            }
            let id = self.world.hosts[number].node;
            self.send_request(&format!("node {}", node.description.hostname), |tables| {
                let stored = tables.node(id)?;
                let spec = NodeSpec {
                    labels: node.labels.clone(),
                    ..stored.spec.clone()
                };
                Some(ControlRequest::UpdateNode {
                    node: id,
                    version: stored.meta.version,
                    spec,
                })
            })?;
        }
        Ok(())
    }

    /// Updates every service to a new image.
    pub(super) fn update(mut self) -> Result<PhaseReport, StackSimError> {
        self.begin_phase();
        let services: Vec<ServiceId> = self.services.iter().map(|(id, _)| *id).collect();
        for id in services {
            self.send_request("the update", |tables| {
                let stored = tables.service(id).filter(|service| !service.spec.mode.is_job())?;
                let mut spec = Box::new(stored.spec.clone());
                spec.task.container.image = newer(&spec.task.container.image);
                // The simulation has no traffic by which to judge a canary, so update without one.
                spec.labels.remove(CANARY);
                let version = stored.meta.version;
                let rollback = Rollback::No;
                Some(ControlRequest::UpdateService {
                    service: id,
                    version,
                    spec,
                    rollback,
                })
            })?;
        }
        self.finish_phase()
    }

    /// Loses hosts simultaneously and permanently.
    pub(super) fn lose(mut self, loss: &Loss) -> Result<LossReport, StackSimError> {
        let (domain, hosts) = match loss {
            Loss::Nodes(count) => (String::new(), self.choose_random_hosts(*count)),
            Loss::Domain(label) => self.worst_domain(label)?,
        };
        self.begin_phase();
        self.lost = hosts.iter().map(|host| self.world.hosts[host.0].node).collect();
        let volumes = dry_run::local_volumes_on(self.tables(), &self.lost);
        let voters = self.tables().members();
        let lost_managers = voters.iter().filter(|voter| self.lost.contains(&voter.node)).count();
        let surviving_managers = voters.len() - lost_managers;
        for host in hosts.iter() {
            let loses_power = true;
            self.world.kill_daemon(*host, loses_power);
        }
        let report = self.finish_phase()?;
        Ok(LossReport {
            domain,
            hosts: hosts
                .iter()
                .map(|host| self.world.hosts[host.0].description.hostname.clone())
                .collect(),
            managers: lost_managers,
            loses_quorum: surviving_managers * 2 <= voters.len(),
            volumes,
            phase: report,
        })
    }

    fn choose_random_hosts(&mut self, count: usize) -> Vec<HostId> {
        let mut candidates: Vec<HostId> = self.world.hosts.iter().map(|host| host.id).collect();
        let mut chosen = Vec::new();
        while chosen.len() < count && !candidates.is_empty() {
            let index = self.rng.index(candidates.len());
            chosen.push(candidates.remove(index));
        }
        chosen.sort();
        chosen
    }

    /// Picks the worst failure domain from the managers' own analysis: first by loss of quorum, then by tasks lost
    /// permanently, then by volumes lost, then by running tasks. Returns the domain's name and its hosts, which
    /// are empty if there is no domain.
    fn worst_domain(&mut self, label: &str) -> Result<(String, Vec<HostId>), StackSimError> {
        let reply = self.send_request("the failure domains", |_| {
            Some(ControlRequest::Survive { by: label.to_owned() })
        })?;
        let ControlReply::FailuresAnalyzed(survival) = reply else {
            return Ok(Default::default());
        };
        let host_ids: BTreeMap<NodeId, HostId> = self.world.hosts.iter().map(|host| (host.node, host.id)).collect();
        let hosts_in = |domain: &DomainSurvival| -> Vec<HostId> {
            let mut hosts: Vec<HostId> = domain
                .hosts
                .iter()
                .filter_map(|host| host_ids.get(&host.node))
                .copied()
                .collect();
            hosts.sort();
            hosts
        };
        let impact = |domain: &&DomainSurvival| {
            let lost: u64 = domain.losses.iter().map(|loss| loss.before - loss.after).sum();
            let running: usize = hosts_in(domain)
                .iter()
                .map(|host| self.world.hosts[host.0].kernel.running().count())
                .sum();
            (domain.loses_quorum, lost, domain.volumes.len(), running)
        };
        // `max_by_key` returns the last of equals, so reverse the domains to give a tie to the first by name.
        let worst = survival.domains.iter().rev().max_by_key(impact);
        Ok(worst
            .map(|domain| (domain.name.clone(), hosts_in(domain)))
            .unwrap_or_default())
    }

    /// Waits until the swarm has settled, and reports on the services.
    fn finish_phase(&mut self) -> Result<PhaseReport, StackSimError> {
        self.count();
        let is_complete = self.settle()?;
        let services = self
            .services
            .iter()
            .filter_map(|(id, task_counts)| self.service_report(*id, *task_counts))
            .collect();
        Ok(PhaseReport {
            services,
            duration: self.phase_duration(),
            is_complete,
        })
    }

    fn service_report(&self, id: ServiceId, task_counts: TaskCounts) -> Option<ServiceReport> {
        let tables = self.tables();
        let service = tables.service(id)?;
        let explanation = explain::service(tables, service, self.world.now());
        let still_desired = self.desired_on_lost_nodes(service);
        let completed = completed(service, tables.service_tasks(id).map(AsRef::as_ref));
        Some(ServiceReport {
            name: service.spec.name.clone(),
            desired: explanation.desired.saturating_sub(still_desired + completed),
            before: task_counts.before,
            fewest: task_counts.fewest,
            running: task_counts.now,
            completed,
            steady_after: task_counts.since.since(self.phase_started),
            update: service
                .update_status
                .as_ref()
                .map(|status| (status.text(), duration(status))),
            hosts: self.hosts_of(id),
            waiting: explanation
                .tasks
                .into_iter()
                .filter(|task| task.stage != Stage::Running && !self.is_global_on_lost_node(service, task.node))
                .collect(),
        })
    }

    /// Returns whether the service is global and `node` is lost. The report expects no task of the service there.
    fn is_global_on_lost_node(&self, service: &Service, node: Option<NodeId>) -> bool {
        service.spec.mode.is_global() && node.is_some_and(|node| self.lost.contains(&node))
    }

    /// Counts the tasks of a global service that the managers still want to run on lost nodes. They stop counting a
    /// node once they have marked it down, but without a quorum they cannot do that.
    fn desired_on_lost_nodes(&self, service: &Service) -> u64 {
        let tables = self.tables();
        let is_considered_up = |node: NodeId| {
            tables
                .node(node)
                .is_some_and(|node| node.status.state != NodeState::Down)
        };
        let tasks = tables
            .service_tasks(service.id)
            .filter(|task| task.desired == TaskState::Running)
            .filter(|task| self.is_global_on_lost_node(service, task.node))
            .filter(|task| task.node.is_some_and(is_considered_up));
        tasks.count() as u64
    }

    /// Returns how many running containers of the service each host has, by hostname.
    fn hosts_of(&self, service: ServiceId) -> BTreeMap<String, u64> {
        let mut hosts = BTreeMap::new();
        for host in &self.world.hosts {
            let containers = host
                .kernel
                .containers
                .values()
                .filter(|container| container.is_running() && container.service == Some(service));
            let count = containers.count() as u64;
            if count > 0 {
                hosts.insert(host.description.hostname.clone(), count);
            }
        }
        hosts
    }
}

/// Returns how long an update took, or zero if it has not finished.
fn duration(status: &UpdateStatus) -> Duration {
    status
        .completed_at
        .map_or(Duration::ZERO, |at| at.since(status.started_at))
}

/// Returns how many tasks of a job have completed, or zero for any other service.
fn completed<'a>(service: &Service, tasks: impl Iterator<Item = &'a Task>) -> u64 {
    let is_job = matches!(
        service.spec.mode,
        ServiceMode::ReplicatedJob { .. } | ServiceMode::GlobalJob
    );
    if is_job {
        tasks.filter(|task| task.status.state == TaskState::Complete).count() as u64
    } else {
        0
    }
}

/// Returns the same image name with a different tag.
fn newer(image: &str) -> String {
    let name = image.split('@').next().unwrap_or_default();
    // A colon before the last slash belongs to a port.
    let last_component = name.rfind('/').map_or(0, |slash| slash + 1);
    let name = match name[last_component..].find(':') {
        Some(colon) => &name[..last_component + colon],
        None => name,
    };
    format!("{name}:newer")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newer_image_keeps_the_name() {
        for image in ["host:5000/a/web", "host:5000/a/web:1", "host:5000/a/web:1@sha256:00"] {
            assert_eq!(newer(image), "host:5000/a/web:newer");
        }
        assert_eq!(newer("nginx"), "nginx:newer");
    }
}
