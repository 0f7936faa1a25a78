//! Tracks the state of each problem, and decides when its record is written. The input is *findings*: each says that a
//! rule's condition holds for a *subject*, such as a node or a service.
//!
//! A problem is *pending* until its condition has held for the rule's delay. It then *fires* and gets a record. When
//! the condition clears it is *recovering*, and it *ends* after a quiet period. A condition is *excused* while it is
//! expected, as during an announced reboot, or while another problem, its cause, explains it.
//!
//! Related rules form a *family*. A subject has at most one problem for each family, and [`Key`] identifies it.
//!
//! A cause is written before its effects. A new leader starts from the open records, as if their conditions still held.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_proto::model::{Problem, ProblemEnd, ProblemState, Rule, Severity, Timestamp};

use super::check::{AVAILABILITY, Check, Finding, Key, SharedCause, Subject, Suspect};
use super::entry::{Entry, Written};
use super::probes::has_probe;
use super::shared_causes::repair;
use crate::alerts::delay_cap;
use crate::limits::{
    CAUSE_DEPTH_MAX, EXITS_LINGER, FULL_DISK_LAG, INCIDENT_WINDOW, PROBE_HANDOVER, PROBLEM_LISTED_AFTER, PROBLEM_QUIET,
    PROBLEM_RECORDS_MAX, PROBLEM_TAKEOVER, ROUTE_DOWN_DELAY,
};
use crate::plan::Step;
use crate::random::Random;
use crate::store::Tables;
use crate::volumes::advice::fix_after_repair;

/// The problems that have not ended, including those that have no record yet.
#[derive(Debug)]
pub(super) struct Tracker {
    entries: BTreeMap<Key, Entry>,
    /// The records that the next call of `settle` ends.
    dismissed: Vec<Written>,
    pub(super) elected_at: Timestamp,
}

impl Tracker {
    pub(super) fn new(tables: &Tables, now: Timestamp) -> Self {
        let open = tables.problem_records().filter(|record| record.end.is_none());
        let mut keyed = Vec::new();
        for record in open {
            if let Some(subject) = Subject::of(&record.problem.subject) {
                keyed.push((Key::new(subject, record.problem.rule), record));
            }
        }
        // A record names its cause by the text form of that problem's key.
        let keys: BTreeMap<String, &Key> = keyed.iter().map(|(key, record)| (record.problem.key(), key)).collect();
        let mut entries: BTreeMap<Key, Entry> = BTreeMap::new();
        let mut replaced = Vec::new();
        for (key, record) in &keyed {
            let problem = record.problem.clone();
            let cause_key = problem.caused_by.as_ref().and_then(|text| keys.get(text));
            let cause = cause_key.copied().cloned();
            let written = Written {
                id: record.id,
                problem: problem.clone(),
                at: record.meta.updated_at,
            };
            if cause.as_ref() == Some(key) || entries.contains_key(key) {
                replaced.push((key, written));
                continue;
            }
            let counts_from = problem.since;
            let finding = Finding {
                problem,
                delay: Duration::ZERO,
                expected_until: Timestamp::default(),
                not_before: Timestamp::default(),
                cause,
                suspects: Vec::new(),
                shared: None,
                lacks_node: false,
                is_over: false,
                logged_error: None,
            };
            let mut entry = Entry::new(finding, counts_from);
            entry.written = Some(written);
            entry.is_inherited = true;
            entries.insert(key.clone(), entry);
        }
        let mut dismissed = Vec::new();
        for (key, written) in replaced {
            match entries.get_mut(key) {
                Some(entry) => entry.replaced.push(written),
                None => dismissed.push(written),
            }
        }
        Self {
            entries,
            dismissed,
            elected_at: now,
        }
    }

    /// Ends a problem without a quiet period, because what it was about is gone.
    pub(super) fn dismiss(&mut self, key: &Key) {
        if let Some(entry) = self.entries.remove(key) {
            self.dismissed.extend(entry.written);
            self.dismissed.extend(entry.replaced);
        }
    }

    pub(super) fn subjects(&self) -> impl Iterator<Item = &Subject> {
        self.entries.keys().map(|key| &key.subject)
    }

