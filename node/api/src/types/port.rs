//! Ports published by services and tasks.

use serde::{Deserialize, Serialize};

use super::json::unset;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct PortConfig {
    #[serde(skip_serializing_if = "unset")]
    pub name: String,
    pub protocol: PortProtocol,
    #[serde(skip_serializing_if = "unset")]
    pub target_port: u32,
    /// Zero lets the manager choose.
    #[serde(skip_serializing_if = "unset")]
    pub published_port: u32,
    pub publish_mode: PublishMode,
    /// Shoal extension: in host mode, the host address or interface on which to publish the port.
    #[serde(rename = "HostIP", skip_serializing_if = "unset")]
    pub host_ip: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PortProtocol {
    #[default]
    #[serde(alias = "")]
    Tcp,
    Udp,
    Sctp,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PublishMode {
    /// Published on every node and load-balanced through the routing mesh.
    #[default]
    #[serde(alias = "")]
    Ingress,
    /// Published only on the node that runs the task.
    Host,
}
