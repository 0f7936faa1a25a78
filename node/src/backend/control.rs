//! Asking the managers, through the one on this host.

use std::sync::Arc;

use std::collections::BTreeMap;

use shoal_api::{ApiError, ErrorKind};
use shoal_manager::{LogLines, ManagerHandle};
use shoal_proto::model::{
    Cluster, ControlError, ControlErrorKind, ControlReply, ControlRequest, Forecast, HostVerification, LogOptions,
    LogTarget, Network, NetworkId, NodeView, Payload, PayloadId, PayloadKind, ServiceExplanation, ServiceId,
    ServiceView, Survival, Task, TaskEndpoint, TaskExplanation, TaskFilter, Volume, VolumeBrief, VolumeOrder,
    VolumeSpec, WhatIf,
};

use crate::docker::{Roots, WordError};

/// Asks the leader, wherever it is, and takes answers apart.
#[derive(Debug, Clone)]
pub(super) struct Control {
    manager: ManagerHandle,
}

impl Control {
    pub(super) fn new(manager: ManagerHandle) -> Self {
        Self { manager }
    }

    /// The manager on this host.
    pub(super) fn manager(&self) -> &ManagerHandle {
        &self.manager
    }

    async fn ask(&self, request: ControlRequest) -> Result<ControlReply, ApiError> {
        self.manager.call(request).await.map(|(reply, _index)| reply).map_err(refusal)
    }

    pub(super) async fn done(&self, request: ControlRequest) -> Result<(), ApiError> {
        match self.ask(request).await? {
            ControlReply::Done => Ok(()),
            other => Err(unexpected(&other)),
        }
    }

    pub(super) async fn cluster(&self) -> Result<Cluster, ApiError> {
        match self.ask(ControlRequest::GetCluster).await? {
            ControlReply::Cluster(cluster) => Ok(*cluster),
            other => Err(unexpected(&other)),
        }
    }

    pub(super) async fn nodes(&self) -> Result<Vec<NodeView>, ApiError> {
        match self.ask(ControlRequest::ListNodes).await? {
            ControlReply::Nodes(nodes) => Ok(nodes),
            other => Err(unexpected(&other)),
        }
    }

    pub(super) async fn node(&self, reference: &str) -> Result<NodeView, ApiError> {
        match self.ask(ControlRequest::GetNode { reference: reference.to_owned() }).await? {
            ControlReply::Node(node) => Ok(*node),
            other => Err(unexpected(&other)),
        }
    }

    pub(super) async fn services(&self) -> Result<Vec<ServiceView>, ApiError> {
        match self.ask(ControlRequest::ListServices).await? {
            ControlReply::Services(services) => Ok(services),
            other => Err(unexpected(&other)),
        }
    }

    pub(super) async fn service(&self, reference: &str) -> Result<ServiceView, ApiError> {
        match self.ask(ControlRequest::GetService { reference: reference.to_owned() }).await? {
            ControlReply::Service(service) => Ok(*service),
            other => Err(unexpected(&other)),
        }
    }

    pub(super) async fn create_service(&self, request: ControlRequest) -> Result<(String, Vec<String>), ApiError> {
        match self.ask(request).await? {
            ControlReply::ServiceCreated { service, warnings } => Ok((service.to_string(), warnings)),
            other => Err(unexpected(&other)),
        }
    }

    pub(super) async fn remove_service(&self, reference: &str) -> Result<Vec<String>, ApiError> {
        match self.ask(ControlRequest::RemoveService { reference: reference.to_owned() }).await? {
            ControlReply::ServiceRemoved { warnings } => Ok(warnings),
            other => Err(unexpected(&other)),
        }
    }

    /// Gives warnings.
    pub(super) async fn update_service(&self, request: ControlRequest) -> Result<Vec<String>, ApiError> {
        match self.ask(request).await? {
            ControlReply::Done => Ok(Vec::new()),
            ControlReply::Lagging { warning } => Ok(vec![warning]),
            other => Err(unexpected(&other)),
        }
    }

    pub(super) async fn tasks(&self, filter: TaskFilter) -> Result<Vec<Task>, ApiError> {
        match self.ask(ControlRequest::ListTasks { filter }).await? {
            ControlReply::Tasks(tasks) => Ok(tasks.into_iter().map(Arc::unwrap_or_clone).collect()),
            other => Err(unexpected(&other)),
        }
    }

    pub(super) async fn task(&self, reference: &str) -> Result<Task, ApiError> {
        match self.ask(ControlRequest::GetTask { reference: reference.to_owned() }).await? {
            ControlReply::Task(task) => Ok(*task),
            other => Err(unexpected(&other)),
        }
    }

    pub(super) async fn explain_task(&self, reference: &str) -> Result<TaskExplanation, ApiError> {
        match self.ask(ControlRequest::ExplainTask { reference: reference.to_owned() }).await? {
            ControlReply::TaskExplained(told) => Ok(*told),
            other => Err(unexpected(&other)),
        }
    }

    pub(super) async fn explain_service(&self, reference: &str) -> Result<ServiceExplanation, ApiError> {
        match self.ask(ControlRequest::ExplainService { reference: reference.to_owned() }).await? {
            ControlReply::ServiceExplained(told) => Ok(*told),
            other => Err(unexpected(&other)),
        }
    }

    pub(super) async fn plan(&self, what_if: WhatIf) -> Result<Forecast, ApiError> {
        match self.ask(ControlRequest::Plan { what_if: Box::new(what_if) }).await? {
            ControlReply::Planned(told) => Ok(*told),
            other => Err(unexpected(&other)),
        }
    }

