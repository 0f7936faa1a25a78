//! A simulated web site, for the tests of canaries and autoscaling. The service `db` has an HTTP route, and on every
//! tick each host reports generated requests and CPU use for it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    ControlRequest, LoadReport, ROUTE, RequestFault, RequestOutcome, RouteKey, RouteRecord, Service, ServiceId,
    ServiceMode, ServiceRecord, ServiceSpec, Side, TaskId, TrafficSplit, Version,
};

use super::swarm::{HOSTS, Swarm, service};
use crate::network::HostId;
use crate::rng::SimRng;
use crate::stream::Up;

const TICKS_PER_SECOND: u64 = 4;
const TICK: Duration = Duration::from_millis(1000 / TICKS_PER_SECOND);
const MILLICORES_PER_CORE: u64 = 1000;

/// The version that fails one request in 20.
pub(super) const FLAKY: &str = "flaky";

/// Returns version 1 of the service `db`, with a route. `labels` has the format of [`set_labels`].
pub(super) fn routed(replicas: u64, labels: &str) -> ServiceSpec {
    let mut spec = ServiceSpec {
        mode: ServiceMode::Replicated { replicas },
        ..service("")
    };
    spec.task.container.mounts.clear();
    set_version(&mut spec, "1");
    spec.labels.insert(ROUTE.to_owned(), "http://db.test:80".to_owned());
    set_labels(&mut spec, labels);
    spec
}

/// Sets `shoal.*` labels from space-separated pairs without the prefix, such as `canary=10%`. An empty value removes
/// one.
pub(super) fn set_labels(spec: &mut ServiceSpec, labels: &str) {
    let pairs = labels.split(' ').filter_map(|pair| pair.split_once('='));
    spec.labels
        .extend(pairs.map(|(key, value)| (format!("shoal.{key}"), value.to_owned())));
    spec.labels.retain(|_, value| !value.is_empty());
}

pub(super) fn set_version(spec: &mut ServiceSpec, version: &str) {
    spec.task.container.args = vec![version.to_owned()];
}

pub(super) struct Site {
    pub(super) swarm: Swarm,
    pub(super) rng: SimRng,
    id: ServiceId,
    /// At each host, the open requests, which is also the number per tick.
    pub(super) requests: u64,
    /// The demand of all tasks together. Each can use one core.
    pub(super) millicores: u64,
    /// The mount point of a volume that the image declares.
    pub(super) anonymous_volume: Option<&'static str>,
    /// A host that sends no samples, like a node of an earlier release.
    pub(super) silent: Option<HostId>,
    /// The versions that have had ordinary traffic, through a route or a published port.
    pub(super) served: BTreeSet<String>,
    /// By the host's index and the canary's ID.
    splits: BTreeMap<(usize, Version), TrafficSplit>,
    elapsed: Duration,
}

impl Site {
    pub(super) fn new(seed: u64, spec: ServiceSpec) -> Self {
        let mut swarm = Swarm::form(seed, FormatVersion::CURRENT, "traffic");
        swarm
            .request(ControlRequest::CreateService { spec: Box::new(spec) })
            .unwrap();
        let mut site = Self {
            id: swarm.tables().unwrap().service_named("db").unwrap().id,
            swarm,
            rng: SimRng::new(seed),
            requests: 0,
            millicores: 0,
            anonymous_volume: None,
            silent: None,
            served: BTreeSet::new(),
            splits: BTreeMap::new(),
            elapsed: Duration::ZERO,
        };
        site.run(6);
        site
    }

    pub(super) fn service(&mut self) -> Arc<Service> {
        self.swarm.wait_for_leader();
        self.swarm.tables().unwrap().service(self.id).unwrap().clone()
    }

    pub(super) fn replicas(&mut self) -> u64 {
        self.service().mode().replicas().unwrap()
    }

    pub(super) fn message(&mut self) -> String {
        self.service().update_status.as_ref().unwrap().text()
    }

    fn version(&self, task: &TaskId) -> String {
        let starts = &self.swarm.world.scenario.starts;
        let start = starts.iter().find(|start| start.task == *task).unwrap();
        start.command.replace("db ", "")
    }

    /// Returns the service's entry in the host's route table.
    pub(super) fn record(&self, host: usize) -> Option<Arc<ServiceRecord>> {
        let services = self.swarm.world.hosts[host].kernel.services.as_ref()?;
        let routes = services.routes.as_ref()?;
        if let RouteRecord::Service(record) = routes.0.get(&RouteKey::Service(self.id))? {
            Some(record.clone())
        } else {
            None
        }
    }

