//! The state of one problem, and the decisions about its records that need no other problem than its cause.
//!
//! If a service's availability gets another rule, that rule gets its own record, so that it is announced. The
//! *replaced* record stays open as its effect, because the service has not recovered. A rule that only *repeats* the
//! announced failure gets such a record at once, and so no message.

use std::collections::BTreeSet;

use shoal_proto::model::{Problem, ProblemEnd, ProblemId, Rule, Severity, Timestamp};

use super::check::{AVAILABILITY, Finding, family};
use super::records::record;
use super::recurrences::Recurrence;
use super::releases::{has_release_since, has_update_since};
use super::shared_causes::first_command;
use crate::alerts::{delay_cap, silenced_until};
use crate::limits::{PROBLEM_LISTED_AFTER, PROBLEM_QUIET, PROBLEM_REWRITE_AFTER, ROUTE_DOWN_DELAY};
use crate::plan::Step;
use crate::random::Random;
use crate::store::Tables;

/// A problem that is pending, firing or recovering.
#[derive(Debug)]
pub(super) struct Entry {
    /// The latest finding, except that `since` is that of the first one.
    pub(super) finding: Finding,
    /// The time from which the rule's delay counts: the start, plus the periods in which the condition did not hold.
    pub(super) counts_from: Timestamp,
    /// Set while the condition does not hold.
    pub(super) cleared: Option<ProblemEnd>,
    /// Set once the problem fires. While a manager is too old to store problems, this is set although the store has no
    /// record.
    pub(super) written: Option<Written>,
    /// Since when the finding has had its present rule without a gap.
    pub(super) rule_since: Timestamp,
    /// When the finding first was critical, which for a route means an outage.
    pub(super) down_since: Option<Timestamp>,
    /// The open records of the problem's earlier rules, at most one for each rule.
    pub(super) replaced: Vec<Written>,
    /// The finding comes from an earlier leader's record, which does not have its shared cause.
    pub(super) is_inherited: bool,
    /// [`Finding::lacks_node`] when the current record was opened. `None` if an earlier leader opened it.
    pub(super) lacked_node: Option<bool>,
    /// The rules that have only repeated the current record.
    repeated: BTreeSet<Rule>,
    pub(super) recurrence: Recurrence,
}

/// A problem as its record was last written.
#[derive(Debug)]
pub(super) struct Written {
    pub(super) id: ProblemId,
    pub(super) problem: Problem,
    pub(super) at: Timestamp,
}

impl Written {
    pub(super) fn step(&self, tables: &Tables, end: Option<ProblemEnd>, now: Timestamp) -> Step {
        Step::SetProblemRecord(record(tables, self.id, self.problem.clone(), end, now))
    }
}

impl Entry {
    pub(super) fn new(finding: Finding, counts_from: Timestamp) -> Self {
        Self {
            down_since: (finding.problem.severity == Severity::Critical).then_some(counts_from),
            finding,
            counts_from,
            cleared: None,
            written: None,
            rule_since: counts_from,
            replaced: Vec::new(),
            is_inherited: false,
            lacked_node: None,
            repeated: BTreeSet::new(),
            recurrence: Recurrence::default(),
        }
    }

    /// Returns the latest finding, or the record of a recovering problem. Its last finding may describe the repair, such
    /// as a disk that is no longer full, with the figure of an older report.
    pub(super) fn shown(&self) -> &Problem {
        match (&self.written, self.cleared) {
            (Some(written), Some(_)) => &written.problem,
            (Some(_) | None, _) => &self.finding.problem,
        }
    }

    pub(super) fn records(&self) -> impl Iterator<Item = &Written> {
        self.written.iter().chain(&self.replaced)
    }

    /// Returns whether a silence has kept the problem from every channel.
    pub(super) fn is_withheld(&self, tables: &Tables, now: Timestamp) -> bool {
        let mut records = self.records().filter_map(|written| tables.problem_record(written.id));
        records.all(|record| record.announced.is_empty())
            && silenced_until(tables, &self.finding.problem, now).is_some()
    }

    /// Returns the severity that channels have heard of, or are going to.
    pub(super) fn severity(&self) -> Severity {
        let recorded = self.records().map(|written| written.problem.severity);
        recorded.fold(self.finding.problem.severity, Ord::max)
    }

    /// Returns whether the finding needs another record than the current one. In the other families, the rules are
    /// degrees of one condition, and the rise of the severity announces the worse one.
    pub(super) fn has_new_rule(&self) -> bool {
        let rule = self.finding.problem.rule;
        family(rule) == AVAILABILITY
            && self
                .written
                .as_ref()
                .is_some_and(|written| written.problem.rule != rule)
    }

