//! The JSON types of Docker's secret provider protocol.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use shoal_manager_core::DriverRequest;
use shoal_proto::model::{EndpointMode, PortProtocol, PublishMode, SensitiveBytes, Service};

use super::SecretError;
use crate::limits::PLUGIN_RESPONSE_BYTES;

/// The `GetSecret` request, which identifies the secret and the task that needs it.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct SecretRequest<'a> {
    secret_name: &'a str,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    secret_labels: &'a BTreeMap<String, String>,
    #[serde(skip_serializing_if = "str::is_empty")]
    service_hostname: &'a str,
    #[serde(rename = "ServiceID")]
    service_id: String,
    service_name: &'a str,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    service_labels: &'a BTreeMap<String, String>,
    #[serde(rename = "TaskID")]
    task_id: String,
    task_name: String,
    task_image: &'a str,
    #[serde(rename = "NodeID")]
    node_id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    service_endpoint_spec: Option<PluginEndpointSpec<'a>>,
}

/// The numeric values are those of swarmkit's enums.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct PluginEndpointSpec<'a> {
    mode: u8,
    ports: Vec<PluginPortConfig<'a>>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct PluginPortConfig<'a> {
    #[serde(skip_serializing_if = "str::is_empty")]
    name: &'a str,
    protocol: u8,
    target_port: u16,
    published_port: u16,
    publish_mode: u8,
}

impl<'a> SecretRequest<'a> {
    pub(super) fn new(request: &'a DriverRequest) -> Self {
        let secret = &request.secret.spec;
        let task = &*request.task;
        let container = &task.spec.container;
        Self {
            secret_name: &secret.name,
            secret_labels: &secret.labels,
            service_hostname: container.hostname.as_deref().unwrap_or_default(),
            service_id: task.service.to_string(),
            service_name: &task.service_name,
            service_labels: &task.service_labels,
            task_id: task.id.to_string(),
            task_name: task.name(),
            task_image: &container.image,
            node_id: task.node.map(|node| node.to_string()).unwrap_or_default(),
            service_endpoint_spec: request.service.as_deref().map(endpoint),
        }
    }
}

fn endpoint(service: &Service) -> PluginEndpointSpec<'_> {
    let ports = service.endpoint.ports.iter().map(|port| PluginPortConfig {
        name: &port.name,
        protocol: match port.protocol {
            PortProtocol::Tcp => 0,
            PortProtocol::Udp => 1,
            PortProtocol::Sctp => 2,
        },
        target_port: port.target_port,
        published_port: port.published_port,
        publish_mode: match port.mode {
            PublishMode::Ingress => 0,
            PublishMode::Host => 1,
        },
    });
    let mode = match service.spec.endpoint.mode {
        EndpointMode::Vip => 0,
        EndpointMode::DnsRoundRobin => 1,
    };
    PluginEndpointSpec {
        mode,
        ports: ports.collect(),
    }
}

/// The `GetSecret` response. `DoNotReuse` is ignored, because values are never reused.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct SecretResponse {
    /// Base64.
    value: Option<String>,
}

impl SecretResponse {
    pub(super) fn value(self) -> Result<SensitiveBytes, SecretError> {
        let value = self.value.unwrap_or_default();
        if value.len() > PLUGIN_RESPONSE_BYTES {
            return Err(SecretError::TooLarge);
        }
        STANDARD
            .decode(value)
            .map(SensitiveBytes::from)
            .map_err(|_| SecretError::Encoding)
    }
}
