//! Serves read requests from the leader's committed state.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::model::{
    ControlError, ControlErrorKind, ControlReply, ControlRequest, DataJobReports, Node, NodeId, NodeState, NodeView,
    Reachability, Service, ServiceId, ServiceView, Share, Task, TaskFilter, TaskState, TaskStatus, Timestamp,
};

use super::volume_records;
use crate::admission::check_service;
use crate::cron::schedule_status;
use crate::explain::{self, status};
use crate::lookup::{find_network, find_node, find_secret_or_config, find_service, find_task, find_task_in_slot};
use crate::objects::secrets;
use crate::predicates::is_current;
use crate::reconcile::membership::MembersView;
use crate::reconcile::move_reports::ReportedMoves;
use crate::reconcile::volumes;
use crate::releases::{admit, view};
use crate::store::Tables;
use crate::traffic::controller::Controller;
use crate::volumes::groups;
use crate::volumes::reports::ReportedVolumes;
use crate::{alerts, backups, held_restore, maintenance, moves};

/// Returns whether the request is served as a read. [`Reader`] answers all of those except `ListProblems` and
/// `GetFloating`.
pub(crate) fn is_read(request: &ControlRequest) -> bool {
    use ControlRequest as Request;
    match request {
        Request::GetCluster
        | Request::ListNodes
        | Request::GetNode { .. }
        | Request::ListServices
        | Request::GetService { .. }
        | Request::CheckService { .. }
        | Request::ListTasks { .. }
        | Request::GetTask { .. }
        | Request::ExplainTask { .. }
        | Request::ExplainService { .. }
        | Request::ListNetworks
        | Request::GetNetwork { .. }
        | Request::ListVolumes
        | Request::ListVolumeOperations
        | Request::ListVolumeRecords
        | Request::ListHomes { .. }
        | Request::GetProjectDirectories { .. }
        | Request::ListProblems { .. }
        | Request::ListAlerts
        | Request::GetFloating
        | Request::GetMaintenance
        | Request::GetRecovery
        | Request::ListMoves
        | Request::ListBackupRecords { .. }
        | Request::CheckRelease { .. }
        | Request::ListRevisions { .. }
        | Request::GetMove { .. }
        | Request::ListSecretsOrConfigs { .. }
        | Request::GetSecretOrConfig { .. } => true,
        Request::UpdateCluster { .. }
        | Request::UpdateNode { .. }
        | Request::RemoveNode { .. }
        | Request::CreateService { .. }
        | Request::UpdateService { .. }
        | Request::RemoveService { .. }
        | Request::CreateNetwork { .. }
        | Request::RemoveNetwork { .. }
        | Request::VerifyNetworks
        | Request::ListEndpoints { .. }
        | Request::Plan { .. }
        | Request::Survive { .. }
        | Request::FindKeptImage { .. }
        | Request::ListLocalImages
        | Request::CreateVolume { .. }
        | Request::UpdateVolume { .. }
        | Request::RemoveVolume { .. }
        | Request::ReportVolume { .. }
        | Request::ForgetVolume { .. }
        | Request::ForgetHome { .. }
        | Request::Maintain { .. }
        | Request::Recover { .. }
        | Request::SetProjectDirectories { .. }
        | Request::PauseHost { .. }
        | Request::Alert { .. }
        | Request::CreateMove { .. }
        | Request::RequestBackupAction { .. }
        | Request::Access { .. }
        | Request::Release { .. }
        | Request::RemoveRevisions { .. }
        | Request::PutCertificate { .. }
        | Request::RemoveCertificate { .. }
        | Request::StartTask { .. }
        | Request::PromoteService { .. }
        | Request::RunTask { .. }
        | Request::DrainWithVolumes { .. }
        | Request::CancelMove { .. }
        | Request::CreateSecretOrConfig { .. }
        | Request::UpdateSecretOrConfig { .. }
        | Request::RemoveSecretOrConfig { .. } => false,
    }
}

/// Serves read requests.
pub(crate) struct Reader<'a> {
    pub(crate) tables: &'a Tables,
    pub(crate) members: &'a MembersView,
    pub(crate) moves: &'a ReportedMoves,
    pub(crate) volumes: &'a ReportedVolumes,
    pub(crate) data_jobs: &'a DataJobReports,
    pub(crate) traffic: &'a Controller,
    pub(crate) now: Timestamp,
}

