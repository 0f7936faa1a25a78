//! The manager's decision logic: Raft, admission, reconciliation, scheduling and dispatch.
//!
//! The crate is synchronous and deterministic and does no I/O. Time is passed to each call of [`ControlPlane::handle`],
//! and randomness comes from [`PlaneConfig::seed`]. The shell (shoal-manager) and the simulator execute the [`Output`]s
//! and feed the results back as [`Input`]s. The same inputs produce byte-identical outputs.
//!
//! The modules form layers, and each imports only from those below it. ARCHITECTURE.md has the map, and
//! `tests/tidy/tests/layers.rs` enforces it.

#![forbid(unsafe_code)]

pub mod access;
mod address_book;
mod admission;
pub mod alerts;
mod allowances;
pub mod backups;
mod config;
pub mod constraint;
mod control;
mod control_plane;
pub mod cron;
mod dirty;
mod dispatch;
mod distribution;
pub mod dry_run;
pub mod explain;
mod floating;
mod held_restore;
mod input;
mod labels;
mod leader;
pub mod limits;
mod lookup;
mod maintenance;
mod moves;
mod named_hosts;
mod names;
mod objects;
mod output;
pub mod plan;
mod predicates;
mod probe_findings;
pub mod problems;
mod raft;
mod random;
pub mod reconcile;
mod reconcile_round;
mod recovery;
mod releases;
pub mod rotation;
pub mod routes;
pub mod store;
pub mod traffic;
mod versions;
mod volumes;

pub use address_book::AddressBook;
pub use admission::{check_node_description, watch_interval};
pub use allowances::may_mount_volume;
pub use config::{PlaneConfig, RestoreError, Restored};
pub use control::{removal_reply, removal_target_exists};
pub use control_plane::ControlPlane;
pub use dispatch::route_backends;
pub use input::{Input, NewSwarm, RequestId, SessionId, SnapshotOutcome};
pub use output::{
    AddressRecords, Answer, CloseReason, DriverRequest, FloatingCommand, Leadership, LogEntry, Output, Persist,
    Snapshot, SnapshotRecord,
};
pub use recovery::{Recovery, RecoveryError, RecoveryNode, RestoreNode, recover, restore_backup, restore_held};
pub use releases::{guard_warnings, has_run_job, image_chosen_at, second_writer_warning, side_effect_warnings};
pub use store::{Change, ChangeSet, Difference, Member, ObjectKey};
pub use versions::{check_request_version, needs_version_check, version_skew};
pub use volumes::edits::check_editable;
