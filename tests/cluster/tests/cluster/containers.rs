//! A task's container as seen through both CLIs: mounts, limits, users, exec, logs, health checks and exit codes.

use std::time::Duration;

use shoal_cluster_tests::{Client, CommandOutput, Swarm, run, wait_for, wait_until_eq};

const TIMEOUT: Duration = Duration::from_secs(30);
const CLIENTS: [Client; 2] = [Client::Docker, Client::Shoal];

/// A single-node swarm and a busybox image.
struct Fixture {
    swarm: Swarm,
    image: String,
    _registry: shoal_cluster_tests::Registry,
}

impl Fixture {
    fn new() -> Self {
        let swarm = Swarm::new(Client::Shoal, 1, 0);
        let registry = swarm.start_registry();
        let image = registry.push_shell("shell", "1");
        Self {
            swarm,
            image,
            _registry: registry,
        }
    }

    fn cli(&self, client: Client, arguments: &[&str]) -> CommandOutput {
        self.swarm.hosts[0].client(client, arguments)
    }

    /// Creates the service `NAME-CLIENT`. The suffix avoids confusion with leftovers from the other client's run.
    fn create(&self, client: Client, name: &str, flags: &[&str], command: &[&str]) {
        let create = ["service", "create", "-d", "--name", &service_name(name, client)];
        self.cli(client, &[&create[..], flags, &[&self.image], command].concat())
            .ok();
    }

    fn remove(&self, client: Client, names: &[&str]) {
        let names: Vec<String> = names.iter().map(|name| service_name(name, client)).collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        self.cli(client, &[&["service", "rm"], &names[..]].concat()).ok();
    }

    /// Waits for a service's running container and returns its ID.
    fn container(&self, client: Client, name: &str) -> String {
        let service = service_name(name, client);
        let label = format!("label=com.docker.swarm.service.name={service}");
        wait_for(&format!("{service} is running"), TIMEOUT, || {
            let list = self.cli(client, &["ps", "-q", "--no-trunc", "--filter", &label]);
            let tasks = || self.cli(client, &["service", "ps", "--no-trunc", &service]).out;
            list.out.lines().next().map(str::to_owned).ok_or_else(tasks)
        })
    }

    /// Waits for the task of a non-restarting service to terminate, and returns `STATE|ERROR`.
    fn wait_terminated(&self, client: Client, name: &str) -> String {
        let service = service_name(name, client);
        wait_for(&format!("{service} terminates"), TIMEOUT, || {
            let format = ["--no-trunc", "--format", "{{.CurrentState}}|{{.Error}}"];
            let list = self.cli(client, &[&["service", "ps", &service], &format[..]].concat());
            let terminated = ["Complete", "Failed", "Rejected"]
                .iter()
                .any(|state| list.out.starts_with(state));
            if terminated {
                Ok(list.out.trim().to_owned())
            } else {
                Err(format!("{}{}", list.out, list.err))
            }
        })
    }
}

fn service_name(name: &str, client: Client) -> String {
    format!("{name}-{client:?}").to_lowercase()
}

#[test]
fn task_container_matches_its_spec() {
    let fixture = Fixture::new();
    for client in CLIENTS {
        mounts_and_identity(&fixture, client);
        limits(&fixture, client);
        image_usage_and_issuer_are_reported(&fixture, client);
        exec(&fixture, client);
        logs(&fixture, client);
        health(&fixture, client);
        exit_statuses(&fixture, client);
    }
}

