//! The commands of `shoal compose` that start, stop, watch and remove services, against a swarm that reacts to them.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::fake::{FakeDaemon, FakeResponse, RecordedRequest, SHOAL, ok, text};

const FILE: &str = "
name: shop
services:
  web: {image: web, depends_on: {db: {condition: service_healthy, restart: true}}}
  db: {image: db, volumes: ['data:/data']}
  tool: {image: tool, profiles: [tools]}
volumes: {data: }";

/// It has `web`, `db`, `tool`, and `old`, which the files do not name.
#[derive(Default)]
struct Swarm {
    services: Vec<Value>,
    tasks: Vec<Value>,
    /// The status of each service's next task, if that is not simply running.
    next_status: Value,
    is_node_down: bool,
    /// How many more lists of containers show the one of `web`.
    lists_with_web: u8,
    /// A release keeps the task of `web`, which meanwhile exits with this code.
    exit_during_release: Option<u8>,
    /// Someone else removes `web` when `db` is stopped.
    loses_web: bool,
    changes: Vec<String>,
    release: Value,
}

fn exited(code: u8) -> Value {
    let state = if code == 0 { "complete" } else { "failed" };
    json!({"State": state, "Err": if code == 0 { "" } else { "task: non-zero exit" }, "ExitCode": code})
}

impl Swarm {
    fn new() -> Self {
        let mut swarm = Self::default();
        for key in ["db", "old", "tool", "web"] {
            let labels = json!({"com.docker.stack.namespace": "shop", "shoal.depends-on": if key == "web" { "db:healthy" } else { "" }});
            let source = format!("shop_{key}-tmp-{{{{.Task.Slot}}}}");
            let options = json!({"Labels": {"shoal.anonymous": "true"}});
            let mount = json!({"Type": "volume", "Source": source, "VolumeOptions": options});
            let condition = if key == "db" { "any" } else { "none" };
            let task = json!({
                "ContainerSpec": {"Image": format!("{key}:1@sha256:0a"), "Mounts": [mount]},
                "RestartPolicy": {"Condition": condition},
                "Networks": [{"Target": if key == "old" { "back" } else { "front" }}],
            });
            let mode = json!({"Replicated": {"Replicas": 1}});
            let spec = json!({"Name": format!("shop_{key}"), "Labels": labels, "TaskTemplate": task, "Mode": mode});
            let ports = json!([{"Protocol": "tcp", "TargetPort": 80, "PublishedPort": 8080, "PublishMode": "ingress"}]);
            swarm
                .services
                .push(json!({"ID": key, "Spec": spec, "Endpoint": {"Ports": ports}}));
            swarm.start(key);
        }
        swarm
    }

    fn start(&mut self, key: &str) {
        self.end(key, &json!({"State": "shutdown"}));
        let number = self.tasks.len();
        self.tasks.push(json!({
            "ID": format!("t{number}"), "ServiceID": key, "Slot": 1, "NodeID": "n", "DesiredState": "running",
            "CreatedAt": format!("2026-01-01T00:00:{number:02}Z"),
            "Spec": {"ContainerSpec": {"Image": format!("{key}:1@sha256:0a")}},
            "Status": {"State": "running", "ContainerStatus": {"ContainerID": format!("c-{key}"), "PID": 7}},
        }));
        let status = self.next_status[key].clone();
        if !status.is_null() {
            self.end(key, &status);
        }
    }

    /// Gives the service's running task another status.
    fn end(&mut self, key: &str, status: &Value) {
        for task in self
            .tasks
            .iter_mut()
            .filter(|task| task["ServiceID"] == key && task["Status"]["State"] == "running")
        {
            task["Status"]["State"] = status["State"].clone();
            task["Status"]["Err"] = status["Err"].as_str().unwrap_or_default().into();
            task["Status"]["ContainerStatus"]["ExitCode"] = status["ExitCode"].as_u64().unwrap_or_default().into();
            task["DesiredState"] = if status["State"] == "starting" {
                "running"
            } else {
                "shutdown"
            }
            .into();
        }
    }

