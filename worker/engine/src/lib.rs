//! The container engine: creates, runs and removes the containers of one host.
//!
//! A client describes a container with a [`ContainerSpec`] and drives it through the [`Engine`], which also provides
//! exec, attach, logs, health checks, statistics and events. The engine does not know why a container exists. A client
//! that supervises its own containers sets [`ContainerSpec::owner`] to find them again. Root file systems come from
//! `shoal-image`, volumes from `shoal-volume` and network namespaces from `shoal-network`. The processes belong to the
//! container supervisor (the keeper) in `shoal-runtime`, so they survive a restart of the daemon.
//!
//! `<data-root>/container/<id>/` holds the record, the stored spec, the log and the root file system's writable layer.
//! `<exec-root>/container/<id>/` holds `hosts`, `hostname`, `resolv.conf` and the tmpfs for in-memory files.
//!
//! The engine is made of parts. Each is a struct with private fields, and holds handles only to parts that were built
//! before it. `base` builds the lowest, `subsystems` those that handle one aspect of a container, and `engine` those
//! that coordinate them.
//!
//! Invariants:
//! - A container's ID is derived from its key, and its record is on disk before the keeper learns of it. A crash
//!   therefore neither duplicates nor loses a container.
//! - Changes to one container are serialized by its own lock. Different containers do not wait for each other.
//! - A container's ports and DNS names are free again before a stop, kill, wait or remove request returns.
//! - A container whose files cannot be parsed is left untouched.

mod adopt;
mod attach;
mod background;
mod base;
mod build_steps;
mod containers;
mod create;
mod defaults;
mod docker_files;
mod docker_mounts;
mod docker_paths;
mod engine;
mod environment;
mod error;
mod etc_files;
pub mod events;
mod exec;
mod exec_output;
mod fences;
mod files;
mod freeze;
mod gate;
mod health;
mod held;
mod history;
mod host_paths;
mod host_usage;
mod image_subpath;
mod keeper;
mod kept_layers;
mod lifecycle;
mod limits;
mod logs;
mod memory_files;
mod meter;
mod mounts;
mod move_manifest;
mod moves;
mod networking;
mod notifier;
mod pause;
mod plan;
mod planner;
mod postgres;
mod ps;
mod recent_starts;
mod record;
mod redis;
mod restart;
mod restart_policy;
mod rootfs;
mod runtime_events;
mod sampler;
mod spec;
mod stats;
mod stop;
mod stored;
mod subsystems;
mod threads;
mod unreadable;
mod user_namespace;
mod volumes;

pub use background::{Background, DiskReserve, MemoryBudget};
pub use base::EngineParts;
pub use build_steps::{BuildStep, BuildSteps, StepNetwork};
pub use defaults::ContainerDefaults;
pub use engine::Engine;
pub use error::ContainerError;
pub use exec::{ExecInput, ExecOutput, ExecRequest, ExecStreams, ExecView, Execs};
pub use files::{ArchiveStream, CommitOptions, CopyOptions, Files, PathStat};
pub use freeze::Frozen;
pub use health::{Health, HealthResult, HealthStatus};
pub use held::{KEEPER_DIRECTORY, held_api_socket};
pub use host_usage::{HostCpu, HostMemory, InterfaceCounters, TrafficCounters, host_interfaces};
pub use kept_layers::{EarlierFiles, KeptLayer, KeptLayers};
pub use lifecycle::WaitFor;
pub use logs::{
    LogPattern, LogPatternError, LogQuery, LogRecord, OutputStream, log_size, read_log_backwards, read_log_end,
    read_log_file, rotated_log_path,
};
pub use meter::NetworkUsage;
pub use move_manifest::{FinalState, MoveContent, MoveManifest, MoveStage};
pub use moves::Moves;
pub use notifier::Notification;
pub use plan::{CDI_SPEC_DIRS, mapped_nodes, process_problems, resource_warnings};
pub use ps::Process;
pub use record::{
    ContainerOptions, ContainerRecord, ContainerView, ExitInfo, LogSettings, MountPoint, NetworkSettings, Owner,
    RunState,
};
pub use restart::Supervisor;
pub use sampler::ContainerUsage;
pub use shoal_runtime::defaults::{MASKED_PATHS, READONLY_PATHS, SHM_SIZE};
pub use spec::{
    BlkioOptions, ContainerSpec, CpuOptions, DeviceMapping, DeviceRequest, HostNamespaces, ImageMount, IpcMode,
    MemoryFile, RestartPolicy, Sandbox,
};
pub use stats::StatsSample;
pub use user_namespace::{USERNS_DIRECTORY, open_user_namespace};

#[cfg(test)]
mod formats;