/// `stats`, `top`, `history` and the prune commands work with the Docker CLI.
#[test]
fn resource_usage_is_reported_and_pruned() {
    let fixture = Fixture::new();
    let docker = |arguments: &[&str]| fixture.cli(Client::Docker, arguments);
    fixture.create(Client::Docker, "busy", &[], &["sh", "-c", "while :; do :; done"]);
    let container = fixture.container(Client::Docker, "busy");
    let stats = docker(&[
        "stats",
        "--no-stream",
        "--format",
        "{{.CPUPerc}} {{.MemUsage}} {{.PIDs}}",
        &container,
    ]);
    let share: f64 = stats
        .ok()
        .split('%')
        .next()
        .and_then(|share| share.parse().ok())
        .expect("stats should print a percentage");
    assert!(share > 1.0 && stats.out.contains("iB / "), "{}", stats.out);
    let top = docker(&["top", &container]);
    assert!(
        top.ok().starts_with("UID") && top.out.contains("while :"),
        "{}",
        top.out
    );
    assert!(
        docker(&["top", &container, "--sort"])
            .expect_failure()
            .contains("-o with any of")
    );
    fixture.remove(Client::Docker, &["busy"]);

    let image = fixture.image.as_str();
    for (name, command) in [("written", "head -c 100000 /dev/zero > /file"), ("kept", "true")] {
        docker(&[
            "run", "--name", name, "--label", name, "-v", "/data", image, "sh", "-c", command,
        ])
        .ok();
    }
    docker(&["volume", "create", "named"]).ok();
    docker(&["tag", image, "other:1"]).ok();
    assert!(docker(&["history", "other:1"]).ok().contains("MB"));
    let pruned = docker(&["container", "prune", "-f", "--filter", "label!=kept"]);
    assert!(pruned.ok().contains("Total reclaimed space: 100kB"), "{}", pruned.out);
    assert_eq!(
        docker(&["ps", "-a", "--filter", "status=exited", "--format", "{{.Names}}"]).ok(),
        "kept"
    );
    // Pruning removes only anonymous volumes that no container uses.
    let freed = docker(&["system", "prune", "-af", "--volumes", "--filter", "label!=kept"]);
    assert_eq!(freed.code, 0, "{}{}", freed.out, freed.err);
    let volumes = docker(&["volume", "ls", "-q"]);
    assert!(
        volumes.ok().contains("named") && volumes.out.lines().count() == 2,
        "{}",
        volumes.out
    );
    assert!(
        docker(&["images", "-q"]).ok() != "",
        "an image in use should not be pruned"
    );
    docker(&["rm", "-v", "kept"]).ok();
    wait_for("the image is pruned once it is unused", TIMEOUT, || {
        let pruned = docker(&["image", "prune", "-af"]);
        let left = docker(&["images", "-q"]).out;
        if left.trim().is_empty() {
            Ok(())
        } else {
            Err(format!("{}{}", pruned.out, pruned.err))
        }
    });
}

fn mounts_and_identity(fixture: &Fixture, client: Client) {
    let shared = fixture.swarm.directory().join("shared");
    std::fs::create_dir_all(&shared).expect("failed to create the directory");
    std::fs::write(shared.join("greeting"), "hello\n").expect("failed to write the file");
    let bind = format!("type=bind,source={},target=/shared,readonly", shared.display());
    let flags = ["--mount", &bind, "--mount", "type=volume,source=data,target=/data"];
    let more = [
        "--mount",
        "type=tmpfs,target=/scratch,tmpfs-size=1m",
        "--hostname",
        "box-1",
    ];
    let rest = [
        "--env",
        "A=b c",
        "--workdir",
        "/tmp",
        "--user",
        "1000:1000",
        "--ulimit",
        "nofile=77:99",
    ];
    let process = [
        "--cap-drop",
        "ALL",
        "--read-only",
        "--container-label",
        "tier=test",
        "--host",
        "db:10.9.9.9",
    ];
    fixture.create(
        client,
        "mounts",
        &[&flags[..], &more, &rest, &process].concat(),
        &["sleep", "1000"],
    );
    let container = fixture.container(client, "mounts");
    let exec_script = |script: &str| fixture.cli(client, &["exec", &container, "sh", "-c", script]);
    assert_eq!(exec_script("cat /shared/greeting").ok(), "hello");
    assert!(
        exec_script("echo x > /shared/greeting")
            .expect_failure()
            .contains("Read-only"),
        "{client:?}"
    );
    assert_eq!(
        exec_script("echo \"$A $(hostname) $(pwd) $(id -u):$(id -g) $(ulimit -n)\"").ok(),
        "b c box-1 /tmp 1000:1000 77"
    );
    assert!(
        exec_script("touch /here").expect_failure().contains("Read-only"),
        "{client:?}"
    );
    assert!(
        exec_script("df -k /scratch | tail -1").ok().contains("1024"),
        "{client:?}"
    );
    assert!(
        exec_script("grep CapEff /proc/self/status")
            .ok()
            .ends_with("0000000000000000"),
        "{client:?}"
    );
    assert!(exec_script("ls /data").code == 0, "{client:?}");
    let format =
        "{{index .Config.Labels \"tier\"}} {{len .Mounts}} {{len .HostConfig.Ulimits}} {{.HostConfig.ExtraHosts}}";
    assert_eq!(
        fixture.cli(client, &["inspect", "--format", format, &container]).ok(),
        "test 3 1 [db:10.9.9.9]"
    );
    fixture.remove(client, &["mounts"]);
}

