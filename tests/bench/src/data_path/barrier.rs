//! How long a committed change takes until every host's kernel shows it.
//!
//! The removal of a published service is answered at that moment, and the leader's event of it bears the time of its
//! commit. Beside the time from the request on stands that of a write which is answered when it is committed. All is asked
//! of the leader, by its own socket.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

use super::Extent;
use super::compare::median;
use super::field::{Field, NETWORK, Port, SERVER_PORT, TASKS_HOST};
use super::limits::{CHANGE_PAUSE, PATIENCE};
use super::table::{Figure, Figures};

/// The first port that the services are published at.
const PUBLISHED: u16 = 8300;

pub(super) fn measure(field: &Field, extent: Extent, figures: &mut Figures) {
    let changes = if extent == Extent::Whole { 100 } else { 25 };
    let leader = Leader { socket: field.swarm.hosts[field.swarm.leader(0)].socket() };
    let names: Vec<String> = (0..changes).map(|number| format!("passing{number}")).collect();
    for (name, port) in names.iter().zip(PUBLISHED..) {
        leader.ask("POST", "/services/create", &service(field, name, port));
    }
    for name in &names {
        field.swarm.wait_running(0, name, 1, &[]);
    }
    let (mut written, mut shown) = (Vec::new(), Vec::new());
    for name in &names {
        std::thread::park_timeout(CHANGE_PAUSE);
        written.push(leader.ask("POST", "/configs/create", &format!(r#"{{"Name":"{name}","Data":"eA=="}}"#)));
        std::thread::park_timeout(CHANGE_PAUSE);
        shown.push(leader.ask("DELETE", &format!("/services/{name}"), ""));
    }
    for name in &names {
        leader.ask("DELETE", &format!("/configs/{name}"), "");
    }
    let took = |calls: &[Call]| -> Vec<f64> { calls.iter().map(|call| call.millis_since(call.begun)).collect() };
    let commit = |(name, call): (&String, &Call)| call.millis_since(leader.removed_at(name));
    let after_commit: Vec<f64> = names.iter().zip(&shown).map(commit).collect();
    let mut add = |what: &str, of: fn(&[f64]) -> f64, wanted| {
        let name = format!("change committed -> shown by all five hosts, {what} of {changes}");
        figures.add(Figure { name, unit: "ms", beside: None, shoal: of(&after_commit), ratio: None, wanted });
        let (beside, shoal) = (Some(of(&took(&written))), of(&took(&shown)));
        let name = format!("change asked for -> shown by all five hosts, {what} of {changes}; beside: committed");
        figures.add(Figure { name, unit: "ms", beside, shoal, ratio: None, wanted: "" });
    };
    add("median", |times| median(times.iter().copied()), "");
    add("99th percentile", percentile_99, "at most 50");
}

/// A request and its answer. Times are since 1970.
struct Call {
    begun: Duration,
    ended: Duration,
    answer: String,
}

impl Call {
    fn millis_since(&self, moment: Duration) -> f64 {
        self.ended.saturating_sub(moment).as_secs_f64() * 1e3
    }
}

/// The manager that leads.
struct Leader {
    socket: PathBuf,
}

impl Leader {
    /// # Panics
    /// When it is refused, or a host did not show it in time.
    #[track_caller]
    fn ask(&self, method: &str, path: &str, body: &str) -> Call {
        let head =
            format!("{method} {path} HTTP/1.0\r\nContent-Type: application/json\r\nContent-Length: {}", body.len());
        let (begun, mut answer) = (now(), String::new());
        let asked = UnixStream::connect(&self.socket).and_then(|mut stream| {
            stream.set_read_timeout(Some(PATIENCE))?;
            stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes())?;
            stream.read_to_string(&mut answer)
        });
        let is_granted = answer.split(' ').nth(1).is_some_and(|status| status.starts_with('2'));
        assert!(asked.is_ok() && is_granted, "{method} {path}: {asked:?} {answer}");
        assert!(!answer.contains("did not say so"), "a host did not acknowledge in time: {answer}");
        Call { begun, ended: now(), answer }
    }

    /// When the removal of a service was committed.
    fn removed_at(&self, name: &str) -> Duration {
        let path = format!("/events?since=1&until={:.6}", now().as_secs_f64());
        let events = self.ask("GET", &path, "").answer;
        let mut events = events.lines().filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
        let removal = events.find(|it| {
            it["Type"] == "service" && it["Action"] == "remove" && it["Actor"]["Attributes"]["name"] == name
        });
        let time = removal.and_then(|event| event["timeNano"].as_u64());
        Duration::from_nanos(time.unwrap_or_else(|| panic!("no event tells of the removal of {name}")))
    }
}

fn now() -> Duration {
    UNIX_EPOCH.elapsed().unwrap_or_default()
}

fn service(field: &Field, name: &str, port: u16) -> String {
    let (image, target) = (field.image(0), Port::Http.after(SERVER_PORT));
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
