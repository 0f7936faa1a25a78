//! A process that has entered its container but has not yet executed its command.

use crate::init_process::apparmor::PendingChange;
use crate::init_process::console::Terminal;
use crate::init_process::seccomp::Listener;
use crate::init_process::user::ResolvedUser;
use crate::plan::{HookPlan, ProcessPlan};

/// A process that is inside the container and ready to exec the command.
pub(super) struct PreparedProcess {
    pub(super) process: ProcessPlan,
    pub(super) identity: ResolvedUser,
    pub(super) terminal: Option<Terminal>,
    /// The process stays as PID 1 and runs the command as its child.
    pub(super) init: bool,
    pub(super) hooks: Option<HookPlan>,
    pub(super) profile_change: Option<PendingChange>,
    pub(super) listener: Option<Listener>,
}
