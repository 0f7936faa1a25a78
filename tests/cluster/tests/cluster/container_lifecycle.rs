//! Tests of pause, update, restart policies, attach, container events and requests for a task's container.

use std::fs;
use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use shoal_cluster_tests::{Client, CommandOutput, Follower, Host, Registry, Swarm, run_ok, wait_for, wait_until_eq};

const TIMEOUT: Duration = Duration::from_secs(40);
/// Prints a line, then idles until it gets SIGTERM.
const IDLE: &str = "trap 'exit 0' TERM; echo ready; sleep 1d & wait";

/// One host and a busybox image.
struct Fixture {
    swarm: Swarm,
    image: String,
    _registry: Registry,
}

impl Fixture {
    fn new(swarm: Swarm) -> Self {
        let registry = swarm.start_registry();
        let image = registry.push_shell("shell", "1");
        Self {
            swarm,
            image,
            _registry: registry,
        }
    }

    fn host(&self) -> &Host {
        &self.swarm.hosts[0]
    }

    /// Runs the Docker CLI with whitespace-separated arguments.
    #[track_caller]
    fn docker(&self, line: &str) -> CommandOutput {
        self.host().docker(&line.split_whitespace().collect::<Vec<_>>())
    }

    #[track_caller]
    fn assert_refused(&self, line: &str, message: &str) {
        let error = self.docker(line).expect_failure();
        assert!(error.contains(message), "{line}: {error}");
    }

    /// Runs a script in a detached container, and waits for its first output.
    #[track_caller]
    fn run(&self, name: &str, flags: &[&str], script: &str) {
        self.host()
            .docker(
                &[
                    &["run", "-d", "--name", name],
                    flags,
                    &[&self.image, "sh", "-c", script],
                ]
                .concat(),
            )
            .ok();
        wait_until_eq("whether the log is empty", TIMEOUT, &false, || {
            self.docker(&format!("logs {name}")).out.is_empty()
        });
    }

    fn inspect(&self, names: &str, format: &str) -> String {
        self.docker(&format!("inspect -f {format} {names}")).ok().to_owned()
    }

    #[track_caller]
    fn wait_inspect(&self, names: &str, format: &str, expected: &str) {
        wait_until_eq(&format!("{format} of {names}"), TIMEOUT, &expected, || {
            self.inspect(names, format)
        });
    }

    /// Waits until the container's events since the daemon started are `expected`, as `ACTION` or `ACTION=SIGNAL`.
    #[track_caller]
    fn assert_events(&self, name: &str, expected: &str) {
        let format = r#"{{.Action}}{{with index .Actor.Attributes "signal"}}={{.}}{{end}}"#;
        let filter = format!("container={name}");
        let mut command = self.host().client_command(Client::Docker);
        command.args([
            "events",
            "--since",
            "1",
            "-f",
            "type=container",
            "-f",
            &filter,
            "--format",
            format,
        ]);
        Follower::start(&mut command).wait(expected, TIMEOUT, |lines| lines.join(" ") == expected);
    }

