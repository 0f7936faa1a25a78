//! Runs the files in `tests/contract/steps` in order, on two hosts and a registry. The README there has the syntax.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::Value;
use shoal_cluster_tests::{CommandOutput, Swarm, run, run_ok, wait_until_eq};

use super::facts::{self, Facts};
use super::http::{self, Response};
use super::recording::Recording;

const TIMEOUT: Duration = Duration::from_secs(60);
/// A longer body that is not JSON is an archive or a backup, whose bytes vary.
const TEXT_BYTES_MAX: usize = 100;
/// How much of each response a failed test shows. It is enough for an error message.
const PRINTED_BYTES_MAX: usize = 300;

pub(super) fn record(directory: &Path, programs: &Path) -> Recording {
    let swarm = Swarm::unjoined_release(
        programs,
        2,
        &["--image-gc-threshold=0", "--metrics-addr=127.0.0.1:9323"],
    );
    let registry = swarm.start_registry();
    let work = swarm.directory().join("work");
    run_ok(
        "cp",
        &[
            "-r",
            &directory.join("files").to_string_lossy(),
            &work.to_string_lossy(),
        ],
    );
    let variables = BTreeMap::from([
        ("IMAGE".to_owned(), registry.push_shell("shell", "1")),
        ("REGISTRY".to_owned(), swarm.registry()),
        ("TESTS".to_owned(), directory.join("..").display().to_string()),
    ]);
    let mut runner = Runner {
        swarm,
        work,
        variables,
        last_body: Vec::new(),
    };

    let entries = fs::read_dir(directory.join("steps")).expect("failed to list the steps");
    let mut files: Vec<PathBuf> = entries
        .map(|entry| entry.expect("failed to list the steps").path())
        .collect();
    files.sort();
    let mut recording = Recording::new();
    for file in files {
        let text = fs::read_to_string(file)
            .expect("failed to read the steps")
            .replace("\n    ", " ");
        let mut section = "";
        let mut ignored: Vec<&str> = Vec::new();
        for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            if line.starts_with('[') {
                section = line;
                ignored.clear();
            } else if let Some(parts) = line.strip_prefix("ignore ") {
                ignored.extend(parts.split(' '));
            } else if let Some(mut facts) = runner.step(line) {
                facts.retain(|path, _| !ignored.iter().any(|part| path.contains(part)));
                let name = format!("{section} {line}");
                assert!(
                    recording.iter().all(|(other, _)| *other != name),
                    "{name} is repeated; start a new section"
                );
                recording.push((name, facts));
            }
        }
    }
    recording
}

struct Runner {
    swarm: Swarm,
    /// The commands' working directory.
    work: PathBuf,
    variables: BTreeMap<String, String>,
    /// The body of the last recorded response.
    last_body: Vec<u8>,
}

impl Runner {
    /// Runs one line. Returns its facts, unless it only prepares later steps.
    fn step(&mut self, line: &str) -> Option<Facts> {
        let (host, line) = line.strip_prefix("host2 ").map_or((0, line), |rest| (1, rest));
        let (keyword, rest) = line.split_once(' ').unwrap_or((line, ""));
        match keyword {
            "GET" | "HEAD" | "POST" | "PUT" | "DELETE" => return Some(self.request(host, keyword, rest)),
            "shoal" | "shoald" => return Some(command_facts(&self.shell(host, line))),
            "metrics" => {
                return Some(metric_facts(
                    self.shell(host, "curl -sSf http://127.0.0.1:9323/metrics").ok(),
                ));
            }
            "sh" => {
                self.shell(host, rest).ok();
            }
            "let" => {
                let (name, value) = rest.split_once(' ').expect("let takes a name and a value");
                self.variables.insert(name.to_owned(), self.expand(host, value));
            }
            "wait" => {
                let (text, expected) = rest.split_once(" == ").expect("wait takes TEXT == VALUE");
                wait_until_eq(text, TIMEOUT, &expected, || self.expand(host, text));
            }
            "restart" => self.swarm.hosts[host].restart_with_all([]),
            _ => panic!("unknown step: {line}"),
        }
        None
    }

