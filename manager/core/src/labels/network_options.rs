//! Parses the driver options of an overlay network.

use shoal_proto::model::{ClusterSpec, NetworkDriver, NetworkSpec};
use shoal_syntax::{boolean, label};

pub(crate) const OPTION_ENCRYPTED: &str = "encrypted";

/// Docker's driver option that sets a network's MTU.
pub(crate) const OPTION_MTU: &str = "com.docker.network.driver.mtu";

/// Returns the MTU that the user set for the network, if any.
pub(crate) fn requested_mtu(spec: &NetworkSpec) -> Option<u32> {
    spec.driver_options.get(OPTION_MTU)?.parse().ok()
}

/// Returns whether the network's traffic between hosts is encrypted.
pub(crate) fn is_encrypted(spec: &NetworkSpec) -> bool {
    spec.driver_options
        .get(OPTION_ENCRYPTED)
        .and_then(|text| parse_encrypted_option(text))
        .unwrap_or(false)
}

pub(crate) fn encrypts_by_default(swarm: &ClusterSpec) -> bool {
    matches!(label::boolean(&swarm.labels, label::ENCRYPT_NETWORKS), Ok(Some(true)))
}

/// Encrypts a new overlay network that does not say otherwise, if the swarm's label asks for that.
pub(crate) fn apply_default_encryption(spec: &mut NetworkSpec, swarm: &ClusterSpec) {
    if encrypts_by_default(swarm) && spec.driver == NetworkDriver::Overlay && spec.per_host.is_none() {
        // This inserts an empty value, which means true.
        spec.driver_options.entry(OPTION_ENCRYPTED.to_owned()).or_default();
    }
}

/// Returns whether the `encrypted` option is true in a spelling that only YAML has, such as `yes`.
pub(crate) fn is_encrypted_by_yaml_boolean(spec: &NetworkSpec) -> bool {
    spec.driver_options
        .get(OPTION_ENCRYPTED)
        .is_some_and(|text| parse_yaml_boolean(text) == Some(true))
}

fn parse_yaml_boolean(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "y" | "yes" | "on" => Some(true),
        "n" | "no" | "off" => Some(false),
        _ => None,
    }
}

/// Parses the `encrypted` option with the boolean spellings of Docker and of stack files. An empty value means true.
pub(crate) fn parse_encrypted_option(text: &str) -> Option<bool> {
    if text.is_empty() {
        Some(true)
    } else {
        boolean::parse(text).or_else(|| parse_yaml_boolean(text))
    }
}
