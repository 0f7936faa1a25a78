//! The manager's decision logic: Raft, admission, reconciliation, scheduling and dispatch.
//!
//! The crate is synchronous and deterministic and does no I/O. Time is passed to each call of [`ControlPlane::handle`],
//! and randomness comes from [`PlaneConfig::seed`]. The shell (shoal-manager) and the simulator execute the [`Output`]s
//! and feed the results back as [`Input`]s. The same inputs produce byte-identical outputs.
//!
//! - `control_plane` owns the components and routes inputs to them.
//! - `raft` wraps the Raft node and its in-memory log.
//! - [`store`] holds the replicated state and the leader's pending state, which runs ahead of it.
//! - `leader` holds all leader-only state in one value.
//! - `control`, [`access`] and `admission` handle, authorize and validate control API requests.
//! - [`reconcile`] contains the reconcilers, and [`cron`] parses job schedules.
//! - `local_volumes` knows which node has the data of each slot, and [`protection`] keeps backups and standby copies of it.
//! - [`traffic`] judges canaries and scales services by their load.
//! - [`explain`] diagnoses services that do not converge, and [`dry_run`] predicts the effect of a change.
//! - `dispatch` sends assignments to workers, and `distribution` tells them where to fetch images.

#![forbid(unsafe_code)]

pub mod access;
mod address_book;
mod admission;
pub mod certificates;
mod config;
mod control;
mod control_plane;
pub mod cron;
mod dirty;
mod dispatch;
mod distribution;
pub mod dry_run;
pub mod explain;
mod input;
mod leader;
pub mod limits;
mod local_volumes;
mod output;
pub mod protection;
mod raft;
mod random;
pub mod reconcile;
mod reconcile_round;
mod recovery;
pub mod rotation;
pub mod routes;
pub mod store;
pub mod traffic;
mod versions;

pub use address_book::AddressBook;
pub use admission::{WATCH_IMAGE, check_node_description, watch_interval};
pub use config::{PlaneConfig, RestoreError, Restored};
pub use control::{removal_reply, removal_target_exists};
pub use control_plane::ControlPlane;
pub use dispatch::{SessionView, route_backends};
pub use input::{Input, NewSwarm, RequestId, SessionId, SnapshotOutcome};
pub use output::{
    Answer, ChangeSet, CloseReason, DriverRequest, Leadership, LogEntry, Member, Output, Persist, Snapshot,
    SnapshotRecord,
};
pub use recovery::{Recovery, RecoveryError, RecoveryNode, RestoreNode, recover, restore_backup};
pub use store::{Change, Difference, ObjectKey};
pub use versions::{check_request_version, needs_version_check, version_skew};
