//! A manager reaches the container of a task on another node, and nobody else does.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::{Value, from_str, json};
use shoal_cluster_tests::{
    Client, CommandOutput, EchoConnection, Follower, Host, Swarm, hold_for, run, sized, wait_for,
};

const TIMEOUT: Duration = Duration::from_secs(60);

/// More than the buffers of all sockets between a task and a client hold.
const LARGE_BYTES: usize = 16 << 20;

/// The task of the service `web`, which runs an echo server on the last host.
struct Task {
    id: String,
    name: String,
    container: String,
}

fn start_task(swarm: &Swarm, image: &str) -> Task {
    let constraint = format!("--constraint=node.hostname==host{}", swarm.hosts.len());
    let script = format!("echo started; exec {}", EchoConnection::SERVER);
    let create = [
        "service",
        "create",
        "-d",
        "--name=web",
        "--mount=type=volume,src=data,dst=/data",
        &constraint,
    ];
    swarm
        .cli(0, &[&create[..], &["--entrypoint=sh", image, "-c", &script]].concat())
        .ok();
    let line = swarm.wait_running(0, "web", 1, &[]).remove(0);
    let id = line.split(' ').next().unwrap_or_default();
    let container = swarm.cli_ok(&format!(
        "inspect --format {{{{.Status.ContainerStatus.ContainerID}}}} {id}"
    ));
    Task {
        id: id.to_owned(),
        name: format!("web.1.{id}"),
        container,
    }
}

/// Runs a program that calls a client of `host`. The client's path is its next argument.
fn with_client(host: &Host, client: Client, program: &[&str], arguments: &[&str]) -> CommandOutput {
    let client = host.client_command(client);
    let mut command = Command::new(program[0]);
    command.envs(client.get_envs().filter_map(|(key, value)| Some((key, value?))));
    run(
        command.args(&program[1..]).arg(client.get_program()).args(arguments),
        TIMEOUT,
    )
}

fn follow(host: &Host, client: Client, arguments: &[&str]) -> Follower {
    Follower::start(host.client_command(client).args(arguments))
}

#[test]
fn a_manager_reaches_a_task_on_another_node() {
    let swarm = Swarm::new(Client::Docker, 2, 1);
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    let task = start_task(&swarm, &image);
    let manager = &swarm.hosts[1 - swarm.leader(0)];
    wait_for("the follower knows the task", TIMEOUT, || {
        let output = manager.docker(&["container", "inspect", &task.container]);
        if output.code == 0 { Ok(()) } else { Err(output.err) }
    });

    let mut paused = manager.client_command(Client::Docker);
    paused.args(["exec", &task.name, "head", "-c", &LARGE_BYTES.to_string(), "/dev/zero"]);
    let paused = paused.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap();

    exec_works(manager, Client::Docker, &["exec"], &task.name);
    exec_works(manager, Client::Shoal, &["service", "exec"], "web.1");
    reading_works(manager, &task);
    the_name_also_means_the_task(manager, &task);
    volumes_are_listed(manager, &task);
    copying_works(manager, &task, swarm.directory());
    port_forwarding_works(manager);

    // The full length exceeds the TCP user timeout of other streams between nodes.
    hold_for(Duration::from_secs(sized(0, 40)), || {});
    let output = paused.wait_with_output().unwrap();
    assert_eq!((output.status.code(), output.stdout.len()), (Some(0), LARGE_BYTES));

    let standalone = swarm
        .cli(2, &["run", "-d", "--entrypoint=sleep", &image, "600"])
        .ok()
        .to_owned();
    for arguments in [
        ["logs", &standalone],
        ["logs", &task.container[..11]],
        ["kill", &task.name],
    ] {
        assert!(
            manager
                .docker(&arguments)
                .expect_failure()
                .contains("No such container"),
            "{arguments:?}"
        );
    }
    only_current_managers_are_served(&swarm, &task);
}