    /// Sends a request that hijacks its connection, and reads the response headers.
    fn hijack(&self, path: &str, body: &str) -> UnixStream {
        let mut stream = UnixStream::connect(self.host().socket()).expect("failed to connect");
        stream
            .set_read_timeout(Some(TIMEOUT))
            .expect("failed to set the timeout");
        let headers = "Host: shoal\r\nConnection: Upgrade\r\nUpgrade: tcp\r\nContent-Type: application/json";
        write!(
            stream,
            "POST {path} HTTP/1.1\r\n{headers}\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        )
        .expect("failed to send the request");
        let head = read_until(&mut stream, "\r\n\r\n");
        assert!(head.starts_with("HTTP/1.1 101"), "{head}");
        stream
    }

    fn restart_daemon(&mut self) {
        assert_eq!(self.swarm.hosts[0].stop(), Some(0));
        self.swarm.hosts[0].start_daemon();
    }
}

fn read_until(stream: &mut UnixStream, end: &str) -> String {
    let (mut text, mut byte) = (String::new(), [0]);
    while !text.ends_with(end) {
        stream
            .read_exact(&mut byte)
            .unwrap_or_else(|error| panic!("no {end:?} in {text:?}: {error}"));
        text.push(char::from(byte[0]));
    }
    text
}

fn read_to_end(mut stream: UnixStream) -> String {
    let mut text = String::new();
    stream.read_to_string(&mut text).expect("the stream should end");
    text
}

#[test]
fn a_pause_and_an_update_outlast_the_daemon() {
    let mut fixture = Fixture::new(Swarm::unjoined(1));
    let script = "trap 'exit 0' TERM; echo ready; while read line; do echo got $line; done";
    fixture.run("app", &["-i", "--memory", "64m", "--pids-limit", "50"], script);
    let mut attached = fixture.hijack("/containers/app/attach?stream=1&stdin=1", "");
    fixture.assert_refused("unpause app", "is not paused");
    fixture.docker("pause app").ok();
    attached.write_all(b"line\n").expect("failed to write to stdin");
    for (line, message) in [
        ("pause app", "is already paused"),
        ("start app", "paused container"),
        (
            "exec app true",
            "Container app is paused, unpause the container before exec",
        ),
        (
            "rm app",
            r#"cannot remove container "app": container is paused and must be unpaused first"#,
        ),
        (
            "update --memory 32m --memory-swap 16m app",
            "Minimum memoryswap limit should be larger than memory limit",
        ),
    ] {
        fixture.assert_refused(line, message);
    }
    fixture
        .docker("update --memory 48m --memory-swap 48m --pids-limit 20 --restart on-failure:2 app")
        .ok();
    fixture.assert_events("app", "create start attach pause update");
    drop(attached);
    fixture.assert_refused(
        &format!("run -d --name failed --restart always --user unknown {}", fixture.image),
        "unknown",
    );
    let failure = "{{.State.Status}},{{.State.ExitCode}},{{.State.FinishedAt}},{{.State.Error}}";
    let before = fixture.inspect("failed", failure);
    assert!(
        before.starts_with("created,128,") && before.contains("unknown"),
        "{before}"
    );

    fixture.restart_daemon();
    assert_eq!(
        fixture.inspect("app", "{{.State.Status}},{{.State.Running}},{{.State.Paused}}"),
        "paused,true,true"
    );
    assert!(fixture.docker("ps --format {{.Status}}").ok().ends_with("(Paused)"));
    assert_eq!(
        fixture
            .docker("info -f {{.ContainersPaused}},{{.ContainersRunning}}")
            .ok(),
        "1,0"
    );
    assert_eq!(fixture.docker("logs app").ok(), "ready");
    fixture.docker("unpause app").ok();
    wait_until_eq("the log", TIMEOUT, &"ready\ngot line\n", || {
        fixture.docker("logs app").out
    });
    assert_eq!(
        fixture.inspect("failed", failure),
        before,
        "a container that has never run must not be restarted"
    );
    fixture.docker("rm failed").ok();
    let settings = "{{.HostConfig.Memory}},{{.HostConfig.PidsLimit}},{{.HostConfig.RestartPolicy.Name}}";
    assert_eq!(fixture.inspect("app", settings), "50331648,20,on-failure");
    let memory_limit = || {
        let usage = fixture.docker("stats --no-stream --format {{.MemUsage}} app");
        usage.ok().rsplit(' ').next().unwrap_or_default().to_owned()
    };
    assert_eq!(memory_limit(), "48MiB");

    fixture.docker("pause app").ok();
    fixture.docker("stop -t 30 app").ok();
    assert_eq!(
        fixture.inspect("app", "{{.State.Status}},{{.State.ExitCode}},{{.State.Paused}}"),
        "exited,0,false"
    );
    fixture.assert_refused("pause app", "is not running");
    fixture.docker("update --memory 40m --memory-swap 40m app").ok();
    fixture.docker("start app").ok();
    assert_eq!(memory_limit(), "40MiB");
    fixture.docker("pause app").ok();
    fixture.docker("rm -f app").ok();
    fixture.assert_events(
        "app",
        "unpause pause kill=15 unpause die stop update start pause kill=9 unpause die destroy",
    );
}

#[test]
fn a_pause_suspends_the_health_check() {
    let fixture = Fixture::new(Swarm::unjoined(1));
    let check = |command| {
        [
            "--health-cmd",
            command,
            "--health-interval",
            "100ms",
            "--health-retries",
            "10",
        ]
    };
    fixture.run("app", &check("test ! -e /sick"), IDLE);
    fixture.wait_inspect("app", "{{.State.Health.Status}}", "healthy");
    fixture.docker("pause app").ok();
    // By the time this container has failed 20 checks, the paused one would have failed some too.
    fixture.run("clock", &check("false"), IDLE);
    wait_until_eq("whether 20 checks have failed", TIMEOUT, &true, || {
        fixture
            .inspect("clock", "{{.State.Health.FailingStreak}}")
            .parse()
            .is_ok_and(|count: u32| count >= 20)
    });
    let health = "{{.State.Health.Status}},{{.State.Health.FailingStreak}}";
    assert_eq!(fixture.inspect("app", health), "unhealthy,0");
    fixture.docker("unpause app").ok();
    assert_eq!(fixture.inspect("app", health), "healthy,0");
    fixture.docker("exec app touch /sick").ok();
    fixture.wait_inspect("app", "{{.State.Health.Status}}", "unhealthy");
}

#[test]
fn only_the_stop_signal_suspends_the_restart_policy() {
    let fixture = Fixture::new(Swarm::unjoined(1));
    fixture.run(
        "app",
        &["--restart", "always", "--stop-signal", "TERM"],
        &format!("trap 'exit 1' HUP; {IDLE}"),
    );
    fixture.docker("kill -s HUP app").ok();
    wait_until_eq("the log", TIMEOUT, &"ready\nready\n", || fixture.docker("logs app").out);
    fixture.docker("kill -s TERM app").ok();
    fixture.wait_inspect("app", "{{.State.Status}},{{.RestartCount}}", "exited,1");
}

#[test]
fn a_container_is_listed_while_it_is_being_removed() {
    let fixture = Fixture::new(Swarm::unjoined(1));
    fixture.run(
        "app",
        &[],
        "dd if=/dev/zero of=/large bs=1M count=16 2>/dev/null; echo done",
    );
    // The removal waits for this export, which nobody reads.
    let mut export = UnixStream::connect(fixture.host().socket()).expect("failed to connect");
    export
        .write_all(b"GET /containers/app/export HTTP/1.1\r\nHost: shoal\r\n\r\n")
        .expect("failed to send");
    read_until(&mut export, "\r\n\r\n");
    let _removal = Follower::start(fixture.host().client_command(Client::Docker).args(["rm", "-f", "app"]));
    let listed = |filter: &str| {
        fixture
            .docker(&format!("ps -a --filter {filter} --format {{{{.Status}}}}"))
            .out
    };
    wait_until_eq("the status", TIMEOUT, &"Removal In Progress\n", || {
        listed("status=removing")
    });
    drop(export);
    wait_until_eq("the status", TIMEOUT, &"", || listed("name=app"));
}

#[test]
fn a_wait_reports_why_the_start_failed() {
    let fixture = Fixture::new(Swarm::unjoined(1));
    fixture.assert_refused(&format!("run --name app {} /missing", fixture.image), "/missing");
    let socket = fixture.host().socket().display().to_string();
    let body = run_ok(
        "curl",
        &[
            "-sS",
            "-XPOST",
            "--unix-socket",
            &socket,
            "http://localhost/containers/app/wait",
        ],
    );
    let result: serde_json::Value = serde_json::from_str(&body).expect("the response should be JSON");
    assert_eq!(result["StatusCode"], 127, "{body}");
    assert!(
        result["Error"]["Message"]
            .as_str()
            .is_some_and(|message| message.contains("/missing")),
        "{body}"
    );
}

#[test]
fn restarts_are_counted_and_reported() {
    let mut fixture = Fixture::new(Swarm::unjoined(1));
    let status = "{{.State.Status}},{{.RestartCount}}";
    fixture.run("limited", &["--restart", "on-failure:2"], "echo run; exit 3");
    fixture.run("looping", &["--restart", "always"], "echo run; exit 3");
    fixture.wait_inspect("limited", status, "exited,2");
    fixture.wait_inspect(
        "looping",
        "{{.State.Status}},{{.State.Running}},{{.State.ExitCode}}",
        "restarting,true,3",
    );
    fixture.assert_refused("rm looping", "stop the container before removing or force remove");
    fixture.docker("stop looping").ok();
    assert_eq!(fixture.inspect("looping", "{{.State.Status}}"), "exited");
    fixture.docker("rm looping").ok();

    fixture.restart_daemon();
    fixture.run(
        "temporary",
        &["--rm", "--stop-signal", "USR1"],
        "echo ready; exec sleep 1d",
    );
    fixture.docker("restart -t 1 temporary").ok();
    assert_eq!(fixture.inspect("temporary", status), "running,0");
    for (line, message) in [
        (
            "kill -s NOPE temporary",
            "cannot kill container: temporary: invalid signal: NOPE",
        ),
        ("stop -s NOPE temporary", "invalid signal: NOPE"),
        (
            "rename temporary temporary",
            "Renaming a container with the same name as its current name",
        ),
        (
            "update --restart always temporary",
            "Restart policy cannot be updated because AutoRemove is enabled",
        ),
        ("create --pull never absent", "No such image: absent:latest"),
    ] {
        fixture.assert_refused(line, message);
    }
    fixture.docker("top temporary").ok();
    fixture.assert_events("temporary", "create start kill=10 kill=9 die stop start restart top");
    assert_eq!(fixture.inspect("limited", status), "exited,2");
    assert_eq!(fixture.docker("logs limited").ok(), "run\nrun\nrun");

    let digits = fixture.inspect("limited", "{{.Image}}").replace("sha256:", "");
    fixture.docker(&format!("run --rm --pull never {digits} true")).ok();
    fixture.assert_refused(
        &format!("create --log-driver nope {digits}"),
        "no log driver named 'nope' is registered",
    );
}

#[test]
fn a_new_daemon_starts_dependencies_first_and_finishes_an_interrupted_restart() {
    let mut fixture = Fixture::new(Swarm::unjoined(1));
    let always = ["--restart", "unless-stopped"];
    fixture.run("first", &always, IDLE);
    fixture.run(
        "second",
        &[&always[..], &["--network", "container:first"]].concat(),
        IDLE,
    );
    fixture.run("third", &[&always[..], &["--pid", "container:second"]].concat(), IDLE);
    // It ignores SIGUSR1, so the restart waits until the shutdown sends SIGTERM.
    fixture.run("slow", &always, IDLE);
    let mut command = fixture.host().client_command(Client::Docker);
    let mut restart = Follower::start(command.args(["restart", "-s", "USR1", "-t", "60", "slow"]));
    fixture.assert_events("slow", "create start kill=10");
    fixture.host().shoal(&["system", "shutdown"]).ok();
    restart.wait_line(&["the host is shutting down"], TIMEOUT);

    fixture.restart_daemon();
    let status = "{{.State.Status}},{{.RestartCount}}";
    fixture.wait_inspect("first second third slow", status, &["running,0"; 4].join("\n"));
}

#[test]
fn clients_attach_detach_and_disconnect() {
    let fixture = Fixture::new(Swarm::unjoined(1));
    fixture.run("shell", &["-it"], "echo ready; exec cat");
    assert_eq!(
        read_to_end(fixture.hijack("/containers/shell/attach?logs=1&stream=0&stdout=1", "")),
        "ready\r\n"
    );
    let mut attached = fixture.hijack("/containers/shell/attach?logs=1&stream=1&stdin=1&stdout=1", "");
    attached.write_all(b"typed\n").expect("failed to type");
    assert_eq!(
        read_until(&mut attached, "typed\r\ntyped\r\n"),
        "ready\r\ntyped\r\ntyped\r\n"
    );
    attached.write_all(b"\x10\x11").expect("failed to type");
    assert_eq!(read_to_end(attached), "");
    fixture.assert_events("shell", "create start attach attach detach");

    // The daemon has a pipe from the keeper for each attached client.
    let descriptors = format!("/proc/{}/fd", fixture.host().pid().expect("the daemon runs"));
    let pipes = || {
        let entries = fs::read_dir(&descriptors)
            .expect("failed to list the descriptors")
            .flatten();
        let targets = entries.filter_map(|entry| fs::read_link(entry.path()).ok());
        targets
            .filter(|target| target.to_string_lossy().starts_with("pipe:"))
            .collect::<Vec<_>>()
    };
    let before = pipes();
    let has_new_pipe = || pipes().iter().any(|pipe| !before.contains(pipe));
    let silent = fixture.hijack("/containers/shell/attach?stream=1&stdout=1", "");
    assert!(has_new_pipe());
    drop(silent);
    wait_until_eq("whether the attach is still open", TIMEOUT, &false, has_new_pipe);

    let capabilities = |flags: &str| fixture.docker(&format!("exec {flags} shell grep CapEff /proc/self/status"));
    let [plain, privileged] = ["", "--privileged"].map(|flags| {
        let mask = capabilities(flags)
            .ok()
            .rsplit('\t')
            .next()
            .map(|mask| u64::from_str_radix(mask, 16));
        mask.expect("the line has a mask").expect("the mask is hexadecimal")
    });
    const SYS_ADMIN: u64 = 1 << 21;
    assert_eq!([plain & SYS_ADMIN, privileged & SYS_ADMIN], [0, SYS_ADMIN]);

    let check = [
        "--health-cmd",
        "echo waiting; sleep 1d",
        "--health-interval",
        "100ms",
        "--health-timeout",
        "1s",
    ];
    fixture.run("checked", &check, IDLE);
    wait_for("a health check times out with its output", TIMEOUT, || {
        let log = fixture
            .host()
            .docker(&["inspect", "-f", "{{json .State.Health.Log}}", "checked"])
            .out;
        if log.contains("Health check exceeded timeout (1s): waiting") {
            Ok(())
        } else {
            Err(log)
        }
    });
}

#[test]
fn ending_a_tasks_container_replaces_the_task() {
    let fixture = Fixture::new(Swarm::new(Client::Docker, 1, 0));
    let flags = "--name web --restart-delay 0s --stop-signal KILL";
    fixture
        .docker(&format!("service create -d {flags} {} sleep 1d", fixture.image))
        .ok();
    let next_container = |previous: &str| {
        wait_for("a new task runs", TIMEOUT, || {
            match fixture.docker("ps -q --filter is-task=true").ok() {
                id if id.is_empty() || id == previous => Err(id.to_owned()),
                id => Ok(id.to_owned()),
            }
        })
    };
    let mut container = next_container("");
    fixture.assert_refused(&format!("update --memory 64m {container}"), "belongs to a service");
    for command in ["stop", "kill", "restart", "rm -f"] {
        fixture.docker(&format!("{command} {container}")).ok();
        container = next_container(&container);
    }
    fixture.swarm.wait_running(0, "web", 1, &[]);
    fixture.docker("service rm web").ok();
    wait_until_eq("the containers", TIMEOUT, &"", || fixture.docker("ps -aq").out);
}

#[test]
fn only_a_container_that_keeps_nothing_has_a_volatile_root_and_it_can_restart() {
    let fixture = Fixture::new(Swarm::unjoined(1));
    let is_volatile = |name: &str| {
        fixture
            .docker(&format!("exec {name} cat /proc/mounts"))
            .ok()
            .contains("volatile")
    };
    fixture.run("kept", &[], IDLE);
    fixture.run("writer", &["--rm", "-v", "data:/data"], IDLE);
    fixture.run("brief", &["--rm"], IDLE);
    assert_eq!(["kept", "writer", "brief"].map(is_volatile), [false, false, true]);
    fixture.docker("exec brief touch /file").ok();
    fixture.docker("restart brief").ok();
    fixture.docker("exec brief test -e /file").ok();
}

#[test]
fn a_power_failure_that_tears_an_auto_removed_container_leaves_only_its_named_volume() {
    let mut fixture = Fixture::new(Swarm::unjoined(1));
    let containers = fixture.host().data_root().join("container");
    let directory = |name: &str| containers.join(fixture.docker(&format!("inspect -f {{{{.Id}}}} {name}")).ok());
    for file in ["record.json", "person.json"] {
        fixture.run(file, &["--rm", "-v", "data:/data"], IDLE);
        fixture.docker(&format!("exec {file} touch /written /data/{file}")).ok();
        fs::write(directory(file).join(file), "").unwrap();
    }
    fixture.run("anonymous", &["--rm", "-v", "/data"], IDLE);
    assert!(!directory("anonymous").join("unsynced").exists());
    // As an auto-removal leaves it that has only begun.
    let removed = containers.join(fixture.docker(&format!("create --rm {}", fixture.image)).ok());
    fs::rename(&removed, removed.with_extension("removed")).unwrap();
    fixture.swarm.hosts[0].power_cycle();
    wait_until_eq("the directories", TIMEOUT, &0, || {
        fs::read_dir(&containers).unwrap().count()
    });
    assert_eq!(fixture.docker("volume ls -q").ok(), "data");
    let listed = fixture.docker(&format!(
        "run --rm --name record.json -v data:/data {} ls /data",
        fixture.image
    ));
    assert_eq!(listed.ok(), "person.json\nrecord.json");
    fixture.docker("volume rm data").ok();
    fixture.docker(&format!("rmi {}", fixture.image)).ok();
    wait_until_eq("the directories", TIMEOUT, &0, || {
        fs::read_dir(&containers).unwrap().count()
    });
}

#[test]
fn a_first_run_is_restarted_or_removed_after_a_power_failure_that_undid_its_record() {
    let mut fixture = Fixture::new(Swarm::unjoined(1));
    for (name, flag) in [
        ("server", "--restart=always"),
        ("brief", "--rm"),
        ("unstarted", "--restart=always"),
    ] {
        let created = fixture.docker(&format!(
            "create --name {name} --network host {flag} {} sleep 1d",
            fixture.image
        ));
        let path = fixture
            .host()
            .data_root()
            .join("container")
            .join(created.ok())
            .join("record.json");
        let record = fs::read(&path).unwrap();
        if name != "unstarted" {
            fixture.docker(&format!("start {name}")).ok();
        }
        fs::write(path, record).unwrap();
    }
    fixture.swarm.hosts[0].power_cycle();
    wait_until_eq("the containers", TIMEOUT, &"unstarted:created\nserver:running", || {
        fixture.docker("ps -a --format {{.Names}}:{{.State}}").ok().to_owned()
    });
}
