//! The simulated swarm of the alert tests, and the operations that they perform on it.
//!
//! It has two alert channels (webhooks). Each manager runs a notifier, which delivers the alerts to one receiver.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_manager_core::{Input, SessionId};
use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    AlertChannelSpec, AlertRequest, Availability, ControlReply, ControlRequest, Departure, FailingRoute,
    FailureSummary, HealthCheck, HealthReport, Rollback, STACK_LABEL, Sensitive, ServiceId, ServiceMode, ServiceSpec,
    Severity, TaskState, Timestamp, UpdateState,
};

use super::super::swarm::{MANAGERS, Swarm};
use super::notifier::Notifier;
use super::receiver::Receiver;
use crate::limits::DEPARTURE_STEP;
use crate::network::HostId;

/// The channel of the whole swarm.
pub(super) const OPS: &str = "ops";
/// The stack `shop`, and its channel.
pub(super) const SHOP: &str = "shop";

const POLL_PERIOD: Duration = Duration::from_millis(100);

/// The timeout of a wait. It exceeds the sum of the delays before a crash loop is reported as resolved.
const PATIENCE: Duration = Duration::from_mins(30);

/// Returns a service of the stack that its name starts with.
pub(super) fn service(name: &str, replicas: u64) -> ServiceSpec {
    let mode = ServiceMode::Replicated { replicas };
    let mut spec = ServiceSpec {
        name: name.to_owned(),
        mode,
        ..ServiceSpec::default()
    };
    spec.labels
        .insert(STACK_LABEL.to_owned(), name.split('_').next().unwrap().to_owned());
    spec.task.container.image = "registry.example/app:1".to_owned();
    spec
}

/// Returns a service that can run only on this host.
pub(super) fn pinned(name: &str, host: HostId) -> ServiceSpec {
    let mut spec = service(name, 1);
    spec.task.placement.constraints = vec![format!("node.hostname=={}", hostname(host))];
    spec
}

/// Returns a service whose task needs longer to become healthy than the delay of `no_running_task`.
pub(super) fn slow(name: &str) -> ServiceSpec {
    let mut spec = service(name, 1);
    let test = vec!["CMD".to_owned(), "true".to_owned()];
    spec.task.container.health_check = Some(HealthCheck {
        test,
        ..HealthCheck::default()
    });
    spec
}

pub(super) fn hostname(host: HostId) -> String {
    format!("h{}", host.0)
}

#[derive(Debug)]
pub(super) struct Harness {
    pub(super) swarm: Swarm,
    pub(super) receiver: Receiver,
    notifiers: Vec<Notifier>,
    poll_at: Timestamp,
    services: BTreeMap<String, ServiceId>,
    /// The services whose containers exit as soon as they run.
    pub(super) crashing: BTreeSet<String>,
    /// The hosts that report that they serve no routes.
    pub(super) broken_proxies: BTreeSet<HostId>,
    /// The routes that every host reports as failing.
    failing_routes: Vec<FailingRoute>,
    /// The daemon that is stopping. It repeats its announcement in each new session.
    restarting: Option<HostId>,
    /// What each host has last reported of its proxy, and in which session.
    reported: BTreeMap<HostId, (SessionId, bool)>,
}

impl Harness {
    pub(super) fn new(seed: u64) -> Self {
        let swarm = Swarm::form(seed, FormatVersion::CURRENT, "alerts");
        let mut harness = Self {
            notifiers: swarm.world.hosts[..MANAGERS].iter().map(Notifier::new).collect(),
            swarm,
            receiver: Receiver::default(),
            poll_at: Timestamp(0),
            services: BTreeMap::new(),
            crashing: BTreeSet::new(),
            broken_proxies: BTreeSet::new(),
            failing_routes: Vec::new(),
            restarting: None,
            reported: BTreeMap::new(),
        };
        for (name, stacks) in [(OPS, Vec::new()), (SHOP, vec![SHOP.to_owned()])] {
            let url = Sensitive(format!("https://hooks.example/{name}"));
            harness.alert(AlertRequest::AddChannel(AlertChannelSpec {
                name: name.into(),
                url,
                stacks,
                ..Default::default()
            }));
        }
        harness
    }

    pub(super) fn alert(&mut self, request: AlertRequest) {
        self.swarm
            .request(ControlRequest::Alert {
                request: Box::new(request),
            })
            .unwrap();
    }

