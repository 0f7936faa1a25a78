//! Sends requests to one service at a fixed rate, from outside and inside the swarm. Half use keep-alive connections.

use super::failures::Failure;
use super::limits::CLIENT_SECONDS_MAX;
use super::load::{BackgroundProcess, ClientOutput, FAILURES};
use super::testbed::{HOSTS, Port, SERVER_PORT, Testbed};

/// The traffic to generate.
#[derive(Debug, Clone, Copy)]
pub(super) struct Workload<'a> {
    pub(super) service: &'a str,
    pub(super) vip: &'a str,
    /// The first published port.
    pub(super) published: u16,
    /// Requests per second from both clients combined.
    pub(super) rate: u32,
    pub(super) timeout_ms: u32,
    /// Index of the host whose client container sends requests to the VIP.
    pub(super) internal_host: usize,
    /// Index of a host that the external client avoids.
    pub(super) excluded_host: Option<usize>,
}

/// The counter of requests that were never sent because the client had reached its in-flight limit.
const UNSERVED: &str = "unserved";

/// The two running clients.
#[derive(Debug)]
pub(super) struct Traffic {
    outside: BackgroundProcess,
    inside: BackgroundProcess,
}

/// The results of both clients.
#[derive(Debug)]
pub(super) struct Outcome {
    outputs: [ClientOutput; 2],
    pub(super) failures: Vec<Failure>,
}

impl Traffic {
    /// Starts both clients, each at half of the rate.
    pub(super) fn start(testbed: &Testbed, workload: Workload<'_>) -> Self {
        let hosts = (0..HOSTS).filter(|host| Some(*host) != workload.excluded_host);
        let port = Port::Http.offset_from(workload.published);
        let outside: Vec<String> = hosts
            .map(|host| format!("{}:{port}", testbed.swarm.hosts[host].address()))
            .collect();
        let vip = format!("{}:{}", workload.vip, Port::Http.offset_from(SERVER_PORT));
        let half = (workload.rate / 2).to_string();
        let (seconds, timeout) = (CLIENT_SECONDS_MAX.to_string(), workload.timeout_ms.to_string());
        let head = ["requests", &half, &seconds, &timeout, workload.service];
        let outside: Vec<&str> = head.into_iter().chain(outside.iter().map(String::as_str)).collect();
        let inside = [&head[..], &[&vip]].concat();
        let output = |name| testbed.directory().join(format!("{}-{name}.txt", workload.service));
        Self {
            outside: BackgroundProcess::start(&mut testbed.external_client(&outside), output("outside")),
            inside: BackgroundProcess::start(
                &mut testbed.internal_client(workload.internal_host, &inside),
                output("inside"),
            ),
        }
    }

    /// Panics if a client has exited.
    pub(super) fn assert_running(&mut self) {
        self.outside.assert_running();
        self.inside.assert_running();
    }

    /// Stops both clients and returns their results.
    pub(super) fn finish(self) -> Outcome {
        let outputs = [self.outside.finish(), self.inside.finish()];
        let mut failures: Vec<Failure> = outputs
            .iter()
            .flat_map(|outputs| &outputs.failures)
            .map(|line| Failure::parse(line))
            .collect();
        failures.sort_by_key(|failure| failure.started);
        Outcome { outputs, failures }
    }
}

impl Outcome {
    /// Sums a counter over both clients.
    pub(super) fn sum(&self, name: &str) -> f64 {
        self.outputs.iter().map(|output| output.value(name)).sum()
    }

    /// Describes how many failures of each kind occurred.
    pub(super) fn kinds(&self) -> String {
        let count = |name: &str| (self.sum(name) > 0.0).then(|| format!("{} {name}", self.sum(name)));
        let kinds: Vec<String> = FAILURES
            .iter()
            .chain([&UNSERVED])
            .filter_map(|name| count(name))
            .collect();
        if kinds.is_empty() {
            "none".to_owned()
        } else {
            kinds.join(", ")
        }
    }

    /// Returns the total number of failed and unsent requests.
    pub(super) fn failed(&self) -> f64 {
        self.outputs.iter().map(ClientOutput::failed).sum::<f64>() + self.sum(UNSERVED)
    }

    /// Returns the tasks that responded, as `HOST/VERSION`.
    pub(super) fn responders(&self) -> Vec<&str> {
        let mut responders: Vec<&str> = self
            .outputs
            .iter()
            .flat_map(|output| output.values_with_prefix("answers_"))
            .map(|(who, _)| who)
            .collect();
        responders.sort_unstable();
        responders.dedup();
        responders
    }

    /// Asserts that the clients approached the requested rate and that each entry host served its share.
    pub(super) fn check(&self, rate: u32) {
        for output in &self.outputs {
            let (actual, expected) = (output.rate("asked"), f64::from(rate) / 2.0);
            assert!(
                actual > expected * 0.8,
                "sent {actual:.0} requests per second, expected {expected:.0}:\n{}",
                output.text()
            );
            let through: Vec<(&str, f64)> = output.values_with_prefix("through_").collect();
            let share = output.value("answered") / f64::from(u32::try_from(through.len()).unwrap_or(1));
            assert!(
                through.iter().all(|(_, count)| *count > share / 2.0),
                "requests were spread unevenly over the hosts: {through:?}"
            );
        }
    }
}
