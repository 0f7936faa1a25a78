//! Caches the node-loss analysis, which simulates the failure of each node and is too slow to run during a scrape.
//!
//! A scrape returns the last result and, if that is stale, starts one new analysis in the background. It runs on a
//! snapshot and on its own thread, so it neither delays the leader nor uses one of the leader's dry runs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Instant;

use shoal_manager::LeaderSnapshot;
use shoal_proto::model::{NodeId, ServiceId, Survival};

use crate::limits::metrics::{ANALYSIS_AGE_FACTOR, ANALYSIS_AGE_MIN};
use crate::panics::REQUEST_THREAD_NAME;
use crate::swarm::now;

/// What survives the loss of a node. A service or a node has no entry if the analysis could not tell.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct NodeLoss {
    /// Whether the service keeps its tasks, whichever node is lost.
    pub(super) services: BTreeMap<ServiceId, bool>,
    /// Whether all services keep their tasks and data, and the managers their quorum, if this node is lost.
    pub(super) nodes: BTreeMap<NodeId, bool>,
}

impl NodeLoss {
    fn new(survival: &Survival, services: impl Iterator<Item = ServiceId>) -> Self {
        let mut result = Self::default();
        // Each failure domain is one node. A service is known to survive only if every simulation ran to its end and
        // listed all of its losses.
        let covers_all_services = survival
            .domains
            .iter()
            .all(|domain| domain.is_complete && domain.omitted == 0);
        if covers_all_services {
            result.services.extend(services.map(|service| (service, true)));
        }
        for domain in &survival.domains {
            for loss in &domain.losses {
                result.services.insert(loss.service, false);
            }
            // A lost quorum decides the result even if the simulation was cut short.
            if domain.is_complete || domain.loses_quorum {
                for host in &domain.hosts {
                    result.nodes.insert(host.node, domain.survives());
                }
            }
        }
        result
    }
}

#[derive(Debug)]
struct Analysis {
    result: Arc<NodeLoss>,
    input: AnalysisInput,
    stale_at: Instant,
}

/// What an analysis is based on. While this stays the same, so does the result.
#[derive(Debug, PartialEq, Eq)]
struct AnalysisInput {
    log_index: u64,
    /// The number of Raft voters, and how many of them are reachable.
    voters: (usize, usize),
}

/// The last analysis and the one in progress.
#[derive(Debug, Default)]
pub(super) struct NodeLossCache {
    last: Option<Analysis>,
    running: Option<JoinHandle<Analysis>>,
}

impl NodeLossCache {
    /// Returns the last result, which is empty until the first analysis ends.
    pub(super) fn get(&mut self, snapshot: &Arc<LeaderSnapshot>) -> Arc<NodeLoss> {
        if let Some(finished) = self.running.take_if(|thread| thread.is_finished()) {
            self.last = finished.join().ok();
        }
        let is_fresh = |last: &Analysis| Instant::now() < last.stale_at || last.input == input(snapshot);
        let needs_analysis = self.running.is_none() && !self.last.as_ref().is_some_and(is_fresh);
        if needs_analysis {
            let snapshot = Arc::clone(snapshot);
            // Use a thread of its own, because the daemon waits for the runtime's blocking pool when it stops. With the
            // name of the request threads, a panic ends only this thread.
            let thread = std::thread::Builder::new().name(REQUEST_THREAD_NAME.to_owned());
            match thread.spawn(move || analyze(&snapshot)) {
                Ok(running) => self.running = Some(running),
                Err(error) => tracing::warn!(%error, "failed to start a thread"),
            }
        }
        self.last
            .as_ref()
            .map(|last| Arc::clone(&last.result))
            .unwrap_or_default()
    }

    /// Drops the result when this node is not the leader, so that it is not served after a later election.
    pub(super) fn clear(&mut self) {
        self.last = None;
        if self.running.as_ref().is_some_and(JoinHandle::is_finished) {
            self.running = None;
        }
    }
}

fn input(snapshot: &LeaderSnapshot) -> AnalysisInput {
    AnalysisInput {
        log_index: snapshot.index(),
        voters: snapshot.voters(),
    }
}

fn analyze(snapshot: &LeaderSnapshot) -> Analysis {
    let started = Instant::now();
    let services = snapshot.services.iter().map(|view| view.service.id);
    let result = snapshot
        .analyze_node_loss(now())
        .map(|survival| NodeLoss::new(&survival, services));
    // The slower the analysis, the less often it is repeated.
    let max_age = ANALYSIS_AGE_MIN.max(started.elapsed() * ANALYSIS_AGE_FACTOR);
    let stale_at = started + max_age;
    Analysis {
        result: Arc::new(result.unwrap_or_default()),
        input: input(snapshot),
        stale_at,
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::{DomainSurvival, HostName, Id, ServiceLoss};

    use super::*;

    fn domain(node: u128, lost_services: &[u128]) -> DomainSurvival {
        let loss = |service: &u128| ServiceLoss {
            service: ServiceId::from_random(*service),
            name: String::new(),
            before: 1,
            after: 0,
            reason: String::new(),
            remedy: String::new(),
        };
        DomainSurvival {
            name: String::new(),
            hosts: vec![HostName {
                node: NodeId::from_random(node),
                hostname: String::new(),
            }],
            managers: 0,
            loses_quorum: false,
            losses: lost_services.iter().map(loss).collect(),
            omitted: 0,
            volumes: Vec::new(),
            images: Vec::new(),
            recoverable: Vec::new(),
            is_complete: true,
        }
    }

    /// Returns the results for services 1 and 2, and for nodes 1 and 2.
    fn results(domains: [DomainSurvival; 2]) -> [[Option<bool>; 2]; 2] {
        let domains = domains.into();
        let survival = Survival {
            by: String::new(),
            domains,
            managers: 1,
            managers_reachable: 1,
            managers_expendable: 0,
        };
        let loss = NodeLoss::new(&survival, [1, 2].map(ServiceId::from_random).into_iter());
        [
            [1, 2].map(|id| loss.services.get(&ServiceId::from_random(id)).copied()),
            [1, 2].map(|id| loss.nodes.get(&NodeId::from_random(id)).copied()),
        ]
    }

    #[test]
    fn a_loss_counts_against_its_service_and_its_node() {
        assert_eq!(
            results([domain(1, &[2]), domain(2, &[])]),
            [[Some(true), Some(false)], [Some(false), Some(true)]]
        );
        let manager = DomainSurvival {
            loses_quorum: true,
            ..domain(1, &[])
        };
        assert_eq!(
            results([manager, domain(2, &[])]),
            [[Some(true); 2], [Some(false), Some(true)]]
        );
    }

    #[test]
    fn an_incomplete_analysis_reports_only_what_it_found() {
        let skipped = DomainSurvival {
            is_complete: false,
            ..domain(2, &[])
        };
        assert_eq!(
            results([domain(1, &[2]), skipped]),
            [[None, Some(false)], [Some(false), None]]
        );
        let truncated = DomainSurvival {
            omitted: 1,
            ..domain(1, &[2])
        };
        assert_eq!(
            results([truncated, domain(2, &[])]),
            [[None, Some(false)], [Some(false), Some(true)]]
        );
    }
}
