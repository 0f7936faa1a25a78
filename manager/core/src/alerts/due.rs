//! What a channel has yet to hear of a record, after its filters, the silences and the folding of causes.

use std::iter::successors;
use std::time::Duration;

use shoal_proto::model::{AlertChannel, Announced, ChannelKind, Problem, ProblemRecord, Rule, SilenceScope, Timestamp};
use shoal_syntax::label::{self, ALERT_DELAY};

use crate::limits::CAUSE_DEPTH_MAX;
use crate::store::Tables;

/// Shortens a delay to the swarm's `shoal.alert-delay`.
#[must_use]
pub fn delay_cap(tables: &Tables, delay: Duration) -> Duration {
    let cap = tables
        .cluster()
        .and_then(|cluster| label::duration(&cluster.spec.labels, ALERT_DELAY).ok()?);
    cap.map_or(delay, |cap| cap.min(delay))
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

/// Must be called when a record ends. If it ends while it is silenced or folded, it is then never announced, even after
/// the silence or the record of its cause is gone.
pub fn skip_unheard(tables: &Tables, record: &mut ProblemRecord, now: Timestamp) {
    let is_silenced = silenced_until(tables, &record.problem, now).is_some();
    for channel in tables.alert_channels() {
        if accepts(channel, &record.problem) && (is_silenced || is_folded(tables, channel, &record.problem)) {
            record.announced.entry(channel.id).or_insert(Announced::End);
        }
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
    match (record.announced.get(&channel.id), record.end) {
        (Some(Announced::End), _) => None,
        (Some(Announced::Start(_)), Some(_)) => Some(Announced::End),
        (None, Some(end)) => (end.at >= channel.meta.created_at && accepts(channel, problem)).then_some(Announced::End),
        (Some(Announced::Start(severity)), None) if *severity >= problem.severity => None,
        (Some(Announced::Start(_)) | None, None) => {
            is_wanted(tables, channel, problem, now).then_some(Announced::Start(problem.severity))
        }
    }
}

/// Returns whether the channel should hear that the problem has started.
pub(super) fn is_wanted(tables: &Tables, channel: &AlertChannel, problem: &Problem, now: Timestamp) -> bool {
    accepts(channel, problem) && !is_folded(tables, channel, problem) && silenced_until(tables, problem, now).is_none()
}

pub(super) fn is_in_stacks(channel: &AlertChannel, problem: &Problem) -> bool {
    let stacks = &channel.spec.stacks;
    stacks.is_empty()
        || problem
            .subject
            .stack
            .as_ref()
            .is_some_and(|stack| stacks.contains(stack))
}

/// Returns the record of the problem's cause, then that of its cause, and so on.
pub(super) fn causes<'a>(tables: &'a Tables, problem: &Problem) -> impl Iterator<Item = &'a ProblemRecord> + use<'a> {
    let cause = |problem: &Problem| {
        tables
            .newest_problem_record(problem.caused_by.as_ref()?)
            .map(AsRef::as_ref)
    };
    successors(cause(problem), move |record: &&ProblemRecord| cause(&record.problem)).take(CAUSE_DEPTH_MAX)
}

fn accepts(channel: &AlertChannel, problem: &Problem) -> bool {
    let spec = &channel.spec;
    let is_selected = match problem.rule {
        Rule::Release => spec.releases,
        Rule::ChannelFailing if problem.subject.id == channel.id.to_string() => false,
        _ => problem.severity >= spec.severity,
    };
    is_selected && spec.kind != ChannelKind::Heartbeat && is_in_stacks(channel, problem)
}

fn is_folded(tables: &Tables, channel: &AlertChannel, problem: &Problem) -> bool {
    causes(tables, problem).any(|cause| accepts(channel, &cause.problem))
}

fn covers(tables: &Tables, scope: &SilenceScope, problem: &Problem) -> bool {
    let SilenceScope {
        problem: name,
        stack,
        service,
        node,
    } = scope;
    // The ID of a subject that is on one node, such as a container, contains that node's ID.
    let names_node = |problem: &Problem| {
        problem.subject.id.contains(node) || problem.caused_by.as_ref().is_some_and(|key| key.contains(node))
    };
    (stack.is_empty() || problem.subject.stack.as_ref() == Some(stack))
        && (service.is_empty() || problem.subject.service == *service)
        && (name.is_empty() || *name == problem.rule.to_string() || *name == problem.key())
        && (node.is_empty() || names_node(problem) || causes(tables, problem).any(|cause| names_node(&cause.problem)))
}
