//! Measures the time from committing a change until it is applied in the kernel of every host.
//!
//! The API responds to the removal of a published service once all hosts have applied it, and the leader's event for
//! the removal carries the commit time. The baseline for the request latency is a write that responds as soon as it
//! commits. All requests go directly to the leader's socket.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

use super::RunLength;
use super::compare::median;
use super::limits::{CHANGE_PAUSE, WAIT_TIMEOUT};
use super::table::{Figure, Figures};
use super::testbed::{NETWORK, Port, SERVER_PORT, TASKS_HOST, Testbed};
use crate::measurement::pause;

/// The first port on which the services are published.
const PUBLISHED: u16 = 8300;

pub(super) fn measure(testbed: &Testbed, length: RunLength, figures: &mut Figures) {
    let changes = if length == RunLength::Full { 100 } else { 25 };
    let leader = Leader {
        socket: testbed.swarm.hosts[testbed.swarm.leader(0)].socket(),
    };
    let names: Vec<String> = (0..changes).map(|number| format!("passing{number}")).collect();
    for (name, port) in names.iter().zip(PUBLISHED..) {
        leader.request("POST", "/services/create", &service_spec(testbed, name, port));
    }
    for name in &names {
        testbed.swarm.wait_running(0, name, 1, &[]);
    }
    let (mut config_writes, mut removals) = (Vec::new(), Vec::new());
    for name in &names {
        pause(CHANGE_PAUSE);
        config_writes.push(leader.request(
            "POST",
            "/configs/create",
            &format!(r#"{{"Name":"{name}","Data":"eA=="}}"#),
        ));
        pause(CHANGE_PAUSE);
        removals.push(leader.request("DELETE", &format!("/services/{name}"), ""));
    }
    for name in &names {
        leader.request("DELETE", &format!("/configs/{name}"), "");
    }
    let took = |calls: &[Call]| -> Vec<f64> { calls.iter().map(|call| call.millis_since(call.started)).collect() };
    let commit = |(name, call): (&String, &Call)| call.millis_since(leader.removed_at(name));
    let after_commit: Vec<f64> = names.iter().zip(&removals).map(commit).collect();
    let mut add = |what: &str, statistic: fn(&[f64]) -> f64, target| {
        let name = format!("commit -> applied on all five hosts, {what} of {changes}");
        figures.add(Figure {
            name,
            unit: "ms",
            baseline: None,
            shoal: statistic(&after_commit),
            ratio: None,
            target,
        });
        let (baseline, shoal) = (Some(statistic(&took(&config_writes))), statistic(&took(&removals)));
        let name = format!("request -> applied on all five hosts, {what} of {changes}; baseline: committed");
        figures.add(Figure {
            name,
            unit: "ms",
            baseline,
            shoal,
            ratio: None,
            target: "",
        });
    };
    add("median", |times| median(times.iter().copied()), "");
    add("99th percentile", percentile_99, "at most 50");
}

/// A request and its response. Times are relative to the Unix epoch.
struct Call {
    started: Duration,
    ended: Duration,
    response: String,
}

impl Call {
    fn millis_since(&self, moment: Duration) -> f64 {
        self.ended.saturating_sub(moment).as_secs_f64() * 1e3
    }
}

/// An API client for the leader.
struct Leader {
    socket: PathBuf,
}

impl Leader {
    /// Sends a request and times it.
    ///
    /// # Panics
    /// Panics if the request fails or a host does not acknowledge the change in time.
    #[track_caller]
    fn request(&self, method: &str, path: &str, body: &str) -> Call {
        let head = format!(
            "{method} {path} HTTP/1.0\r\nContent-Type: application/json\r\nContent-Length: {}",
            body.len()
        );
        let (started, mut response) = (now(), String::new());
        let result = UnixStream::connect(&self.socket).and_then(|mut stream| {
            stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
            stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes())?;
            stream.read_to_string(&mut response)
        });
        let is_success = response.split(' ').nth(1).is_some_and(|status| status.starts_with('2'));
        assert!(result.is_ok() && is_success, "{method} {path}: {result:?} {response}");
        assert!(
            !response.contains("did not confirm it"),
            "a host did not acknowledge in time: {response}"
        );
        Call {
            started,
            ended: now(),
            response,
        }
    }

    /// Returns the time at which the removal of a service was committed.
    fn removed_at(&self, name: &str) -> Duration {
        let path = format!("/events?since=1&until={:.6}", now().as_secs_f64());
        let events = self.request("GET", &path, "").response;
        let mut events = events
            .lines()
            .filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
        let removal = events.find(|it| {
            it["Type"] == "service" && it["Action"] == "remove" && it["Actor"]["Attributes"]["name"] == name
        });
        let time = removal.and_then(|event| event["timeNano"].as_u64());
        Duration::from_nanos(time.unwrap_or_else(|| panic!("no removal event for service {name}")))
    }
}

fn now() -> Duration {
    UNIX_EPOCH.elapsed().unwrap_or_default()
}

fn service_spec(testbed: &Testbed, name: &str, port: u16) -> String {
    let (image, target) = (testbed.image(0), Port::Http.offset_from(SERVER_PORT));
    format!(
        r#"{{"Name":"{name}","Mode":{{"Replicated":{{"Replicas":1}}}},
            "TaskTemplate":{{"ContainerSpec":{{"Image":"{image}","Args":["serve","{SERVER_PORT}"]}},
                "Networks":[{{"Target":"{NETWORK}"}}],
                "Placement":{{"Constraints":["node.hostname==host{}"]}}}},
            "EndpointSpec":{{"Ports":[{{"Protocol":"tcp","TargetPort":{target},"PublishedPort":{port}}}]}}}}"#,
        TASKS_HOST + 1
    )
}

fn percentile_99(times: &[f64]) -> f64 {
    let mut times = times.to_vec();
    times.sort_by(f64::total_cmp);
    times[(times.len() * 99).div_ceil(100).saturating_sub(1)]
}