    fn update(&mut self, key: &str, spec: Value) {
        let is_stopped = spec["Labels"]["shoal.stopped"] == "true";
        let service = self.services.iter_mut().find(|service| service["ID"] == key).unwrap();
        let force_of = |spec: &Value| spec["TaskTemplate"]["ForceUpdate"].as_u64().unwrap_or_default();
        let is_forced = force_of(&spec) != force_of(&service["Spec"]);
        service["Spec"] = spec;
        self.changes.push(format!(
            "{} {key}",
            if is_stopped {
                "stop"
            } else if is_forced {
                "force"
            } else {
                "start"
            }
        ));
        if self.loses_web && key == "db" {
            self.services.retain(|service| service["ID"] != "web");
        }
        if is_stopped {
            self.end(key, &json!({"State": "shutdown", "ExitCode": 143}))
        } else {
            self.start(key)
        }
    }

    fn answer(&mut self, request: &RecordedRequest) -> FakeResponse {
        let parts: Vec<&str> = request.path().split('/').skip(1).collect();
        ok(match (request.method.as_str(), &parts[..]) {
            ("GET", ["info"]) => json!({"FormatVersion": 13}),
            ("GET", ["nodes"]) => {
                let description = json!({"Hostname": "host1", "Engine": {"FormatVersion": 13}});
                let status = json!({"State": if self.is_node_down { "down" } else { "ready" }});
                json!([{"ID": "n", "ManagerStatus": {}, "Description": description, "Status": status}])
            }
            ("GET", ["services"]) => json!(self.services),
            ("GET", ["services", key]) => self
                .services
                .iter()
                .find(|service| service["ID"] == *key)
                .unwrap()
                .clone(),
            ("GET", ["tasks"]) => json!(self.tasks),
            ("GET", ["networks"]) => {
                json!([{"Id": "front", "Name": "shop_front"}, {"Id": "back", "Name": "shop_back"}])
            }
            ("GET", ["secrets" | "configs"] | ["shoal", "volume-records"] | [.., "homes"]) => json!([]),
            ("GET", ["shoal", "volumes"]) => volumes(),
            ("GET", ["distribution", ..]) => json!({"Descriptor": {"digest": "sha256:new"}}),
            // The image of `db` has the health check that `web` waits for.
            ("GET", ["containers", "c-db", "json"]) => json!({"State": {"Health": {"Status": "healthy"}}}),
            ("GET", ["containers", _, "top"]) => json!({"Titles": ["PID", "CMD"], "Processes": [["7", "serve"]]}),
            ("GET", ["containers", id, "logs"]) => {
                let line = format!("hello from {id}\n");
                return FakeResponse::Bytes([&[1, 0, 0, 0, 0, 0, 0, line.len() as u8], line.as_bytes()].concat());
            }
            ("GET", ["tasks", _, "logs"]) => return FakeResponse::Bytes(Vec::new()),
            ("POST", ["services", key, "update"]) => {
                self.update(key, request.json());
                json!({})
            }
            ("POST", ["shoal", "containers", id, "kill"]) => {
                let signal = request.target.rsplit('=').next().unwrap();
                self.changes.push(format!("{signal} {id}"));
                if matches!(signal, "SIGTERM" | "SIGKILL") {
                    self.end(&id[2..], &exited(137));
                }
                json!({})
            }
            ("POST", [.., "revisions"]) => {
                self.release = request.json();
                self.start("db");
                match self.exit_during_release {
                    Some(code) => self.end("web", &exited(code)),
                    None => self.start("web"),
                }
                json!({"Stack": "shop", "State": "succeeded"})
            }
            ("DELETE", [.., name]) => {
                self.services.retain(|service| service["ID"] != *name);
                self.tasks.retain(|task| task["ServiceID"] != *name);
                self.changes.push(format!("delete {name}"));
                json!({})
            }
            ("GET", ["containers", "json"]) if self.lists_with_web > 0 => {
                self.lists_with_web -= 1;
                json!([{"Labels": {"com.docker.swarm.service.id": "web"}}])
            }
            ("GET", [.., "directories"] | ["containers", "json"]) => json!([]),
            _ => json!({}),
        })
    }
}

