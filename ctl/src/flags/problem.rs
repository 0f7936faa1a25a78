//! Flags that are well written and make no sense together, or with the object that they meet.

use super::subnets::SubnetError;

/// Why a command cannot begin. Nothing has been sent.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FlagError {
    #[error("the input device is not a TTY")]
    InputNoTerminal,
    #[error("--replicas can only be used with replicated or replicated-job mode")]
    Replicas,
    #[error("--replicas-max-per-node can only be used with replicated or replicated-job mode")]
    MaxPerNode,
    #[error("--max-concurrent can only be used with replicated-job mode")]
    MaxConcurrent,
    #[error("update and rollback configuration is not supported for jobs")]
    JobUpdate,
    #[error("--no-healthcheck conflicts with --health-* options")]
    Healthcheck,
    #[error("duplicate mount target: {0}")]
    MountTarget(String),
    #[error("duplicate {kind} target for {name} not allowed")]
    FileTarget { kind: &'static str, name: String },
    #[error("the service is already attached to network {0}")]
    Attached(String),
    #[error("could not find generic-resource `{0}` to remove it")]
    NoGenericResource(String),
    #[error("other flags may not be combined with --rollback")]
    RollbackAlone,
    #[error("key {label} doesn't exist in node's labels")]
    NoLabel { node: String, label: String },
    #[error("{0}: scale can only be used with replicated or replicated-job mode")]
    NotScalable(String),
    #[error("--replicas can only be used with replicated mode")]
    NotReplicated,
    #[error("--format is incompatible with human friendly format")]
    PrettyFormat,
    #[error("`--{0}` flag requires the `--rotate` flag to update the CA")]
    NoRotation(&'static str),
    #[error("the --ca-cert flag requires that a --ca-key flag and/or --external-ca flag be provided as well")]
    NoSigner,
    #[error("the --ca-key flag requires that a --ca-cert flag be provided as well")]
    KeyAlone,
    #[error(
        "rotating to an external CA requires the `--ca-cert` flag to specify the external CA's cert - to add an external CA with the current root CA certificate, use the `update` command instead"
    )]
    ExternalCaAlone,
    #[error("Specify a Compose file (with --compose-file)")]
    NoComposeFile,
    #[error("secret file is required")]
    NoSecretFile,
    #[error("When using secret driver secret data must be empty")]
    DriverAndFile,
    #[error("conflicting options: cannot specify a volume-name through both --name and as a positional arg")]
    TwoNames,
    #[error(transparent)]
    Subnet(#[from] SubnetError),
    #[error("invalid scale specifier '{0}'.")]
    Scale(String),
    #[error("{service}: invalid replicas value {value}: write a whole number")]
    ScaleValue { service: String, value: String },
    #[error("invalid value for {flag:?}: failed to parse value as time or duration: {value:?}")]
    Time { flag: &'static str, value: String },
    #[error("tty service logs only supported with --raw")]
    TtyLogs,
    #[error("{0:?} is not a kind of object: use container, image, network, service, task, node, secret or config")]
    Kind(String),
    #[error("the flags describe a service, and its image is missing")]
    ServiceWithoutImage,
    #[error("--file holds the whole service: leave out the flags that describe one")]
    FileAndFlags,
    #[error("--managers {managers} are more than the {nodes} nodes")]
    MoreManagers { managers: u64, nodes: u64 },
    #[error("--kill {kill} leaves none of {nodes} nodes")]
    NoneLeft { kill: u64, nodes: u64 },
    #[error("--label {label} is for more nodes than there are ({nodes})")]
    MoreLabels { label: String, nodes: usize },
    #[error("no archive to load: standard input is a terminal")]
    NoArchive,
}

impl FlagError {
    /// The next thing to try.
    pub(crate) fn hint(&self) -> Option<String> {
        Some(match self {
            Self::InputNoTerminal => "leave out -t when the input is no terminal".into(),
            Self::Replicas | Self::MaxPerNode => "leave the flag out, or choose --mode replicated".into(),
            Self::MaxConcurrent => "leave the flag out, or choose --mode replicated-job".into(),
            Self::JobUpdate => {
                "leave out --update-* and --rollback-*: a job is run anew, not updated task by task".into()
            }
            Self::RollbackAlone => "`shoal service rollback SERVICE` does only that".into(),
            Self::NoLabel { node, .. } => format!("`shoal node inspect {node}` shows its labels"),
            Self::Scale(_) => "write SERVICE=REPLICAS".into(),
            Self::Time { .. } => "write 2006-01-02T15:04:05Z, seconds since 1970, or an age such as 10m".into(),
            Self::TtyLogs => "add --raw".into(),
            Self::ServiceWithoutImage => "write IMAGE at the end, as for `shoal service create`".into(),
            Self::MoreManagers { .. } => "managers are nodes too: have more --nodes, or fewer --managers".into(),
            Self::NoneLeft { .. } => "lose fewer, or have more --nodes".into(),
            Self::MoreLabels { .. } => "have more --nodes, or label fewer".into(),
            Self::NoArchive => "name it with --input FILE, or redirect it: shoal load < FILE".into(),
            _ => return None,
        })
    }
}
