//! Runs `shoal ui` against a fake swarm, and sends it a browser's requests.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Child, ChildStdout, Stdio};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::fake::{FakeDaemon, FakeResponse, RecordedRequest, SHOAL, error_response, ok};

/// A value that the daemon returns in every place that must stay hidden from the browser.
pub(crate) const HIDDEN: &str = "aHVudGVy";
const TIMEOUT: Duration = Duration::from_secs(60);

/// The fake daemon's state, which a test may change.
pub(crate) struct Swarm {
    pub(crate) service: Value,
    /// The task as a list filtered by ID returns it. A full list always returns it as running.
    pub(crate) task: Value,
    pub(crate) digest: &'static str,
    pub(crate) other_services: Vec<Value>,
    /// Whether the daemon is of a release without problems, history and `grep`.
    pub(crate) is_old: bool,
    pub(crate) has_leader: bool,
    /// Whether another client writes the spec just before each update.
    pub(crate) is_raced: bool,
    pub(crate) events: Option<UnixStream>,
}

fn spec(image: &str) -> Value {
    let container = json!({"Image": image, "Env": [format!("PASSWORD={HIDDEN}")]});
    json!({"Name": "web", "Labels": {"com.docker.stack.namespace": "shop"}, "Mode": {"Replicated": {"Replicas": 1}}, "TaskTemplate": {"ContainerSpec": container}})
}

fn task() -> Value {
    json!({"ID": "t1", "ServiceID": "s1", "NodeID": "n1", "Slot": 1, "DesiredState": "running",
        "Status": {"State": "running"}, "Spec": spec("web:2@sha256:2")["TaskTemplate"]})
}

/// Returns a line for each of these milliseconds, and then an error.
fn logs_of(service: &str, times: impl Iterator<Item = u32>) -> FakeResponse {
    let frame = |channel: u8, text: String| {
        [
            &[channel, 0, 0, 0, 0, 0, 0, u8::try_from(text.len()).unwrap()],
            text.as_bytes(),
        ]
        .concat()
    };
    let line = |time: u32| {
        let details = format!("com.docker.swarm.task.name={service}.1.t1");
        frame(
            1,
            format!(
                "1970-01-01T00:00:0{}.{:03}Z {details} line {time}\n",
                time / 1000,
                time % 1000
            ),
        )
    };
    let body = times
        .flat_map(line)
        .chain(frame(3, "node two is down".into()))
        .collect();
    FakeResponse::WithHeader(format!("{}: 1", shoal_api::GREP_HEADER), body)
}

fn respond(shared: &Arc<Mutex<Swarm>>, request: &RecordedRequest) -> FakeResponse {
    let swarm = shared.lock().unwrap();
    let node = json!({"ID": "n1", "Version": {"Index": 3}, "Description": {"Hostname": "one"},
        "Spec": {"Role": "manager", "Availability": "pause", "Labels": {"rack": "a"}}});
    match request.path() {
        "/events" => {
            let shared = Arc::clone(shared);
            FakeResponse::Streamed(Box::new(move |stream| shared.lock().unwrap().events = Some(stream)))
        }
        _ if !swarm.has_leader => error_response(503, "The swarm does not have a leader"),
        "/nodes" => ok(json!([node])),
        "/nodes/n1" => ok(node),
        "/nodes/n1/update" => ok(Value::Null),
        "/services" => ok(json!(
            [std::slice::from_ref(&swarm.service), &swarm.other_services[..]].concat()
        )),
        "/services/web/logs" if swarm.is_old => FakeResponse::Bytes(Vec::new()),
        "/services/web/logs" => logs_of("web", (0..1200).step_by(2)),
        "/services/db/logs" => logs_of("db", (1..1200).step_by(2)),
        "/services/s1" | "/services/web" => ok(swarm.service.clone()),
        "/services/s1/update" if swarm.is_raced => error_response(500, "update out of sequence: the version changed"),
        "/services/s1/update" => ok(json!({"Warnings": ["a warning"]})),
        "/services/s1/logs" => {
            let line = "1970-01-01T00:00:01Z com.docker.swarm.node.id=n1,com.docker.swarm.task.id=t1 <b>hi\n";
            FakeResponse::Bytes(
                [
                    &[2, 0, 0, 0, 0, 0, 0, u8::try_from(line.len()).unwrap()],
                    line.as_bytes(),
                ]
                .concat(),
            )
        }
        "/tasks" if request.target.contains("%22t1%22") => ok(json!([swarm.task])),
        "/tasks" => ok(json!([task()])),
        "/secrets" | "/configs" => ok(json!([{"ID": "c1", "Spec": {"Name": "key", "Data": HIDDEN}}])),
        "/distribution/web:3/json" => ok(json!({"Descriptor": {"digest": swarm.digest}})),
        "/shoal/plan" | "/shoal/survive" | "/shoal/stats" => ok(json!({"Whole": true})),
        "/shoal/problems" | "/shoal/history" if swarm.is_old => error_response(404, "page not found"),
        "/shoal/problems" | "/shoal/history" => ok(json!({"Target": request.target})),
        _ => error_response(404, "not found"),
    }
}

/// A running `shoal ui`, which is killed on drop.
pub(crate) struct Dashboard {
    pub(crate) daemon: FakeDaemon,
    pub(crate) process: Child,
    /// The address of the server, as in the `Host` header.
    pub(crate) host: String,
    /// The path of the latest sign-in link.
    pub(crate) link: String,
    swarm: Arc<Mutex<Swarm>>,
    stdout: BufReader<ChildStdout>,
    /// The headers that every request has, unless it overrides them.
    headers: BTreeMap<String, String>,
}

