//! What is done with the stack, and what is read of it afterwards.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_manager_core::{explain, foresight};
use shoal_proto::model::{
    ControlReply, ControlRequest, DomainSurvival, NodeId, NodeSpec, NodeState, Rollback, Service, ServiceId,
    ServiceMode, Stage, Task, TaskState, UpdateStatus,
};

use super::play::{Curve, Play};
use super::{Act, Loss, LossAct, RehearsalError, Script, ServiceCourse};
use crate::network::HostId;

impl Play {
    /// A swarm on which the stack has been deployed, and what came of that.
    pub(super) fn deployed(script: &Script) -> Result<(Self, Act), RehearsalError> {
        let mut play = Self::formed(script)?;
        play.label(script)?;
        play.begin();
        for network in &script.networks {
            let spec = Box::new(network.clone());
            play.ask(&format!("network {}", network.name), |_| {
                Some(ControlRequest::CreateNetwork { spec: spec.clone() })
            })?;
        }
        for service in &script.services {
            let spec = Box::new(service.clone());
            let subject = format!("service {}", service.name);
            let reply = play.ask(&subject, |_| Some(ControlRequest::CreateService { spec: spec.clone() }))?;
            if let ControlReply::ServiceCreated { service, .. } = reply {
                let since = play.began;
                play.services.push((service, Curve { since, ..Curve::default() }));
            }
        }
        let act = play.rest()?;
        Ok((play, act))
    }

    fn label(&mut self, script: &Script) -> Result<(), RehearsalError> {
        for (number, node) in script.nodes.iter().enumerate().filter(|(_, node)| !node.labels.is_empty()) {
            let id = self.world.hosts[number].node;
            self.ask(&format!("node {}", node.description.hostname), |tables| {
                let stored = tables.node(id)?;
                let spec = NodeSpec { labels: node.labels.clone(), ..stored.spec.clone() };
                Some(ControlRequest::UpdateNode { node: id, version: stored.meta.version, spec })
            })?;
        }
        Ok(())
    }

    /// Every service gets a new image.
    pub(super) fn update(mut self) -> Result<Act, RehearsalError> {
        self.begin();
        let services: Vec<ServiceId> = self.services.iter().map(|(id, _)| *id).collect();
        for id in services {
            self.ask("the update", |tables| {
                let stored = tables.service(id).filter(|service| !service.spec.mode.is_job())?;
                let mut spec = Box::new(stored.spec.clone());
                spec.task.container.image = newer(&spec.task.container.image);
                let (version, rollback) = (stored.meta.version, Rollback::No);
                Some(ControlRequest::UpdateService { service: id, version, spec, rollback })
            })?;
        }
        self.rest()
    }

    /// Hosts are lost, all at once and for good.
    pub(super) fn lose(mut self, loss: &Loss) -> Result<LossAct, RehearsalError> {
        let (domain, hosts) = match loss {
            Loss::Nodes(count) => (String::new(), self.choose(*count)),
            Loss::Domain(label) => self.worst_domain(label)?,
        };
        self.begin();
        self.lost = hosts.iter().map(|host| self.world.hosts[host.0].node).collect();
        let volumes = foresight::lonely_volumes(self.tables(), &self.lost);
        let voters = self.tables().members();
        let managers = voters.iter().filter(|voter| self.lost.contains(&voter.node)).count();
        hosts.iter().for_each(|host| self.world.daemon_dies(*host, true));
        let act = self.rest()?;
        Ok(LossAct {
            domain,
            hosts: hosts.iter().map(|host| self.world.hosts[host.0].description.hostname.clone()).collect(),
            managers,
            loses_quorum: (voters.len() - managers) * 2 <= voters.len(),
            volumes,
            act,
        })
    }

    fn choose(&mut self, count: usize) -> Vec<HostId> {
        let mut left: Vec<HostId> = self.world.hosts.iter().map(|host| host.id).collect();
        let mut chosen: Vec<HostId> =
            (0..count.min(left.len())).map(|_| left.remove(self.draw.place(left.len()))).collect();
        chosen.sort_unstable();
        chosen
    }