    /// Returns whether a route has errors or is slow, and since when that has held without a gap.
    pub(super) fn route_symptom(&self, subject: &Subject) -> Option<(Rule, Timestamp)> {
        let entry = self.entries.get(&Key::new(subject.clone(), Rule::RouteErrors))?;
        entry
            .cleared
            .is_none()
            .then_some((entry.finding.problem.rule, entry.rule_since))
    }

    /// Returns when the route's present problem became an outage.
    pub(super) fn route_down_since(&self, subject: &Subject) -> Option<Timestamp> {
        self.entries
            .get(&Key::new(subject.clone(), Rule::RouteErrors))?
            .down_since
    }

    /// Returns since when the route has failed for another reason than its open record gives.
    pub(super) fn route_failed_anew_at(&self, subject: &Subject) -> Option<Timestamp> {
        let entry = self.entries.get(&Key::new(subject.clone(), Rule::RouteErrors))?;
        entry.end_of_earlier_incident().map(|_| entry.rule_since)
    }

    /// Returns the routes that have errors or are slow, each with the name of its service.
    pub(super) fn failing_routes(&self) -> impl Iterator<Item = (&Subject, &str)> {
        self.entries
            .iter()
            .filter(|(key, entry)| key.family == Rule::RouteErrors && entry.cleared.is_none())
            .map(|(key, entry)| (&key.subject, entry.finding.problem.subject.service.as_str()))
    }

    /// Takes the result of a subject's evaluation.
    pub(super) fn update(&mut self, subject: &Subject, mut check: Check<'_>) {
        let mut found_families = Vec::new();
        // A failed release can explain another finding of the same evaluation, so it must be known first.
        check
            .findings
            .sort_by_key(|finding| finding.problem.rule != Rule::ReleaseFailed);
        for finding in std::mem::take(&mut check.findings) {
            let key = Key::new(subject.clone(), finding.problem.rule);
            if !found_families.contains(&key.family) {
                found_families.push(key.family);
                self.on_finding(check.tables, key, finding, check.now);
            }
        }
        // These are the first and the last rule, so the range has all entries of the subject.
        let subject_keys = Key::new(subject.clone(), Rule::NoLeader)..=Key::new(subject.clone(), Rule::Unknown);
        let known = self.entries.range(subject_keys).map(|(key, _)| key);
        let gone: Vec<Key> = known
            .filter(|key| !found_families.contains(&key.family))
            .cloned()
            .collect();
        for key in gone {
            self.on_absence(&key, &check);
        }
    }

    /// Handles a known problem that the evaluation of its subject has not found.
    fn on_absence(&mut self, key: &Key, check: &Check<'_>) {
        let Some(entry) = self.entries.get_mut(key) else { return };
        let now = check.now;
        let is_removed = check.subject.is_none();
        if entry.written.is_none() {
            // Time in which the condition was excused must not count towards a later occurrence.
            let was_excused = now < entry.finding.expected_until || entry.finding.cause.is_some();
            if is_removed || was_excused {
                self.entries.remove(key);
                return;
            }
        } else if check.unknown.contains(&entry.finding.problem.rule) {
            // Without evidence, a firing problem stays as it is.
            return;
        }
        let mut at = now;
        // For a node that has returned, use the stored time of its return, which may precede this leader's election.
        if key.family == Rule::NodeDown
            && let Subject::Node(id) = key.subject
            && let Some(node) = check.tables.node(id)
        {
            at = node.status.since.min(now);
        }
        let end = entry.cleared.get_or_insert(ProblemEnd { at, is_removed });
        // A node can also be removed while its problem is recovering.
        if is_removed && matches!(key.subject, Subject::Node(_)) {
            end.is_removed = true;
        }
    }