fn exec_works(manager: &Host, client: Client, exec: &[&str], target: &str) {
    let output = manager.client(
        client,
        &[exec, &[target, "sh", "-c", "echo out; echo err >&2; exit 7"]].concat(),
    );
    assert_eq!(
        (output.code, output.out.as_str(), output.err.as_str()),
        (7, "out\n", "err\n")
    );

    let pipe = ["sh", "-c", r#"head -c 1000000 /dev/zero | "$@""#, "sh"];
    assert_eq!(
        with_client(manager, client, &pipe, &[exec, &["-i", target, "wc", "-c"]].concat()).ok(),
        "1000000"
    );

    let script = r#"await() { until [ "$(stty size)" = "$1" ]; do sleep 0.1; done; }
        await "24 80"; echo ready; await "50 132"; exit 9"#;
    let terminal = ["python3", "-c", include_str!("remote_tasks_terminal.py")];
    let output = with_client(
        manager,
        client,
        &terminal,
        &[exec, &["-it", target, "sh", "-c", script]].concat(),
    );
    assert_eq!(output.code, 9, "{}", output.err);
}

fn reading_works(manager: &Host, task: &Task) {
    let mut stats = follow(
        manager,
        Client::Docker,
        &["stats", "--format", "{{.Name}} {{.PIDs}}", &task.container],
    );
    let short_id = &task.container[..12];
    assert_eq!(
        manager.docker(&["inspect", "--format", "{{.Name}}", short_id]).ok(),
        format!("/{}", task.name)
    );
    assert_eq!(
        manager.docker(&["inspect", "--format", "{{.Spec.Name}}", "web"]).ok(),
        "web"
    );
    assert!(manager.docker(&["top", short_id]).ok().contains("nc -ll"));

    let mut logs = follow(manager, Client::Docker, &["logs", "--follow", &task.name]);
    logs.wait_line(&["started"], TIMEOUT);
    manager
        .docker(&["exec", &task.name, "sh", "-c", "echo later > /proc/1/fd/1"])
        .ok();
    logs.wait_line(&["later"], TIMEOUT);
    stats.wait_line(&[&task.name], TIMEOUT);

    // A node that answers late on a busy machine has an error instead of figures.
    let sample = |command: &[&str], expected: &[&str]| {
        wait_for("every node sends a sample", TIMEOUT, || {
            let output = manager.shoal(&[command, &["--no-stream"]].concat());
            if output.ok().lines().eq(expected.iter().copied()) {
                Ok(())
            } else {
                Err(output.out)
            }
        });
    };
    sample(
        &["service", "stats", "--format", "{{.Name}} {{.Node}}{{.Error}}"],
        &["web.1 host3"],
    );
    sample(
        &["node", "stats", "--format", "{{.Hostname}} {{.Tasks}}{{.Error}}"],
        &["host1 0", "host2 0", "host3 1"],
    );
}

fn the_name_also_means_the_task(manager: &Host, task: &Task) {
    let inspect = |client, arguments: &[&str]| {
        manager
            .client(client, &[&["inspect"], arguments].concat())
            .ok()
            .to_owned()
    };
    let template = "--format={{.Status.State}} {{.NodeID}} {{.Slot}}";
    assert_eq!(
        inspect(Client::Docker, &[template, &task.name]),
        inspect(Client::Docker, &[template, &task.id])
    );
    assert_eq!(
        inspect(Client::Docker, &["--format={{.ID}}", &task.name]),
        task.container
    );
    let [both, only_task] =
        [&task.name, &task.id].map(|name| from_str::<Value>(&inspect(Client::Docker, &[name])).unwrap());
    for (key, value) in only_task[0].as_object().unwrap() {
        assert_eq!(&both[0][key], value, "{key}");
    }
    assert_eq!(
        inspect(Client::Shoal, &[&task.name]),
        inspect(Client::Shoal, &[&task.id])
    );
}

fn volumes_are_listed(manager: &Host, task: &Task) {
    wait_for("the other node lists its volume", TIMEOUT, || {
        let mut curl = Command::new("curl");
        curl.args(["-sS", "--noproxy", "*", "--unix-socket"])
            .arg(manager.socket());
        let output = run(curl.arg("http://localhost/shoal/volumes"), TIMEOUT);
        let node = &from_str::<Value>(output.ok()).unwrap()["Nodes"][2];
        let expected = json!([{"Name": "data", "Driver": "local", "Containers": [task.name]}]);
        if node["Hostname"] == "host3" && node["Volumes"] == expected {
            Ok(())
        } else {
            Err(output.out)
        }
    });
}

fn copying_works(manager: &Host, task: &Task, directory: &Path) {
    let content: Vec<u8> = (0..=250).cycle().take(LARGE_BYTES).collect();
    let [sent, received] = ["sent", "received"].map(|name| directory.join(name).to_string_lossy().into_owned());
    std::fs::write(&sent, &content).unwrap();
    manager.docker(&["cp", &sent, &format!("{}:/large", task.name)]).ok();
    manager.shoal(&["service", "cp", "web:/large", &received]).ok();
    assert!(std::fs::read(&received).unwrap() == content);

    std::fs::write(&sent, "small").unwrap();
    manager.shoal(&["service", "cp", &sent, "web:/small"]).ok();
    manager
        .docker(&["cp", &format!("{}:/small", task.name), &received])
        .ok();
    assert_eq!(std::fs::read_to_string(&received).unwrap(), "small");
}

fn port_forwarding_works(manager: &Host) {
    let mut forward = follow(
        manager,
        Client::Shoal,
        &["service", "port-forward", "web", "0:80", "0:81"],
    );
    let [mut open, _closed] = ["to port 80 ", "to port 81 "].map(|port| {
        let line = forward.wait_line(&["Forwarding", port], TIMEOUT);
        TcpStream::connect(line.split(' ').nth(1).unwrap()).unwrap()
    });
    open.set_read_timeout(Some(TIMEOUT)).unwrap();
    open.write_all(b"hello").unwrap();
    open.shutdown(Shutdown::Write).unwrap();
    let mut echoed = String::new();
    open.read_to_string(&mut echoed).unwrap();
    assert_eq!(echoed, "hello");
    forward.wait_line(&["port 81", "Connection refused"], TIMEOUT);
}

/// Demotes the second host.
fn only_current_managers_are_served(swarm: &Swarm, task: &Task) {
    let expect = |certificates: &Path, server: usize, expected: &str| {
        for service in ["api", "move"] {
            wait_for(
                &format!("the service {service} of host{} answers {expected:?}", server + 1),
                TIMEOUT,
                || {
                    let mut python = swarm.hosts[1].command("python3");
                    python
                        .args(["-c", include_str!("remote_tasks_peer.py")])
                        .arg(certificates);
                    let output = run(python.args([&swarm.hosts[server].address(), service]), TIMEOUT);
                    if output.out.contains(expected) {
                        Ok(())
                    } else {
                        Err(output.out + &output.err)
                    }
                },
            );
        }
    };
    let (current, former) = (
        swarm.hosts[1].data_root().join("swarm/certificates"),
        swarm.directory().join("former"),
    );
    run(Command::new("cp").arg("-rL").arg(&current).arg(&former), TIMEOUT).ok();
    for server in [0, 2] {
        expect(&former, server, "accepted");
    }
    swarm.cli_ok("node demote host2");
    for server in [0, 2] {
        expect(&former, server, "current manager");
        expect(&current, server, "only managers");
    }
    for reference in [&task.name, &task.container] {
        wait_for("a worker forwards nothing", TIMEOUT, || {
            let error = swarm.cli(1, &["exec", reference, "true"]).expect_failure();
            if error.contains("No such container") {
                Ok(())
            } else {
                Err(error)
            }
        });
    }
    swarm.cli(0, &["exec", &task.name, "true"]).ok();
}

#[test]
fn streams_end_with_the_name_of_a_node_that_goes_away() {
    let mut swarm = Swarm::new(Client::Docker, 1, 1);
    let registry = swarm.start_registry();
    let task = start_task(&swarm, &registry.push_shell("shell", "1"));
    let open_streams = |manager: &Host| {
        let script = "echo started; sleep 600";
        let mut streams = [
            follow(manager, Client::Docker, &["exec", &task.name, "sh", "-c", script]),
            follow(manager, Client::Shoal, &["service", "exec", "web", "sh", "-c", script]),
            follow(manager, Client::Docker, &["logs", "--follow", &task.name]),
        ];
        for stream in &mut streams {
            stream.wait_line(&["started"], TIMEOUT);
        }
        streams
    };
    let assert_ended = |streams: [Follower; 3]| {
        for mut stream in streams {
            stream.wait_line(&["lost the connection to node host2"], TIMEOUT);
            assert_ne!(stream.wait_exit(TIMEOUT), 0, "{:?}", stream.seen());
        }
    };

    let streams = open_streams(&swarm.hosts[0]);
    assert_eq!(swarm.hosts[1].stop(), Some(0));
    assert_ended(streams);
    assert_eq!(swarm.cli(0, &["inspect", "--format={{.ID}}", &task.name]).ok(), task.id);
    let error = swarm.cli(0, &["container", "inspect", &task.name]).expect_failure();
    assert!(
        error.contains("No such container") && error.contains("node host2"),
        "{error}"
    );
    swarm.hosts[1].start_daemon();
    wait_for("the task is reachable again", TIMEOUT, || {
        let output = swarm.cli(0, &["exec", &task.name, "true"]);
        if output.code == 0 { Ok(()) } else { Err(output.err) }
    });
    swarm.wait_ready(2);

    let streams = open_streams(&swarm.hosts[0]);
    swarm.hosts[1].partition();
    assert_ended(streams);
    assert!(
        swarm
            .cli(0, &["logs", &task.container])
            .expect_failure()
            .contains("node host2")
    );
}