/// `system df` counts a running container's image as active, and `node inspect` shows the certificate issuer.
fn image_usage_and_issuer_are_reported(fixture: &Fixture, client: Client) {
    fixture.create(client, "counted", &[], &["sleep", "100000"]);
    fixture.container(client, "counted");
    let disk_usage = fixture.swarm.hosts[0].docker(&["system", "df", "--format", "{{.Type}} {{.Active}}"]);
    assert!(disk_usage.ok().contains("Images 1"), "{}", disk_usage.out);
    let issuer = fixture.cli(
        client,
        &["node", "inspect", "--format", "{{json .Description.TLSInfo}}", "self"],
    );
    for field in ["CertIssuerSubject", "CertIssuerPublicKey"] {
        assert!(
            issuer.ok().contains(&format!("\"{field}\":\"M")),
            "{client:?} {field} should be DER: {}",
            issuer.out
        );
    }
    fixture.remove(client, &["counted"]);
}

fn limits(fixture: &Fixture, client: Client) {
    let flags = ["--limit-memory", "32M", "--limit-cpu", "0.5", "--limit-pids", "20"];
    fixture.create(client, "limits", &flags, &["sleep", "1000"]);
    let container = fixture.container(client, "limits");
    let format = "{{.HostConfig.Memory}} {{.HostConfig.NanoCpus}} {{.HostConfig.PidsLimit}}";
    let inspected = fixture.cli(client, &["inspect", "--format", format, &container]);
    assert_eq!(inspected.ok(), "33554432 500000000 20");
    let script = "cat /sys/fs/cgroup/memory/memory.limit_in_bytes 2>/dev/null || cat /sys/fs/cgroup/memory.max";
    assert_eq!(
        fixture.cli(client, &["exec", &container, "sh", "-c", script]).ok(),
        "33554432"
    );
    let forks = "for i in $(seq 40); do sleep 5 & done; wait";
    let error = fixture
        .cli(client, &["exec", &container, "sh", "-c", forks])
        .expect_failure();
    assert!(error.contains("fork"), "{error}");
    fixture.remove(client, &["limits"]);
}

fn exec(fixture: &Fixture, client: Client) {
    fixture.create(client, "exec", &[], &["sleep", "1000"]);
    let container = fixture.container(client, "exec");
    let output = fixture.cli(
        client,
        &["exec", &container, "sh", "-c", "echo out; echo err >&2; exit 7"],
    );
    assert_eq!(
        (output.code, output.out.trim(), output.err.trim()),
        (7, "out", "err"),
        "{client:?}"
    );
    let user = [
        "exec",
        "-u",
        "guest",
        "-w",
        "/tmp",
        "-e",
        "B=c",
        &container,
        "sh",
        "-c",
        "echo $(id -un) $(pwd) $B",
    ];
    assert_eq!(fixture.cli(client, &user).ok(), "guest /tmp c");
    let missing = fixture.cli(client, &["exec", &container, "nothing"]);
    assert!(
        missing.code == 127 && missing.expect_failure().contains("nothing"),
        "{client:?} {missing:?}"
    );
    // Stdin and its EOF reach the process, and `-t` allocates a terminal of the client's size.
    let program = fixture.swarm.hosts[0]
        .client_command(client)
        .get_program()
        .to_string_lossy()
        .into_owned();
    let socket = format!("unix://{}", fixture.swarm.hosts[0].socket().display());
    let piped = format!("printf 'one\\ntwo\\n' | {program} -H {socket} exec -i {container} wc -l");
    assert_eq!(
        run(std::process::Command::new("sh").args(["-c", &piped]), TIMEOUT).ok(),
        "2"
    );
    let typed = format!("stty rows 33 cols 101; {program} -H {socket} exec -it {container} sh -c 'tty; stty size'");
    let seen = run(
        std::process::Command::new("script").args(["-qec", &typed, "/dev/null"]),
        TIMEOUT,
    );
    assert!(
        seen.ok().contains("/dev/pts/") && seen.out.contains("33 101"),
        "{client:?} {}",
        seen.out
    );
    fixture.remove(client, &["exec"]);
}