    /// Returns whether the problem is the recorded failure under another rule. Failing tasks first leave a slot empty or
    /// pause an update, and count as a crash loop only later. Another severity, first command or release is news,
    /// and so is a task that fails after it has waited for a node, even if one rollback would end both.
    pub(super) fn is_repeated_by(&self, tables: &Tables, new: &Problem) -> bool {
        let Some(record) = self
            .written
            .as_ref()
            .and_then(|written| tables.problem_record(written.id))
        else {
            return false;
        };
        let old = &record.problem;
        let recorded_at = record.meta.created_at;
        // The repair of a service that it needs changes the fix, and its tasks take a moment to recover.
        let is_known = self.repeated.contains(&new.rule) && new.severity <= old.severity;
        if is_known && new.caused_by == old.caused_by && !has_update_since(tables, &new.subject.service, recorded_at) {
            return true;
        }
        // The announced exit was the last that the restart policy allows.
        let is_end_of_loop = old.rule == Rule::CrashLoop && new.rule == Rule::NoRunningTask;
        let is_alike = new.severity == old.severity && new.caused_by == old.caused_by;
        if is_end_of_loop && is_alike && !has_task_changed_since(tables, new, recorded_at) {
            return true;
        }
        let has_same_command = match first_command(&new.fix) {
            Some(command) => first_command(&old.fix) == Some(command),
            None => new.fix == old.fix,
        };
        let is_same_failure = match (old.rule, new.rule) {
            (Rule::UpdatePaused, Rule::CrashLoop) | (Rule::CrashLoop, Rule::UpdatePaused) => true,
            (Rule::NoRunningTask | Rule::ReplicasShort, Rule::CrashLoop | Rule::UpdatePaused)
            | (Rule::CrashLoop | Rule::UpdatePaused, Rule::NoRunningTask | Rule::ReplicasShort)
            | (Rule::OutOfMemory, Rule::JobFailed) => has_same_command,
            _ => false,
        };
        is_same_failure
            && self.lacked_node.is_none_or(|lacked| lacked == self.finding.lacks_node)
            && is_alike
            && !has_release_since(tables, &new.subject.service, recorded_at)
    }

    /// Records the problem as an effect of the current record, unless its rule has a record already.
    pub(super) fn record_repetition(
        &mut self,
        tables: &Tables,
        mut problem: Problem,
        random: &mut Random,
        now: Timestamp,
    ) -> Option<Step> {
        self.repeated.insert(problem.rule);
        if self.replaced.iter().any(|old| old.problem.rule == problem.rule) {
            return None;
        }
        problem.caused_by = Some(self.written.as_ref()?.problem.key());
        let written = Written {
            id: random.id(),
            problem,
            at: now,
        };
        let step = written.step(tables, None, now);
        self.replaced.push(written);
        Some(step)
    }

    /// Makes the record of the problem's new rule the current one. A rule that returns gets its earlier record back, so
    /// rules that alternate are announced once each. Records of a higher severity end, because the service has
    /// improved.
    pub(super) fn replace_record(
        &mut self,
        tables: &Tables,
        mut problem: Problem,
        random: &mut Random,
        now: Timestamp,
    ) -> Vec<Step> {
        self.repeated.clear();
        let mut earlier = std::mem::take(&mut self.replaced);
        earlier.extend(self.written.take());
        let mut id = random.id();
        problem.since = self.rule_since;
        let mut steps = Vec::new();
        for mut old in earlier {
            if old.problem.rule == problem.rule {
                id = old.id;
                problem.since = old.problem.since;
            } else if old.problem.severity > problem.severity {
                let end = ProblemEnd {
                    at: self.rule_since,
                    is_removed: false,
                };
                steps.push(old.step(tables, Some(end), now));
            } else {
                old.problem.caused_by = Some(problem.key());
                steps.push(old.step(tables, None, now));
                self.replaced.push(old);
            }
        }
        self.finding.problem.since = problem.since;
        self.lacked_node = Some(self.finding.lacks_node);
        let written = Written { id, problem, at: now };
        steps.insert(0, written.step(tables, None, now));
        self.written = Some(written);
        steps
    }

    /// Returns when the recorded errors of a route cleared, if it now fails for another reason. A route whose errors are
    /// or were an effect is left to the message about their cause.
    pub(super) fn end_of_earlier_incident(&self) -> Option<ProblemEnd> {
        let written = self.written.as_ref()?;
        if self.cleared.is_some() || written.problem.caused_by.is_some() || self.finding.cause.is_some() {
            return None;
        }
        self.finding.logged_error?;
        self.recurrence.end_of_earlier_incident()
    }