    /// Returns the versions of the first host's backends, as `STABLE...` or `STABLE... + CANARY...`.
    pub(super) fn backends(&self) -> String {
        let record = self.record(0).unwrap();
        let sides = [&record.backends]
            .into_iter()
            .chain(record.canary.as_ref().map(|canary| &canary.backends));
        let lists = sides.map(|side| side.keys().map(|task| self.version(task)).collect::<Vec<_>>().join(" "));
        lists.collect::<Vec<_>>().join(" + ")
    }

    /// Lets things settle, and checks the backends.
    #[track_caller]
    pub(super) fn expect(&mut self, backends: &str) {
        self.run(25);
        assert_eq!(self.backends(), backends, "{}", self.swarm.case);
    }

    pub(super) fn crash(&mut self, version: &str) {
        let starts = self.swarm.world.scenario.starts.clone();
        for start in starts
            .into_iter()
            .filter(|start| start.command == format!("db {version}"))
        {
            for host in 0..HOSTS {
                self.swarm
                    .world
                    .on_container_exit(HostId(host), start.task, start.number, 1);
            }
        }
    }

    pub(super) fn fail_one_canary_request(&mut self) {
        let id = self.service().canary.as_ref().unwrap().id;
        let split = self.splits.entry((0, id)).or_default();
        split.record(Side::Canary, RequestOutcome::Failure(RequestFault::Error), self.elapsed);
    }

    pub(super) fn run(&mut self, seconds: u64) {
        for _ in 0..TICKS_PER_SECOND * seconds {
            self.elapsed += TICK;
            for host in (0..HOSTS).map(HostId) {
                if let Some(report) = self.report(host.0)
                    && self.silent != Some(host)
                    && let Some(session) = self.swarm.world.session_of(host)
                {
                    self.swarm.world.send_up(session, Up::Load(report));
                }
            }
            let end = self.swarm.world.now() + TICK;
            while self.swarm.world.now() < end {
                self.swarm.step();
                self.note_served();
            }
        }
    }

    fn note_served(&mut self) {
        let Some(record) = self.record(0) else { return };
        let published = self.swarm.world.hosts[0]
            .kernel
            .services
            .iter()
            .filter_map(|set| set.published.get(&self.id));
        let behind_ports = published.flat_map(|service| service.backends.keys());
        for task in record.backends.keys().chain(behind_ports) {
            self.served.insert(self.version(task));
        }
    }

    /// Generates one tick of traffic at a host, and returns the host's report of it.
    fn report(&mut self, host: usize) -> Option<LoadReport> {
        let record = self.record(host)?;
        // The report counts open requests in thousandths.
        let requests = (record.is_measured && self.requests > 0).then_some((self.id, self.requests * 1000));
        let mut report = LoadReport {
            requests: Some(requests.into_iter().collect()),
            ..LoadReport::default()
        };
        let assigned = &self.swarm.world.hosts[host].agent.as_ref()?.core.assignments().tasks;
        let tasks = record
            .backends
            .keys()
            .chain(record.canary.iter().flat_map(|canary| canary.backends.keys()));
        for task in tasks.filter(|task| assigned.get(task).is_some_and(|assignment| assignment.reports_cpu)) {
            let demand_per_task = self.millicores / record.backends.len().max(1) as u64;
            report.cpu.insert(*task, demand_per_task.min(MILLICORES_PER_CORE));
            if let Some(target) = self.anonymous_volume {
                report.anonymous_volumes.insert(*task, target.to_owned());
            }
        }
        if let Some(canary) = &record.canary
            && let Some(task) = canary.backends.keys().next()
        {
            let per_mille = if self.version(task) == FLAKY { 50 } else { 0 };
            let split = self.splits.entry((host, canary.id)).or_default();
            for _ in 0..self.requests {
                let Some(side) = split.choose(canary.share, self.rng.bits(), self.elapsed) else {
                    continue;
                };
                let fails = side == Side::Canary && self.rng.chance(per_mille);
                let outcome = if fails {
                    RequestOutcome::Failure(RequestFault::Error)
                } else {
                    RequestOutcome::Success(TICK)
                };
                split.record(side, outcome, self.elapsed);
            }
            report.canaries.push((self.id, canary.id, split.take_counts()));
        }
        Some(report)
    }
}

#[track_caller]
pub(super) fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is missing from {text:?}");
}
