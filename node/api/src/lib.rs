//! The Docker Engine API: Rust types for its JSON and, with the `server` feature, an HTTP server. The server calls a
//! `Backend`, whose traits this crate declares and the daemon implements.
//!
//! This crate owns everything on the wire: paths, queries, bodies, API versions, status codes and streams. It does not
//! depend on the store, the runtime or any other Shoal crate. Clients that need only the types use `default-features =
//! false`.

pub mod types;

#[cfg(feature = "server")]
mod access;
#[cfg(feature = "server")]
mod caller;

#[cfg(feature = "server")]
mod backend;
#[cfg(feature = "server")]
mod build;
#[cfg(feature = "server")]
mod buildkit;
#[cfg(feature = "server")]
mod error;
#[cfg(feature = "server")]
pub mod fields;
#[cfg(feature = "server")]
mod files;
#[cfg(feature = "server")]
mod http_routes;
#[cfg(feature = "server")]
mod image_transfer;
#[cfg(feature = "server")]
mod lifecycle;
#[cfg(feature = "server")]
mod limits;
#[cfg(feature = "server")]
mod moves;
#[cfg(feature = "server")]
mod plugins;
#[cfg(feature = "server")]
mod process;
#[cfg(feature = "server")]
mod protection;
#[cfg(feature = "server")]
mod query;
#[cfg(feature = "server")]
mod releases;
#[cfg(feature = "server")]
mod remote;
#[cfg(feature = "server")]
mod server;
#[cfg(feature = "server")]
mod swarm_usage;
#[cfg(feature = "server")]
mod usage;

#[cfg(feature = "server")]
pub use access::{AccessBackend, AuditBackend, AuditQuery, Credential, Identity, UserBackend, UserChange};
#[cfg(feature = "server")]
pub use backend::{
    Backend, ContainerBackend, EventFeed, ImageBackend, LogFeed, LogRecord, NetworkBackend, OutputStream,
    SecretBackend, ServiceBackend, SwarmBackend, SwarmMembership, SystemBackend, VolumeBackend,
};
#[cfg(feature = "server")]
pub use build::{BuildBackend, BuildClient, BuildQuery};
#[cfg(feature = "server")]
pub use buildkit::{BuildKitBackend, BuildSession, UpgradedConnection};
#[cfg(feature = "server")]
pub use caller::{Caller, CallerKind};
#[cfg(feature = "server")]
pub use error::{ApiError, ErrorKind};
#[cfg(feature = "server")]
pub use files::{CommitRequest, ExtractQuery, FilesBackend};
#[cfg(feature = "server")]
pub use http_routes::RouteBackend;
#[cfg(feature = "server")]
pub use image_transfer::{ImageTransferBackend, ImportRequest, PushRequest, SearchQuery};
#[cfg(feature = "server")]
pub use lifecycle::{AttachQuery, AttachedContainer, ContainerRemoveQuery, LifecycleBackend, StopQuery, WaitCondition};
#[cfg(feature = "server")]
pub use moves::MoveBackend;
#[cfg(feature = "server")]
pub use plugins::{PluginBackend, PluginPullRequest};
#[cfg(feature = "server")]
pub use process::{AttachTarget, ByteReader, ByteWriter, ExecOutput, ExecStarted, ExecStreams};
#[cfg(feature = "server")]
pub use protection::{ProtectionAction, ProtectionBackend};
#[cfg(feature = "server")]
pub use query::{
    ContainerCreateQuery, ContainerListQuery, ImageListQuery, ImageRemoveQuery, LegacyDefaults, LogStreams, LogsQuery,
    NetworkInspectQuery, PullRequest, RegistryAuthFrom, ServiceCreateQuery, ServiceListQuery, ServiceUpdateQuery,
    SwarmUpdateQuery, TerminalSize, TokenRotation,
};
#[cfg(feature = "server")]
pub use releases::{ReleaseBackend, RunGuard};
#[cfg(feature = "server")]
pub use remote::{NodeError, RemoteBackend, RemoteContainer, RemoteNode};
#[cfg(feature = "server")]
pub use server::{
    ListenAccess, ListenAddress, ListenError, Listener, PeerServer, ServerTls, TlsError, TlsFiles, endpoint_table,
    get_from_node, serve, serve_with_idle_timeout,
};
#[cfg(feature = "server")]
pub use swarm_usage::{SwarmUsageBackend, TaskStatsQuery};
#[cfg(feature = "server")]
pub use usage::{BuildCachePruneQuery, DiskUsageQuery, PruneQuery, UsageBackend};