impl Reader<'_> {
    pub(crate) fn read(&self, request: &ControlRequest) -> Result<ControlReply, ControlError> {
        let tables = self.tables;
        Ok(match request {
            ControlRequest::GetCluster => {
                let text = "there is no swarm: this node must init or join one";
                let cluster = tables
                    .cluster()
                    .ok_or_else(|| ControlError::new(ControlErrorKind::NotFound, text))?;
                ControlReply::Cluster(Box::new((**cluster).clone()))
            }
            ControlRequest::ListNodes => ControlReply::Nodes(tables.nodes().map(|node| self.node(node)).collect()),
            ControlRequest::GetNode { reference } => {
                ControlReply::Node(Box::new(self.node(find_node(tables, reference)?)))
            }
            ControlRequest::ListServices => {
                ControlReply::Services(tables.services().map(|service| self.service(service)).collect())
            }
            ControlRequest::GetService { reference } => {
                ControlReply::Service(Box::new(self.service(find_service(tables, reference)?)))
            }
            ControlRequest::CheckService { spec } => {
                check_service(tables, tables.service_named(&spec.name).map(AsRef::as_ref), spec)?;
                ControlReply::Done
            }
            ControlRequest::ListTasks { filter } => ControlReply::Tasks(self.tasks(filter)?),
            ControlRequest::GetTask { reference } => {
                let task = as_shown(tables, find_task(tables, reference)?);
                ControlReply::Task(Box::new(Task::clone(&task)))
            }
            ControlRequest::ExplainTask { reference } => {
                let task = find_task_in_slot(tables, reference)?;
                ControlReply::TaskExplained(Box::new(explain::task(tables, task, self.now)))
            }
            ControlRequest::ExplainService { reference } => {
                let service = find_service(tables, reference)?;
                let mut explanation = explain::service(tables, &self.traffic.with_evidence(service), self.now);
                explanation
                    .notes
                    .extend(self.traffic.scaling_notes(tables, service, self.now));
                ControlReply::ServiceExplained(Box::new(explanation))
            }
            ControlRequest::ListNetworks => {
                ControlReply::Networks(tables.networks().map(|network| (**network).clone()).collect())
            }
            ControlRequest::GetNetwork { reference } => {
                ControlReply::Network(Box::new((**find_network(tables, reference)?).clone()))
            }
            ControlRequest::ListSecretsOrConfigs { kind } => {
                let all = tables.secrets_and_configs().filter(|object| object.kind == *kind);
                ControlReply::SecretsOrConfigs(all.map(|object| secrets::redacted(object)).collect())
            }
            ControlRequest::GetSecretOrConfig { kind, reference } => {
                let object = find_secret_or_config(tables, *kind, reference)?;
                ControlReply::SecretOrConfig(Box::new(secrets::redacted(object)))
            }
            ControlRequest::ListVolumes => {
                ControlReply::Volumes(tables.volumes().map(|volume| (**volume).clone()).collect())
            }
            // A drill must not detach the old swarm's cluster volumes.
            ControlRequest::ListVolumeOperations if tables.is_drill() => ControlReply::VolumeOperations(Vec::new()),
            ControlRequest::ListVolumeOperations => {
                ControlReply::VolumeOperations(volumes::controller_operations(tables))
            }
            ControlRequest::ListVolumeRecords => ControlReply::VolumeRecords(volume_records::list(tables)),
            ControlRequest::GetProjectDirectories { stack } => {
                ControlReply::ProjectDirectories(tables.project_of(stack).map(|record| record.directories.clone()))
            }
            ControlRequest::GetRecovery => {
                ControlReply::Recovery(held_restore::view::view(tables, self.now).map(Box::new))
            }
            ControlRequest::GetMaintenance => {
                ControlReply::Maintenance(maintenance::view(tables, self.now).map(Box::new))
            }
            ControlRequest::ListHomes { stack } => ControlReply::Homes(groups::list(tables, stack)),
            ControlRequest::CheckRelease { release } => admit::check(tables, self.volumes, self.now, release)?,
            ControlRequest::ListRevisions { stack, number } => {
                view::list(tables, &|service| self.traffic.with_evidence(service), stack, *number)?
            }
            ControlRequest::ListBackupRecords { reference } => {
                backups::requests::list(tables, self.data_jobs, reference.as_deref(), self.now)?
            }
            ControlRequest::ListAlerts => alerts::requests::list(tables, self.now),
            ControlRequest::ListMoves => ControlReply::Moves(moves::requests::list(tables, self.moves)),
            ControlRequest::GetMove { reference } => moves::requests::get(tables, self.moves, reference)?,
            // The leader answers `ListProblems` and `GetFloating` from its own memory. No write may get here.
            other => {
                assert!(is_read(other), "Reader received a write request");
                ControlReply::Done
            }
        })
    }

    fn node(&self, node: &Node) -> NodeView {
        let raft_id = node.manager.as_ref().map(|manager| manager.raft_id);
        let health = raft_id.and_then(|id| self.members.voters.get(&id).or_else(|| self.members.learners.get(&id)));
        let reachability = match health {
            None => Reachability::Unknown,
            Some(health) if health.reachable => Reachability::Reachable,
            Some(_) => Reachability::Unreachable,
        };
        NodeView {
            node: node.clone(),
            leader: raft_id == Some(self.members.own),
            reachability,
        }
    }

    fn service(&self, service: &Service) -> ServiceView {
        let status = status(self.tables, service);
        let schedule = schedule_status(service);
        ServiceView {
            service: self.traffic.with_evidence(service),
            status,
            schedule,
        }
    }

    fn tasks(&self, filter: &TaskFilter) -> Result<Vec<Arc<Task>>, ControlError> {
        let tables = self.tables;
        let mut services: BTreeSet<ServiceId> = BTreeSet::new();
        for reference in &filter.services {
            services.insert(find_service(tables, reference)?.id);
        }
        let mut nodes: BTreeSet<NodeId> = BTreeSet::new();
        for reference in &filter.nodes {
            nodes.insert(find_node(tables, reference)?.id);
        }
        let up_to_date = |task: &Task| {
            tables
                .service(task.service)
                .map(|service| is_up_to_date(tables, service, task))
        };
        let matches_filter = |task: &Arc<Task>| {
            (services.is_empty() || services.contains(&task.service))
                && (nodes.is_empty() || task.node.is_some_and(|node| nodes.contains(&node)))
                && (filter.desired.is_empty() || filter.desired.contains(&task.desired))
                && filter.up_to_date.is_none_or(|wanted| up_to_date(task) == Some(wanted))
                && matches_any_prefix(&filter.ids, || task.id.to_string())
                && matches_any_prefix(&filter.names, || task.name())
        };
        let all: Box<dyn Iterator<Item = &Arc<Task>>> = if services.is_empty() {
            Box::new(tables.tasks())
        } else {
            Box::new(services.iter().flat_map(|service| tables.service_tasks(*service)))
        };
        Ok(all.map(|task| as_shown(tables, task)).filter(matches_filter).collect())
    }
}