fn volumes() -> Value {
    let volume = |name: &str, label: &str, user: &str| {
        let labels = json!({"com.docker.stack.namespace": "shop", label: "true"});
        json!({"Name": name, "Labels": labels, "Records": [{"Service": user}]})
    };
    let volumes = [
        volume("shop_data", "named", "shop_db"),
        volume("shop_db-tmp-1", "shoal.anonymous", "shop_db"),
        volume("shop_db-tmp-a1-1", "shoal.anonymous", "shop_db"),
        volume("shop_old-tmp-1", "shoal.anonymous", "shop_old"),
        volume("shop_files", "shoal.fill-from", "shop_old"),
    ];
    json!({"Nodes": [{"NodeID": "n", "Hostname": "host1", "Volumes": volumes}]})
}

struct Project {
    directory: TempDir,
    fake: FakeDaemon,
    swarm: Arc<Mutex<Swarm>>,
}

struct Outcome {
    code: i32,
    stdout: String,
    stderr: String,
    /// What the command has done to the swarm, in order.
    changes: String,
}

impl Project {
    fn new() -> Self {
        Self::with(|_| {})
    }

    fn with(prepare: impl FnOnce(&mut Swarm)) -> Self {
        let directory = TempDir::new().unwrap();
        std::fs::write(directory.path().join("compose.yaml"), FILE).unwrap();
        std::fs::write(
            directory.path().join("test.yaml"),
            "name: shop\nservices: {test: {image: test}}",
        )
        .unwrap();
        let mut swarm = Swarm::new();
        prepare(&mut swarm);
        let swarm = Arc::new(Mutex::new(swarm));
        let shared = Arc::clone(&swarm);
        Self {
            directory,
            fake: FakeDaemon::start(move |request| shared.lock().unwrap().answer(request)),
            swarm,
        }
    }

    fn command(&self, arguments: &str) -> Command {
        let mut command = self.fake.client(Path::new(SHOAL));
        command
            .current_dir(&self.directory)
            .arg("compose")
            .args(arguments.split(' '));
        command
    }

    fn changes(&self) -> String {
        std::mem::take(&mut self.swarm.lock().unwrap().changes).join(", ")
    }

    fn try_run(&self, arguments: &str) -> Outcome {
        let output = self.command(arguments).output().unwrap();
        let code = output.status.code().unwrap();
        Outcome {
            code,
            stdout: text(&output.stdout),
            stderr: text(&output.stderr),
            changes: self.changes(),
        }
    }

    fn run(&self, arguments: &str) -> Outcome {
        let outcome = self.try_run(arguments);
        assert_eq!(outcome.code, 0, "{arguments}: {}", outcome.stderr);
        outcome
    }

    fn fails(&self, arguments: &str, expected: &str) {
        let outcome = self.try_run(arguments);
        assert!(
            outcome.code != 0 && outcome.stderr.contains(expected),
            "{arguments}: {}",
            outcome.stderr
        );
    }
}

#[test]
fn commands_change_only_the_services_that_the_given_files_name() {
    let project = Project::new();
    for command in ["stop", "start", "restart", "kill", "rm -fsv", "down -v"] {
        assert_eq!(project.run(&format!("-f test.yaml {command}")).changes, "", "{command}");
    }
    project.fails("-f test.yaml stop db", "no such service: db");
    assert_eq!(project.run("-f test.yaml ps --services").stdout, "db\nold\ntool\nweb\n");
    assert_eq!(project.run("ps --services --orphans=false").stdout, "db\nweb\n");
    assert_eq!(project.run("stop").changes, "stop web, stop db");
    assert_eq!(project.run("--profile tools stop").changes, "stop tool");
    assert_eq!(project.run("-p shop stop").changes, "stop old");
}

