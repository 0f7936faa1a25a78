//! Standalone containers on attachable overlay networks: name resolution to and from services on every host, and
//! behaviour on disconnect, daemon crash and node loss.

use std::collections::BTreeSet;
use std::net::{IpAddr, UdpSocket};
use std::path::PathBuf;
use std::time::Duration;

use shoal_cluster_tests::{Client, CommandOutput, Registry, Swarm, in_netns, resolve, resolve_server, wait_for};

const TIMEOUT: Duration = Duration::from_secs(40);

/// A manager that runs a task of the service `shop`, and two workers for standalone containers.
struct Fixture {
    swarm: Swarm,
    web: String,
    shell: String,
    _registry: Registry,
}

impl Fixture {
    fn new() -> Self {
        let swarm = Swarm::new(Client::Docker, 1, 2);
        let registry = swarm.start_registry();
        let (web, shell) = (registry.push_web("web", "1"), registry.push_shell("shell", "1"));
        for host in &swarm.hosts {
            host.docker(&["pull", "-q", &web]).ok();
            host.docker(&["pull", "-q", &shell]).ok();
        }
        swarm
            .cli(
                0,
                &[
                    "network",
                    "create",
                    "-d",
                    "overlay",
                    "--attachable",
                    "--subnet=10.0.77.0/24",
                    "--gateway=10.0.77.254",
                    "app",
                ],
            )
            .ok();
        swarm.cli(0, &["network", "create", "-d", "overlay", "closed"]).ok();
        let create = [
            "service",
            "create",
            "-d",
            "--name",
            "shop",
            "--network",
            "app",
            "-p",
            "8090:80",
            "--constraint",
        ];
        swarm
            .cli(0, &[&create[..], &["node.hostname==host1", &web]].concat())
            .ok();
        swarm.wait_running(0, "shop", 1, &[]);
        Self {
            swarm,
            web,
            shell,
            _registry: registry,
        }
    }

    #[track_caller]
    fn docker(&self, host: usize, arguments: &[&str]) -> CommandOutput {
        self.swarm.hosts[host].docker(arguments)
    }

    /// Waits until a container gets an HTTP response from `name`, and returns it.
    fn wait_response(&self, (host, from): (usize, &str), name: &str) -> String {
        wait_for(&format!("{from} gets a response from {name}"), TIMEOUT, || {
            self.http_get((host, from), name)
        })
    }

    fn http_get(&self, (host, from): (usize, &str), name: &str) -> Result<String, String> {
        let url = format!("http://{name}/");
        let output = self.docker(host, &["exec", from, "timeout", "5", "wget", "-q", "-O", "-", &url]);
        if output.code == 0 {
            Ok(output.out.trim().to_owned())
        } else {
            Err(format!("{}{}", output.out, output.err))
        }
    }

    /// Waits until `name` no longer resolves in a container.
    fn wait_unresolvable(&self, (host, from): (usize, &str), name: &str) {
        wait_for(&format!("{from} no longer resolves {name}"), TIMEOUT, || {
            let output = self.docker(host, &["exec", from, "nslookup", name, "127.0.0.11"]);
            if output.out.contains("Address: 10.") {
                Err(output.out)
            } else {
                Ok(())
            }
        });
    }
}

#[test]
fn standalone_containers_and_services_reach_each_other_by_name() {
    let mut fixture = Fixture::new();
    names_resolve_in_both_directions(&fixture);
    invalid_attachments_are_rejected(&fixture);
    disconnect_and_reconnect_take_effect(&fixture);
    attachments_survive_a_daemon_crash(&mut fixture);
    removing_a_lost_node_releases_its_attachments(&mut fixture);
}

