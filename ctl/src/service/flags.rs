//! The flags shared by `service create` and `service update`. Each is `None` unless given. The same `apply` functions
//! apply them to a new spec on create and to the existing spec on update.

use clap::Args;
use shoal_api::types::{EndpointMode, FailureAction, RestartCondition, UpdateOrder};
use shoal_client::images::Lookup;

use crate::flags::duration::Nanoseconds;
use crate::flags::enum_value::parse_enum;
use crate::flags::pair::{Pair, log_option};
use crate::flags::quantity::{Bytes, NanoCpus, SwapBytes};
use crate::flags::shell_split::ShellWords;
use crate::flags::{HealthFlags, WaitFlags};

#[derive(Args, Debug, Default)]
pub(crate) struct SharedFlags {
    #[command(flatten)]
    pub(crate) wait: WaitFlags,
    #[command(flatten)]
    pub(crate) container: ContainerFlags,
    #[command(flatten)]
    pub(crate) health: HealthFlags,
    #[command(flatten)]
    pub(crate) resources: ResourceFlags,
    #[command(flatten)]
    pub(crate) restart: RestartFlags,
    #[command(flatten)]
    pub(crate) update: UpdateFlags,
    #[command(flatten)]
    pub(crate) rollback: RollbackFlags,
    #[command(flatten)]
    pub(crate) scale: ScaleFlags,
    #[command(flatten)]
    pub(crate) registry: RegistryFlags,
}

#[derive(Args, Debug, Default)]
pub(crate) struct ContainerFlags {
    /// Add Linux capabilities
    #[arg(long, value_name = "list")]
    pub(crate) cap_add: Vec<String>,
    /// Drop Linux capabilities
    #[arg(long, value_name = "list")]
    pub(crate) cap_drop: Vec<String>,
    /// Overwrite the default ENTRYPOINT of the image
    #[arg(long, value_name = "command")]
    pub(crate) entrypoint: Option<ShellWords>,
    /// Container hostname
    #[arg(long, value_name = "string")]
    pub(crate) hostname: Option<String>,
    /// Use an init inside each service container to forward signals and reap processes
    #[arg(long)]
    pub(crate) init: Option<bool>,
    /// Service container isolation mode
    #[arg(long, value_name = "string")]
    pub(crate) isolation: Option<String>,
    /// Tune host's OOM preferences (-1000 to 1000)
    #[arg(long, value_name = "int", value_parser = clap::value_parser!(i64).range(-1000..=1000))]
    pub(crate) oom_score_adj: Option<i64>,
    /// Give extended privileges to the service's containers
    #[arg(long)]
    pub(crate) privileged: Option<bool>,
    /// Mount the container's root filesystem as read only
    #[arg(long)]
    pub(crate) read_only: Option<bool>,
    /// Size of /dev/shm (0 = the node's default)
    #[arg(long, value_name = "bytes")]
    pub(crate) shm_size: Option<Bytes>,
    /// Time to wait before force killing a container (ns|us|ms|s|m|h) (default 10s)
    #[arg(long, value_name = "duration")]
    pub(crate) stop_grace_period: Option<Nanoseconds>,
    /// Signal to stop the container
    #[arg(long, value_name = "string")]
    pub(crate) stop_signal: Option<String>,
    /// Allocate a pseudo-TTY
    #[arg(short, long)]
    pub(crate) tty: Option<bool>,
    /// Username or UID (format: <name|uid>[:<group|gid>])
    #[arg(short, long, value_name = "string")]
    pub(crate) user: Option<String>,
    /// Working directory inside the container
    #[arg(short, long, value_name = "string")]
    pub(crate) workdir: Option<String>,
    /// Logging driver for service
    #[arg(long, value_name = "string")]
    pub(crate) log_driver: Option<String>,
    /// Logging driver options
    #[arg(long, value_name = "list", value_parser = log_option, requires = "log_driver")]
    pub(crate) log_opt: Vec<Pair>,
}

#[derive(Args, Debug, Default)]
pub(crate) struct ResourceFlags {
    /// Limit CPUs
    #[arg(long, value_name = "decimal")]
    pub(crate) limit_cpu: Option<NanoCpus>,
    /// Limit Memory
    #[arg(long, value_name = "bytes")]
    pub(crate) limit_memory: Option<Bytes>,
    /// Limit maximum number of processes (default 0 = unlimited)
    #[arg(long, value_name = "int")]
    pub(crate) limit_pids: Option<i64>,
    /// Swap in addition to the memory limit (-1 = unlimited) (default equal to the memory limit)
    #[arg(long, value_name = "bytes")]
    pub(crate) memory_swap: Option<SwapBytes>,
    /// Tune memory swappiness (0 to 100, -1 = use the node's setting)
    #[arg(long, value_name = "int", value_parser = clap::value_parser!(i64).range(-1..=100))]
    pub(crate) memory_swappiness: Option<i64>,
    /// Reserve CPUs
    #[arg(long, value_name = "decimal")]
    pub(crate) reserve_cpu: Option<NanoCpus>,
    /// Reserve Memory
    #[arg(long, value_name = "bytes")]
    pub(crate) reserve_memory: Option<Bytes>,
}

