//! All that a manager decides: consensus, admission, reconciliation, scheduling, dispatch.
//!
//! Synchronous and deterministic: time comes with each call of [`ControlPlane::handle`], randomness with
//! [`PlaneConfig::seed`]; nothing is read or written here. The shell (shoal-manager) and the simulator perform the
//! [`Output`]s and feed the results back as [`Input`]s. The same inputs give the same outputs, to the byte.
//!
//! How it is built: `plane` routes inputs and owns the parts; `replica` is the consensus and its log in memory; [`store`]
//! holds the tables that the log describes, and the leader's draft that runs ahead of them; `leader` is all that a leader
//! has, as one value; `control` and `admit` take requests; [`deciders`] say what should come next; [`schedule`] reads when jobs run; [`explain`] says why
//! it does not come, [`foresight`] what would come of a change; `dispatch` tells workers.

#![forbid(unsafe_code)]
#![warn(missing_docs)]

mod address_book;
mod admit;
mod config;
mod control;
pub mod deciders;
mod dirty;
mod dispatch;
pub mod explain;
pub mod foresight;
mod input;
mod leader;
pub mod limits;
mod output;
mod pass;
mod plane;
mod random;
mod recovery;
mod replica;
pub mod schedule;
pub mod store;
mod versions;

pub use address_book::AddressBook;
pub use admit::{WATCH_IMAGE, check_node_description, watch_interval};
pub use config::{PlaneConfig, RestoreError, Restored};
pub use control::{has_to_remove, removed};
pub use dispatch::SessionView;
pub use input::{Input, NewSwarm, RequestId, SessionId, SnapshotOutcome};
pub use output::{
    Answer, Change, ChangeSet, CloseReason, Difference, DriverQuestion, Leadership, LogEntry, Member, ObjectKey,
    Output, Persist, Snapshot, SnapshotRecord,
};
pub use plane::ControlPlane;
pub use recovery::{Founder, Recovery, RecoveryError, Survivor, recover, refound};
pub use versions::version_skew;
