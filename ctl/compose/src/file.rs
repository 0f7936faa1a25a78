//! The types that a checked stack file is decoded into, except for container settings.
//!
//! Their fields are named after the file's keys. A type whose name ends in `File`, such as [`UpdateFile`], is the form
//! that a setting has in the file, as opposed to its form in the API.

use shoal_values::duration::PositiveNanoseconds;
use shoal_values::quantity::{Bytes, NanoCpus};
use std::collections::BTreeMap;
use std::str::FromStr;

use serde::de::{self, Deserializer};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use shoal_api::types::{EndpointMode, FailureAction, PortProtocol, PublishMode, RestartCondition, UpdateOrder};

/// A service's settings, except the container settings in [`super::container_file`].
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct ServiceFile {
    pub(super) deploy: Deploy,
    pub(super) networks: Attachments,
    pub(super) ports: Vec<PortFile>,
    pub(super) logging: Logging,
    /// The restart policy to use if `deploy` has none.
    pub(super) restart: String,
    /// The limit of memory and swap together, or -1 for unlimited swap.
    pub(super) memswap_limit: String,
    pub(super) pull_policy: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Deploy {
    pub(super) mode: Mode,
    #[serde(deserialize_with = "parsed")]
    pub(super) replicas: Option<u64>,
    pub(super) labels: Pairs,
    pub(super) endpoint_mode: Option<EndpointMode>,
    pub(super) update_config: Option<UpdateFile>,
    pub(super) rollback_config: Option<UpdateFile>,
    pub(super) resources: ResourcesFile,
    pub(super) restart_policy: Option<RestartFile>,
    pub(super) placement: PlacementFile,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Mode {
    #[default]
    Replicated,
    Global,
    ReplicatedJob,
    GlobalJob,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct UpdateFile {
    #[serde(deserialize_with = "parsed")]
    pub(super) parallelism: Option<u64>,
    #[serde(deserialize_with = "parsed")]
    pub(super) delay: Option<PositiveNanoseconds>,
    pub(super) failure_action: FailureAction,
    #[serde(deserialize_with = "parsed")]
    pub(super) monitor: Option<PositiveNanoseconds>,
    #[serde(deserialize_with = "parsed")]
    pub(super) max_failure_ratio: Option<f32>,
    pub(super) order: UpdateOrder,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct ResourcesFile {
    pub(super) limits: ResourceAmounts,
    pub(super) reservations: ResourceAmounts,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct ResourceAmounts {
    #[serde(deserialize_with = "parsed")]
    pub(super) cpus: Option<NanoCpus>,
    #[serde(deserialize_with = "parsed")]
    pub(super) memory: Option<Bytes>,
    #[serde(deserialize_with = "parsed")]
    pub(super) pids: Option<i64>,
    pub(super) generic_resources: Vec<GenericFile>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct GenericFile {
    pub(super) discrete_resource_spec: GenericAmountFile,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct GenericAmountFile {
    pub(super) kind: String,
    #[serde(deserialize_with = "parsed")]
    pub(super) value: Option<i64>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct RestartFile {
    pub(super) condition: RestartCondition,
    #[serde(deserialize_with = "parsed")]
    pub(super) delay: Option<PositiveNanoseconds>,
    #[serde(deserialize_with = "parsed")]
    pub(super) max_attempts: Option<u64>,
    #[serde(deserialize_with = "parsed")]
    pub(super) window: Option<PositiveNanoseconds>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct PlacementFile {
    pub(super) constraints: Vec<String>,
    pub(super) preferences: Vec<PreferenceFile>,
    #[serde(deserialize_with = "parsed")]
    pub(super) max_replicas_per_node: Option<u64>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct PreferenceFile {
    pub(super) spread: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Logging {
    pub(super) driver: String,
    pub(super) options: Pairs,
}

/// A port in short syntax (`8080:80`) or long syntax.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
pub(super) enum PortFile {
    Long(LongPort),
    Short(Scalar),
}

#[derive(Debug, Deserialize)]
pub(super) struct LongPort {
    pub(super) target: Scalar,
    #[serde(default)]
    pub(super) published: Scalar,
    /// Not a Docker Swarm setting, but ignoring it would publish the port more widely than requested.
    #[serde(default)]
    pub(super) host_ip: Scalar,
    #[serde(default)]
    pub(super) protocol: PortProtocol,
    #[serde(default)]
    pub(super) mode: PublishMode,
}

/// A service's networks, as a list of names or a map with per-network options.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
pub(super) enum Attachments {
    Names(Vec<String>),
    Fields(BTreeMap<String, AttachmentFile>),
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct AttachmentFile {
    pub(super) aliases: Vec<String>,
    pub(super) driver_opts: Pairs,
}

impl Default for Attachments {
    fn default() -> Self {
        Self::Names(Vec::new())
    }
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct NetworkFile {
    pub(super) name: String,
    pub(super) driver: String,
    pub(super) driver_opts: Pairs,
    pub(super) ipam: IpamFile,
    pub(super) external: External,
    #[serde(deserialize_with = "truth")]
    pub(super) internal: bool,
    #[serde(deserialize_with = "truth")]
    pub(super) attachable: bool,
    #[serde(deserialize_with = "truth")]
    pub(super) enable_ipv4: Option<bool>,
    #[serde(deserialize_with = "truth")]
    pub(super) enable_ipv6: Option<bool>,
    pub(super) labels: Pairs,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct IpamFile {
    pub(super) driver: String,
    pub(super) config: Vec<SubnetFile>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct SubnetFile {
    pub(super) subnet: String,
    pub(super) gateway: String,
    pub(super) ip_range: String,
    pub(super) aux_addresses: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct VolumeFile {
    pub(super) name: String,
    pub(super) driver: String,
    pub(super) driver_opts: Pairs,
    pub(super) external: External,
    pub(super) labels: Pairs,
}

/// A secret or a config.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct SecretOrConfigFile {
    pub(super) name: String,
    pub(super) file: String,
    /// Configs only.
    pub(super) content: String,
    pub(super) environment: String,
    pub(super) external: External,
    pub(super) labels: Pairs,
    /// Secrets only.
    pub(super) driver: String,
    pub(super) driver_opts: Pairs,
    pub(super) template_driver: String,
}

/// A boolean, or in the legacy syntax the external object's name.
#[derive(Clone, Debug, Deserialize)]
#[serde(untagged)]
pub(super) enum External {
    Named {
        name: String,
    },
    #[serde(deserialize_with = "truth")]
    Is(bool),
}

impl Default for External {
    fn default() -> Self {
        Self::Is(false)
    }
}

/// A map of strings, or a list of `KEY=VALUE`.
#[derive(Clone, Debug, Deserialize)]
#[serde(untagged)]
pub(super) enum Pairs {
    Map(BTreeMap<String, Scalar>),
    List(Vec<String>),
}

impl Default for Pairs {
    fn default() -> Self {
        Self::List(Vec::new())
    }
}

impl Pairs {
    pub(super) fn into_map(self) -> BTreeMap<String, String> {
        let pair = |text: String| match text.split_once('=') {
            Some((key, value)) => (key.to_owned(), value.to_owned()),
            None => (text, String::new()),
        };
        match self {
            Self::Map(map) => map.into_iter().map(|(key, Scalar(value))| (key, value)).collect(),
            Self::List(list) => list.into_iter().map(pair).collect(),
        }
    }
}

/// A string, number or boolean, stored as a string.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct Scalar(pub(super) String);

impl<'de> Deserialize<'de> for Scalar {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match Value::deserialize(deserializer)? {
            Value::String(text) => Ok(Self(text)),
            value @ (Value::Number(_) | Value::Bool(_)) => Ok(Self(value.to_string())),
            _ => Err(de::Error::custom("expected a single value")),
        }
    }
}

/// Deserializes a value with the same syntax as the corresponding flag.
pub(super) fn parsed<'de, D: Deserializer<'de>, T: FromStr<Err: std::fmt::Display>>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    let Scalar(text) = Scalar::deserialize(deserializer)?;
    text.parse()
        .map(Some)
        .map_err(|error| de::Error::custom(format!("invalid value {text:?}: {error}")))
}

/// Deserializes a boolean. It may be a string, if it comes from a variable or is not literally `true` or `false`.
pub(super) fn truth<'de, D: Deserializer<'de>, T: From<bool>>(deserializer: D) -> Result<T, D::Error> {
    let Scalar(text) = Scalar::deserialize(deserializer)?;
    parse_bool(&text).map(T::from).map_err(de::Error::custom)
}

pub(super) fn parse_bool(text: &str) -> Result<bool, &'static str> {
    match text.to_lowercase().as_str() {
        "true" | "yes" | "y" | "on" | "1" => Ok(true),
        "false" | "no" | "n" | "off" | "0" => Ok(false),
        _ => Err("expected true or false"),
    }
}

/// Permission bits. With or without quotes, a leading `0` or `0o` makes the number octal.
#[derive(Clone, Copy, Debug)]
pub(super) struct FileMode(pub(super) u32);

impl FromStr for FileMode {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, &'static str> {
        let radix = if text.starts_with('0') { 8 } else { 10 };
        let mode = u32::from_str_radix(text.strip_prefix("0o").unwrap_or(text), radix).ok();
        mode.filter(|mode| *mode <= 0o7777)
            .map(Self)
            .ok_or("expected an octal mode with a leading zero, such as 0440")
    }
}
