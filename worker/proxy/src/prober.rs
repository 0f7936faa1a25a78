//! Decides when each route is probed, and which outcomes are reported.
//!
//! It has no timer: time passes in *ticks*, which the daemon sends only while this node has routes to probe. The state
//! lives in the proxy, so it outlasts a restart of the daemon and a change of the leader.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::model::{NodeId, ProbeFault, ProbeFinding, ProbeVerdict, RevisionId};
use tokio::sync::oneshot;

use crate::control::ProbeResults;
use crate::limits::{
    ROUTE_PROBE_FINDINGS_MAX, ROUTE_PROBE_RETRY_TICKS, ROUTE_PROBE_TICKS, ROUTE_PROBES_PER_SERVICE,
    ROUTE_PROBES_PER_TICK,
};
use crate::probe;
use crate::probe_verdict::{Progress, ReleaseProbes};
use crate::table::{Rule, Table};

#[derive(Debug, Default)]
pub(crate) struct Prober {
    tick: u64,
    /// By the route's URL.
    routes: BTreeMap<String, ProbedRoute>,
}

#[derive(Debug, Default)]
struct ProbedRoute {
    /// The last tick at which the route was to be probed.
    seen_at: u64,
    due_at: u64,
    /// Selects the task. It stays after a fault, so that a healthy replica does not hide a hung one.
    turn: usize,
    running: Option<oneshot::Receiver<Option<ProbeFinding>>>,
    latest: Option<ProbeFinding>,
    reported: Option<ProbeFinding>,
    for_release: Option<ReleaseProbes>,
}

impl Prober {
    /// Collects the probes that have ended, starts those that are due, and returns the results to report.
    pub(crate) fn tick(&mut self, table: &Arc<Table>, node: NodeId) -> ProbeResults {
        self.tick += 1;
        let now = self.tick;
        let mut due = Vec::new();
        let rules = table.services_probed_by(node).flat_map(|(_, _, rules)| rules);
        for rule in rules.filter(|rule| should_probe(table, rule)) {
            // Outside a release, a route without tasks is left to the leader, which knows whether its service is asleep,
            // stopped or broken.
            let has_tasks = !rule.upstream.backends.load().is_empty();
            if !has_tasks && rule.service.probed_release.is_none() {
                continue;
            }
            let route = self.routes.entry(rule.counters.name.clone()).or_default();
            route.seen_at = now;
            route.set_release(rule.service.probed_release, now);
            if !has_tasks {
                route.miss(&rule.counters.name, now);
                continue;
            }
            if let Some(running) = &mut route.running
                && let Ok(outcome) = running.try_recv()
            {
                route.finish(outcome, now);
            }
            let is_due = route.due_at <= now || route.for_release.is_some();
            if route.running.is_none() && is_due {
                due.push((route.due_at, rule));
            }
        }
        self.routes.retain(|_, route| route.seen_at == now);
        due.sort_by_key(|(due_at, _)| *due_at);
        self.start(table, due.into_iter().map(|(_, rule)| rule));

        let mut findings: Vec<ProbeFinding> = self
            .routes
            .values()
            .filter_map(|route| route.reported.clone())
            .collect();
        // If there are too many, the failures are kept.
        findings.sort_by_key(|finding| finding.fault == ProbeFault::Slow);
        findings.truncate(ROUTE_PROBE_FINDINGS_MAX);
        ProbeResults {
            findings,
            verdicts: self.verdicts(table, node),
        }
    }

    /// Judges each probed route for which a release waits. One that this service does not serve now has passed.
    fn verdicts(&self, table: &Table, node: NodeId) -> Vec<ProbeVerdict> {
        let mut verdicts = Vec::new();
        for (service, record, rules) in table.services_probed_by(node) {
            let Some(release) = record.probed_release else { continue };
            for rule in rules.iter().filter(|rule| rule.options.probe.is_some()) {
                let url = &rule.counters.name;
                let route = if should_probe(table, rule) {
                    self.routes.get(url)
                } else {
                    None
                };
                let probes = route.and_then(|route| route.for_release.as_ref());
                let tasks = rule.upstream.backends.load().len();
                if probes.is_some_and(|probes| probes.progress(tasks) == Progress::Undecided) {
                    continue;
                }
                verdicts.push(ProbeVerdict {
                    release,
                    service,
                    url: url.clone(),
                    failure: probes.and_then(ReleaseProbes::failure).cloned(),
                });
            }
        }
        // If there are too many, the failures are kept.
        verdicts.sort_by_key(|verdict| verdict.failure.is_none());
        verdicts.truncate(ROUTE_PROBE_FINDINGS_MAX);
        verdicts
    }