    /// Handles a condition that holds now: starts a pending problem, or updates the known one.
    fn on_finding(&mut self, tables: &Tables, key: Key, mut finding: Finding, now: Timestamp) {
        self.restart_unannounced_errors(&key, now);
        if self.has_returned_without_cause(&key, now) {
            self.dismiss(&key);
        }
        // Only a problem whose condition holds can be a new cause. A lesser problem must not hide a worse one.
        let cause = finding.cause.as_ref().and_then(|cause| self.entries.get(cause));
        if cause.is_none_or(|cause| cause.cleared.is_some() || cause.severity() < finding.problem.severity) {
            finding.cause = None;
        }
        // Avoid a cycle: a database's problem can be listed under its site's errors, and the site's exits under the
        // database's problem.
        if finding.cause.as_ref().is_some_and(|cause| !self.can_link(&key, cause)) {
            finding.cause = None;
        }
        finding.problem.since = finding.problem.since.min(now);
        let suspects = std::mem::take(&mut finding.suspects);
        if finding.cause.is_none() {
            let culprit = suspects
                .into_iter()
                .find(|suspect| self.explains(suspect, &key, &finding, now));
            finding.cause = culprit.map(|suspect| suspect.key);
        }
        if finding.shared.is_none() {
            finding.shared = repair(&finding).or_else(|| self.earlier_shared_cause(&key, &finding));
        }
        if matches!(finding.shared, Some(SharedCause::BlockedPort(_))) {
            self.escalate_blocked_port(&key, &mut finding, now);
        }
        if finding.cause.is_none() && finding.shared.is_some() {
            finding.cause = self.with_same_cause(tables, &key, &finding, now);
        }
        let known_since = self.entries.get(&key).map(|entry| entry.finding.problem.since);
        // After a step of the clock, `not_before` can lie in the future.
        if finding.not_before <= now && known_since.is_some_and(|since| since < finding.not_before) {
            self.dismiss(&key);
        }
        let Some(mut entry) = self.entries.remove(&key) else {
            self.start_pending(key, finding, now);
            return;
        };
        if entry.cleared.is_some() || finding.problem.rule != entry.finding.problem.rule {
            entry.rule_since = now;
        }
        if let Some(cleared) = entry.cleared.take() {
            entry.counts_from = entry.counts_from + now.since(cleared.at);
            if entry.written.is_some() {
                entry.recurrence.add_return(cleared);
            }
        }
        if let Some(error) = finding.logged_error {
            entry.recurrence.add_error(error, now);
        }
        if finding.cause.is_none()
            && let Some(earlier) = &entry.finding.cause
        {
            // The finding has lost its cause. An effect often outlasts its cause for a moment, so keep the link while
            // the cause is recovering. Otherwise the problem stands alone, and its own delay starts now.
            let cause = self.entries.get(earlier);
            let cleared = cause
                .filter(|cause| cause.written.is_some())
                .and_then(|cause| cause.cleared);
            // For these rules, `since` is the time of the last exit.
            let is_about_exits = matches!(finding.problem.rule, Rule::CrashLoop | Rule::OutOfMemory);
            let has_exited_since = |end: ProblemEnd| is_about_exits && finding.problem.since > end.at + EXITS_LINGER;
            // An error rate alone counts old requests, and has a longer delay.
            let is_site_down = finding.problem.rule == Rule::RouteErrors && finding.delay == ROUTE_DOWN_DELAY;
            let has_stayed_down = |end: ProblemEnd| is_site_down && now > end.at + ROUTE_DOWN_DELAY;
            if cleared.is_some_and(|end| !has_exited_since(end) && !has_stayed_down(end)) {
                finding.cause = Some(earlier.clone());
            } else {
                entry.counts_from = now;
            }
        }
        // Errors that follow slowness have their own start, by which the release that caused them is found.
        let was_slow = entry.finding.problem.rule == Rule::RouteSlow;
        if !was_slow || finding.problem.rule == Rule::RouteSlow {
            finding.problem.since = entry.finding.problem.since;
        }
        if finding.problem.severity == Severity::Critical {
            entry.down_since.get_or_insert(now);
        }
        entry.finding = finding;
        entry.is_inherited = false;
        self.entries.insert(key, entry);
    }

    /// Dates a route's problem from `now` if its earlier errors ended before they were announced, as at a site's first
    /// start. They still count towards its delay, but must not hide the release or the outage that has just broken it.
    fn restart_unannounced_errors(&mut self, key: &Key, now: Timestamp) {
        if key.family == Rule::RouteErrors
            && let Some(entry) = self.entries.get_mut(key)
            && entry.cleared.is_some()
            && entry.written.is_none()
        {
            entry.finding.problem.since = now;
        }
    }

