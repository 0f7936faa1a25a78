//! Runs `plan` and `survive` requests on the leader. They advance a bounded amount per tick so that they do not block
//! other work. One that finishes in its first step is answered at once.

use shoal_proto::model::{ControlError, ControlErrorKind, ControlReply, ControlRequest, Timestamp};
use shoal_syntax::access::Rights;

use super::LeaderState;
use crate::dry_run::{Budget, FailureAnalysis, PlanRun, Sandbox, SandboxInit};
use crate::limits::{DRY_RUN_TASKS_MAX, DRY_RUN_TIMEOUT, DRY_RUN_WORK_PER_TICK, DRY_RUNS_MAX};
use crate::maintenance::members_during_run;
use crate::reconcile::membership::MembersView;
use crate::store::Tables;
use crate::{Answer, Output, RequestId, access};

/// The dry runs in progress.
#[derive(Debug, Default)]
pub(super) struct DryRuns {
    in_progress: Vec<DryRun>,
    /// The dry runs may advance now.
    pub(super) are_due: bool,
}

#[derive(Debug)]
struct DryRun {
    id: RequestId,
    deadline: Timestamp,
    kind: DryRunKind,
    /// The client's rights, by which the result is filtered. `None` stands for an administrator.
    rights: Option<Rights>,
}

#[derive(Debug)]
enum DryRunKind {
    Plan(PlanRun),
    FailureAnalysis(FailureAnalysis),
}

impl DryRuns {
    pub(super) fn len(&self) -> usize {
        self.in_progress.len()
    }

    pub(super) fn ids(&self) -> Vec<RequestId> {
        self.in_progress.iter().map(|run| run.id).collect()
    }
}

impl LeaderState {
    /// Starts a dry run, whose reply comes from [`LeaderState::advance_dry_runs`]. Returns `None` if the request is not
    /// a dry run, and `Some(Err(..))` if the dry run is refused.
    pub(super) fn start_dry_run(
        &mut self,
        id: RequestId,
        request: &ControlRequest,
        rights: Option<&Rights>,
        members: &MembersView,
    ) -> Option<Result<(), ControlError>> {
        let started = match request {
            ControlRequest::Plan { what_if } => self
                .new_sandbox()
                .and_then(|sandbox| PlanRun::new(sandbox, what_if, members))
                .map(DryRunKind::Plan),
            ControlRequest::Survive { by } => self
                .new_sandbox()
                .and_then(|sandbox| FailureAnalysis::new(sandbox, by))
                .map(DryRunKind::FailureAnalysis),
            _ => return None,
        };
        let kind = match started {
            Ok(kind) => kind,
            Err(error) => return Some(Err(error)),
        };
        self.dry_runs.in_progress.push(DryRun {
            id,
            deadline: self.now + DRY_RUN_TIMEOUT,
            kind,
            rights: rights.cloned(),
        });
        self.dry_runs.are_due = true;
        Some(Ok(()))
    }

    /// Like [`Self::sandbox`], but fails if too many dry runs are in progress or the swarm is too large.
    fn new_sandbox(&self) -> Result<Sandbox, ControlError> {
        if self.dry_runs.len() >= DRY_RUNS_MAX {
            let text = format!("too many dry runs in progress (limit {DRY_RUNS_MAX}); retry shortly");
            return Err(ControlError::new(ControlErrorKind::Unavailable, text));
        }
        let count = self.pending_state.tables().task_count();
        if count > DRY_RUN_TASKS_MAX {
            let text = format!("the swarm has {count} tasks: dry runs support at most {DRY_RUN_TASKS_MAX}");
            return Err(ControlError::new(ControlErrorKind::FailedPrecondition, text));
        }
        Ok(self.sandbox())
    }

    /// Returns a copy of the pending state, in which changes can be simulated.
    pub(super) fn sandbox(&self) -> Sandbox {
        let tables = self.pending_state.tables();
        let random = self.random.clone();
        let cursor = self.cursor.clone();
        Sandbox::new(SandboxInit {
            tables,
            next: self.pending_state.index(),
            now: self.now,
            random,
            cursor,
        })
    }

    /// Returns whether dry runs should advance now. It is true at most once per tick or new request.
    pub(crate) fn take_dry_runs_due(&mut self) -> bool {
        std::mem::take(&mut self.dry_runs.are_due) && !self.dry_runs.in_progress.is_empty()
    }

    /// Advances the dry runs, and replies for those that have finished or timed out.
    pub(crate) fn advance_dry_runs(&mut self, tables: &Tables, members: &MembersView) -> Vec<Output> {
        let mut outputs = Vec::new();
        for mut run in std::mem::take(&mut self.dry_runs.in_progress) {
            let mut budget = Budget(DRY_RUN_WORK_PER_TICK);
            let is_done = match &mut run.kind {
                DryRunKind::Plan(plan_run) => plan_run.advance(&self.cache, &mut budget),
                DryRunKind::FailureAnalysis(analysis) => {
                    let members = members_during_run(tables, members, self.now);
                    analysis.advance(&self.cache, &members, &mut budget)
                }
            };
            if !is_done && self.now < run.deadline {
                self.dry_runs.in_progress.push(run);
                continue;
            }
            let reply = match run.kind {
                DryRunKind::Plan(plan_run) => ControlReply::Planned(Box::new(plan_run.finish())),
                DryRunKind::FailureAnalysis(analysis) => {
                    let mut survival = analysis.finish(&members_during_run(tables, members, self.now));
                    self.distribution.add_lost_images(&mut survival, tables);
                    ControlReply::FailuresAnalyzed(Box::new(survival))
                }
            };
            let outcome = Ok(Answer::Control(access::filter(tables, run.rights.as_ref(), reply)));
            outputs.push(Output::Reply {
                id: run.id,
                outcome,
                index: tables.index(),
            });
        }
        outputs
    }
}
