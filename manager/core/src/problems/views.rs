//! Lists the problems that one user may see.
//!
//! A problem that another one causes is an *effect*. If the user may see the cause, the effect is *folded* into it: it
//! appears only among the cause's affected subjects.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use shoal_proto::model::{Problem, ProblemState, ProblemView, Timestamp};
use shoal_syntax::access::{Right, Rights};

use super::check::family;
use crate::alerts::{affected_subjects, silenced_until, with_recoveries};
use crate::limits::CAUSE_DEPTH_MAX;
use crate::store::Tables;

/// Lists the problems from the store alone, for a manager without a leader. `rights` is `None` for an administrator.
#[must_use]
pub fn stored_views(
    tables: &Tables,
    rights: Option<&Rights>,
    since: Option<Timestamp>,
    now: Timestamp,
) -> Vec<ProblemView> {
    let open = tables.problem_records().filter(|record| record.end.is_none());
    let current = open
        .map(|record| (record.problem.clone(), ProblemState::Firing))
        .collect();
    fold(tables, list(tables, current, since, now), rights)
}

/// Lists the current problems, worst first, and then the records that have ended since the given time, newest first.
pub(super) fn list(
    tables: &Tables,
    current: Vec<(Problem, ProblemState)>,
    since: Option<Timestamp>,
    now: Timestamp,
) -> Vec<ProblemView> {
    let mut views = Vec::new();
    for (problem, state) in current {
        let silenced_until = silenced_until(tables, &problem, now);
        views.push(ProblemView {
            problem,
            state,
            end: None,
            affected: Vec::new(),
            silenced_until,
        });
    }
    for record in tables.problem_records() {
        if let (Some(end), Some(since)) = (record.end, since)
            && end.at >= since
        {
            let problem = record.problem.clone();
            let state = ProblemState::Ended;
            views.push(ProblemView {
                problem,
                state,
                end: record.end,
                affected: Vec::new(),
                silenced_until: None,
            });
        }
    }
    views.sort_by_key(|view| {
        // `None` sorts first, so the current problems precede the ended ones.
        let newest_end_first = view.end.map(|end| Reverse(end.at));
        let is_recovering = view.state == ProblemState::Recovering;
        (
            newest_end_first,
            is_recovering,
            Reverse(view.problem.severity),
            view.problem.since,
        )
    });
    views
}

/// Removes the problems that the reader may not see. Each remaining effect is then removed too, and its subject is
/// listed as `affected` in the problem at the root of its chain of causes.
pub(super) fn fold(tables: &Tables, mut views: Vec<ProblemView>, rights: Option<&Rights>) -> Vec<ProblemView> {
    let may_view = |stack: Option<&str>| rights.is_none_or(|rights| rights.has(Right::View, stack));
    views.retain(|view| may_view(view.problem.subject.stack.as_deref()));
    let roots = root_causes(&views);
    let mut effects: Vec<Vec<&Problem>> = vec![Vec::new(); views.len()];
    for (view, root) in views.iter().zip(&roots) {
        if let Some(root) = root {
            effects[*root].push(&view.problem);
        }
    }
    let mut folded = Vec::new();
    for (index, view) in views.iter().enumerate() {
        if roots[index].is_none() {
            let mut affected = affected_subjects(tables, &view.problem, &effects[index]);
            affected.retain(|subject| may_view(subject.stack.as_deref()));
            folded.push(ProblemView {
                problem: with_recoveries(tables, &view.problem, &affected),
                affected,
                ..view.clone()
            });
        }
    }
    folded
}

/// Returns, for each view, the index of the view at the end of its chain of causes, or `None` if it has no cause.
fn root_causes(views: &[ProblemView]) -> Vec<Option<usize>> {
    // A key has one view for each occurrence of its problem.
    let mut occurrences: BTreeMap<String, Vec<usize>> = BTreeMap::new();
    for (index, view) in views.iter().enumerate() {
        occurrences.entry(view.problem.key()).or_default().push(index);
    }
    let cause_of = |index: &usize| {
        let effect = &views[*index];
        let candidates = occurrences.get(effect.problem.caused_by.as_ref()?)?;
        candidates
            .iter()
            .copied()
            .find(|cause| may_have_caused(&views[*cause], effect))
    };
    let root_of = |index: usize| {
        std::iter::successors(cause_of(&index), cause_of)
            .take(CAUSE_DEPTH_MAX)
            .last()
    };
    (0..views.len()).map(root_of).collect()
}

/// Returns whether this occurrence of a cause fits the effect in time. An open effect needs an open cause, and an
/// effect that has ended needs a cause that began before that end. A record that another rule has replaced keeps its
/// own place in the history.
fn may_have_caused(cause: &ProblemView, effect: &ProblemView) -> bool {
    let is_replaced =
        cause.problem.subject == effect.problem.subject && family(cause.problem.rule) == family(effect.problem.rule);
    match effect.end {
        Some(_) if is_replaced => false,
        Some(end) => cause.problem.since <= end.at,
        // A recovering cause counts as healthy, and must not hide what still fails.
        None if effect.state == ProblemState::Firing && cause.state == ProblemState::Recovering => false,
        None => cause.end.is_none(),
    }
}
