//! Chooses the node of a slot's standby copy, and decides when it gets a snapshot.
//!
//! Invariant: a complete copy is discarded only when its successor is complete, or the current data is on a node that is
//! up, or the user has given up both the data and the label.

use std::collections::BTreeMap;

use shoal_proto::model::{
    Activity, Availability, DataJob, DataJobSuccess, DataWork, Node, NodeId, RecoveryPoint, StagedCopy, Standby,
    TaskState,
};

use super::draft::Draft;
use super::slot::{Subject, check_node, is_up};
use crate::limits::{DATA_JOBS_MAX, PROTECTION_RETRY_MAX, STANDBY_PATIENCE};
use crate::reconcile::constraint::{display_name, satisfies_all};
use crate::reconcile::predicates::is_live;
use crate::reconcile::scheduler::{label_value, rejection};

/// The node labels that define failure domains, after those of the service's placement preferences. Widest first.
const DOMAIN_LABELS: [&str; 4] =
    ["node.labels.region", "node.labels.datacenter", "node.labels.zone", "node.labels.rack"];

pub(super) fn decide(draft: &mut Draft<'_>) {
    if draft.object.switch.is_some() {
        return;
    }
    discard_unwanted(draft);
    let (Some(settings), Ok(home)) = (draft.subject.settings.standby, draft.snapshot_node()) else { return };
    let is_due = match &draft.object.standby {
        Some(standby) => draft.now >= standby.point.at + settings.interval,
        // The task may have yet to create its volumes.
        None => !draft
            .subject
            .tasks
            .iter()
            .any(|task| is_live(task) && task.node == Some(home) && task.status.state < TaskState::Running),
    };
    if !is_due || !draft.may_begin(Activity::Standby, PROTECTION_RETRY_MAX.max(settings.interval)) {
        return;
    }
    choose_successor(draft, home);
    let reachable: Vec<StagedCopy> =
        draft.object.copies().filter(|copy| check_node(draft.tables, copy.node).is_ok()).collect();
    // A successor that keeps failing takes turns with the standby, which would otherwise grow old.
    let has_failed = draft.object.outcomes.get(&Activity::Standby).is_some_and(|outcome| outcome.failures % 2 == 1);
    let to = if has_failed { reachable.first() } else { reachable.last() };
    if let Some(&to) = to {
        draft.add_job(home, DataWork::Sync { to }, draft.subject.trees_on(home));
    }
}

fn discard_unwanted(draft: &mut Draft<'_>) {
    let is_wanted = draft.subject.settings.standby.is_some();
    let home = draft.object.home;
    let is_safe = home.is_none_or(|home| is_up(draft.tables, home)) && draft.subject.move_phase().is_none();
    for copy in draft.object.copies().collect::<Vec<_>>() {
        if draft.tables.node(copy.node).is_none() || (is_safe && (!is_wanted || Some(copy.node) == home)) {
            draft.discard(copy);
        }
    }
    if !is_wanted {
        draft.object.outcomes.remove(&Activity::Standby);
    }
}

/// Begins a new copy if there is none, its node no longer suits, or another node is in a more distant failure domain.
fn choose_successor(draft: &mut Draft<'_>, home: NodeId) {
    let Ok(best) = best_node(&draft.subject, home) else { return };
    let is_good = |copy: &StagedCopy| {
        let subject = &draft.subject;
        draft.tables.node(copy.node).is_some_and(|node| {
            (is_up(draft.tables, node.id) || draft.now < node.status.since + STANDBY_PATIENCE)
                && node.spec.availability != Availability::Drain
                && subject.next.iter().all(|next| satisfies_all(&next.spec.placement.constraints, node))
                && subject.check_names_free(node, &subject.trees()).is_ok()
                && shared_domains(subject, home, node) <= shared_domains(subject, home, best)
        })
    };
    let good = draft.object.copies().find(is_good);
    if let Some(next) = draft.object.next_standby
        && good != Some(next)
    {
        draft.discard(next);
    }
    if good.is_none() && draft.object.jobs.len() < DATA_JOBS_MAX {
        draft.object.next_standby = Some(draft.new_copy(best.id));
    }
}

/// Returns the best node for a copy, other than `home`.
pub(super) fn best_node<'a>(subject: &Subject<'a>, home: NodeId) -> Result<&'a Node, String> {
    let tables = subject.tables;
    let trees = subject.trees();
    let mut obstacle = "the swarm has no other node".to_owned();
    let mut suitable = Vec::new();
    for node in tables.nodes().filter(|node| node.id != home) {
        match check_fit(subject, node).and_then(|()| subject.check_names_free(node, &trees)) {
            Ok(()) => suitable.push(&**node),
            Err(reason) => obstacle = reason,
        }
    }
    let mut copies: BTreeMap<NodeId, usize> = BTreeMap::new();
    if suitable.len() > 1 {
        for copy in tables.protections().flat_map(|object| object.copies()) {
            *copies.entry(copy.node).or_default() += 1;
        }
    }
    let rank =
        |node: &&Node| (shared_domains(subject, home, node), copies.get(&node.id), tables.node_task_count(node.id));
    suitable.into_iter().min_by_key(rank).ok_or(obstacle)
}

/// Checks that the node could run the slot's task now.
pub(super) fn check_fit(subject: &Subject<'_>, node: &Node) -> Result<(), String> {
    check_node(subject.tables, node.id)?;
    match subject.next.as_ref().and_then(|next| rejection(subject.tables, next, node)) {
        Some(reason) => Err(format!("the task cannot run on {}: {reason}", display_name(node))),
        None => Ok(()),
    }
}

/// Returns, for each kind of failure domain, whether the node may be in the same one as `home`.
fn shared_domains(subject: &Subject<'_>, home: NodeId, node: &Node) -> Vec<bool> {
    let preferences = subject.next.iter().flat_map(|next| &next.spec.placement.preferences);
    let is_shared = |label: &str| {
        let own = subject.tables.node(home).and_then(|home| label_value(label, home));
        own.zip(label_value(label, node)).is_none_or(|(own, other)| own == other)
    };
    preferences.map(|preference| preference.spread.as_str()).chain(DOMAIN_LABELS).map(is_shared).collect()
}

pub(super) fn on_sync(draft: &mut Draft<'_>, job: DataJob, to: StagedCopy, details: DataJobSuccess) {
    draft.object.next_standby.take_if(|next| *next == to);
    let point = RecoveryPoint { at: job.issued_at.unwrap_or_default(), trees: job.trees };
    if let Some(earlier) = draft.object.standby.replace(Standby { copy: to, point })
        && earlier.copy != to
    {
        draft.discard(earlier.copy);
    }
    draft.succeed(Activity::Standby, String::new(), details);
}