    /// Starts as many probes as one tick allows. The others stay due.
    fn start<'a>(&mut self, table: &Arc<Table>, due: impl Iterator<Item = &'a Arc<Rule>>) {
        let mut started: Vec<&str> = Vec::new();
        for rule in due {
            if started.len() == ROUTE_PROBES_PER_TICK {
                return;
            }
            let service = rule.service.name.as_str();
            let of_service = started.iter().filter(|name| **name == service).count();
            if of_service < ROUTE_PROBES_PER_SERVICE
                && let Some(route) = self.routes.get_mut(&rule.counters.name)
            {
                started.push(service);
                let (sender, receiver) = oneshot::channel();
                route.running = Some(receiver);
                let outcome = probe::run(Arc::clone(table), Arc::clone(rule), route.turn);
                shoal_spawn::spawn(async move {
                    let _route_removed = sender.send(outcome.await);
                });
            }
        }
    }
}

impl ProbedRoute {
    fn set_release(&mut self, release: Option<RevisionId>, now: u64) {
        if self.for_release.as_ref().map(|probes| probes.release) != release {
            self.for_release = release.map(|release| ReleaseProbes::new(release, now));
        }
    }

    /// Counts a tick without a task as a failed probe, but only for the release.
    fn miss(&mut self, url: &str, now: u64) {
        self.running = None;
        self.latest = None;
        self.reported = None;
        let finding = ProbeFinding {
            url: url.to_owned(),
            task: String::new(),
            fault: ProbeFault::Connection,
            is_late: false,
        };
        if let Some(probes) = &mut self.for_release {
            probes.add(Some(&finding), now);
        }
    }

    /// Takes a probe's outcome. Of two faults in a row, the milder one is reported, so a single failure never is.
    fn finish(&mut self, outcome: Option<ProbeFinding>, now: u64) {
        self.running = None;
        if let Some(probes) = &mut self.for_release {
            probes.add(outcome.as_ref(), now);
        }
        if outcome.is_some() {
            self.due_at = now + ROUTE_PROBE_RETRY_TICKS;
        } else {
            self.due_at = now + ROUTE_PROBE_TICKS;
            self.turn += 1;
        }
        self.reported = match (self.latest.take(), &outcome) {
            (Some(previous), Some(_)) if previous.fault == ProbeFault::Slow => Some(previous),
            (Some(_), Some(finding)) => Some(finding.clone()),
            (None, _) | (_, None) => None,
        };
        self.latest = outcome;
    }
}

/// Returns whether a route has a probe, and a visitor's request would now go to its service.
fn should_probe(table: &Table, rule: &Arc<Rule>) -> bool {
    if rule.options.probe.is_none() || rule.options.only_redirects(&rule.route) {
        return false;
    }
    let Some(host) = table.host(&rule.route.host) else {
        return false;
    };
    // Two services have the route while a release moves it.
    let is_serving = host
        .rule(&format!("{}/", rule.route.path))
        .is_some_and(|serving| Arc::ptr_eq(serving, rule));
    is_serving && host.pause.is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_milder_of_two_faults_in_a_row_is_reported() {
        let slow = Some(ProbeFault::Slow);
        let hung = Some(ProbeFault::Timeout);
        let mut route = ProbedRoute::default();
        for (fault, expected) in [
            (hung, None),
            (None, None),
            (slow, None),
            (hung, slow),
            (hung, hung),
            (None, None),
        ] {
            let outcome = fault.map(|fault| ProbeFinding {
                url: String::new(),
                task: String::new(),
                fault,
                is_late: false,
            });
            route.finish(outcome, 0);
            assert_eq!(route.reported.as_ref().map(|finding| finding.fault), expected);
        }
    }
}
