//! Shoal's OCI runtime. `spec` defines a container, `plan` and then `init_process` create it, and the container
//! supervisor (`keeper`, accessed through `client`) manages it while it runs.
//!
//! `shoald` links this library for its types and client; the `shoal-runtime` binary contains the keeper and runc's
//! command line (`oci`). The crate has no async code and no network access. All unsafe code is in `sys`.

mod apparmor;
pub mod capability;
mod cgroup;
pub mod client;
pub mod clock;
pub mod defaults;
pub mod failure;
pub mod host;
mod init_process;
pub mod keeper;
pub mod limits;
pub mod oci;
mod plan;
pub mod quota;
pub mod seccomp;
pub mod signal;
pub mod spec;
pub mod state;
mod sys;
mod wire;

pub use cgroup::meter;
pub use init_process::resolve_user;
pub use sys::{FileSystemIds, make_read_only, session_of};
#[doc(hidden)]
pub use wire::fuzz::reencode_frames;
