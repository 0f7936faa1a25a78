//! Request and response types for creating, updating, waiting for and connecting containers.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::container_config::{ContainerConfig, HostConfig};
use super::json::unset;
use super::network::EndpointSettings;

/// `POST /containers/create`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", from = "CreateBody")]
pub struct ContainerCreateRequest {
    #[serde(flatten)]
    pub config: ContainerConfig,
    pub host_config: HostConfig,
    pub networking_config: NetworkingConfig,
}

/// Reads a [`ContainerCreateRequest`] without `flatten`, which would match keys only in their exact case.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct CreateBody {
    /// The name `*` is `go_json::EMBEDDED`: this field receives all keys that select no other field, like an embedded
    /// struct in Go.
    #[serde(rename = "*")]
    config: ContainerConfig,
    #[serde(default)]
    host_config: HostConfig,
    #[serde(default)]
    networking_config: NetworkingConfig,
}

impl From<CreateBody> for ContainerCreateRequest {
    fn from(body: CreateBody) -> Self {
        Self {
            config: body.config,
            host_config: body.host_config,
            networking_config: body.networking_config,
        }
    }
}

/// The networks to attach when a container is created.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NetworkingConfig {
    /// Keyed by network name or ID.
    pub endpoints_config: BTreeMap<String, EndpointSettings>,
}

/// The response to `POST /containers/create`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ContainerCreateResponse {
    pub id: String,
    pub warnings: Vec<String>,
}

/// The response to `POST /containers/{id}/update`, whose body is a subset of [`HostConfig`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ContainerUpdateResponse {
    pub warnings: Vec<String>,
}

/// The response to `POST /containers/{id}/wait`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ContainerWaitResponse {
    pub status_code: i64,
    /// Why the container failed to start.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<ContainerWaitError>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ContainerWaitError {
    pub message: String,
}

/// `POST /networks/{id}/connect`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NetworkConnectRequest {
    /// Name or id.
    pub container: String,
    #[serde(skip_serializing_if = "unset")]
    pub endpoint_config: Option<EndpointSettings>,
}

/// `POST /networks/{id}/disconnect`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NetworkDisconnectRequest {
    /// Name or id.
    pub container: String,
    /// Disconnect even if the container no longer exists.
    pub force: bool,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::decode;

    #[test]
    fn decodes_config_host_config_and_networking_from_one_object() {
        let sent = br#"{"Image":"web","Env":null,"Cmd":["serve"],"ExposedPorts":{"80/tcp":{}},"HostConfig":
            {"NetworkMode":"net","PortBindings":{"80/tcp":[{"HostIp":"127.0.0.1","HostPort":"8080"}]},"Binds":null},
            "NetworkingConfig":{"EndpointsConfig":{"net":{"Aliases":["db"],"IPAMConfig":{"IPv4Address":"10.9.0.5"}}}}}"#;
        let request: ContainerCreateRequest = decode(sent).unwrap();
        assert_eq!(
            (request.config.image.as_str(), request.config.cmd),
            ("web", Some(vec!["serve".to_owned()]))
        );
        assert_eq!(request.host_config.port_bindings["80/tcp"][0].host_ip, "127.0.0.1");
        let endpoint = &request.networking_config.endpoints_config["net"];
        assert_eq!(endpoint.aliases, Some(vec!["db".to_owned()]));
        assert_eq!(endpoint.ipam_config.as_ref().unwrap().ipv4_address, "10.9.0.5");
    }

    #[test]
    fn a_string_is_one_word_and_a_short_console_size_is_padded() {
        let sent = br#"{"Cmd":"a b","Entrypoint":[],"HostConfig":{"CapAdd":"ALL","ConsoleSize":[24]}}"#;
        let ContainerCreateRequest {
            config, host_config, ..
        } = decode(sent).unwrap();
        assert_eq!(
            (config.cmd, config.entrypoint),
            (Some(vec!["a b".to_owned()]), Some(Vec::new()))
        );
        assert_eq!(
            (host_config.cap_add, host_config.console_size),
            (Some(vec!["ALL".to_owned()]), [24, 0])
        );
    }
}