    /// Ends the record of a route's earlier incident and opens that of the new one. Both happen at once, so that no end
    /// is announced alone while the site fails.
    pub(super) fn renew_record(
        &mut self,
        tables: &Tables,
        mut problem: Problem,
        end: ProblemEnd,
        random: &mut Random,
        now: Timestamp,
    ) -> Vec<Step> {
        problem.since = self.rule_since;
        self.finding.problem.since = self.rule_since;
        self.down_since = (problem.severity == Severity::Critical).then_some(self.rule_since);
        self.recurrence.renew();
        let written = Written {
            id: random.id(),
            problem,
            at: now,
        };
        let start = written.step(tables, None, now);
        let earlier = self.written.replace(written);
        let end = earlier.map(|earlier| earlier.step(tables, Some(end), now));
        end.into_iter().chain([start]).collect()
    }

    /// Returns whether the site has had a release since its errors cleared, so that errors which follow are news.
    fn has_release_after_recovery(&self, tables: &Tables) -> bool {
        let problem = &self.finding.problem;
        if family(problem.rule) != Rule::RouteErrors || self.finding.cause.is_some() {
            return false;
        }
        self.cleared
            .is_some_and(|end| has_release_since(tables, &problem.subject.service, end.at))
    }

    /// Returns whether a recovering problem ends before its quiet period does.
    pub(super) fn ends_early(&self, tables: &Tables, cause: Option<&Entry>, now: Timestamp) -> bool {
        let Some(Written { id, problem, .. }) = &self.written else {
            return false;
        };
        let has_cause_ended = problem.caused_by.is_some() && cause.is_none();
        // A problem that healed during a silence, before any channel heard of it, ends now. Otherwise it would be
        // announced when the silence ends.
        let is_unheard = tables
            .problem_record(*id)
            .is_some_and(|record| record.announced.is_empty());
        let healed_in_silence = is_unheard && silenced_until(tables, problem, now).is_some();
        let is_removed = self.cleared.is_some_and(|end| end.is_removed);
        is_removed || has_cause_ended || healed_in_silence || self.has_release_after_recovery(tables)
    }

    /// Returns the problem to write now, or `None` if it does not fire yet or its record needs no update.
    pub(super) fn next_write(&self, tables: &Tables, cause: Option<&Entry>, now: Timestamp) -> Option<Problem> {
        let found = &self.finding.problem;
        let mut delay = delay_cap(tables, self.finding.delay);
        let mut caused_by = None;
        let is_new_incident = self.end_of_earlier_incident().is_some();
        let lacks_record = self.written.is_none() || is_new_incident;
        if let Some(cause) = cause {
            // An effect is not written before its cause.
            let written_cause = cause.written.as_ref()?;
            caused_by = Some(written_cause.problem.key());
            // An effect skips most of its own delay, so that the message about the cause can list it.
            delay = delay.min(PROBLEM_LISTED_AFTER);
        } else if lacks_record && found.rule == Rule::RouteErrors && found.severity == Severity::Warning {
            // A total outage begins as a small share of the recent requests, and takes this long to show.
            delay = delay.max(ROUTE_DOWN_DELAY);
        }
        if now.since(self.counts_from) < delay || now < self.finding.expected_until {
            return None;
        }
        let Some(Written { id, problem: old, at }) = &self.written else {
            return Some(Problem {
                caused_by,
                ..found.clone()
            });
        };
        let loses_cause = old.caused_by.is_some() && caused_by.is_none();
        if self.finding.is_over && (self.has_new_rule() || loses_cause) {
            return None;
        }
        if is_new_incident && !self.recurrence.is_steady(now) {
            return None;
        }
        if self.has_new_rule() || is_new_incident {
            // Either waits for its own delay, and an improvement for the quiet period too.
            if found.severity < old.severity {
                delay = delay.max(delay_cap(tables, PROBLEM_QUIET));
            }
            if now.since(self.rule_since) < delay {
                return None;
            }
            return Some(Problem {
                caused_by,
                ..found.clone()
            });
        }
        // The title and the explanation contain ever-changing counters, so only the rule and the fix are compared.
        let has_new_meaning = found.rule != old.rule || found.fix != old.fix;
        // Within a family, the more informative rules sort first.
        let is_more_telling = found.rule < old.rule;
        let may_rewrite = is_more_telling || now.since(*at) >= PROBLEM_REWRITE_AFTER;
        let needs_new_texts = has_new_meaning && may_rewrite;
        let is_worse = found.severity > old.severity;
        let has_new_cause = caused_by != old.caused_by;
        let is_missing = tables.problem_record(*id).is_none();
        if !(is_worse || has_new_cause || needs_new_texts || is_missing) {
            return None;
        }
        Some(Problem {
            caused_by,
            severity: found.severity.max(old.severity),
            ..found.clone()
        })
    }
}

fn has_task_changed_since(tables: &Tables, problem: &Problem, at: Timestamp) -> bool {
    let Some(service) = tables.service_named(&problem.subject.service) else {
        return false;
    };
    tables.service_tasks(service.id).any(|task| task.status.timestamp > at)
}
