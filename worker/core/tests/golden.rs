//! Golden scripts: inputs as text, each followed by the resulting actions. `UPDATE_GOLDEN=1` regenerates them.
//!
//! Scripts use short names: `t1` is a task and `n1` a network. Lines that start with two spaces are the expected
//! actions. `#` starts a comment, `at 250` sets the clock to 250 ms, and `restart` replaces the core with one built
//! from the persisted state.

#![expect(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "a test reads its scripts and fails loudly"
)]

mod support;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use shoal_proto::model::{
    AddressFamilies, AssignmentDiff, AssignmentSet, Drained, Listening, LocalNetwork, ROUTE, RestartCondition,
    Revision, RouteCheck, SecretOrConfigAssignment, SecretOrConfigId, TaskAssignment, TaskId, TaskState, Timestamp,
};
use shoal_syntax::label::{COMPOSE_CONTAINER, DEPENDS_ON, NAMESPACES, POST_START, PRE_STOP};
use shoal_worker_core::{
    Action, AdoptedContainer, AdoptedState, CoreConfig, EndpointInfo, Failure, FailureKind, Input, Operation,
    PersistedState, PullId, WorkerCore,
};
use support::{
    add_secret_reference, at, description, exit, me, network, network_id, publish, publish_port, secret, secret_id,
    service_id, task, task_id,
};

#[test]
fn scripts_produce_the_expected_actions() {
    let directory = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/scripts");
    let update = std::env::var_os("UPDATE_GOLDEN").is_some();
    let mut played = 0;
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        let text = fs::read_to_string(&path).unwrap();
        let output = play(&text);
        if update {
            fs::write(&path, &output).unwrap();
        } else {
            assert_eq!(output, text, "{}", path.display());
        }
        played += 1;
    }
    assert!(played >= 8, "only {played} scripts were found");
}

/// A core, its disk and its manager's assignments.
struct Harness {
    core: WorkerCore,
    saved: PersistedState,
    now: Timestamp,
    set: AssignmentSet,
    revision: Revision,
    /// The secrets to send with the next update.
    secrets: BTreeMap<SecretOrConfigId, Option<Arc<SecretOrConfigAssignment>>>,
}

fn play(script: &str) -> String {
    let core = WorkerCore::new(CoreConfig::new(me(), description()), PersistedState::default());
    let mut harness = Harness {
        core,
        saved: PersistedState::default(),
        now: at(0),
        set: AssignmentSet::default(),
        revision: Revision(0),
        secrets: BTreeMap::new(),
    };
    let mut output = String::new();
    for line in script.lines().filter(|line| !line.starts_with("  ")) {
        writeln!(output, "{line}").unwrap();
        let words: Vec<&str> = line.split_whitespace().collect();
        for action in harness.play(&words) {
            writeln!(output, "  {}", shorten(&action.to_string())).unwrap();
        }
    }
    output
}

/// Replaces IDs with the script's short names.
fn shorten(text: &str) -> String {
    let service = service_id().to_string();
    let mut text = text
        .replace(" of ", " of\u{1}")
        .replace(&format!("service {service}"), "s1");
    for n in 1..10 {
        let id = task_id(n).to_string();
        text = text.replace(&format!("network {id}"), &format!("network n{n}"));
        text = text.replace(&format!("peers of\u{1}{id}"), &format!("peers of n{n}"));
        text = text.replace(&id, &format!("t{n}"));
    }
    text.replace('\u{1}', " ")
}

impl Harness {
    fn play(&mut self, words: &[&str]) -> Vec<Action> {
        match words {
            [] | ["#", ..] => Vec::new(),
            ["at", ms] => {
                self.now = at(ms.parse().unwrap());
                self.handle(Input::Tick)
            }
            ["restart"] => {
                self.core = WorkerCore::new(CoreConfig::new(me(), description()), self.saved.clone());
                Vec::new()
            }
            ["assign", changes @ ..] => self.assign(changes),
            ["verify", number] => {
                let diff = AssignmentDiff {
                    base: self.revision,
                    result: Revision(self.revision.0 + 1),
                    verify: Some(number.parse().unwrap()),
                    ..AssignmentDiff::default()
                };
                self.revision = diff.result;
                self.handle(Input::Assignments(diff))
            }
            ["assign-from", base, changes @ ..] => {
                self.revision = Revision(base.parse().unwrap());
                self.assign(changes)
            }
            words => self.handle(input(words)),
        }
    }

