//! The commands of the labels `shoal.post-start` and `shoal.pre-stop`, and how long they may run.
//!
//! They run at most once for each start, so a daemon that adopts a running container does not repeat them.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use shoal_proto::model::ONE_OFF_OF;
use shoal_syntax::hooks::Hook;
use shoal_syntax::label::{POST_START, PRE_STOP};

use crate::task::TaskMachine;
use crate::{Action, CoreLimits};

/// Long enough to change the owner of a large volume. A command that hangs must not block an update for ever.
const POST_START_MAX: Duration = Duration::from_secs(5 * 60);

/// Begins the error of a task whose `shoal.post-start` has failed.
pub(crate) const POST_START_FAILED: &str = "task: post_start failed";

/// Commands to run in a container, in order, until one fails.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HookRun {
    pub hooks: Vec<Hook>,
    /// The time for all of them together.
    pub limit: Duration,
}

/// The progress of a running container's `shoal.post-start`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PostStart {
    Due,
    InProgress,
    /// The commands have ended, or the container has none.
    Done,
}

impl TaskMachine {
    pub(crate) fn post_start_hooks(&self) -> Option<HookRun> {
        self.hooks(POST_START, POST_START_MAX)
    }

    /// Returns the commands of `shoal.pre-stop`. Their time limit is the task's stop grace period, but at least the
    /// default one: users shorten that period for a program that ignores its stop signal, which says nothing about
    /// these commands.
    pub(crate) fn pre_stop_hooks(&self, limits: &CoreLimits) -> Option<HookRun> {
        self.hooks(PRE_STOP, self.stop_grace(limits).max(limits.stop_grace))
    }

    /// Returns the commands in the label `key`. A malformed label gives none here, because it already fails the
    /// container's creation. A one-off job gets none either: it has the label only because it copies its service's
    /// container labels.
    fn hooks(&self, key: &str, limit: Duration) -> Option<HookRun> {
        let task = self.task()?;
        let hooks = Hook::from_label(&task.spec.container.labels, key).ok()?;
        if hooks.is_empty() || task.service_labels.contains_key(ONE_OFF_OF) {
            return None;
        }
        Some(HookRun { hooks, limit })
    }

    /// Returns the action that runs `shoal.post-start`. If there are no commands, the step is done at once.
    pub(crate) fn begin_post_start(&mut self) -> Option<Action> {
        self.post_start = PostStart::Done;
        let container = self.container_id.clone()?;
        let run = self.post_start_hooks()?;
        self.post_start = PostStart::InProgress;
        Some(Action::RunPostStart {
            task: self.id,
            container,
            run,
        })
    }

    /// Records the result of `RunPostStart`, unless it comes too late.
    pub(crate) fn post_start_ended(&mut self, failure: Option<String>) {
        if self.post_start != PostStart::InProgress {
            return;
        }
        self.post_start = PostStart::Done;
        if let Some(failure) = failure
            && self.is_wanted()
            && self.is_running()
            && !self.interrupted
        {
            self.fail_reason = Some(format!("{POST_START_FAILED}: {failure}"));
        }
    }
}