fn names_resolve_in_both_directions(fixture: &Fixture) {
    let run = ["run", "-d", "--network", "app", "--name"];
    fixture
        .docker(1, &[&run[..], &["box", &fixture.shell, "sleep", "100000"]].concat())
        .ok();
    let flags = [
        "front",
        "--network-alias",
        "face",
        "--hostname",
        "front",
        "-p",
        "8081:80",
    ];
    fixture.docker(2, &[&run[..], &flags, &[&fixture.web]].concat()).ok();
    fixture
        .docker(0, &[&run[..], &["desk", &fixture.shell, "sleep", "100000"]].concat())
        .ok();
    let format = "{{range .IPAM.Config}}{{.Gateway}}{{end}}";
    let gateways = |host| {
        fixture
            .docker(host, &["network", "inspect", "-f", format, "app", "ingress"])
            .ok()
            .to_owned()
    };
    assert_eq!(
        gateways(1),
        gateways(0),
        "a worker should show the same gateways as a manager"
    );
    for from in [(0, "desk"), (1, "box")] {
        fixture.wait_response(from, "shop");
        fixture.wait_response(from, "tasks.shop");
        for name in ["front", "face", "front.app"] {
            assert!(fixture.wait_response(from, name).starts_with("front "), "{name}");
        }
    }
    // The service's task runs on the same network.
    let label = "label=com.docker.swarm.service.name=shop";
    let task = fixture.docker(0, &["ps", "-q", "--filter", label]).ok().to_owned();
    let listed = fixture.docker(0, &["ps", "--format", "{{.Names}} {{.Networks}}"]);
    assert!(listed.ok().contains("desk app"), "{}", listed.out);
    assert!(!task.is_empty());
    let containers_format = "{{range .Containers}}{{.Name}} {{.IPv4Address}}\n{{end}}";
    let inspected = fixture.docker(1, &["network", "inspect", "--format", containers_format, "app"]);
    assert!(inspected.ok().starts_with("box 10."), "{}", inspected.out);
    // The port is published on the host through the gateway bridge, because the overlay has no external route.
    let response = fixture.swarm.hosts[0].get(&fixture.swarm.hosts[2].address(), 8081);
    assert!(response.is_ok(), "the published port should respond: {response:?}");
}

fn invalid_attachments_are_rejected(fixture: &Fixture) {
    for host in [0, 1] {
        let error = fixture
            .docker(host, &["run", "--rm", "--network", "closed", &fixture.shell, "true"])
            .expect_failure();
        assert!(
            host == 1 || error.contains("network closed not manually attachable"),
            "{error}"
        );
        let unknown = fixture
            .docker(host, &["run", "--rm", "--network", "nowhere", &fixture.shell, "true"])
            .expect_failure();
        assert!(unknown.contains("network nowhere not found"), "{unknown}");
    }
    for host in 0..3 {
        let taken = fixture
            .docker(host, &["run", "--rm", "-p", "8090:80", &fixture.web])
            .expect_failure();
        assert!(taken.contains("8090") && taken.contains("service shop"), "{taken}");
    }
    let used = fixture.docker(0, &["network", "rm", "app"]).expect_failure();
    assert!(used.contains("in use by service shop"), "{used}");
    let address = [
        "run",
        "--rm",
        "--network",
        "app",
        "--ip",
        "192.0.2.1",
        &fixture.shell,
        "true",
    ];
    let outside_subnet = fixture.docker(1, &address).expect_failure();
    assert!(
        outside_subnet.contains("192.0.2.1 is not in network app"),
        "{outside_subnet}"
    );
}

fn disconnect_and_reconnect_take_effect(fixture: &Fixture) {
    fixture.docker(1, &["network", "disconnect", "app", "box"]).ok();
    let response = fixture.http_get((1, "box"), "front");
    assert!(
        response.is_err(),
        "a disconnected container should have no connectivity: {response:?}"
    );
    fixture.wait_unresolvable((0, "desk"), "box");
    fixture
        .docker(1, &["network", "connect", "--alias", "case", "app", "box"])
        .ok();
    fixture.wait_response((1, "box"), "shop");
    wait_for("the alias resolves", TIMEOUT, || {
        let output = fixture.docker(0, &["exec", "desk", "nslookup", "case", "127.0.0.11"]);
        if output.out.contains("Address: 10.") {
            Ok(())
        } else {
            Err(output.out)
        }
    });
}

