//! A process that has entered its container but has not yet executed its command.

use crate::executor::accounts::Identity;
use crate::executor::console::Terminal;
use crate::plan::ProcessPlan;

/// A process that stands in the container, ready to become the command.
pub(super) struct Standing {
    pub(super) process: ProcessPlan,
    pub(super) identity: Identity,
    pub(super) terminal: Option<Terminal>,
    /// It becomes pid 1, and the command its child.
    pub(super) init: bool,
}
