//! Types for networks and container endpoints.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::json::unset;
use super::{StringMap, Timestamp};

/// `GET /networks/{id}`, and an entry of `GET /networks`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NetworkResource {
    pub name: String,
    pub id: String,
    pub created: Timestamp,
    /// `local`, `swarm` or `global`.
    pub scope: String,
    pub driver: String,
    #[serde(rename = "EnableIPv4")]
    pub enable_ipv4: bool,
    #[serde(rename = "EnableIPv6")]
    pub enable_ipv6: bool,
    #[serde(rename = "IPAM")]
    pub ipam: Ipam,
    pub internal: bool,
    pub attachable: bool,
    pub ingress: bool,
    pub config_from: ConfigReferenceName,
    pub config_only: bool,
    /// Keyed by container ID. Empty in list responses.
    pub containers: BTreeMap<String, EndpointResource>,
    pub options: StringMap,
    pub labels: StringMap,
    /// Nodes that have the network.
    #[serde(skip_serializing_if = "unset")]
    pub peers: Vec<NetworkPeer>,
    /// Keyed by service name. Set only with `verbose`.
    #[serde(skip_serializing_if = "unset")]
    pub services: BTreeMap<String, NetworkService>,
    /// Only in inspect, from API 1.52.
    #[serde(skip_serializing_if = "unset")]
    pub status: Option<NetworkStatus>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NetworkStatus {
    #[serde(rename = "IPAM")]
    pub ipam: IpamStatus,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct IpamStatus {
    /// Keyed by the subnet in CIDR notation.
    #[serde(skip_serializing_if = "unset")]
    pub subnets: BTreeMap<String, SubnetStatus>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct SubnetStatus {
    /// Includes the reserved addresses, such as the gateway's.
    #[serde(rename = "IPsInUse")]
    pub ips_in_use: u64,
    /// The free addresses in the subnet's IP range, up to `u64::MAX`.
    #[serde(rename = "DynamicIPsAvailable")]
    pub dynamic_ips_available: u64,
}

/// A service on a network.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NetworkService {
    /// Empty in DNS round-robin mode.
    #[serde(rename = "VIP")]
    pub vip: String,
    /// Each has the form `Target: 80, Publish: 8080`.
    pub ports: Vec<String>,
    /// The firewall mark that Docker's IPVS load balancer uses. Zero if there is none.
    #[serde(rename = "LocalLBIndex")]
    pub local_lb_index: i64,
    pub tasks: Vec<NetworkServiceTask>,
}

/// A running task of a service on a network.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NetworkServiceTask {
    pub name: String,
    #[serde(rename = "EndpointID")]
    pub endpoint_id: String,
    #[serde(rename = "EndpointIP")]
    pub endpoint_ip: String,
    /// Has one key, `Host IP`, with the address of the task's node.
    pub info: StringMap,
}

/// The response to `POST /networks/prune`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NetworkPruneResponse {
    /// The names of the deleted networks.
    pub networks_deleted: Option<Vec<String>>,
}

/// An entry of `GET /shoal/networks/verify`: the result of comparing one node's kernel state with the desired state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct HostVerification {
    #[serde(rename = "NodeID")]
    pub node_id: String,
    pub hostname: String,
    /// `ok`, `differs`, `failed`, `silent` or `down`.
    pub state: String,
    /// One line for each difference. The node has already reapplied the desired state. If `state` is `failed`, this has
    /// the reason instead.
    pub differences: Vec<String>,
}

/// An entry of `GET /shoal/services/{id}/endpoints`: a task's load-balancing state and traffic counters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct TaskEndpoint {
    #[serde(rename = "TaskID")]
    pub task_id: String,
    /// `service.slot`, or `service.node` in a global service.
    pub name: String,
    #[serde(rename = "NodeID")]
    pub node_id: String,
    pub hostname: String,
    /// `warming`, `active`, `avoided` (other nodes cannot reach its node) or `draining`.
    pub state: String,
    /// One for each of its networks.
    pub addresses: Vec<String>,
    /// `IPv4` or `IPv6` if the task listens on its published ports in only that family. Otherwise empty.
    #[serde(skip_serializing_if = "unset")]
    pub listens_for: String,
    /// Absent if the node did not report in time, or the task uses the host's network.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub traffic: Option<TaskTraffic>,
}