#[derive(Args, Debug, Default)]
pub(crate) struct RestartFlags {
    /// Restart when condition is met ("none", "on-failure", "any") (default "any")
    #[arg(long, value_name = "string", value_parser = parse_enum::<RestartCondition>)]
    pub(crate) restart_condition: Option<RestartCondition>,
    /// Delay between restart attempts (ns|us|ms|s|m|h) (default 5s, backing off to 5m while tasks keep exiting)
    #[arg(long, value_name = "duration")]
    pub(crate) restart_delay: Option<Nanoseconds>,
    /// Maximum number of restarts before giving up
    #[arg(long, value_name = "uint")]
    pub(crate) restart_max_attempts: Option<u64>,
    /// Window used to evaluate the restart policy (ns|us|ms|s|m|h)
    #[arg(long, value_name = "duration")]
    pub(crate) restart_window: Option<Nanoseconds>,
}

#[derive(Args, Debug, Default)]
pub(crate) struct UpdateFlags {
    /// Delay between updates (ns|us|ms|s|m|h) (default 0s)
    #[arg(long, value_name = "duration")]
    pub(crate) update_delay: Option<Nanoseconds>,
    /// Action on update failure ("pause", "continue", "rollback") (default "pause")
    #[arg(long, value_name = "string", value_parser = parse_enum::<FailureAction>)]
    pub(crate) update_failure_action: Option<FailureAction>,
    /// Failure rate to tolerate during an update (default 0)
    #[arg(long, value_name = "float")]
    pub(crate) update_max_failure_ratio: Option<f32>,
    /// Duration after each task update to monitor for failure (ns|us|ms|s|m|h) (default 5s)
    #[arg(long, value_name = "duration")]
    pub(crate) update_monitor: Option<Nanoseconds>,
    /// Update order ("start-first", "stop-first") (default "stop-first")
    #[arg(long, value_name = "string", value_parser = parse_enum::<UpdateOrder>)]
    pub(crate) update_order: Option<UpdateOrder>,
    /// Maximum number of tasks updated simultaneously (0 to update all at once) (default 1)
    #[arg(long, value_name = "uint")]
    pub(crate) update_parallelism: Option<u64>,
}

#[derive(Args, Debug, Default)]
pub(crate) struct RollbackFlags {
    /// Delay between task rollbacks (ns|us|ms|s|m|h) (default 0s)
    #[arg(long, value_name = "duration")]
    pub(crate) rollback_delay: Option<Nanoseconds>,
    /// Action on rollback failure ("pause", "continue") (default "pause")
    #[arg(long, value_name = "string", value_parser = parse_enum::<FailureAction>)]
    pub(crate) rollback_failure_action: Option<FailureAction>,
    /// Failure rate to tolerate during a rollback (default 0)
    #[arg(long, value_name = "float")]
    pub(crate) rollback_max_failure_ratio: Option<f32>,
    /// Duration after each task rollback to monitor for failure (ns|us|ms|s|m|h) (default 5s)
    #[arg(long, value_name = "duration")]
    pub(crate) rollback_monitor: Option<Nanoseconds>,
    /// Rollback order ("start-first", "stop-first") (default "stop-first")
    #[arg(long, value_name = "string", value_parser = parse_enum::<UpdateOrder>)]
    pub(crate) rollback_order: Option<UpdateOrder>,
    /// Maximum number of tasks rolled back simultaneously (0 to roll back all at once) (default 1)
    #[arg(long, value_name = "uint")]
    pub(crate) rollback_parallelism: Option<u64>,
}

#[derive(Args, Debug, Default)]
pub(crate) struct ScaleFlags {
    /// Number of tasks
    #[arg(long, value_name = "uint")]
    pub(crate) replicas: Option<u64>,
    /// Number of job tasks to run concurrently (default equal to --replicas)
    #[arg(long, value_name = "uint")]
    pub(crate) max_concurrent: Option<u64>,
    /// Maximum number of tasks per node (default 0 = unlimited)
    #[arg(long, value_name = "uint")]
    pub(crate) replicas_max_per_node: Option<u64>,
    /// Endpoint mode (vip or dnsrr) (default "vip")
    #[arg(long, value_name = "string", value_parser = parse_enum::<EndpointMode>)]
    pub(crate) endpoint_mode: Option<EndpointMode>,
}

/// Image resolution and registry authentication.
#[derive(Args, Clone, Copy, Debug, Default)]
pub(crate) struct RegistryFlags {
    /// Do not query the registry to resolve image digest and supported platforms
    #[arg(long)]
    pub(crate) no_resolve_image: bool,
    /// Send registry authentication details to swarm agents
    #[arg(long)]
    pub(crate) with_registry_auth: bool,
}

impl From<RegistryFlags> for Lookup {
    fn from(flags: RegistryFlags) -> Self {
        Self {
            skips_registry: flags.no_resolve_image,
            sends_credentials: flags.with_registry_auth,
            wants_volumes: false,
        }
    }
}
