//! Announces an *outage*: a time in which a manager has no leader.
//!
//! Nothing can be stored without a leader, so the manager itself tells the alert channels that the outage has started.
//! It later reports the outage to the next leader, which stores it and announces the end.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::model::{
    AlertChannel, AlertChannelId, AlertRequest, Announced, Id, Meta, NodeId, Problem, ProblemEnd, ProblemId,
    ProblemRecord, Rule, Timestamp,
};

use super::due::{delay_cap, is_wanted, skip_unheard};
use super::message::{Item, Message, Purpose, hash};
use crate::limits::{OUTAGE_DELAY, OUTAGE_DELAY_MIN, OUTAGE_STAGGER, PLANNED_ABSENCE};
use crate::predicates::is_in_maintenance;
use crate::store::{PendingState, Tables};

/// Describes the problem of a manager that has had no leader since the given time.
pub type DescribeOutage = fn(&Tables, NodeId, Timestamp) -> Problem;

/// An outage that this manager has announced, and that no leader has stored yet.
#[derive(Debug)]
pub(super) struct Outage {
    pub(super) id: ProblemId,
    pub(super) problem: Problem,
    /// The channels that have accepted the start.
    pub(super) told: Vec<AlertChannelId>,
}

/// Returns when a manager announces an outage, or `None` if it leaves that to another. Of the managers that reach each
/// other, the one with the lowest ID speaks.
pub(super) fn speaks_at(
    tables: &Tables,
    own: NodeId,
    reachable: &BTreeSet<NodeId>,
    since: Timestamp,
) -> Option<Timestamp> {
    let is_manager = tables.node(own).is_some_and(|node| node.manager.is_some());
    let has_lower_peer = reachable.first().is_some_and(|first| *first < own);
    if !is_manager || has_lower_peer {
        return None;
    }
    // Managers that cannot reach each other announce the outage one after another, in the order of their IDs.
    let rank = tables.managers().filter(|manager| manager.id < own).count();
    // With two managers, the reboot of either loses the quorum. During maintenance that is expected, so the
    // announcement waits longer.
    let is_planned = tables.managers().count() == 2 && tables.managers().any(|manager| is_in_maintenance(manager));
    let delay = if is_planned {
        PLANNED_ABSENCE
    } else {
        delay_cap(tables, OUTAGE_DELAY).max(OUTAGE_DELAY_MIN)
    };
    Some(since + delay + OUTAGE_STAGGER * rank as u32)
}

impl Outage {
    pub(super) fn new(own: NodeId, problem: Problem) -> Self {
        Self {
            id: ProblemId::from_random(hash(&format!("{own} {}", problem.since.0))),
            problem,
            told: Vec::new(),
        }
    }

    /// Rebuilds an outage from its [`Self::report`]. Returns `None` if another node has announced it.
    pub(super) fn resume(own: NodeId, report: AlertRequest) -> Option<Self> {
        let AlertRequest::RecordOutage { id, problem, channels } = report else {
            return None;
        };
        let mut outage = Self::new(own, problem);
        outage.told = channels;
        (outage.id == id).then_some(outage)
    }

    /// Returns the announcement for a channel, unless it has had that or does not want it.
    pub(super) fn message(&self, tables: &Tables, channel: &Arc<AlertChannel>, now: Timestamp) -> Option<Message> {
        if self.told.contains(&channel.id) || !is_wanted(tables, channel, &self.problem, now) {
            return None;
        }
        let items = vec![Item::new(&self.problem, None, Vec::new())];
        let records = vec![(self.id, Announced::Start(self.problem.severity))];
        Some(Message::new(tables, channel, Purpose::Outage, items, records))
    }

    /// Returns the request that hands the outage to the next leader.
    pub(super) fn report(&self) -> AlertRequest {
        AlertRequest::RecordOutage {
            id: self.id,
            problem: self.problem.clone(),
            channels: self.told.clone(),
        }
    }
}

/// Stores a reported outage as ended. `told` lists the channels that received the start message. Each manager's report
/// gets its own record, because a receiver matches an end to its start by the record's ID.
pub(super) fn record(pending: &mut PendingState, id: ProblemId, problem: Problem, told: &[AlertChannelId]) {
    let tables = pending.tables();
    let now = pending.now();
    // Either only the reporting manager was cut off, or another has reported the same outage.
    let is_known = had_leader_during(tables, &problem) || has_other_report(tables, id, &problem);
    if is_known && told.is_empty() {
        return;
    }
    let start = Announced::Start(problem.severity);
    let mut record = match tables.problem_record(id) {
        Some(record) => ProblemRecord::clone(record),
        None => {
            let meta = Meta {
                created_at: now,
                ..Meta::default()
            };
            let end = Some(ProblemEnd {
                at: now,
                is_removed: false,
            });
            ProblemRecord {
                id,
                meta,
                problem,
                end,
                announced: Default::default(),
            }
        }
    };
    for channel in tables.alert_channels() {
        if told.contains(&channel.id) {
            record.announced.entry(channel.id).or_insert(start);
        } else if is_known {
            // This channel did not receive this report's start message, so it needs no end message.
            record.announced.entry(channel.id).or_insert(Announced::End);
        }
    }
    skip_unheard(tables, &mut record, now);
    pending.put(record);
}

/// Returns whether a leader noticed a missing node during the outage. If so, the swarm had its quorum, and has
/// announced the loss of that node.
fn had_leader_during(tables: &Tables, outage: &Problem) -> bool {
    tables.problem_records().any(|record| {
        matches!(record.problem.rule, Rule::NodeDown | Rule::ManagerUnreachable)
            && record.meta.created_at > outage.since + OUTAGE_DELAY_MIN
    })
}

/// Returns whether another manager's report overlaps this one.
fn has_other_report(tables: &Tables, id: ProblemId, outage: &Problem) -> bool {
    let newest = tables.newest_problem_record(&outage.key());
    newest.is_some_and(|record| record.id != id && record.end.is_some_and(|end| end.at >= outage.since))
}
