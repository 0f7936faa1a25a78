//! The container's init process up to exec. It runs in a new child of the keeper or of an OCI command, executes a
//! `StartPlan` (or joins a container with an `ExecPlan`) and then execs the command. It makes no decisions.
//!
//! The child is single-threaded and has a copy of its parent's memory. It talks to the parent over one socket and never
//! returns into the parent's code. The root filesystem is untrusted: every path in it is resolved with openat2 beneath
//! the root and then used through the descriptor.

mod apparmor;
mod bind_sources;
mod blank_namespace;
mod channel;
mod child;
mod command;
mod console;
mod copy_up;
mod credentials;
mod detached;
mod devices;
mod failure;
mod hooks;
mod init;
mod interpreter;
mod join;
mod launch;
mod masked_paths;
mod mounts;
mod namespaces;
mod overlay;
mod prepared;
mod root;
mod rootfs;
mod scheduling;
mod seccomp;
mod start;
mod stdio;
mod user;
mod user_namespace;

pub(crate) use blank_namespace::create_blank_namespace;
pub(crate) use channel::{CgroupEntry, ChildTask, FromChild, HookRun, ToChild, Work};
pub(crate) use child::{PreforkCgroup, child_main};
pub(crate) use credentials::own_capabilities;
pub(crate) use hooks::run_hooks;
pub(crate) use launch::{Launched, Placement, launch, launch_exec, start_created};
pub use user::resolve_user;
pub(crate) use user_namespace::create_network_namespace;