    /// Returns whether a route's errors had cleared along with their cause, which is still recovering. Errors that are
    /// found now are a new incident, for which the message about that cause does not stand.
    fn has_returned_without_cause(&self, key: &Key, now: Timestamp) -> bool {
        let Some(entry) = self.entries.get(key) else {
            return false;
        };
        // The routes of one site fail and recover together, in any order.
        let cause_key = entry
            .finding
            .cause
            .as_ref()
            .filter(|cause| cause.family != Rule::RouteErrors);
        let cause = cause_key.and_then(|cause| self.entries.get(cause));
        let has_recovered = |entry: &Entry| entry.cleared.is_some_and(|end| now > end.at + EXITS_LINGER);
        key.family == Rule::RouteErrors && has_recovered(entry) && cause.is_some_and(has_recovered)
    }

    /// Makes a node's unannounced fault critical once a site fails because of it, so that one message stands for both.
    fn escalate_blocked_port(&mut self, key: &Key, finding: &mut Finding, now: Timestamp) {
        let escalate = |fault: &mut Finding| {
            fault.problem.severity = Severity::Critical;
            fault.delay = ROUTE_DOWN_DELAY;
        };
        let known = self.entries.get(key);
        if key.family == Rule::NodeFault {
            if known.is_some_and(|known| known.severity() == Severity::Critical) {
                escalate(finding);
            }
            return;
        }
        let is_recorded = known.is_some_and(|known| known.written.is_some());
        let is_explained = finding.cause.is_some() || now < finding.expected_until;
        if finding.problem.rule != Rule::RouteErrors || is_recorded || is_explained {
            return;
        }
        let counts_from = known.map_or(now, |known| known.counts_from);
        for entry in self.entries.values_mut() {
            let fault = &entry.finding;
            let is_warning = fault.problem.rule == Rule::NodeFault && fault.problem.severity == Severity::Warning;
            let is_pending = entry.written.is_none() && entry.cleared.is_none() && fault.cause.is_none();
            let is_same_incident = fault.shared == finding.shared && now.since(fault.problem.since) <= INCIDENT_WINDOW;
            if is_warning && is_pending && is_same_incident {
                escalate(&mut entry.finding);
                // It fires when the site's outage would have.
                entry.counts_from = counts_from;
            }
        }
    }

    /// A crash loop keeps its shared cause after the repair, because its task may wait minutes for the next restart.
    fn earlier_shared_cause(&self, key: &Key, finding: &Finding) -> Option<SharedCause> {
        let known = self.entries.get(key)?;
        if finding.problem.rule != Rule::CrashLoop || known.cleared.is_some() {
            return None;
        }
        known.finding.shared.clone()
    }

    /// Returns the problem whose message stands for those with the finding's shared cause.
    fn with_same_cause(&self, tables: &Tables, key: &Key, finding: &Finding, now: Timestamp) -> Option<Key> {
        let known = self.entries.get(key);
        let written = known.and_then(|known| known.written.as_ref());
        if written.is_some_and(|written| written.problem.caused_by.is_none()) {
            // It has its own message already.
            return None;
        }
        let linked = known.and_then(|known| known.finding.cause.as_ref());
        for (other, entry) in &self.entries {
            let is_same = entry.finding.shared == finding.shared || (entry.is_inherited && linked == Some(other));
            // A route's errors can become the effect of a service at any time, which would close a cycle.
            let is_reversed = key.family == AVAILABILITY && other.family != AVAILABILITY;
            if !is_same || is_reversed || entry.finding.cause.is_some() || entry.is_withheld(tables, now) {
                continue;
            }
            let suspect = Suspect {
                key: other.clone(),
                is_certain: false,
            };
            if self.explains(&suspect, key, finding, now) {
                return Some(suspect.key);
            }
        }
        None
    }