    /// Creates services, and waits until they run.
    pub(super) fn deploy(&mut self, specs: impl IntoIterator<Item = ServiceSpec>) {
        for spec in specs {
            self.swarm
                .request(ControlRequest::CreateService { spec: Box::new(spec) })
                .unwrap();
        }
        self.swarm.run_for(Duration::from_secs(1));
        self.swarm.run_until("the tasks run", |tables| {
            tables.tasks().all(|task| task.status.state == TaskState::Running)
        });
        self.services = self
            .swarm
            .tables()
            .unwrap()
            .services()
            .map(|service| (service.spec.name.clone(), service.id))
            .collect();
        // From now on, a health check passes after 80 to 90 seconds. The unit is microseconds.
        self.swarm.world.latencies.listen = 80_000_000..90_000_000;
    }

    pub(super) fn now(&self) -> Timestamp {
        self.swarm.world.now()
    }

    pub(super) fn leader(&self) -> HostId {
        self.swarm.world.leader().unwrap()
    }

    /// Runs the swarm until the next poll, or until a notifier has a response.
    fn advance(&mut self) {
        let world = &mut self.swarm.world;
        while world.now() < self.poll_at && world.scenario.notifier_responses.is_empty() {
            world.step();
        }
        assert_eq!(world.scenario.violation, None, "{}", self.swarm.case);
        self.poll_at = world.now() + POLL_PERIOD;
        let responses = std::mem::take(&mut world.scenario.notifier_responses);
        for (index, notifier) in self.notifiers.iter_mut().enumerate() {
            // A daemon that has stopped or restarted loses its notifier's state.
            if notifier.generation != world.hosts[index].generation {
                *notifier = Notifier::new(&world.hosts[index]);
            }
            notifier.poll(world, &mut self.receiver, &responses);
        }
        self.report_health();
        for name in self.crashing.clone() {
            self.crash(&name);
        }
    }

    /// Sends each host's health report to its manager, if the host's session or the state of its proxy has changed.
    fn report_health(&mut self) {
        let world = &mut self.swarm.world;
        for host in (0..world.hosts.len()).map(HostId) {
            let Some(session) = world.session_of(host) else {
                continue;
            };
            let is_broken = self.broken_proxies.contains(&host);
            let Some(manager) = world.streams.get(&session).map(|stream| stream.manager) else {
                continue;
            };
            if self.reported.get(&host) != Some(&(session, is_broken)) && world.network.connects(host, manager) {
                self.reported.insert(host, (session, is_broken));
                let proxy_error = is_broken.then(|| "port 80 is in use".to_owned());
                let report = HealthReport {
                    proxy_error,
                    failing_routes: self.failing_routes.clone(),
                    ..HealthReport::default()
                };
                world.feed_manager(
                    manager,
                    Input::Health {
                        node: world.hosts[host.0].node,
                        session,
                        report: Box::new(report),
                    },
                );
                if self.restarting == Some(host) {
                    world.announce(host, Departure::Restart);
                }
            }
        }
    }

    /// Runs for at most `limit`, and returns whether `is_done` was reached.
    pub(super) fn run_at_most(&mut self, limit: Duration, is_done: impl Fn(&Self) -> bool) -> bool {
        let end = self.now() + limit;
        while !is_done(self) {
            if self.now() >= end {
                return false;
            }
            self.advance();
        }
        true
    }

    pub(super) fn run_for(&mut self, time: Duration) {
        self.run_at_most(time, |_| false);
    }

    pub(super) fn run_until(&mut self, what: &str, is_done: impl Fn(&Self) -> bool) {
        let is_reached = self.run_at_most(PATIENCE, is_done);
        let records = self
            .swarm
            .tables()
            .into_iter()
            .flat_map(|tables| tables.problem_records());
        let open: Vec<_> = records.filter(|record| record.end.is_none()).collect();
        assert!(is_reached, "{}: timed out until {what}: {open:#?}", self.swarm.case);
    }

    pub(super) fn await_message(&mut self) {
        let count = self.receiver.messages.len();
        self.run_until("a message arrives", |harness| harness.receiver.messages.len() > count);
    }

    /// Waits until every reported problem is resolved. Then checks that the leader lists no problem, and that nothing is
    /// sent or written any more.
    pub(super) fn settle(&mut self) {
        self.run_until("all problems are resolved", |harness| {
            let is_over = harness.swarm.tables().is_some_and(|tables| {
                let mut records = tables
                    .problem_records()
                    .filter(|record| record.problem.severity > Severity::Info);
                let mut channels = tables.alert_channels();
                records.all(|record| record.end.is_some()) && channels.all(|channel| channel.failure.is_none())
            });
            is_over && harness.receiver.open(OPS).is_empty() && harness.receiver.open(SHOP).is_empty()
        });
        self.run_for(Duration::from_secs(10));
        let index_before = self.swarm.tables().unwrap().index();
        let messages_before = self.receiver.messages.len();
        // The leader evaluates every problem twice in this time.
        self.run_for(Duration::from_secs(65));
        let Ok(ControlReply::Problems(views)) = self.swarm.request(ControlRequest::ListProblems { since: None }) else {
            panic!("expected the problems")
        };
        assert!(
            views.iter().all(|view| view.problem.severity == Severity::Info),
            "{}: {views:#?}",
            self.swarm.case
        );
        let tables = self.swarm.tables().unwrap();
        let is_idle = tables.index() == index_before && self.receiver.messages.len() == messages_before;
        // One late write is expected: a pinned service is recorded as fragile after some time.
        let has_new_record = tables
            .problem_records()
            .any(|record| record.end.is_none() && record.meta.version.0 > index_before);
        assert!(is_idle || has_new_record, "{}: the swarm is not idle", self.swarm.case);
    }

