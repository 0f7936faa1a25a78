//! Chooses the node of a slot's standby copy, and decides when it gets a snapshot.
//!
//! Invariant: a complete copy is deleted only when its successor has the same data, or the home has just confirmed that it
//! has. Any other copy that is no longer wanted becomes a volume.

use std::collections::BTreeMap;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    Activity, Availability, DataJob, DataJobSuccess, DataWork, Node, NodeId, RecoveryPoint, StagedCopy, Standby,
    TaskState, Tree,
};

use super::draft::Draft;
use crate::constraint::satisfies_all;
use crate::limits::{DATA_JOBS_MAX, PROTECTION_RETRY_MAX, STANDBY_PATIENCE};
use crate::names::display_name;
use crate::predicates::is_live;
use crate::reconcile::scheduler::{label_value, rejection};
use crate::volumes::protected::{Subject, check_node, is_up};

/// The node labels that define failure domains, after those of the service's placement preferences. Widest first.
const DOMAIN_LABELS: [&str; 4] =
    ["node.labels.region", "node.labels.datacenter", "node.labels.zone", "node.labels.rack"];

pub(super) fn decide(draft: &mut Draft<'_>) {
    if draft.object.switch.is_some() {
        return;
    }
    retire_unwanted(draft);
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

fn retire_unwanted(draft: &mut Draft<'_>) {
    for copy in draft.object.copies().collect::<Vec<_>>() {
        let is_incomplete = draft.object.next_standby == Some(copy);
        if draft.tables.node(copy.node).is_none() || (is_incomplete && is_unwanted(draft, copy)) {
            draft.discard(copy);
        }
    }
    if draft.subject.settings.standby.is_none() {
        draft.object.outcomes.remove(&Activity::Standby);
    }
    let Some(Standby { copy, point }) = draft.object.standby.clone() else { return };
    if is_unwanted(draft, copy) {
        let home = draft.object.home.and_then(|home| draft.tables.node(home));
        let is_confirming = draft.object.jobs.iter().any(|job| job.work == DataWork::Confirm { of: copy });
        match home {
            _ if is_confirming => {}
            Some(home) if home.description.format_version >= FormatVersion::V12 && !point.identities.is_empty() => {
                draft.withdraw(Activity::Standby);
                draft.add_job(home.id, DataWork::Confirm { of: copy }, point.trees);
            }
            Some(_) | None => draft.release_standby(),
        }
    } else if is_settled(draft) && is_of_other_data(draft, &point) {
        draft.release_standby();
    }
}

/// Returns false while a failover to the copy may yet be needed.
fn is_settled(draft: &Draft<'_>) -> bool {
    draft.object.home.is_none_or(|home| is_up(draft.tables, home)) && draft.subject.move_phase().is_none()
}

fn is_unwanted(draft: &Draft<'_>, copy: StagedCopy) -> bool {
    is_settled(draft) && (draft.subject.settings.standby.is_none() || draft.object.home == Some(copy.node))
}

/// Returns whether the slot has gone on without some data of the copy, which the next snapshot would therefore destroy.
fn is_of_other_data(draft: &Draft<'_>, point: &RecoveryPoint) -> bool {
    let Some(home) = draft.object.home else { return false };
    let mounted = draft.subject.trees();
    point.trees.iter().any(|tree| {
        let Some(copied) = point.identities.get(tree.name()) else { return false };
        let records = || draft.tables.copy_records(home, tree.name());
        let is_replaced = records().any(|record| record.identity.is_some_and(|identity| identity != *copied));
        let is_present = match tree {
            Tree::Volume(_) => records().any(|record| record.identity.is_some() && record.fault.is_none()),
            // Nothing tells whether the host still has a directory that the service no longer mounts.
            Tree::Directory { .. } => false,
        };
        is_replaced || (!is_present && !mounted.contains(tree))
    })
}

pub(super) fn on_confirmation(draft: &mut Draft<'_>, copy: StagedCopy, is_confirmed: bool) {
    // The label may be back, or the home may be down.
    if !is_unwanted(draft, copy) {
        return;
    }
    if is_confirmed { draft.discard(copy) } else { draft.release_standby() }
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

pub(super) fn on_sync(draft: &mut Draft<'_>, job: DataJob, to: StagedCopy, mut details: DataJobSuccess) {
    draft.object.next_standby.take_if(|next| *next == to);
    let point = draft.recovery_point(job, &mut details);
    if let Some(earlier) = draft.object.standby.clone().filter(|earlier| earlier.copy != to) {
        // The sender has compared the identities, unless an earlier release took one of the two snapshots.
        if earlier.point.identities.is_empty() || point.identities.is_empty() {
            draft.release_standby();
        } else {
            draft.discard(earlier.copy);
        }
    }
    draft.object.standby = Some(Standby { copy: to, point });
    draft.succeed(Activity::Standby, String::new(), details);
}