/// Returns whether the task counts as up to date. Clients wait until as many tasks count as there are replicas.
///
/// No task counts during a canary, so that clients wait for the verdict. The exception is a blue-green release, whose
/// canary gets no traffic: its new tasks count, because the user makes that decision.
fn is_up_to_date(tables: &Tables, service: &Service, task: &Task) -> bool {
    if let Some(canary) = &service.canary {
        let is_blue_green = canary.share == Share::NONE;
        if !is_blue_green || !canary.slots.contains(&task.slot) {
            return false;
        }
    }
    is_current(tables, service, task)
}

/// Returns a task as clients see it. A global service keeps its running task on a down node in case the node returns,
/// but clients must not count that task as running.
fn as_shown(tables: &Tables, task: &Arc<Task>) -> Arc<Task> {
    // The tasks of global services have slot 0.
    let is_global = task.slot == 0;
    let is_running = task.desired == TaskState::Running && task.status.state == TaskState::Running;
    if !is_global || !is_running {
        return Arc::clone(task);
    }
    let node = task.node.and_then(|node| tables.node(node));
    let Some(node) = node.filter(|node| node.status.state == NodeState::Down) else {
        return Arc::clone(task);
    };
    let status = TaskStatus {
        state: TaskState::Orphaned,
        message: "its node is down; the task is kept if the node returns".to_owned(),
        timestamp: node.status.since,
        ..task.status.clone()
    };
    Arc::new(Task {
        desired: TaskState::Shutdown,
        status,
        ..Task::clone(task)
    })
}

/// An empty list matches everything, and `text` is then not built.
fn matches_any_prefix(prefixes: &[String], text: impl FnOnce() -> String) -> bool {
    if prefixes.is_empty() {
        return true;
    }
    let text = text();
    prefixes.iter().any(|prefix| text.starts_with(prefix.as_str()))
}