    fn handle(&mut self, input: Input) -> Vec<Action> {
        if input == Input::SessionUp {
            self.revision = Revision(0);
        }
        let actions = self.core.handle(self.now, input);
        for action in &actions {
            match action {
                Action::PersistAssignments(set) => self.saved.assignments = Some(Arc::clone(set)),
                Action::PersistEnded(ended) => self.saved.ended = Arc::clone(ended),
                _ => {}
            }
        }
        actions
    }

    /// Applies changes such as `t1=running`, `t1=running@n1`, `t1=running+p1`, `-t1`, `p1`, `unavailable=p1`, `-p1`,
    /// `n1`, `-n1`, `s=t1,other:t2`, `-s`, `port=80`, `route=t1:80`, `route=t1:80:limited`, `route=t1:80:ready`,
    /// `busy=t1` and `drained=t1`. `p1` is a secret and `s` is the service. `join=t2` and `join=t2:healthy` make a
    /// task join that service's network and PID namespaces. `compose=t1:a` puts a task in slot 1 with that value of
    /// `shoal.compose.container`, and `hooks=t1` gives it a command after its start and one before its stop.
    fn assign(&mut self, changes: &[&str]) -> Vec<Action> {
        let before = if self.revision == Revision(0) {
            AssignmentSet::default()
        } else {
            self.set.clone()
        };
        for change in changes {
            self.change(change);
        }
        let mut diff = before.difference(&self.set, self.revision);
        diff.secrets_and_configs = std::mem::take(&mut self.secrets);
        self.revision = diff.result;
        self.handle(Input::Assignments(diff))
    }

    fn change(&mut self, change: &str) {
        let set = &mut self.set;
        if let Some(gone) = change.strip_prefix('-') {
            match &gone[..1] {
                "t" => drop(set.tasks.remove(&task_id(number(gone)))),
                "n" => drop(set.networks.remove(&network_id(number(gone)))),
                "p" => drop(self.secrets.insert(secret_id(number(gone)), None)),
                _ => set.services.clear(),
            }
        } else if let Some(backends) = change.strip_prefix("s=") {
            let backends = backends.split(',').filter(|text| !text.is_empty());
            let backends: Vec<_> = backends
                .map(|text| (number(text.trim_start_matches("other:")), !text.starts_with("other:")))
                .collect();
            publish(set, &backends);
        } else if let Some(port) = change.strip_prefix("port=") {
            publish_port(set, port.parse().unwrap());
        } else if let Some(name) = change.strip_prefix("unavailable=") {
            let unavailable_reason = Some("the vault is sealed".to_owned());
            let payload = SecretOrConfigAssignment {
                unavailable_reason,
                ..secret(number(name))
            };
            self.secrets.insert(secret_id(number(name)), Some(Arc::new(payload)));
        } else if let Some(text) = change.strip_prefix("route=") {
            let (name, settings) = text.split_once(':').unwrap();
            let (port, option) = settings.split_once(':').unwrap_or((settings, ""));
            let assigned = assignment(set, name);
            assigned
                .task
                .service_labels
                .entry(ROUTE.to_owned())
                .or_insert(format!("http://web:{port}"));
            assigned.route_check = Some(RouteCheck {
                ports: [port.parse().unwrap()].into(),
                limit: (option == "limited").then_some(Duration::from_secs(60)),
                ready_pid: (option == "ready").then_some(100),
            });
        } else if let Some(text) = change.strip_prefix("join=") {
            let (name, condition) = text.split_once(':').unwrap_or((text, "started"));
            let assigned = assignment(set, name);
            assigned.local_network = LocalNetwork::Bridge;
            "app".clone_into(&mut assigned.task.service_name);
            assigned
                .task
                .service_labels
                .insert(DEPENDS_ON.to_owned(), format!("web:{condition}"));
            let labels = &mut Arc::make_mut(&mut assigned.task.spec).container.labels;
            labels.insert(NAMESPACES.to_owned(), "network=service:web,pid=service:web".to_owned());
        } else if let Some(text) = change.strip_prefix("compose=") {
            let (name, value) = text.split_once(':').unwrap();
            let task = &mut assignment(set, name).task;
            task.slot = 1;
            task.meta.created_at = at(number(name).into());
            Arc::make_mut(&mut task.spec)
                .container
                .labels
                .insert(COMPOSE_CONTAINER.to_owned(), value.to_owned());
        } else if let Some(name) = change.strip_prefix("once=") {
            Arc::make_mut(&mut assignment(set, name).task.spec).restart.condition = RestartCondition::None;
        } else if let Some(name) = change.strip_prefix("hooks=") {
            let task = &mut assignment(set, name).task;
            for key in [POST_START, PRE_STOP] {
                let labels = &mut Arc::make_mut(&mut task.spec).container.labels;
                labels.insert(key.to_owned(), r#"[{"command": ["true"]}]"#.to_owned());
            }
        } else if let Some(name) = change.strip_prefix("busy=") {
            assignment(set, name).has_open_requests = true;
        } else if let Some(name) = change.strip_prefix("drained=") {
            set.drained.insert(task_id(number(name)), Drained { index: 1 });
        } else if let Some((name, spec)) = change.split_once('=') {
            let (spec, secret_number) = split_number(spec, '+');
            let (desired, network_number) = split_number(spec, '@');
            let mut assigned = task(number(name), state(desired), network_number);
            if let Some(secret_number) = secret_number {
                add_secret_reference(&mut assigned, secret_number);
            }
            set.tasks.insert(task_id(number(name)), Arc::new(assigned));
        } else if change.starts_with('p') {
            self.secrets
                .insert(secret_id(number(change)), Some(Arc::new(secret(number(change)))));
        } else {
            set.networks.insert(network_id(number(change)), network(number(change)));
        }
    }
}

/// Splits off the number of a name that follows `separator`: `running@n1` gives `running` and 1.
fn split_number(text: &str, separator: char) -> (&str, Option<u8>) {
    match text.split_once(separator) {
        Some((rest, name)) => (rest, Some(number(name))),
        None => (text, None),
    }
}

fn assignment<'a>(set: &'a mut AssignmentSet, name: &str) -> &'a mut TaskAssignment {
    Arc::make_mut(set.tasks.get_mut(&task_named(name)).unwrap())
}

