//! Decides what each alert channel must be told about a problem, given the channel's filters and the silences.
//!
//! A *record* is one occurrence of a problem in the store. *News* is its start or its end, until the channel has
//! accepted a message about that. A problem is *folded* for a channel that also accepts the problem's cause: the
//! message about the cause lists it, and it gets no message of its own.

use std::iter::successors;
use std::time::Duration;

use shoal_proto::model::{
    AlertChannel, Announced, ChannelKind, Problem, ProblemEnd, ProblemRecord, ProblemSubject, Rule, Severity,
    SilenceScope, Timestamp,
};
use shoal_syntax::label::{self, ALERT_DELAY};

use crate::limits::CAUSE_DEPTH_MAX;
use crate::store::{PendingState, Tables};

/// Shortens a delay to the swarm's `shoal.alert-delay`.
#[must_use]
pub fn delay_cap(tables: &Tables, delay: Duration) -> Duration {
    let Some(cluster) = tables.cluster() else { return delay };
    match label::duration(&cluster.spec.labels, ALERT_DELAY) {
        Ok(Some(cap)) => cap.min(delay),
        Ok(None) | Err(_) => delay,
    }
}

/// Returns the end of the longest silence that covers the problem.
#[must_use]
pub fn silenced_until(tables: &Tables, problem: &Problem, now: Timestamp) -> Option<Timestamp> {
    let covering = tables
        .silences()
        .filter(|silence| silence.until > now && covers(tables, &silence.scope, problem));
    covering.map(|silence| silence.until).max()
}

/// Returns whether some channel still has to hear of the record.
#[must_use]
pub fn is_due(tables: &Tables, record: &ProblemRecord, now: Timestamp) -> bool {
    tables
        .alert_channels()
        .any(|channel| news(tables, channel, record, now).is_some())
}

/// Marks an ending record as announced to the channels for which it is silenced or folded, so that they never hear of
/// it, even after the silence or the record of its cause is gone. It must be called whenever a record ends.
pub fn skip_unheard(tables: &Tables, record: &mut ProblemRecord, now: Timestamp) {
    let is_silenced = silenced_until(tables, &record.problem, now).is_some();
    for channel in tables.alert_channels() {
        if !accepts(channel, &record.problem) {
            continue;
        }
        if is_silenced || is_folded(tables, channel, &record.problem, now) {
            record.announced.entry(channel.id).or_insert(Announced::End);
        }
    }
}

/// Ends the problems about a stack's failed releases, after a deploy has confirmed the specs: those that a revert
/// restored, or those that left a host without a route.
pub(crate) fn end_release_failures(pending: &mut PendingState, stack: &str) {
    let now = pending.now();
    let mut open = Vec::new();
    for record in pending.tables().problem_records().filter(|record| record.end.is_none()) {
        if record.problem.rule == Rule::ReleaseFailed && record.problem.subject.stack.as_deref() == Some(stack) {
            open.push(ProblemRecord::clone(record));
        }
    }
    for mut record in open {
        record.end = Some(ProblemEnd {
            at: now,
            is_removed: false,
        });
        skip_unheard(pending.tables(), &mut record, now);
        pending.put(record);
    }
}

/// Returns what the channel has yet to hear of the record.
pub(super) fn news(
    tables: &Tables,
    channel: &AlertChannel,
    record: &ProblemRecord,
    now: Timestamp,
) -> Option<Announced> {
    let problem = &record.problem;
    let announced = record.announced.get(&channel.id);
    if let Some(end) = record.end {
        let is_due = match announced {
            Some(Announced::End) => false,
            Some(Announced::Start(_)) => true,
            // The problem began and ended without a message. A channel that was added later does not hear of it.
            None => end.at >= channel.meta.created_at && accepts(channel, problem),
        };
        return if is_due { Some(Announced::End) } else { None };
    }
    let is_unheard = match announced {
        Some(Announced::End) => false,
        // A problem is announced again if it gets worse.
        Some(Announced::Start(severity)) => *severity < problem.severity,
        None => true,
    };
    let is_due = is_unheard && is_wanted(tables, channel, problem, now);
    if is_due {
        Some(Announced::Start(problem.severity))
    } else {
        None
    }
}

/// Returns whether the channel should hear that the problem has started.
pub(super) fn is_wanted(tables: &Tables, channel: &AlertChannel, problem: &Problem, now: Timestamp) -> bool {
    accepts(channel, problem)
        && !is_folded(tables, channel, problem, now)
        && silenced_until(tables, problem, now).is_none()
}

/// Returns whether the subject belongs to one of the channel's stacks. A channel without stacks gets all problems.
pub(super) fn is_in_stacks(channel: &AlertChannel, subject: &ProblemSubject) -> bool {
    let stacks = &channel.spec.stacks;
    stacks.is_empty() || subject.stack.as_ref().is_some_and(|stack| stacks.contains(stack))
}

/// Returns the record of the problem's cause, then that of its cause, and so on.
pub(crate) fn causes<'a>(tables: &'a Tables, problem: &Problem) -> impl Iterator<Item = &'a ProblemRecord> + use<'a> {
    let cause = |problem: &Problem| {
        tables
            .newest_problem_record(problem.caused_by.as_ref()?)
            .map(AsRef::as_ref)
    };
    successors(cause(problem), move |record: &&ProblemRecord| cause(&record.problem)).take(CAUSE_DEPTH_MAX)
}

/// Returns whether the problem passes the channel's filters. A channel is never told of its own failure.
fn accepts(channel: &AlertChannel, problem: &Problem) -> bool {
    let spec = &channel.spec;
    let is_selected = match problem.rule {
        Rule::Release if problem.severity == Severity::Info => spec.releases,
        Rule::ChannelFailing if problem.subject.id == channel.id.to_string() => false,
        _ => problem.severity >= spec.severity,
    };
    is_selected && spec.kind != ChannelKind::Heartbeat && is_in_stacks(channel, &problem.subject)
}

/// Returns whether the channel hears of the problem through the message about one of its causes.
fn is_folded(tables: &Tables, channel: &AlertChannel, problem: &Problem, now: Timestamp) -> bool {
    causes(tables, problem).any(|cause| {
        // An operator of one stack must not be able to silence the problems of another.
        let stack = cause.problem.subject.stack.as_ref();
        let is_of_other_stack = stack.is_some() && stack != problem.subject.stack.as_ref();
        let is_withheld = is_of_other_stack && silenced_until(tables, &cause.problem, now).is_some();
        accepts(channel, &cause.problem) && !is_withheld
    })
}

/// Returns whether a silence applies to the problem. An empty field of its scope matches everything.
fn covers(tables: &Tables, scope: &SilenceScope, problem: &Problem) -> bool {
    let SilenceScope {
        problem: name,
        stack,
        service,
        node,
    } = scope;
    let matches_stack = stack.is_empty() || problem.subject.stack.as_ref() == Some(stack);
    let matches_service = service.is_empty() || problem.subject.service == *service;
    if !matches_stack || !matches_service {
        return false;
    }
    let matches_name = name.is_empty() || *name == problem.rule.to_string() || *name == problem.key();
    if !matches_name {
        return false;
    }
    node.is_empty()
        || names_node(problem, node)
        || causes(tables, problem).any(|cause| names_node(&cause.problem, node))
}

/// Returns whether the problem or its direct cause is about the node with this ID. The ID of a subject that is on one
/// node, such as a container, contains that node's ID.
fn names_node(problem: &Problem, node: &str) -> bool {
    problem.subject.id.contains(node) || problem.caused_by.as_ref().is_some_and(|key| key.contains(node))
}