fn logs(fixture: &Fixture, client: Client) {
    let script = "for i in 1 2 3; do echo line $i; done; echo problem >&2; sleep 1000";
    fixture.create(client, "logs", &["--stop-grace-period", "1s"], &["sh", "-c", script]);
    let container = fixture.container(client, "logs");
    let all = wait_for("all lines are logged", TIMEOUT, || {
        let all = fixture.cli(client, &["logs", &container]);
        if all.err.contains("problem") {
            Ok(all)
        } else {
            Err(all.out)
        }
    });
    assert_eq!(
        (all.out.as_str(), all.err.as_str()),
        ("line 1\nline 2\nline 3\n", "problem\n"),
        "{client:?}"
    );
    let last = fixture.cli(client, &["logs", "--tail", "2", &container]);
    assert_eq!(format!("{}{}", last.out, last.err), "line 3\nproblem\n", "{client:?}");
    let stamped = fixture.cli(client, &["logs", "-t", "--tail", "1", &container]);
    assert!(
        stamped.err.starts_with("20") && stamped.err.ends_with("Z problem\n"),
        "{client:?} {}",
        stamped.err
    );
    assert_eq!(
        fixture
            .cli(client, &["logs", "--since", "2999-01-01T00:00:00Z", &container])
            .ok(),
        ""
    );
    // `logs -f` exits when the container does.
    let follow = fixture.swarm.hosts[0]
        .client_command(client)
        .args(["logs", "-f", &container])
        .stdout(std::process::Stdio::null())
        .stderr(std::process::Stdio::null())
        .spawn();
    let mut follow = follow.expect("failed to start the client");
    fixture.remove(client, &["logs"]);
    wait_for("logs -f exits", TIMEOUT, || match follow.try_wait() {
        Ok(Some(status)) => Ok(status),
        other => Err(format!("{other:?}")),
    });
}

fn health(fixture: &Fixture, client: Client) {
    let check = [
        "--health-cmd",
        "test -e /tmp",
        "--health-interval",
        "200ms",
        "--stop-grace-period",
        "1s",
    ];
    fixture.create(client, "well", &check, &["sleep", "1000"]);
    let container = fixture.container(client, "well");
    wait_for("the container is listed as healthy", TIMEOUT, || {
        let list = fixture.cli(
            client,
            &[
                "ps",
                "--no-trunc",
                "--filter",
                "health=healthy",
                "--format",
                "{{.ID}} {{.Status}}",
            ],
        );
        if list.out.contains(&container) && list.out.contains("(healthy)") {
            Ok(())
        } else {
            Err(list.out)
        }
    });
    let state = fixture.cli(client, &["inspect", "--format", "{{.State.Health.Status}}", &container]);
    assert_eq!(state.ok(), "healthy");
    let others = fixture.cli(client, &["ps", "-aq", "--no-trunc", "--filter", "health=unhealthy"]);
    assert!(!others.ok().contains(&container), "{client:?} {}", others.out);
    let unknown = fixture
        .cli(client, &["ps", "--filter", "status=bogus"])
        .expect_failure();
    assert!(
        unknown.contains("status=bogus") && unknown.contains("running"),
        "{client:?} {unknown}"
    );
    fixture.remove(client, &["well"]);
}

fn exit_statuses(fixture: &Fixture, client: Client) {
    let once = ["--restart-condition", "none"];
    fixture.create(client, "fine", &once, &["true"]);
    assert!(
        fixture.wait_terminated(client, "fine").starts_with("Complete"),
        "{client:?}"
    );
    fixture.create(client, "seven", &once, &["sh", "-c", "exit 7"]);
    let seven = fixture.wait_terminated(client, "seven");
    assert!(
        seven.starts_with("Failed") && seven.contains("task: non-zero exit (7)"),
        "{client:?} {seven}"
    );
    let exited = fixture.cli(client, &["ps", "-q", "--filter", "exited=7"]);
    assert!(!exited.ok().is_empty(), "{client:?}");
    // Send the signal from the host, because PID 1 cannot be killed from inside its namespace.
    fixture.create(client, "killed", &once, &["sleep", "1000"]);
    let container = fixture.container(client, "killed");
    let pid = fixture.cli(client, &["inspect", "--format", "{{.State.Pid}}", &container]);
    let pid = nix::unistd::Pid::from_raw(pid.ok().parse().expect("inspect should print a PID"));
    nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGKILL).expect("failed to kill the container");
    let killed = fixture.wait_terminated(client, "killed");
    assert!(killed.contains("task: non-zero exit (137)"), "{client:?} {killed}");
    let greedy = ["sh", "-c", "x=xxxxxxxxxxxxxxxx; while true; do x=$x$x; done"];
    fixture.create(
        client,
        "greedy",
        &[&once[..], &["--limit-memory", "16M"]].concat(),
        &greedy,
    );
    let greedy = fixture.wait_terminated(client, "greedy");
    assert!(
        greedy.contains("137") && greedy.to_lowercase().contains("memory"),
        "{client:?} {greedy}"
    );
    fixture.create(client, "absent", &once, &["/no/such/program"]);
    let absent = fixture.wait_terminated(client, "absent");
    assert!(absent.contains("/no/such/program"), "{client:?} {absent}");
    // The configured stop signal is sent first. A container that ignores it is killed after the grace period.
    let stop_flags = ["--stop-signal", "SIGUSR1", "--stop-grace-period", "300ms"];
    fixture.create(
        client,
        "deaf",
        &stop_flags,
        &["sh", "-c", "trap '' USR1; while true; do sleep 1; done"],
    );
    let container = fixture.container(client, "deaf");
    fixture.remove(client, &["fine", "seven", "killed", "greedy", "absent", "deaf"]);
    wait_for("the container that ignores its stop signal is killed", TIMEOUT, || {
        let list = fixture.cli(client, &["ps", "-aq", "--no-trunc"]);
        if list.ok().contains(&container) {
            Err(list.out)
        } else {
            Ok(())
        }
    });
}