    /// Makes the proxies report that every request to a route fails.
    pub(super) fn fail_requests(&mut self, service: &str, url: &str) {
        self.failing_routes.push(FailingRoute {
            service: service.to_owned(),
            url: url.to_owned(),
            error_percent: 100,
            is_down: true,
            is_ongoing: false,
            connect_fault: None,
            failures: FailureSummary::default(),
        });
        self.reported.clear();
    }

    /// Makes the running containers of a service fail.
    pub(super) fn crash(&mut self, name: &str) {
        let service = Some(self.services[name]);
        for host in (0..self.swarm.world.hosts.len()).map(HostId) {
            let containers = self.swarm.world.hosts[host.0].kernel.containers.iter();
            let running: Vec<_> = containers
                .filter(|(_, container)| container.service == service && container.is_running())
                .map(|(task, container)| (*task, container.start))
                .collect();
            for (task, start) in running {
                self.swarm.world.on_container_exit(host, task, start, 1);
            }
        }
    }

    /// Begins an update of a service's tasks, if there is a leader.
    pub(super) fn release(&mut self, name: &str) {
        let Some(current) = self
            .swarm
            .tables()
            .and_then(|tables| tables.service_named(name))
            .cloned()
        else {
            return;
        };
        let mut spec = Box::new(current.spec.clone());
        spec.task.container.args = vec![self.now().0.to_string()];
        let version = current.meta.version;
        self.swarm.submit(ControlRequest::UpdateService {
            service: current.id,
            version,
            spec,
            rollback: Rollback::No,
        });
        self.run_for(Duration::from_secs(1));
    }

    pub(super) fn finish_release(&mut self, name: &str) {
        self.run_until("the update completes", |harness| {
            let status = harness
                .swarm
                .tables()
                .and_then(|tables| tables.service_named(name)?.update_status.as_ref());
            status.is_some_and(|status| status.state == UpdateState::Completed)
        });
    }

    pub(super) fn power_off(&mut self, host: HostId) {
        self.swarm.world.kill_daemon(host, true);
    }

    /// Kills a daemon, and starts it again after this time.
    pub(super) fn interrupt(&mut self, host: HostId, absence: Duration) {
        let loses_power = false;
        self.swarm.world.kill_daemon(host, loses_power);
        self.return_after(host, absence);
    }

    /// Does what `systemctl stop shoald` and `start` do.
    pub(super) fn restart(&mut self, host: HostId, absence: Duration) {
        self.swarm.world.announce(host, Departure::Restart);
        self.restarting = Some(host);
        self.hand_over(host);
        self.restarting = None;
        self.interrupt(host, absence);
    }

    /// Shuts a host down in order, and starts it again after this time.
    pub(super) fn reboot(&mut self, host: HostId, absence: Duration) {
        self.swarm
            .world
            .feed_agent(host, shoal_worker_core::Input::HostShutdown);
        self.run_until("the tasks have stopped", |harness| {
            harness.swarm.world.hosts[host.0]
                .agent
                .as_ref()
                .is_some_and(|agent| agent.core.is_shut_down() && agent.saving.is_none())
        });
        self.hand_over(host);
        self.power_off(host);
        self.return_after(host, absence);
    }

    pub(super) fn drain(&mut self, host: HostId, time: Duration) {
        assert!(self.swarm.set_availability(host, Availability::Drain));
        self.run_for(time);
        assert!(self.swarm.set_availability(host, Availability::Active));
    }

    /// Transfers the Raft leadership away from a departing host, if it leads.
    fn hand_over(&mut self, host: HostId) {
        self.run_for(DEPARTURE_STEP);
        if self.swarm.world.leader() == Some(host) {
            self.swarm.world.feed_manager(host, Input::TransferLeadership);
            // Its worker finds the new leader in this time.
            self.run_for(Duration::from_secs(1));
        }
    }

    fn return_after(&mut self, host: HostId, absence: Duration) {
        self.run_for(absence);
        self.swarm.world.boot(host);
        self.run_for(Duration::from_secs(5));
    }
}
