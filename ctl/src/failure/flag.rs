//! Errors for flags: conflicts with each other or with the target object, and invalid pairs and subnets.

use shoal_console::error::{EXIT_FAILED, EXIT_USAGE};
use shoal_syntax::host_access::HostAccessError;

/// The reason why a command cannot start. No change has been sent to the daemon.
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
    #[error("container label shoal.devices: {0}")]
    Devices(#[from] HostAccessError),
    #[error("this daemon would run the service without its devices, privileged mode or shm size")]
    HostAccessUnsupported,
    #[error("other flags may not be combined with --rollback")]
    RollbackAlone,
    #[error("key {label} doesn't exist in node's labels")]
    NoLabel { node: String, label: String },
    #[error("service {0} is scaled by its label shoal.autoscale: change or remove the label instead")]
    Autoscaled(String),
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
    #[error("{name} takes its data from the variable {variable}, which has no value: set it, or add --env-file")]
    NoDataVariable { name: String, variable: String },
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
    #[error("this daemon cannot search logs")]
    GrepUnsupported,
    #[error(
        "{0:?} is not a kind of object: use container, image, network, service, task, node, secret, config, plugin or volume"
    )]
    Kind(String),
    #[error("the flags describe a service, but no image was given")]
    ServiceWithoutImage,
    #[error("--file contains the whole service spec: omit the flags that describe a service")]
    FileAndFlags,
    #[error("--managers {managers} exceeds the number of nodes ({nodes})")]
    MoreManagers { managers: u64, nodes: u64 },
    #[error("--kill {kill} would leave no node: it must be less than --nodes {nodes}")]
    NoneLeft { kill: u64, nodes: u64 },
    #[error("--label {label} applies to more nodes than exist ({nodes})")]
    MoreLabels { label: String, nodes: usize },
    #[error("no archive to load: standard input is a terminal")]
    NoArchive,
}

impl FlagError {
    pub(super) fn exit_code(&self) -> u8 {
        match self {
            // For `plan` and `simulate`, exit code 1 is a result, so usage errors need another code.
            Self::ServiceWithoutImage | Self::MoreManagers { .. } | Self::NoneLeft { .. } | Self::MoreLabels { .. } => {
                EXIT_USAGE
            }
            _ => EXIT_FAILED,
        }
    }

    /// Returns a hint on how to fix the error.
    pub(crate) fn hint(&self) -> Option<String> {
        Some(match self {
            Self::InputNoTerminal => "omit -t if the input is not a terminal".into(),
            Self::Replicas | Self::MaxPerNode => "omit the flag, or use --mode replicated".into(),
            Self::MaxConcurrent => "omit the flag, or use --mode replicated-job".into(),
            Self::JobUpdate => "omit --update-* and --rollback-*: a job is rerun, not updated task by task".into(),
            Self::RollbackAlone => "to only roll back, use `shoal service rollback SERVICE`".into(),
            Self::Devices(_) => "remove the label with --container-label-rm, or correct it".into(),
            Self::HostAccessUnsupported => "upgrade the managers to a release with format version 4 or later".into(),
            Self::NoLabel { node, .. } => format!("`shoal node inspect {node}` shows its labels"),
            Self::Scale(_) => "write SERVICE=REPLICAS".into(),
            Self::Time { .. } => {
                "use 2006-01-02T15:04:05Z, a Unix timestamp, or a relative duration such as 10m".into()
            }
            Self::GrepUnsupported => {
                "upgrade it to a release with format version 14 or later, or pipe the logs to grep".into()
            }
            Self::TtyLogs => "add --raw".into(),
            Self::ServiceWithoutImage => "add IMAGE at the end, as for `shoal service create`".into(),
            Self::MoreManagers { .. } => "managers count as nodes: increase --nodes, or decrease --managers".into(),
            Self::NoneLeft { .. } => "decrease --kill, or increase --nodes".into(),
            Self::MoreLabels { .. } => "increase --nodes, or label fewer nodes".into(),
            Self::NoArchive => "use --input FILE, or redirect it: shoal load < FILE".into(),
            _ => return None,
        })
    }
}

/// An invalid `key=value`.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PairError {
    #[error("invalid label '{0}': empty name")]
    Label(String),
    #[error("label '{0}' contains whitespaces")]
    LabelBlank(String),
    #[error("invalid environment variable: {0}")]
    Variable(String),
    #[error("no variable name on line '{0}'")]
    Line(String),
    #[error("bad format of filter (expected name=value)")]
    NoValue,
    #[error("variable '{0}' contains whitespaces")]
    Blank(String),
}

/// Subnets, ranges and gateways that do not fit together.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SubnetError {
    #[error("every ip-range or gateway must have a corresponding subnet")]
    TooFew,
    #[error("invalid subnet: invalid CIDR address: {0}")]
    Form(String),
    #[error("multiple overlapping subnet configuration is not supported")]
    Overlap,
    #[error("no matching subnet for {0} {1}")]
    Outside(&'static str, String),
    #[error("cannot configure multiple ranges ({second}, {first}) on the same subnet ({subnet})")]
    Ranges {
        first: String,
        second: String,
        subnet: String,
    },
    #[error("cannot configure multiple gateways ({second}, {first}) for the same subnet ({subnet})")]
    Gateways {
        first: String,
        second: String,
        subnet: String,
    },
}
