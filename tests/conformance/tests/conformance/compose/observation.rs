//! Observes a sequence's containers in the same way on every engine. The Engine API says which containers exist. Their
//! files are read through `/proc/PID/root` and their names are resolved in their network namespaces, which shows what
//! their own processes would see and costs far less than an `exec`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{Read, Write};
use std::net::UdpSocket;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde_json::Value;
use shoal_cluster_tests::{Api, in_netns, resolve};

use super::engines::Engine;
use super::steps::ServiceName;

/// Contents by path.
pub(super) type Files = BTreeMap<String, String>;

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Observation {
    /// The running services, without jobs.
    pub(super) servers: BTreeMap<ServiceName, Server>,
    /// What each run of a job could read, oldest first.
    pub(super) job_runs: BTreeMap<ServiceName, Vec<Files>>,
    /// The IDs of all containers, also stopped ones.
    pub(super) containers: BTreeSet<String>,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Server {
    pub(super) pid: u64,
    pub(super) host_name: String,
    pub(super) files: Files,
}

pub(super) struct Observer {
    daemons: Vec<(PathBuf, Api)>,
    /// The end of the sequence's project names.
    suffix: String,
    job_runs: BTreeMap<ServiceName, Vec<Files>>,
    /// The IDs that the runs in `job_runs` printed.
    run_ids: BTreeSet<String>,
}

impl Observer {
    pub(super) fn new(engine: &Engine, number: u32) -> Self {
        let daemons = engine
            .sockets
            .iter()
            .map(|socket| (socket.clone(), Api::unix(socket.clone())))
            .collect();
        Self {
            daemons,
            suffix: number.to_string(),
            job_runs: BTreeMap::new(),
            run_ids: BTreeSet::new(),
        }
    }

    /// Returns the present state, or why it is still changing.
    pub(super) fn observe(&mut self) -> Result<Observation, String> {
        let mut observation = Observation::default();
        let path = format!(
            "/containers/json?all=1&filters=%7B%22name%22:%5B%22{}%22%5D%7D",
            self.suffix
        );
        let mut jobs = Vec::new();
        for (socket, api) in &mut self.daemons {
            for container in api.get(&path).ok().as_array().expect("the list is not an array") {
                let Some(name) = service_name(container).filter(|name| name.project.ends_with(&self.suffix)) else {
                    continue;
                };
                let id = text(&container["Id"]);
                let command = text(&container["Command"]);
                let is_job = command.contains("app job");
                let is_one_off = !is_job && !command.contains("app serve");
                if is_one_off {
                    continue;
                }
                observation.containers.insert(id.to_owned());
                match text(&container["State"]) {
                    "exited" if is_job => jobs.push((name, logs(socket, id))),
                    "exited" | "created" => {}
                    "running" if !is_job => {
                        let server = inspect(api, id).ok_or(format!("{name} is starting or ending"))?;
                        if observation.servers.insert(name.clone(), server).is_some() {
                            return Err(format!("{name} has two running containers"));
                        }
                    }
                    state => return Err(format!("{name} is {state}")),
                }
            }
        }
        for (name, log) in jobs {
            self.add_runs(name, &log);
        }
        observation.job_runs = self.job_runs.clone();
        // The files are read last, when no job is writing them.
        for server in observation.servers.values_mut() {
            server.files = read_container(server.pid).ok_or("a container ended while it was read")?;
        }
        Ok(observation)
    }

    fn add_runs(&mut self, job: ServiceName, log: &str) {
        for run in format!("\n{log}").split("\nrun ").skip(1) {
            let (id, output) = run.split_once('\n').unwrap_or((run, ""));
            if self.run_ids.insert(id.to_owned()) {
                self.job_runs.entry(job.clone()).or_default().push(parse_output(output));
            }
        }
    }
}

/// Repeats `attempt` until it succeeds, and returns its last result if `limit` passes first.
pub(super) fn poll<T, E>(limit: Duration, mut attempt: impl FnMut() -> Result<T, E>) -> Result<T, E> {
    let started = Instant::now();
    loop {
        let result = attempt();
        if result.is_ok() || started.elapsed() > limit {
            return result;
        }
        let pause = (started.elapsed() / 3).clamp(Duration::from_millis(20), Duration::from_millis(500));
        std::thread::park_timeout(pause);
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn service_name(container: &Value) -> Option<ServiceName> {
    let label = |key: &str| container["Labels"][key].as_str();
    if let Some(project) = label("com.docker.compose.project") {
        let service = label("com.docker.compose.service")?;
        return Some(ServiceName {
            project: project.to_owned(),
            service: service.to_owned(),
        });
    }
    // Earlier releases of Shoal set only the labels of a swarm.
    let (project, service) = label("com.docker.swarm.service.name")?.split_once('_')?;
    Some(ServiceName {
        project: project.to_owned(),
        service: service.to_owned(),
    })
}

/// Returns a server without its files, once its program has set its signal handlers.
fn inspect(api: &mut Api, id: &str) -> Option<Server> {
    const SIGUSR1_BIT: u64 = 1 << 9;
    let container: Value = serde_json::from_str(&api.get(&format!("/containers/{id}/json")).body).ok()?;
    let pid = container["State"]["Pid"].as_u64()?;
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:\t"))?;
    let is_ready = status.starts_with("Name:\tapp\n") && u64::from_str_radix(caught, 16).ok()? & SIGUSR1_BIT != 0;
    if !is_ready {
        return None;
    }
    let host_name = fs::read_to_string(format!("/proc/{pid}/root/etc/hostname")).ok()?;
    Some(Server {
        pid,
        host_name: host_name.trim().to_owned(),
        files: Files::new(),
    })
}

fn read_container(pid: u64) -> Option<Files> {
    let root = PathBuf::from(format!("/proc/{pid}/root"));
    let mut files = Files::new();
    read_into(&mut files, &root.join("m"), "/m/");
    read_into(&mut files, &root.join("own"), "/own/");
    root.join("m").exists().then_some(files)
}

/// Returns the files below a directory, by their relative paths.
pub(super) fn read_tree(directory: &Path) -> Files {
    let mut files = Files::new();
    read_into(&mut files, directory, "");
    // An archive contains times, and the client may keep files of its own in its home directory.
    files.retain(|path, _| !path.ends_with(".tar") && !path.starts_with("home/"));
    files
}

fn read_into(files: &mut Files, directory: &Path, prefix: &str) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let path = entry.path();
        let name = format!("{prefix}{}", entry.file_name().to_string_lossy());
        if let Ok(target) = fs::read_link(&path) {
            files.insert(name, format!("symlink to {}", target.display()));
        } else if path.is_dir() {
            read_into(files, &path, &format!("{name}/"));
        } else {
            let content = fs::read(&path).unwrap_or_else(|error| error.to_string().into_bytes());
            files.insert(name, String::from_utf8_lossy(&content).into_owned());
        }
    }
}

/// Parses the `PATH:LINE` that `app` prints. Any other line takes the place of a path.
pub(super) fn parse_output(output: &str) -> Files {
    let mut files = Files::new();
    for line in output.lines() {
        match line.split_once(':').filter(|(path, _)| path.starts_with('/')) {
            Some((path, content)) => *files.entry(path.to_owned()).or_default() += &format!("{content}\n"),
            None => drop(files.insert(line.to_owned(), "this message".to_owned())),
        }
    }
    files
}

/// Returns a container's standard output. [`Api`] cannot, because the frames' headers are not text.
fn logs(socket: &Path, id: &str) -> String {
    let mut stream = UnixStream::connect(socket).expect("failed to connect to the daemon");
    stream
        .set_read_timeout(Some(Duration::from_secs(30)))
        .expect("failed to set a timeout");
    let request = format!("GET /containers/{id}/logs?stdout=1 HTTP/1.0\r\nHost: test\r\n\r\n");
    stream
        .write_all(request.as_bytes())
        .expect("failed to request the logs");
    let mut response = Vec::new();
    stream.read_to_end(&mut response).expect("failed to read the logs");
    let head_length = response
        .windows(4)
        .position(|bytes| bytes == b"\r\n\r\n")
        .expect("the response has no body");
    let mut frames = &response[head_length + 4..];
    let mut output = String::new();
    // The error for a container that was just removed is not a frame.
    while let Some(([1, 0, 0, 0, length @ ..], rest)) = frames.split_first_chunk::<8>() {
        let (payload, rest) = rest.split_at(u32::from_be_bytes(*length) as usize);
        output += &String::from_utf8_lossy(payload);
        frames = rest;
    }
    output
}

/// Returns a sentence for each name that works: in each server, the service and container names of its project's
/// servers. A server's own name works only if it can listen on that address.
pub(super) fn working_names(observation: &Observation) -> BTreeSet<String> {
    let mut facts = BTreeSet::new();
    for (client, server) in &observation.servers {
        let namespace = PathBuf::from(format!("/proc/{}/ns/net", server.pid));
        if !namespace.exists() {
            continue;
        }
        in_netns(&namespace, || {
            for peer in observation.servers.keys().filter(|peer| peer.project == client.project) {
                for name in [peer.service.clone(), format!("{}-{}-1", peer.project, peer.service)] {
                    let Some(address) = resolve(&name).unwrap_or_default().pop_first() else {
                        continue;
                    };
                    facts.insert(format!("{client} resolves {name}"));
                    if peer == client && UdpSocket::bind((address, 0)).is_ok() {
                        facts.insert(format!("{client} can listen on {name}"));
                    }
                }
            }
        });
    }
    facts
}