    /// Returns whether the suspect's message can stand for the finding of `key`.
    fn explains(&self, suspect: &Suspect, key: &Key, finding: &Finding, now: Timestamp) -> bool {
        let Some(entry) = self.entries.get(&suspect.key) else {
            return false;
        };
        let cause = &entry.finding;
        // Another service explains nothing unless it is down, or fails for the same reason.
        let is_peer = finding.shared.is_some() && (entry.is_inherited || cause.shared == finding.shared);
        let severity_min = if suspect.key.family == AVAILABILITY && !is_peer {
            Severity::Critical
        } else {
            finding.problem.severity
        };
        if entry.cleared.is_some() || cause.problem.severity < severity_min || !self.can_link(key, &suspect.key) {
            return false;
        }
        // An effect waits for its cause, so a database that may start slowly would keep its site's outage unannounced.
        let fires_late = now < cause.expected_until || cause.delay > finding.delay.max(ROUTE_DOWN_DELAY);
        if entry.written.is_none() && fires_late {
            return false;
        }
        let known = self.entries.get(key).map_or(finding, |known| &known.finding);
        let is_linked = known.cause.as_ref() == Some(&suspect.key);
        let since = known.problem.since;
        if cause.problem.rule == Rule::DiskFull && cause.problem.since > since + FULL_DISK_LAG {
            return false;
        }
        let gap = since.since(cause.problem.since).max(cause.problem.since.since(since));
        // A service with a wrong health check can be unhealthy for weeks, and still serve.
        let may_serve = cause.problem.rule == Rule::ReplicasShort;
        (suspect.is_certain && !may_serve) || is_linked || gap <= INCIDENT_WINDOW
    }

    /// Returns whether the effect's chain of causes would be short enough to follow, and no cycle.
    fn can_link(&self, effect: &Key, cause: &Key) -> bool {
        let mut link = cause;
        for _ in 0..CAUSE_DEPTH_MAX {
            if link == effect {
                return false;
            }
            match self.entries.get(link).and_then(|entry| entry.finding.cause.as_ref()) {
                Some(next) => link = next,
                None => return true,
            }
        }
        false
    }

    fn start_pending(&mut self, key: Key, finding: Finding, now: Timestamp) {
        // Count the delay from the reported start only if that is recent, or if this leader is new and may have missed
        // it. An earlier start lies in a period in which the condition was excused.
        let since = finding.problem.since;
        let is_recent = now.since(since) <= PROBLEM_LISTED_AFTER;
        let counts_from = if is_recent || self.is_new_leader(now) {
            since
        } else {
            now
        };
        self.entries.insert(key, Entry::new(finding, counts_from));
    }

    /// Returns whether the election is so recent that nodes may still be reconnecting, which leaves evidence missing.
    fn is_new_leader(&self, now: Timestamp) -> bool {
        now.since(self.elected_at) < PROBLEM_TAKEOVER
    }

    /// Returns the steps that open, update and end the records that are due. Forgets the problems that have ended.
    pub(super) fn settle(&mut self, tables: &Tables, random: &mut Random, now: Timestamp) -> Vec<Step> {
        let mut steps = Vec::new();
        for written in self.dismissed.drain(..) {
            steps.push(written.step(
                tables,
                Some(ProblemEnd {
                    at: now,
                    is_removed: true,
                }),
                now,
            ));
        }
        // A new leader ends no problem, and writes only those that began after its election.
        let is_new_leader = self.is_new_leader(now);
        let active_causes = self.active_causes();
        let mut open_count = self.entries.values().flat_map(Entry::records).count();
        // Most causes sort before their effects. An effect that sorts first follows its cause in the next call.
        let keys: Vec<Key> = self.entries.keys().cloned().collect();
        for key in keys {
            let Some(mut entry) = self.entries.remove(&key) else {
                continue;
            };
            let cause = entry.finding.cause.as_ref().and_then(|cause| self.entries.get(cause));
            let may_write = !is_new_leader || entry.finding.problem.since >= self.elected_at;
            let fits = entry.written.is_some() || has_room(&key.subject, entry.finding.problem.severity, open_count);
            if let Some(end) = entry.cleared {
                let quiet = quiet_period(tables, &key, &active_causes);
                let is_quiet = now.since(end.at) >= quiet;
                let is_over = is_quiet || entry.ends_early(tables, cause, now);
                if is_over && !is_new_leader {
                    steps.extend(entry.records().map(|written| written.step(tables, Some(end), now)));
                    if !is_quiet {
                        self.restart_delay_of_effects(&key, now);
                    }
                    continue;
                }
            } else if may_write
                && fits
                && let Some(problem) = entry.next_write(tables, cause, now)
            {
                // Without room for another record, the new rule overwrites the old one.
                let adds_record = entry.has_new_rule() && has_room(&key.subject, problem.severity, open_count);
                open_count -= entry.records().count();
                if entry.is_repeated_by(tables, &problem) {
                    if adds_record {
                        steps.extend(entry.record_repetition(tables, problem, random, now));
                    }
                } else if adds_record {
                    steps.extend(entry.replace_record(tables, problem, random, now));
                } else if let Some(end) = entry.end_of_earlier_incident() {
                    steps.extend(entry.renew_record(tables, problem, end, random, now));
                } else {
                    if entry.written.is_none() {
                        entry.lacked_node = Some(entry.finding.lacks_node);
                    }
                    let id = entry.written.as_ref().map_or_else(|| random.id(), |written| written.id);
                    let written = Written { id, problem, at: now };
                    steps.push(written.step(tables, None, now));
                    entry.written = Some(written);
                }
                open_count += entry.records().count();
            }
            self.entries.insert(key, entry);
        }
        steps
    }