#[test]
fn down_removes_what_compose_would() {
    let one = Project::new().run("down web");
    assert!(
        one.changes == "delete web" && one.stderr.contains("The anonymous volumes stay"),
        "{}",
        one.stderr
    );
    // Services that do not depend on each other go at the same time.
    let in_either_order = |changes: &str, one: &str, other: &str| {
        changes.replace(
            &format!("delete {other}, delete {one}"),
            &format!("delete {one}, delete {other}"),
        )
    };
    let removed = Project::new().run("--profile tools down -v");
    assert_eq!(
        in_either_order(&removed.changes, "db", "tool"),
        "delete web, delete db, delete tool, delete front, delete shop_data, delete shop_db-tmp-1"
    );
    assert!(
        removed.stderr.contains("--earlier-volumes` deletes it"),
        "{}",
        removed.stderr
    );
    let project = Project::new();
    let planned = project.run("--dry-run down -v --remove-orphans");
    assert!(
        planned.changes.is_empty() && planned.stdout.contains("Would remove volume shop_data"),
        "{}",
        planned.stdout
    );
    let changes = project.run("down --remove-orphans").changes;
    assert_eq!(
        in_either_order(&changes, "db", "old"),
        "delete web, delete db, delete old, delete back"
    );
    assert_eq!(
        project.run("down -v --earlier-volumes").changes,
        "delete shop_data, delete shop_db-tmp-1, delete shop_db-tmp-a1-1"
    );
    // The files do not mount the path that `shop_files` holds.
    assert_eq!(
        project.run("down --project-files --rmi all").changes,
        "delete db, delete web"
    );
    assert_eq!(
        project.run("-p shop down --project-files").changes,
        "delete tool, delete front, delete back, delete shop_files"
    );
}

#[test]
fn down_waits_until_its_own_containers_are_deleted() {
    for (command, lists_left) in [("down web", 0), ("down tool", 2)] {
        let project = Project::with(|swarm| swarm.lists_with_web = 3);
        project.run(command);
        assert_eq!(project.swarm.lock().unwrap().lists_with_web, lists_left, "{command}");
    }
}

#[test]
fn restart_is_a_stop_and_a_start() {
    let project = Project::new();
    assert_eq!(
        project.run("restart db").changes,
        "stop web, stop db, start db, start web"
    );
    assert_eq!(project.run("restart --no-deps db").changes, "stop db, start db");
}

#[test]
fn restart_fails_if_a_service_is_removed_meanwhile() {
    Project::with(|swarm| swarm.loses_web = true).fails("restart db", "service web is not deployed");
}

#[test]
fn an_unfinished_restart_says_how_to_start_the_stopped_services() {
    let unhealthy = json!({"State": "starting", "Err": "unhealthy: no answer"});
    let project = Project::with(|swarm| swarm.next_status = json!({"db": unhealthy}));
    project.fails("restart db", "`shoal compose start` starts them");
    project.swarm.lock().unwrap().tasks.last_mut().unwrap()["Status"] =
        json!({"State": "running", "ContainerStatus": {"ContainerID": "c-db", "PID": 7}});
    assert_eq!(project.run("start web").changes, "start web");
}

#[test]
fn start_runs_an_exited_container_again_and_waits_only_for_conditions() {
    let unhealthy = json!({"State": "starting", "Err": "unhealthy: no answer"});
    let project = Project::with(|swarm| swarm.end("web", &exited(3)));
    assert_eq!(project.run("start").changes, "force web");
    assert_eq!(project.run("start").changes, "");
    project.run("stop");
    project.swarm.lock().unwrap().next_status = json!({"db": unhealthy});
    assert_eq!(project.run("start db").changes, "start db");
    assert!(project.run("ps db").stdout.contains("(unhealthy)"));
    project.fails("start --wait db", "container shop_db.1 is unhealthy");
    project.fails("start", "container shop_db.1 is unhealthy");
}