/// The kernel's traffic counters for a task, since it started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct TaskTraffic {
    /// Incoming TCP connections.
    pub accepted: u64,
    /// Outgoing TCP connections.
    pub opened: u64,
    /// Established TCP connections that were reset.
    pub resets: u64,
    pub bytes_received: u64,
    pub bytes_sent: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Ipam {
    pub driver: String,
    pub options: Option<StringMap>,
    pub config: Vec<IpamConfig>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct IpamConfig {
    #[serde(skip_serializing_if = "unset")]
    pub subnet: String,
    #[serde(rename = "IPRange", skip_serializing_if = "unset")]
    pub ip_range: String,
    #[serde(skip_serializing_if = "unset")]
    pub gateway: String,
    #[serde(rename = "AuxiliaryAddresses", skip_serializing_if = "unset")]
    pub auxiliary_addresses: StringMap,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ConfigReferenceName {
    pub network: String,
}

/// A container on a network.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct EndpointResource {
    pub name: String,
    #[serde(rename = "EndpointID")]
    pub endpoint_id: String,
    pub mac_address: String,
    /// With prefix length.
    #[serde(rename = "IPv4Address")]
    pub ipv4_address: String,
    /// With prefix length.
    #[serde(rename = "IPv6Address")]
    pub ipv6_address: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NetworkPeer {
    pub name: String,
    #[serde(rename = "IP")]
    pub ip: String,
}

/// `POST /networks/create`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NetworkCreateRequest {
    pub name: String,
    #[serde(skip_serializing_if = "unset")]
    pub driver: String,
    #[serde(skip_serializing_if = "unset")]
    pub scope: String,
    #[serde(rename = "EnableIPv4", skip_serializing_if = "unset")]
    pub enable_ipv4: Option<bool>,
    #[serde(rename = "EnableIPv6", skip_serializing_if = "unset")]
    pub enable_ipv6: Option<bool>,
    #[serde(rename = "IPAM", skip_serializing_if = "unset")]
    pub ipam: Option<Ipam>,
    pub internal: bool,
    pub attachable: bool,
    pub ingress: bool,
    pub config_only: bool,
    #[serde(skip_serializing_if = "unset")]
    pub config_from: Option<ConfigReferenceName>,
    pub options: StringMap,
    pub labels: StringMap,
}

/// The response to `POST /networks/create`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NetworkCreateResponse {
    pub id: String,
    pub warning: String,
}

/// A container's endpoint on a network, as it appears in container requests and responses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct EndpointSettings {
    #[serde(rename = "IPAMConfig")]
    pub ipam_config: Option<EndpointIpamConfig>,
    pub links: Option<Vec<String>>,
    pub aliases: Option<Vec<String>>,
    pub mac_address: String,
    pub driver_opts: Option<StringMap>,
    pub gw_priority: i64,
    #[serde(rename = "NetworkID")]
    pub network_id: String,
    #[serde(rename = "EndpointID")]
    pub endpoint_id: String,
    pub gateway: String,
    #[serde(rename = "IPAddress")]
    pub ip_address: String,
    #[serde(rename = "IPPrefixLen")]
    pub ip_prefix_len: u8,
    #[serde(rename = "IPv6Gateway")]
    pub ipv6_gateway: String,
    #[serde(rename = "GlobalIPv6Address")]
    pub global_ipv6_address: String,
    #[serde(rename = "GlobalIPv6PrefixLen")]
    pub global_ipv6_prefix_len: u8,
    #[serde(rename = "DNSNames")]
    pub dns_names: Option<Vec<String>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct EndpointIpamConfig {
    #[serde(rename = "IPv4Address", skip_serializing_if = "unset")]
    pub ipv4_address: String,
    #[serde(rename = "IPv6Address", skip_serializing_if = "unset")]
    pub ipv6_address: String,
    #[serde(rename = "LinkLocalIPs", skip_serializing_if = "unset")]
    pub link_local_ips: Vec<String>,
}
