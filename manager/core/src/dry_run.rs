//! Dry runs: predicts the effect of a change, and of losing failure domains, without modifying the swarm.
//!
//! A [`Sandbox`] is a copy of the leader's state on which the real reconcilers run. Its workers act instantly: every
//! assigned task runs, every stopped task exits, and time jumps to the next timer. [`PlanRun`] reports the result of
//! one change in a sandbox. [`FailureAnalysis`] removes one failure domain at a time. Both are bounded by counted work
//! rather than by time, so the same request always gives the same result.

mod failure_analysis;
mod plan_result;
mod quorum;
mod sandbox;

pub(crate) use failure_analysis::FailureAnalysis;
pub use failure_analysis::local_volumes_on;
pub(crate) use plan_result::PlanRun;
pub(crate) use sandbox::{Budget, Sandbox, SandboxInit};

use shoal_proto::model::{ControlError, Forecast, Survival, Timestamp, WhatIf};

use crate::limits::DRY_RUN_WORK_OFFLINE;
use crate::random::Random;
use crate::reconcile::allocator::AllocatorCursor;
use crate::reconcile::leader_cache::LeaderCache;
use crate::reconcile::membership::MembersView;
use crate::store::Tables;

/// Predicts the effect of a change on a store that no leader holds.
///
/// # Errors
/// Fails with the error that the real change would get.
pub fn plan(
    tables: &Tables,
    members: &MembersView,
    now: Timestamp,
    what_if: &WhatIf,
) -> Result<Forecast, ControlError> {
    let mut plan_run = PlanRun::new(Sandbox::new(sandbox_init(tables, now)), what_if, members)?;
    plan_run.advance(&LeaderCache::default(), &mut Budget(DRY_RUN_WORK_OFFLINE));
    Ok(plan_run.finish())
}

/// Analyzes the loss of each failure domain for a store that no leader holds.
///
/// # Errors
/// Fails if `by` is neither empty nor a label.
pub fn survive(tables: &Tables, members: &MembersView, now: Timestamp, by: &str) -> Result<Survival, ControlError> {
    let mut analysis = FailureAnalysis::new(Sandbox::new(sandbox_init(tables, now)), by)?;
    analysis.advance(&LeaderCache::default(), members, &mut Budget(DRY_RUN_WORK_OFFLINE));
    Ok(analysis.finish(members))
}

fn sandbox_init(tables: &Tables, now: Timestamp) -> SandboxInit<'_> {
    // The seed is arbitrary but fixed, so that the same request gives the same result.
    let random = Random::new([1, 2, 3, 4]);
    SandboxInit {
        tables,
        next: tables.index() + 1,
        now,
        random,
        cursor: AllocatorCursor::default(),
    }
}