#[test]
fn a_timeout_beyond_the_grace_period_sends_the_signal_first() {
    assert_eq!(Project::new().run("stop -t 60 db").changes, "SIGTERM c-db, stop db");
    assert_eq!(Project::new().run("stop -t 5 db").changes, "stop db");
    let hooked = Project::with(|swarm| {
        swarm.services[0]["Spec"]["TaskTemplate"]["ContainerSpec"]["Labels"] = json!({"shoal.pre-stop": "[]"});
    });
    let refused = hooked.try_run("stop -t 60");
    assert!(
        refused.changes.is_empty() && refused.stderr.contains("has pre_stop hooks"),
        "{}",
        refused.stderr
    );
}

#[test]
fn a_killed_container_stays_stopped_until_rm_removes_it() {
    let project = Project::new();
    assert_eq!(project.run("kill -s HUP db").changes, "HUP c-db");
    assert_eq!(project.run("rm -f").stderr, "No stopped containers\n");
    assert_eq!(
        project.run("kill").changes,
        "SIGSTOP c-db, stop db, SIGKILL c-db, SIGKILL c-web"
    );
    assert_eq!(project.run("rm").changes, "");
    assert_eq!(
        project.run("rm -fv").changes,
        "delete web, delete db, delete shop_db-tmp-1"
    );
}

#[test]
fn ps_does_not_call_a_container_on_a_lost_node_up() {
    let project = Project::with(|swarm| swarm.is_node_down = true);
    let row = project.run("ps --format {{.State}}/{{.Status}} db").stdout;
    assert_eq!(row, "unreachable/Unreachable: node host1 does not respond\n");
    assert_eq!(project.run("ps -q --filter status=running").stdout, "");
}

#[test]
fn the_listing_commands_print_what_scripts_read() {
    let project = Project::with(|swarm| swarm.end("tool", &exited(0)));
    assert_eq!(project.run("port web 80").stdout, "0.0.0.0:8080\n");
    project.fails("port --protocol udp web 80", "no port 80/udp");
    project.fails("port tool 80", "is not running");
    let projects = project.run("ls -a --format json --filter name=^sh").stdout;
    assert_eq!(
        projects,
        "[{\"Name\":\"shop\",\"Status\":\"exited(1), running(3)\",\"ConfigFiles\":\"\"}]\n"
    );
    assert_eq!(project.run("ls -q --filter name=^hop").stdout, "");
    assert_eq!(
        project
            .run("top db")
            .stdout
            .split_whitespace()
            .collect::<Vec<_>>()
            .join(" "),
        "SERVICE # PID CMD db 1 7 serve"
    );
    assert_eq!(project.run("volumes -q").stdout, "shop_data\n");
    let images: Value = serde_json::from_str(&project.run("images --format json db").stdout).unwrap();
    assert_eq!(json!([images[0]["Repository"], images[0]["Tag"]]), json!(["db", "1"]));
    let row: Value = serde_json::from_str(&project.run("ps --format json web").stdout).unwrap();
    assert_eq!(row["Publishers"][0]["PublishedPort"], 8080);
    assert!(project.run("version --short").stdout.starts_with("5.5.1+shoal."));
    assert_eq!(project.run("config --profiles").stdout, "tools\n");
    project.fails("wait tool", "no containers for project");
}

#[test]
fn only_wait_makes_a_detached_up_fail_for_a_container() {
    let project = Project::with(|swarm| swarm.next_status = json!({"web": exited(0)}));
    project.run("up -d");
    project.run("up");
    project.fails("up --wait", "container shop_web.1 exited (0)");
    project.swarm.lock().unwrap().next_status = json!({"web": exited(3)});
    project.run("up -d");
    project.fails("up", "container shop_web.1 exited (3)");
}