    /// Starts the delay of the effects again when their cause ends early, as with the removal of a lost node. The node may
    /// be about to join again, and a route's error rate may only count the requests from before the repair.
    fn restart_delay_of_effects(&mut self, cause: &Key, now: Timestamp) {
        for entry in self.entries.values_mut() {
            if entry.finding.cause.as_ref() == Some(cause) {
                entry.counts_from = now;
            }
        }
    }

    /// Returns the direct and indirect causes of the problems whose conditions hold.
    fn active_causes(&self) -> BTreeSet<Key> {
        let mut causes = BTreeSet::new();
        for entry in self.entries.values().filter(|entry| entry.cleared.is_none()) {
            let mut next = entry.finding.cause.as_ref();
            while let Some(key) = next
                && causes.insert(key.clone())
            {
                next = self.entries.get(key).and_then(|cause| cause.finding.cause.as_ref());
            }
        }
        causes
    }

    fn is_about_removed_node(&self, key: &Key) -> bool {
        let end = self.entries.get(key).and_then(|entry| entry.cleared);
        matches!(key.subject, Subject::Node(_)) && end.is_some_and(|end| end.is_removed)
    }

    /// Returns the current problems, with their latest texts.
    pub(super) fn current(&self, now: Timestamp) -> impl Iterator<Item = (Problem, ProblemState)> {
        self.entries.iter().filter_map(move |(key, entry)| {
            // A removed node's problems and their cleared effects are over, even if a new leader cannot end them yet.
            let is_cause_removed = entry
                .finding
                .cause
                .as_ref()
                .is_some_and(|cause| self.is_about_removed_node(cause));
            if self.is_about_removed_node(key) || (is_cause_removed && entry.cleared.is_some()) {
                return None;
            }
            let state = match (&entry.written, entry.cleared) {
                (Some(_), None) => ProblemState::Firing,
                (Some(_), Some(_)) => ProblemState::Recovering,
                (None, None) if now.since(entry.counts_from) >= PROBLEM_LISTED_AFTER => ProblemState::Pending,
                (None, _) => return None,
            };
            let cause = entry.finding.cause.as_ref().and_then(|cause| self.entries.get(cause));
            let mut problem = Problem {
                caused_by: cause.map(|cause| cause.shown().key()),
                ..entry.shown().clone()
            };
            if state == ProblemState::Recovering {
                problem.fix = fix_after_repair(&problem).to_owned();
            }
            Some((problem, state))
        })
    }
}

/// Returns how long a condition must stay clear before its problem ends. The swarm's configured alert delay can shorten
/// that, except for the `active_causes`, whose effects still hold.
fn quiet_period(tables: &Tables, key: &Key, active_causes: &BTreeSet<Key>) -> Duration {
    if active_causes.contains(key) {
        PROBLEM_QUIET
    } else if matches!(&key.subject, Subject::Route(url) if has_probe(tables, url)) {
        delay_cap(tables, PROBLEM_QUIET).max(PROBE_HANDOVER)
    } else {
        delay_cap(tables, PROBLEM_QUIET)
    }
}

/// Returns whether another record may be opened. Lesser problems leave room for worse ones, and no stack's problems
/// displace those of the swarm itself.
fn has_room(subject: &Subject, severity: Severity, open: usize) -> bool {
    let open_max = match severity {
        Severity::Info => PROBLEM_RECORDS_MAX / 4,
        Severity::Warning => PROBLEM_RECORDS_MAX / 4 * 3,
        Severity::Critical => PROBLEM_RECORDS_MAX,
    };
    open < open_max || matches!(subject, Subject::Node(_) | Subject::Swarm | Subject::Channel(_))
}