#[test]
fn task_on_sixty_networks_reaches_its_host_and_a_neighbour() {
    let (fixture, client) = (Fixture::new(), Client::Docker);
    let networks: Vec<String> = (0..60).map(|number| format!("net{number}")).collect();
    let mut flags = vec![
        "--host",
        "home:host-gateway",
        "--publish",
        "8080:80",
        "--stop-grace-period",
        "1h",
    ];
    for network in &networks {
        fixture.swarm.cli_ok(&format!("network create -d overlay {network}"));
        flags.extend(["--network", network]);
    }
    fixture.create(client, "proxy", &flags, &["httpd", "-f"]);
    fixture.create(
        client,
        "last",
        &["--network", "net59", "--host", "home:host-gateway"],
        &["httpd", "-f", "-h", "/etc"],
    );
    let script = "ping -c 1 -W 1 home && timeout 2 wget -qO- http://last-docker/hostname";
    for container in ["proxy", "last"].map(|name| fixture.container(client, name)) {
        wait_for("the host and the neighbour respond", TIMEOUT, || {
            let output = fixture.cli(client, &["exec", &container, "sh", "-c", script]);
            if output.code == 0 {
                Ok(())
            } else {
                Err(output.out + &output.err)
            }
        });
    }
    // Leaving must not wait for the one-hour grace period.
    fixture.swarm.cli_ok("swarm leave --force");
}

#[test]
fn tmpfs_allows_execution_only_with_the_exec_option() {
    let fixture = Fixture::new();
    for (tmpfs, runs) in [("/t:exec", true), ("/t", false)] {
        let line = [
            "run",
            "--rm",
            "--tmpfs",
            tmpfs,
            &fixture.image,
            "sh",
            "-c",
            "cp /bin/sh /t/true && /t/true",
        ];
        let ran = fixture.cli(Client::Docker, &line);
        assert_eq!(ran.code == 0, runs, "{}", ran.err);
    }
}

#[test]
fn host_shutdown_stops_standalone_containers_together_and_keeps_their_restart_policies() {
    let mut swarm = Swarm::unjoined(1);
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    // A container exits cleanly only after all three have received their signal.
    let script = "trap 'touch /out/$0; until [ $(ls /out | wc -l) = 3 ]; do sleep 0.1; done; exit 0' USR1; \
                  echo ready; sleep 1d & wait";
    let policies = ["always", "unless-stopped", "no"];
    for policy in policies {
        let flags = format!("run -d --name {policy} --restart {policy} --stop-signal USR1 -v out:/out {image} sh -c");
        let arguments: Vec<&str> = flags.split_whitespace().chain([script, policy]).collect();
        swarm.hosts[0].docker(&arguments).ok();
        wait_until_eq("the container's log", TIMEOUT, &"ready", || {
            swarm.cli_ok(&format!("logs {policy}"))
        });
    }
    let inspect = |swarm: &Swarm, field: &str| swarm.cli_ok(&format!("inspect -f {field} {}", policies.join(" ")));

    swarm.hosts[0].shoal(&["system", "shutdown"]).ok();
    assert_eq!(
        inspect(&swarm, "{{.State.Running}},{{.State.ExitCode}}"),
        "false,0\nfalse,0\nfalse,0"
    );
    let refused = swarm.hosts[0].docker(&["start", "unless-stopped"]).expect_failure();
    assert!(refused.contains("the host is shutting down"), "{refused}");

    swarm.hosts[0].stop();
    swarm.hosts[0].start_daemon();
    wait_until_eq("which containers run", TIMEOUT, &"true\ntrue\nfalse", || {
        inspect(&swarm, "{{.State.Running}}")
    });
}
