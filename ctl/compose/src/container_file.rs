//! The types that the container settings of a checked stack file are decoded into.
//!
//! Their fields are named after the file's keys. A type whose name ends in `File`, such as [`HealthFile`], is the form
//! that a setting has in the file. `container` and `mounts` convert these to the API's types.

use std::collections::BTreeMap;

use serde::Deserialize;
use shoal_syntax::host_access::{Device, HostAccessError};
use shoal_values::duration::PositiveNanoseconds;
use shoal_values::quantity::Bytes;

use super::file::{FileMode, Pairs, Scalar, parsed, truth};

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct ContainerFile {
    pub(super) image: String,
    pub(super) entrypoint: CommandFile,
    pub(super) command: CommandFile,
    pub(super) environment: Pairs,
    pub(super) env_file: EnvFiles,
    pub(super) group_add: Vec<String>,
    pub(super) dns_opt: Vec<String>,
    pub(super) labels: Pairs,
    pub(super) hostname: Scalar,
    pub(super) user: Scalar,
    pub(super) working_dir: String,
    #[serde(deserialize_with = "truth")]
    pub(super) tty: Option<bool>,
    #[serde(deserialize_with = "truth")]
    pub(super) stdin_open: Option<bool>,
    #[serde(deserialize_with = "truth")]
    pub(super) read_only: Option<bool>,
    #[serde(deserialize_with = "truth")]
    pub(super) init: Option<bool>,
    #[serde(deserialize_with = "truth")]
    pub(super) privileged: Option<bool>,
    #[serde(deserialize_with = "parsed")]
    pub(super) shm_size: Option<Bytes>,
    pub(super) devices: Vec<DeviceFile>,
    pub(super) isolation: String,
    pub(super) stop_signal: Scalar,
    #[serde(deserialize_with = "parsed")]
    pub(super) stop_grace_period: Option<PositiveNanoseconds>,
    pub(super) healthcheck: Option<HealthFile>,
    pub(super) extra_hosts: HostsFile,
    pub(super) dns: OneOrMore,
    pub(super) dns_search: OneOrMore,
    pub(super) cap_add: Vec<String>,
    pub(super) cap_drop: Vec<String>,
    pub(super) sysctls: Pairs,
    pub(super) ulimits: BTreeMap<String, UlimitFile>,
    #[serde(deserialize_with = "parsed")]
    pub(super) oom_score_adj: Option<i64>,
    pub(super) volumes: Vec<MountFile>,
    pub(super) tmpfs: OneOrMore,
    pub(super) secrets: Vec<ReferenceFile>,
    pub(super) configs: Vec<ReferenceFile>,
    pub(super) credential_spec: Option<CredentialFile>,
}

/// A command as a list of arguments, or as a string that is split as a shell would.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
pub(super) enum CommandFile {
    Words(Vec<Scalar>),
    Line(Scalar),
}

impl Default for CommandFile {
    fn default() -> Self {
        Self::Words(Vec::new())
    }
}

/// The value of `env_file`: a path, a mapping with a path and its options, or a list of those.
#[derive(Debug, Default, Deserialize)]
#[serde(untagged)]
pub(super) enum EnvFiles {
    #[default]
    None,
    Short(String),
    List(Vec<EnvFiles>),
    Long {
        path: String,
        #[serde(default, deserialize_with = "truth")]
        required: Option<bool>,
        format: Option<String>,
    },
}

/// A string or a list of strings.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
pub(super) enum OneOrMore {
    More(Vec<String>),
    One(String),
}

impl Default for OneOrMore {
    fn default() -> Self {
        Self::More(Vec::new())
    }
}