    /// Sends `PATH [HEADER:VALUE...] [JSON | <FILE] [>FILE]`.
    fn request(&mut self, host: usize, method: &str, arguments: &str) -> Facts {
        let expanded = self.expand(host, arguments);
        let (text, output) = expanded.split_once(" >").unwrap_or((&expanded, ""));
        let body_start = [" {", " [", " <"].iter().filter_map(|start| text.find(start)).min();
        let (head, body) = text.split_at(body_start.unwrap_or(text.len()));
        let mut headers: Vec<&str> = head.split(' ').collect();
        let path = headers.remove(0);
        let body = match body.strip_prefix(" <") {
            Some(file) => fs::read(self.work.join(file)).expect("failed to read the request's body"),
            None if body.is_empty() => Vec::new(),
            None => {
                headers.push("Content-Type:application/json");
                body.into()
            }
        };
        let response = http::send(&self.swarm.hosts[host].socket(), method, path, &headers, &body);
        let response = response.unwrap_or_else(|error| panic!("{method} {arguments}: {error}"));
        let start = &response.body[..response.body.len().min(PRINTED_BYTES_MAX)];
        println!("{method} {path}: {} {}", response.status, start.escape_ascii());
        if !output.is_empty() {
            fs::write(self.work.join(output), &response.body).expect("failed to save the response");
        }
        let facts = response_facts(method, &response);
        self.last_body = response.body;
        facts
    }

    /// Runs a shell command in the host's network namespace, with the host's programs and daemon.
    fn shell(&self, host: usize, line: &str) -> CommandOutput {
        let script = self.expand(host, line);
        let host = &self.swarm.hosts[host];
        let path = format!("{}:/usr/bin:/bin", host.program("shoal").with_file_name("").display());
        let mut command = host.command("sh");
        command
            .args(["-c", &script])
            .current_dir(&self.work)
            .env_clear()
            .env("PATH", path)
            .env("HOME", &self.work);
        command.env("SHOAL_HOST", format!("unix://{}", host.socket().display()));
        let output = run(&mut command, TIMEOUT);
        println!("{script}: exit {} {:?}", output.code, output.err);
        output
    }

    /// Replaces each `$(NAME)` and `$(PATH#POINTER)`.
    fn expand(&self, host: usize, text: &str) -> String {
        let Some((before, rest)) = text.split_once("$(") else {
            return text.to_owned();
        };
        let (reference, after) = rest.split_once(')').expect("$( is not closed");
        let value = match reference.split_once('#') {
            Some((path, pointer)) => self.look_up(host, path, pointer),
            None => self
                .variables
                .get(reference)
                .unwrap_or_else(|| panic!("{reference} is not set"))
                .clone(),
        };
        format!("{before}{value}{}", self.expand(host, after))
    }

    /// Returns a part of the response to `GET path`, or of the last response if `path` is empty.
    fn look_up(&self, host: usize, path: &str, pointer: &str) -> String {
        let body = if path.is_empty() {
            self.last_body.clone()
        } else {
            http::send(&self.swarm.hosts[host].socket(), "GET", path, &[], &[])
                .expect("the request failed")
                .body
        };
        let json: Value = serde_json::from_slice(&body).unwrap_or_default();
        match json.pointer(pointer) {
            Some(Value::String(text)) => text.clone(),
            Some(other) => other.to_string(),
            None => "missing".to_owned(),
        }
    }
}

fn response_facts(method: &str, response: &Response) -> Facts {
    let mut facts = Facts::new();
    facts::add(&mut facts, "status", &response.status);
    if let Some(content_type) = response.headers.get("content-type") {
        facts::add(&mut facts, "type", content_type);
    }
    if method == "HEAD" {
        for name in response.headers.keys() {
            facts::add(&mut facts, &format!("headers/{name}"), "seen");
        }
    }
    if !facts::add_json(&mut facts, &response.body) && (1..=TEXT_BYTES_MAX).contains(&response.body.len()) {
        facts::add_text(&mut facts, &response.body);
    }
    facts
}

fn command_facts(output: &CommandOutput) -> Facts {
    let mut facts = Facts::new();
    facts::add(&mut facts, "exit", &output.code.to_string());
    if !facts::add_json(&mut facts, output.out.as_bytes()) {
        facts::add_text(&mut facts, output.out.as_bytes());
    }
    facts
}

/// Returns the type of each metric family, and the label names of each sample.
fn metric_facts(text: &str) -> Facts {
    let mut facts = Facts::new();
    for line in text.lines() {
        if let Some((family, kind)) = line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' ')) {
            facts::add(&mut facts, &format!("{family}/TYPE"), kind);
        } else if let Some((name, labels)) = line.split_once('{').filter(|_| !line.starts_with('#')) {
            for (label, _) in labels.split("\",").filter_map(|pair| pair.split_once('=')) {
                facts::add(&mut facts, &format!("{name}/{label}"), "label");
            }
        }
    }
    facts
}