fn number(name: &str) -> u8 {
    name.trim_start_matches(|letter: char| letter.is_alphabetic())
        .parse()
        .unwrap()
}

fn state(name: &str) -> TaskState {
    match name {
        "ready" => TaskState::Ready,
        "running" => TaskState::Running,
        "complete" => TaskState::Complete,
        "shutdown" => TaskState::Shutdown,
        "remove" => TaskState::Remove,
        other => panic!("no desired state '{other}'"),
    }
}

fn input(words: &[&str]) -> Input {
    host_input(words)
        .or_else(|| image_input(words))
        .or_else(|| network_input(words))
        .or_else(|| container_input(words))
        .unwrap_or_else(|| panic!("no input {words:?}"))
}

fn task_named(name: &str) -> TaskId {
    task_id(number(name))
}

/// Parses an input about the session or the host as a whole.
fn host_input(words: &[&str]) -> Option<Input> {
    let input = match words {
        ["session", "up"] => Input::SessionUp,
        ["session", "down"] => Input::SessionDown,
        ["host-shutdown"] => Input::HostShutdown,
        ["acknowledged", sequence] => Input::ReportsAcknowledged {
            sequence: sequence.parse().unwrap(),
        },
        ["found-network", name] => Input::NetworksFound(vec![network_id(number(name))]),
        ["found", containers @ ..] => Input::Adopted(containers.iter().map(|text| found(text)).collect()),
        ["verified", number, differences @ ..] => Input::Verified {
            number: number.parse().unwrap(),
            outcome: Ok(differences.iter().map(|line| (*line).to_owned()).collect()),
            traffic: BTreeMap::new(),
        },
        _ => return None,
    };
    Some(input)
}

/// Parses an input about a pull, such as `image #1`.
fn image_input(words: &[&str]) -> Option<Input> {
    let pull = |name: &str| PullId(name.trim_start_matches('#').parse().unwrap());
    let input = match words {
        ["image", name] => Input::ImageReady {
            pull: pull(name),
            image: "sha256:1".to_owned(),
        },
        ["image", name, "progress", progress @ ..] => Input::ImageProgress {
            pull: pull(name),
            progress: progress.join(" "),
        },
        ["image", name, "fails", kind, text @ ..] => Input::ImageFailed {
            pull: pull(name),
            failure: failure(kind, text),
        },
        _ => return None,
    };
    Some(input)
}