fn attachments_survive_a_daemon_crash(fixture: &mut Fixture) {
    fixture.swarm.hosts[2].kill();
    assert!(
        fixture.wait_response((1, "box"), "front").starts_with("front "),
        "the container should respond while its daemon is down"
    );
    // The attachment also survives a daemon restart with no manager reachable.
    fixture.swarm.hosts[0].kill();
    fixture.swarm.hosts[2].start_daemon();
    assert!(fixture.wait_response((1, "box"), "front").starts_with("front "));
    fixture.swarm.hosts[0].start_daemon();
    fixture.swarm.wait_ready(3);
    assert!(fixture.wait_response((1, "box"), "front").starts_with("front "));
}

fn removing_a_lost_node_releases_its_attachments(fixture: &mut Fixture) {
    fixture.swarm.hosts[2].partition();
    fixture.swarm.hosts[2].kill();
    wait_for("the node is down", TIMEOUT, || {
        let list = fixture.docker(0, &["node", "ls", "--format", "{{.Hostname}} {{.Status}}"]);
        if list.out.contains("host3 Down") {
            Ok(())
        } else {
            Err(list.out)
        }
    });
    fixture.wait_unresolvable((1, "box"), "front");
    fixture.docker(0, &["node", "rm", "--force", "host3"]).ok();
    fixture.docker(0, &["service", "rm", "shop"]).ok();
    fixture.docker(0, &["rm", "-f", "desk"]).ok();
    let used = fixture.docker(0, &["network", "rm", "app"]).expect_failure();
    assert!(used.contains("in use by container box on host2"), "{used}");
    fixture.docker(1, &["rm", "-f", "box"]).ok();
    wait_for("the network is no longer in use", TIMEOUT, || {
        let removed = fixture.docker(0, &["network", "rm", "app"]);
        if removed.code == 0 { Ok(()) } else { Err(removed.err) }
    });
}

#[test]
fn udp_from_a_standalone_container_follows_a_replaced_task() {
    let swarm = Swarm::new(Client::Docker, 1, 0);
    let registry = swarm.start_registry();
    let image = registry.push_payload("payload", "1");
    swarm.cli_ok("network create -d overlay --attachable app");
    assert!(
        swarm
            .cli(0, &["network", "create", "app"])
            .expect_failure()
            .contains("already exists")
    );
    let flags = "--network app --stop-grace-period 1s --hostname echo-{{.Task.Slot}}";
    swarm.cli_ok(&format!("service create -d --name echo {flags} {image}"));
    swarm.cli_ok(&format!("run -d --name guest --network app {image}"));
    let client_netns = PathBuf::from(format!(
        "/proc/{}/ns/net",
        swarm.cli_ok("inspect --format {{.State.Pid}} guest")
    ));
    let task = |other_than: &BTreeSet<IpAddr>| {
        wait_for("the hostname resolves to a new task", TIMEOUT, || {
            match in_netns(&client_netns, || resolve("echo-1")) {
                Ok(found) if !found.is_empty() && found != *other_than => Ok(found),
                other => Err(format!("{other:?}")),
            }
        })
    };
    let first = task(&BTreeSet::new());
    let (socket, service) = (
        in_netns(&client_netns, || UdpSocket::bind("0.0.0.0:0")).unwrap(),
        resolve_server(&client_netns, "echo"),
    );
    socket.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
    let echoed = |byte: u8| {
        wait_for("an echo", TIMEOUT, || {
            let mut received = [0];
            let outcome = socket
                .send_to(&[byte], service)
                .and_then(|_| socket.recv(&mut received));
            if received == [byte] {
                Ok(())
            } else {
                Err(format!("{outcome:?}"))
            }
        });
    };
    echoed(1);
    swarm.cli_ok("service update -d --force echo");
    task(&first);
    echoed(2);
}