pub(crate) struct Reply {
    pub(crate) status: u16,
    pub(crate) headers: BTreeMap<String, String>,
    body: BufReader<TcpStream>,
}

impl Dashboard {
    pub(crate) fn start(flags: &[&str]) -> Self {
        let service = json!({"ID": "s1", "Version": {"Index": 7}, "Spec": spec("web:2"), "PreviousSpec": spec("web:1"),
            "ServiceStatus": {"RunningTasks": 1, "DesiredTasks": 1}});
        let swarm = Swarm {
            service,
            task: task(),
            digest: "sha256:3",
            other_services: Vec::new(),
            is_old: false,
            has_leader: true,
            is_raced: false,
            events: None,
        };
        let swarm = Arc::new(Mutex::new(swarm));
        let shared = Arc::clone(&swarm);
        let daemon = FakeDaemon::start(move |request| respond(&shared, request));
        let mut command = daemon.client(Path::new(SHOAL));
        command
            .arg("ui")
            .args(flags)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null());
        let mut process = command.spawn().unwrap();
        let stdout = BufReader::new(process.stdout.take().unwrap());
        let (host, link, headers) = Default::default();
        let mut dashboard = Self {
            daemon,
            process,
            host,
            link,
            swarm,
            stdout,
            headers,
        };
        dashboard.read_link();
        dashboard
    }

    pub(crate) fn signed_in(flags: &[&str]) -> Self {
        let mut dashboard = Self::start(flags);
        let reply = dashboard.get(&dashboard.link);
        let cookie = reply.headers["set-cookie"].split(';').next().unwrap();
        let key = reply.headers["location"].strip_prefix("/#key=").unwrap();
        dashboard.headers.insert("Cookie".into(), format!("other=1; {cookie}"));
        dashboard.headers.insert("X-Shoal-Key".into(), key.into());
        dashboard
    }

    pub(crate) fn read_link(&mut self) {
        let mut line = String::new();
        self.stdout.read_line(&mut line).unwrap();
        let (_, url) = line
            .trim_end()
            .split_once("http://")
            .unwrap_or_else(|| panic!("no link in {line:?}"));
        let (host, link) = url.split_at(url.find('/').unwrap());
        (self.host, self.link) = (host.into(), link.into());
        self.headers.insert("Host".into(), host.into());
    }

    pub(crate) fn swarm(&self) -> MutexGuard<'_, Swarm> {
        self.swarm.lock().unwrap()
    }

    /// Sends an event, once the server has subscribed.
    pub(crate) fn emit(&self, event: &Value) {
        let started = Instant::now();
        loop {
            assert!(started.elapsed() < TIMEOUT, "the server did not subscribe to events");
            if let Some(stream) = &mut self.swarm().events {
                return writeln!(stream, "{event}").unwrap();
            }
            std::thread::yield_now();
        }
    }

    pub(crate) fn get(&self, path: &str) -> Reply {
        self.request("GET", path, &[], "")
    }

    pub(crate) fn post(&self, path: &str, body: &Value) -> Reply {
        self.request(
            "POST",
            path,
            &[("Origin", &format!("http://{}", self.host))],
            &body.to_string(),
        )
    }

    /// Sends a request. An empty value in `overrides` removes that header. HTTP/1.0 avoids chunked responses.
    pub(crate) fn request(&self, method: &str, path: &str, overrides: &[(&str, &str)], body: &str) -> Reply {
        let mut headers = self.headers.clone();
        headers.extend(
            overrides
                .iter()
                .map(|(name, value)| ((*name).to_owned(), (*value).to_owned())),
        );
        headers.retain(|_, value| !value.is_empty());
        let headers: String = headers
            .iter()
            .map(|(name, value)| format!("{name}: {value}\r\n"))
            .collect();
        let content = format!("Content-Type: application/json\r\nContent-Length: {}\r\n", body.len());
        let mut stream = TcpStream::connect(&self.host).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream
            .write_all(format!("{method} {path} HTTP/1.0\r\n{headers}{content}\r\n{body}").as_bytes())
            .unwrap();

        let mut body = BufReader::new(stream);
        let mut head = body
            .by_ref()
            .lines()
            .map(Result::unwrap)
            .take_while(|line| !line.is_empty());
        let status = head.next().unwrap().split(' ').nth(1).unwrap().parse().unwrap();
        let header = |line: String| {
            line.split_once(": ")
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
        };
        let headers = head.filter_map(header).collect();
        Reply { status, headers, body }
    }
}

impl Drop for Dashboard {
    fn drop(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }
}

impl Reply {
    /// Returns a JSON body, or the next line of a stream.
    pub(crate) fn json(&mut self) -> Value {
        let mut line = String::new();
        self.body.read_line(&mut line).unwrap();
        serde_json::from_str(&line).unwrap_or_else(|error| panic!("{} {line:?}: {error}", self.status))
    }

    /// Returns the next message of `/api/stream` that matches. Heartbeats come every few seconds, so this ends.
    pub(crate) fn until(&mut self, matches: impl Fn(&Value) -> bool) -> Value {
        (0..20)
            .map(|_| self.json())
            .find(matches)
            .expect("the stream did not have the expected message")
    }
}