/// Parses an input about networks, services, endpoints or ports.
fn network_input(words: &[&str]) -> Option<Input> {
    let input = match words {
        ["network", name] => Input::NetworkReady {
            network: network_id(number(name)),
        },
        ["network", name, "fails", kind, text @ ..] => Input::NetworkFailed {
            network: network_id(number(name)),
            failure: failure(kind, text),
        },
        ["network-removed", name] => Input::NetworkRemoved {
            network: network_id(number(name)),
        },
        ["services"] => Input::ServicesSet,
        ["services", "fails", kind, text @ ..] => Input::ServicesFailed {
            failure: failure(kind, text),
        },
        ["endpoint", name] => Input::EndpointReady {
            task: task_named(name),
            endpoint: EndpointInfo::default(),
        },
        ["endpoint-removed", name] => Input::EndpointRemoved { task: task_named(name) },
        ["ports", name, "ipv4"] => {
            let listening = Listening(Some(AddressFamilies::Ipv4));
            Input::PortsAwaited {
                task: task_named(name),
                closed: BTreeSet::new(),
                listening,
            }
        }
        ["ports", name, closed @ ..] => {
            let closed = closed.iter().map(|port| port.parse().unwrap()).collect();
            Input::PortsAwaited {
                task: task_named(name),
                closed,
                listening: Listening::default(),
            }
        }
        _ => return None,
    };
    Some(input)
}

/// Parses an input about a task's container.
fn container_input(words: &[&str]) -> Option<Input> {
    let input = match words {
        ["created", name] => Input::ContainerCreated {
            task: task_named(name),
            container: format!("c-{name}"),
        },
        ["started", name] => Input::ContainerStarted {
            task: task_named(name),
            pid: 100,
            awaits_health: false,
        },
        ["started", name, "awaits-health"] => Input::ContainerStarted {
            task: task_named(name),
            pid: 100,
            awaits_health: true,
        },
        ["post-start", name] => Input::PostStartDone {
            task: task_named(name),
            failure: None,
        },
        ["post-start", name, "fails", text @ ..] => Input::PostStartDone {
            task: task_named(name),
            failure: Some(text.join(" ")),
        },
        ["healthy", name] => Input::Healthy { task: task_named(name) },
        ["unhealthy", name, reason @ ..] => Input::Unhealthy {
            task: task_named(name),
            reason: reason.join(" "),
        },
        ["exited", name, code, rest @ ..] => Input::ContainerExited {
            task: task_named(name),
            exit: exit(code.parse().unwrap(), *rest == ["oom"], 5),
        },
        ["stopped", name] => Input::StopDone { task: task_named(name) },
        ["removed", name] => Input::ContainerRemoved { task: task_named(name) },
        ["fails", name, operation, kind, text @ ..] => Input::OperationFailed {
            task: task_named(name),
            operation: operation_named(operation),
            failure: failure(kind, text),
        },
        _ => return None,
    };
    Some(input)
}

fn operation_named(name: &str) -> Operation {
    match name {
        "create-endpoint" => Operation::CreateEndpoint,
        "create" => Operation::CreateContainer,
        "start" => Operation::StartContainer,
        "stop" => Operation::StopContainer,
        "remove-endpoint" => Operation::RemoveEndpoint,
        "remove" => Operation::RemoveContainer,
        other => panic!("no operation '{other}'"),
    }
}

fn failure(kind: &str, text: &[&str]) -> Failure {
    let kind = if kind == "fatal" {
        FailureKind::Fatal
    } else {
        FailureKind::Temporary
    };
    Failure {
        message: text.join(" "),
        kind,
    }
}

/// `t1=running`, `t1=exited:137`, `t1=created`, `t1=lost`, and `t2=running>t1` for one that has joined `t1`.
fn found(text: &str) -> AdoptedContainer {
    let (text, owner) = text
        .split_once('>')
        .map_or((text, None), |(text, owner)| (text, Some(owner)));
    let joined = owner
        .map(|owner| ("web".to_owned(), task_id(number(owner))))
        .into_iter()
        .collect();
    let endpoint = text.ends_with("+endpoint").then(EndpointInfo::default);
    let (name, how) = text.trim_end_matches("+endpoint").split_once('=').unwrap();
    let state = match how.split_once(':').unwrap_or((how, "0")) {
        ("running", _) => AdoptedState::Running {
            pid: 100,
            started_at: at(1),
            healthy: true,
        },
        ("exited", code) => AdoptedState::Exited(exit(code.parse().unwrap(), false, 5)),
        ("created", _) => AdoptedState::Created,
        ("lost", _) => AdoptedState::Lost,
        other => panic!("no state {other:?}"),
    };
    AdoptedContainer {
        task: task_id(number(name)),
        container: format!("c-{name}"),
        state,
        endpoint,
        joined,
    }
}
