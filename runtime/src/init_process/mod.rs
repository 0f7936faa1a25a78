//! The container's init process up to exec. It runs in a new child of the keeper, executes a `StartPlan` (or joins a
//! container with an `ExecPlan`) and then execs the command. It makes no decisions.
//!
//! The child is single-threaded and has a copy of the keeper's memory. It talks to the keeper over one socket and never
//! returns into the keeper's code. The root filesystem is untrusted: every path in it is resolved with openat2 beneath
//! the root and then used through the descriptor.

mod apparmor;
mod bind_sources;
mod channel;
mod child;
mod command;
mod console;
mod credentials;
mod devices;
mod failure;
mod hooks;
mod init;
mod interpreter;
mod join;
mod masked_paths;
mod mounts;
mod overlay;
mod prepared;
mod root;
mod rootfs;
mod start;
mod stdio;
mod user;

pub(crate) use channel::{CgroupEntry, ChildTask, FromChild, HookRun, ToChild, Work};
pub(crate) use child::{PreforkCgroup, child_main};
pub use user::resolve_user;
