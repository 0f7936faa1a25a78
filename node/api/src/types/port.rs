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
    /// Beyond Docker's: the address or interface of the task's host that it is answered on, in host mode.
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
    /// On every node, balanced.
    #[default]
    #[serde(alias = "")]
    Ingress,
    /// On the task's own node.
    Host,
}