#[test]
fn up_without_a_terminal_warns_that_its_services_still_run() {
    let project = Project::with(|swarm| swarm.next_status = json!({"web": exited(0)}));
    for (command, warns) in [
        ("up", true),
        ("up web", false),
        ("up -d", false),
        ("up --wait db", false),
    ] {
        let stderr = project.run(command).stderr;
        assert_eq!(stderr.contains("--exit-code-from"), warns, "{command}: {stderr}");
    }
}

#[test]
fn a_new_target_of_a_symlink_does_not_start_without_the_earlier_volumes() {
    let root = TempDir::new().unwrap();
    let link = root.path().join("current");
    let fake = FakeDaemon::start(|request| {
        ok(match request.path() {
            "/shoal/volume-records" => json!([{"Name": "41_data", "Service": "41_db"}]),
            "/info" => json!({"FormatVersion": 13}),
            path if path.starts_with("/distribution") => json!({"Descriptor": {"digest": "sha256:found"}}),
            path if path.starts_with("/images") || path.ends_with("/revisions") => json!({}),
            _ => json!([]),
        })
    });
    for (release, name, is_refused) in [("41", "", false), ("42", "", true), ("43", "name: '43'\n", false)] {
        let target = root.path().join("releases").join(release);
        std::fs::create_dir_all(&target).unwrap();
        std::fs::write(
            target.join("compose.yaml"),
            format!("{name}services: {{db: {{image: db}}}}"),
        )
        .unwrap();
        std::os::unix::fs::symlink(&target, &link).unwrap();
        let mut command = fake.client(Path::new(SHOAL));
        command
            .current_dir(&link)
            .env("PWD", &link)
            .args(["compose", "up", "-d"]);
        let stderr = text(&command.output().unwrap().stderr);
        assert_eq!(
            stderr.contains("without the volumes of stack 41"),
            is_refused,
            "{stderr}"
        );
        assert_eq!(stderr.contains("target of the symlink"), name.is_empty(), "{stderr}");
        if is_refused {
            let mut command = fake.client(Path::new(SHOAL));
            command.current_dir(&link).env("PWD", &link).arg("up");
            let stderr = text(&command.output().unwrap().stderr);
            assert!(stderr.contains("without the volumes of stack 41"), "{stderr}");
        }
        std::fs::remove_file(&link).unwrap();
    }
}

#[test]
fn a_flag_that_names_a_symlink_does_not_miss_the_stack_of_its_target() {
    let root = TempDir::new().unwrap();
    std::fs::create_dir(root.path().join("91")).unwrap();
    std::fs::write(root.path().join("91/compose.yaml"), "services: {db: {image: db}}").unwrap();
    std::os::unix::fs::symlink("91", root.path().join("cur")).unwrap();
    let fake = FakeDaemon::start(|request| {
        ok(match request.path() {
            "/shoal/volume-records" => json!([{"Name": "91_data", "Service": "91_db"}]),
            "/info" => json!({"FormatVersion": 13}),
            _ => json!([]),
        })
    });
    for (line, expected) in [
        ("-f cur/compose.yaml up -d", "without the volumes of stack 91"),
        ("--project-directory cur/ up -d", "without the volumes of stack 91"),
        ("-p cur stop", "stack cur has no services"),
        ("-p cur restart", "stack cur has no services"),
        ("-p cur kill", "stack cur has no services"),
        ("-p cur rm", "stack cur has no services"),
    ] {
        let mut command = fake.client(Path::new(SHOAL));
        command.current_dir(root.path()).arg("compose").args(line.split(' '));
        let stderr = text(&command.output().unwrap().stderr);
        assert!(stderr.contains(expected), "{line}: {stderr}");
    }
}