    pub(super) async fn survive(&self, by: &str) -> Result<Survival, ApiError> {
        match self.ask(ControlRequest::Survive { by: by.to_owned() }).await? {
            ControlReply::Surveyed(told) => Ok(*told),
            other => Err(unexpected(&other)),
        }
    }

    pub(super) async fn networks(&self) -> Result<BTreeMap<NetworkId, Network>, ApiError> {
        match self.ask(ControlRequest::ListNetworks).await? {
            ControlReply::Networks(networks) => Ok(networks.into_iter().map(|network| (network.id, network)).collect()),
            other => Err(unexpected(&other)),
        }
    }

    pub(super) async fn network(&self, reference: &str) -> Result<Network, ApiError> {
        match self.ask(ControlRequest::GetNetwork { reference: reference.to_owned() }).await? {
            ControlReply::Network(network) => Ok(*network),
            other => Err(unexpected(&other)),
        }
    }

    pub(super) async fn create_network(&self, request: ControlRequest) -> Result<NetworkId, ApiError> {
        match self.ask(request).await? {
            ControlReply::NetworkCreated { network } => Ok(network),
            other => Err(unexpected(&other)),
        }
    }

    pub(super) async fn verify_networks(&self) -> Result<Vec<HostVerification>, ApiError> {
        match self.ask(ControlRequest::VerifyNetworks).await? {
            ControlReply::NetworksVerified(hosts) => Ok(hosts),
            other => Err(unexpected(&other)),
        }
    }

    pub(super) async fn endpoints(&self, reference: &str) -> Result<Vec<TaskEndpoint>, ApiError> {
        match self.ask(ControlRequest::ListEndpoints { reference: reference.to_owned() }).await? {
            ControlReply::Endpoints(endpoints) => Ok(endpoints),
            other => Err(unexpected(&other)),
        }
    }

    pub(super) async fn payloads(&self, kind: PayloadKind) -> Result<Vec<Payload>, ApiError> {
        match self.ask(ControlRequest::ListPayloads { kind }).await? {
            ControlReply::Payloads(payloads) => Ok(payloads),
            other => Err(unexpected(&other)),
        }
    }

    pub(super) async fn payload(&self, kind: PayloadKind, reference: &str) -> Result<Payload, ApiError> {
        match self.ask(ControlRequest::GetPayload { kind, reference: reference.to_owned() }).await? {
            ControlReply::Payload(payload) => Ok(*payload),
            other => Err(unexpected(&other)),
        }
    }

    pub(super) async fn create_payload(&self, request: ControlRequest) -> Result<PayloadId, ApiError> {
        match self.ask(request).await? {
            ControlReply::PayloadCreated { payload } => Ok(payload),
            other => Err(unexpected(&other)),
        }
    }

    pub(super) async fn volumes(&self) -> Result<Vec<Volume>, ApiError> {
        match self.ask(ControlRequest::ListVolumes).await? {
            ControlReply::Volumes(volumes) => Ok(volumes),
            other => Err(unexpected(&other)),
        }
    }

    pub(super) async fn create_volume(&self, spec: VolumeSpec) -> Result<Volume, ApiError> {
        match self.ask(ControlRequest::CreateVolume { spec: Box::new(spec) }).await? {
            ControlReply::Volume(volume) => Ok(*volume),
            other => Err(unexpected(&other)),
        }
    }

    pub(super) async fn volume_orders(&self) -> Result<Vec<(VolumeBrief, VolumeOrder)>, ApiError> {
        match self.ask(ControlRequest::ListVolumeOrders).await? {
            ControlReply::VolumeOrders(orders) => Ok(orders),
            other => Err(unexpected(&other)),
        }
    }

    /// What containers of a target wrote, on all nodes.
    pub(super) async fn logs(
        &self,
        target: LogTarget,
        service: ServiceId,
        options: LogOptions,
    ) -> Result<LogLines, ApiError> {
        self.manager.read_logs(target, service, options).await.map_err(refusal)
    }

    /// The swarm, and its roots as Docker shows them.
    pub(super) async fn cluster_and_roots(&self) -> Result<(Cluster, Roots), ApiError> {
        let cluster = self.cluster().await?;
        let roots = Roots::of(&cluster.root_ca).map_err(|error| ApiError::from_source(&error))?;
        Ok((cluster, roots))
    }
}

/// A manager's refusal with the status that Docker gives it.
pub(super) fn refusal(error: ControlError) -> ApiError {
    let kind = match error.kind {
        ControlErrorKind::Invalid | ControlErrorKind::Ambiguous | ControlErrorKind::FailedPrecondition => {
            ErrorKind::InvalidParameter
        }
        ControlErrorKind::NotFound => ErrorKind::NotFound,
        ControlErrorKind::Conflict => ErrorKind::Conflict,
        ControlErrorKind::Forbidden => ErrorKind::Forbidden,
        ControlErrorKind::Unimplemented => ErrorKind::NotImplemented,
        ControlErrorKind::Unavailable => ErrorKind::Unavailable,
        // Docker's clients know an update out of sequence by its text behind status 500.
        ControlErrorKind::OutOfSequence | ControlErrorKind::Internal => ErrorKind::System,
    };
    ApiError::new(kind, error.message)
}

fn unexpected(reply: &ControlReply) -> ApiError {
    let text = format!("{reply:?}");
    let name: String = text.chars().take_while(char::is_ascii_alphanumeric).collect();
    ApiError::system(format!("the leader answered '{name}', which was not asked for; do all managers run one version?"))
}

/// A client's word that can't be taken up.
pub(super) fn bad_word(error: WordError) -> ApiError {
    ApiError::invalid_parameter(error.to_string())
}