    /// By the managers' own survey: first what costs the quorum, then what costs most tasks for good, then what most tasks
    /// run on.
    fn worst_domain(&mut self, label: &str) -> Result<(String, Vec<HostId>), RehearsalError> {
        let reply = self.ask("the failure domains", |_| Some(ControlRequest::Survive { by: label.to_owned() }))?;
        let ControlReply::Surveyed(survival) = reply else { return Ok(Default::default()) };
        let numbers: BTreeMap<NodeId, HostId> = self.world.hosts.iter().map(|host| (host.node, host.id)).collect();
        let hosts = |domain: &DomainSurvival| -> Vec<HostId> {
            let mut hosts: Vec<HostId> =
                domain.hosts.iter().filter_map(|host| numbers.get(&host.node)).copied().collect();
            hosts.sort_unstable();
            hosts
        };
        let weight = |domain: &&DomainSurvival| {
            let lost: u64 = domain.losses.iter().map(|loss| loss.before - loss.after).sum();
            let running: usize =
                hosts(domain).iter().map(|host| self.world.hosts[host.0].kernel.running().count()).sum();
            (domain.loses_quorum, lost, running)
        };
        // Of equals the first by name.
        let worst = survival.domains.iter().rev().max_by_key(weight);
        Ok(worst.map(|domain| (domain.name.clone(), hosts(domain))).unwrap_or_default())
    }

    /// Waits until all is at rest, and reads what came of the services.
    fn rest(&mut self) -> Result<Act, RehearsalError> {
        self.count();
        let is_whole = self.settle()?;
        let services = self.services.iter().filter_map(|(id, curve)| self.course(*id, *curve)).collect();
        Ok(Act { services, lasts: self.lasts(), is_whole })
    }

    fn course(&self, id: ServiceId, curve: Curve) -> Option<ServiceCourse> {
        let tables = self.tables();
        let service = tables.service(id)?;
        let told = explain::service(tables, service, self.world.now());
        // A global service has no more tasks than there are nodes left.
        let is_excused =
            |node: Option<NodeId>| service.spec.mode.is_global() && node.is_some_and(|node| self.lost.contains(&node));
        // The managers leave out those that they found down, which takes a quorum.
        let counts = |node: NodeId| tables.node(node).is_some_and(|node| node.status.state != NodeState::Down);
        let excused = |task: &&std::sync::Arc<Task>| {
            task.desired == TaskState::Running && is_excused(task.node) && task.node.is_some_and(counts)
        };
        let excused = tables.service_tasks(id).filter(excused).count() as u64;
        let completed = completed(service, tables.service_tasks(id).map(AsRef::as_ref));
        Some(ServiceCourse {
            name: service.spec.name.clone(),
            wanted: told.wanted.saturating_sub(excused + completed),
            before: curve.before,
            fewest: curve.fewest,
            running: curve.now,
            completed,
            steady_after: curve.since.since(self.began),
            update: service.update_status.as_ref().map(|status| (status.text(), duration(status))),
            hosts: self.hosts_of(id),
            waiting: told.tasks.into_iter().filter(|it| it.stage != Stage::Running && !is_excused(it.node)).collect(),
        })
    }

    fn hosts_of(&self, service: ServiceId) -> BTreeMap<String, u64> {
        let mut hosts = BTreeMap::new();
        for host in &self.world.hosts {
            let its = host.kernel.containers.values().filter(|it| it.is_running() && it.service == Some(service));
            let count = its.count() as u64;
            if count > 0 {
                hosts.insert(host.description.hostname.clone(), count);
            }
        }
        hosts
    }
}

/// Zero: it has not ended.
fn duration(status: &UpdateStatus) -> Duration {
    status.completed_at.map_or(Duration::ZERO, |at| at.since(status.started_at))
}

fn completed<'a>(service: &Service, tasks: impl Iterator<Item = &'a Task>) -> u64 {
    let is_job = matches!(service.spec.mode, ServiceMode::ReplicatedJob { .. } | ServiceMode::GlobalJob);
    if is_job { tasks.filter(|task| task.status.state == TaskState::Complete).count() as u64 } else { 0 }
}

/// Another image of the same name.
fn newer(image: &str) -> String {
    let name = image.split('@').next().unwrap_or_default();
    // A colon before the last slash belongs to a port.
    let path = name.rfind('/').map_or(0, |slash| slash + 1);
    let name = name[path..].find(':').map_or(name, |colon| &name[..path + colon]);
    format!("{name}:newer")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_image_has_the_same_name() {
        for image in ["host:5000/a/web", "host:5000/a/web:1", "host:5000/a/web:1@sha256:00"] {
            assert_eq!(newer(image), "host:5000/a/web:newer");
        }
        assert_eq!(newer("nginx"), "nginx:newer");
    }
}