#[test]
fn the_flags_of_up_select_what_is_recreated() {
    let project = Project::new();
    let recreated = |flags: &str| {
        project.run(&format!("up -d {flags} web"));
        project.swarm.lock().unwrap().release["Options"]["Recreate"].clone()
    };
    assert_eq!(recreated("-y --force-recreate -t 3"), json!(["shop_web"]));
    assert_eq!(recreated("--always-recreate-deps --timeout 1m"), json!(["shop_db"]));
    project.fails("up -d -V --no-recreate", "--no-recreate cannot be combined");
    project.fails("up -d --exit-code-from web", "cannot be combined");
    project.fails("up -d --scale tool=2", "no such service: tool");
    project.fails("--dry-run stop", "has no dry run");
    project.fails("pause", "cannot be paused");
}

#[test]
fn an_attached_up_returns_the_chosen_exit_code_and_stops_the_rest() {
    let project = Project::with(|swarm| swarm.next_status = json!({"web": exited(3)}));
    let outcome = project.try_run("up --exit-code-from web");
    assert_eq!(outcome.code, 3, "{}", outcome.stderr);
    let lines_with = |text: &str| {
        outcome
            .stdout
            .lines()
            .filter(|line| line.contains(text))
            .collect::<Vec<_>>()
    };
    // The logs of two containers arrive in any order.
    let attaching = "Attaching to db-1, web-1";
    assert_eq!(
        lines_with("web-1"),
        [attaching, "web-1  | hello from c-web", "web-1 exited with code 3"]
    );
    assert_eq!(
        lines_with("db-1"),
        [attaching, "db-1   | hello from c-db", "db-1 exited with code 143"]
    );
    assert_eq!(
        lines_with("exited"),
        ["web-1 exited with code 3", "db-1 exited with code 143"]
    );
    assert_eq!(outcome.changes, "stop web, stop db");
}

#[test]
fn an_attached_up_ends_with_its_containers_or_stops_them_on_ctrl_c() {
    let ended =
        Project::with(|swarm| swarm.next_status = json!({"web": exited(3)})).run("up --attach web --no-log-prefix");
    assert!(
        ended.changes.is_empty() && ended.stdout.contains("\nhello from c-web\n"),
        "{}",
        ended.stdout
    );
    let project = Project::new();
    let mut child = project
        .command("up --attach db")
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().contains("hello from c-db")));
    assert!(
        Command::new("sh")
            .arg("-c")
            .arg(format!("kill -INT {}", child.id()))
            .status()
            .unwrap()
            .success()
    );
    assert_eq!(child.wait().unwrap().code(), Some(130));
    assert_eq!(project.changes(), "stop web, stop db");
}

#[test]
fn an_attached_up_returns_the_code_of_a_kept_container_that_exits_during_the_release() {
    let project = Project::with(|swarm| swarm.exit_during_release = Some(3));
    let outcome = project.try_run("up --exit-code-from web web");
    assert_eq!(outcome.code, 3, "{}", outcome.stderr);
}

#[test]
fn a_release_that_starts_nothing_reruns_no_job() {
    for (command, rerun) in [("up -d", json!(true)), ("up --no-start", Value::Null)] {
        let project = Project::new();
        project.run(command);
        assert_eq!(project.swarm.lock().unwrap().release["Rerun"], rerun, "{command}");
    }
}

#[test]
fn restart_runs_a_scheduled_job_last() {
    let project = Project::with(|swarm| swarm.services[3]["Spec"]["Labels"]["shoal.schedule"] = json!("0 3 * * *"));
    assert_eq!(project.run("restart db web").changes, "stop db, start db, force web");
}

#[test]
fn start_warns_that_the_running_replicas_restart_too() {
    let project = Project::with(|swarm| {
        let mut second = swarm.tasks[0].clone();
        second["ID"] = json!("second");
        second["Slot"] = json!(2);
        swarm.end("db", &exited(1));
        swarm.tasks.push(second);
    });
    let stderr = project.run("start db").stderr;
    assert!(
        stderr.contains("the running replicas of shop_db restart too"),
        "{stderr}"
    );
}