impl OneOrMore {
    pub(super) fn into_list(self) -> Vec<String> {
        match self {
            Self::More(all) => all,
            Self::One(one) => vec![one],
        }
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct HealthFile {
    pub(super) test: Option<OneOrMore>,
    #[serde(deserialize_with = "parsed")]
    pub(super) interval: Option<PositiveNanoseconds>,
    #[serde(deserialize_with = "parsed")]
    pub(super) timeout: Option<PositiveNanoseconds>,
    #[serde(deserialize_with = "parsed")]
    pub(super) start_period: Option<PositiveNanoseconds>,
    #[serde(deserialize_with = "parsed")]
    pub(super) start_interval: Option<PositiveNanoseconds>,
    #[serde(deserialize_with = "parsed")]
    pub(super) retries: Option<i64>,
    #[serde(deserialize_with = "truth")]
    pub(super) disable: Option<bool>,
}

/// A list of `NAME:ADDRESS`, or a map from name to addresses.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
pub(super) enum HostsFile {
    Lines(Vec<String>),
    ByName(BTreeMap<String, OneOrMore>),
}

impl Default for HostsFile {
    fn default() -> Self {
        Self::Lines(Vec::new())
    }
}

/// One value for both limits, or separate soft and hard limits.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
pub(super) enum UlimitFile {
    Each { soft: Scalar, hard: Scalar },
    Both(Scalar),
}

/// A device in short syntax (`/dev/ttyUSB0:/dev/modem:rw`, or a CDI name) or long syntax.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
pub(super) enum DeviceFile {
    Long {
        source: String,
        #[serde(default)]
        target: String,
        #[serde(default)]
        permissions: String,
    },
    Short(String),
}

impl DeviceFile {
    pub(super) fn parse(self) -> Result<Device, HostAccessError> {
        match self {
            Self::Short(text) => text.parse(),
            Self::Long {
                source,
                target,
                permissions,
            } => {
                // The fields are joined into the short syntax and parsed as that. `docker compose config` repeats a CDI
                // (Container Device Interface) name as the target, with all permissions. Those defaults are left out,
                // so that the name stands alone again.
                let mut parts = vec![source.as_str()];
                if target != source {
                    parts.push(&target);
                }
                if permissions != "rwm" {
                    parts.push(&permissions);
                }
                parts.retain(|part| !part.is_empty());
                parts.join(":").parse()
            }
        }
    }
}

/// A mount in short syntax (`data:/var/lib/data:ro`) or long syntax.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
pub(super) enum MountFile {
    Long(Box<LongMount>),
    Short(String),
}

#[derive(Debug, Default, Deserialize)]
pub(super) struct LongMount {
    #[serde(rename = "type")]
    pub(super) kind: String,
    #[serde(default)]
    pub(super) source: String,
    pub(super) target: String,
    #[serde(default, deserialize_with = "truth")]
    pub(super) read_only: bool,
    #[serde(default)]
    pub(super) consistency: String,
    #[serde(default)]
    pub(super) bind: Option<BindFile>,
    #[serde(default)]
    pub(super) volume: VolumePartFile,
    #[serde(default)]
    pub(super) image: VolumePartFile,
    #[serde(default)]
    pub(super) tmpfs: TmpfsFile,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct BindFile {
    pub(super) propagation: String,
    #[serde(deserialize_with = "truth")]
    pub(super) create_host_path: Option<bool>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct VolumePartFile {
    #[serde(deserialize_with = "truth")]
    pub(super) nocopy: bool,
    pub(super) subpath: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct TmpfsFile {
    #[serde(deserialize_with = "parsed")]
    pub(super) size: Option<Bytes>,
}

/// A secret or config reference in short syntax (its key in the file) or long syntax (with a target).
#[derive(Debug, Deserialize)]
#[serde(untagged)]
pub(super) enum ReferenceFile {
    Long(LongReference),
    Short(String),
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct LongReference {
    pub(super) source: String,
    pub(super) target: String,
    pub(super) uid: Scalar,
    pub(super) gid: Scalar,
    #[serde(deserialize_with = "parsed")]
    pub(super) mode: Option<FileMode>,
}

/// Windows only.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct CredentialFile {
    pub(super) config: String,
    pub(super) file: String,
    pub(super) registry: String,
}
