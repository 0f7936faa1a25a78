//! macvlan networks give containers their own addresses on the hosts' LAN. Services use them through a config-only
//! network on each host.

use std::time::Duration;

use shoal_cluster_tests::{Client, CommandOutput, Swarm, wait_for};

const TIMEOUT: Duration = Duration::from_secs(30);

struct Fixture {
    swarm: Swarm,
    web: String,
    shell: String,
}

impl Fixture {
    #[track_caller]
    fn docker(&self, host: usize, arguments: &[&str]) -> CommandOutput {
        self.swarm.hosts[host].docker(arguments)
    }

    /// Sends an HTTP GET from `host` to port 80 of `address`.
    fn http_get(&self, host: usize, address: &str) -> Result<String, String> {
        self.swarm.hosts[host].get(address, 80)
    }
}

#[test]
fn containers_get_addresses_on_the_hosts_lan() {
    let swarm = Swarm::new(Client::Docker, 1, 1);
    let registry = swarm.start_registry();
    let fixture = Fixture {
        web: registry.push_web("web", "1"),
        shell: registry.push_shell("shell", "1"),
        swarm,
    };
    for image in [&fixture.web, &fixture.shell] {
        fixture.docker(0, &["pull", "-q", image]).ok();
    }
    local_macvlan_network(&fixture);
    macvlan_without_a_parent_is_isolated(&fixture);
    swarm_scoped_macvlan_network(&fixture);
}

/// Another host reaches the container at its IPv4 and IPv6 addresses, before and after a restart.
fn local_macvlan_network(fixture: &Fixture) {
    let create = ["network", "create", "-d", "macvlan", "-o", "parent=eth0", "--ipv6"];
    let subnets = [
        "--subnet",
        "10.99.0.0/24",
        "--ip-range",
        "10.99.0.64/28",
        "--gateway",
        "10.99.0.2",
    ];
    let others = [
        "--aux-address",
        "printer=10.99.0.64",
        "--subnet",
        "fd99::/64",
        "--gateway",
        "fd99::2",
        "lan",
    ];
    fixture.docker(0, &[&create[..], &subnets, &others].concat()).ok();
    let fixed = [
        "run",
        "-d",
        "--name",
        "fixed",
        "--network",
        "lan",
        "--ip",
        "10.99.0.70",
        "--ip6",
        "fd99::70",
    ];
    fixture
        .docker(
            0,
            &[&fixed[..], &["--mac-address", "02:00:00:00:00:70", &fixture.web]].concat(),
        )
        .ok();
    let run = [
        "run",
        "-d",
        "--name",
        "next",
        "--network",
        "lan",
        &fixture.shell,
        "sleep",
        "1000",
    ];
    fixture.docker(0, &run).ok();
    let template =
        "{{range .NetworkSettings.Networks}}{{.IPAddress}} {{.Gateway}} {{.IPv6Gateway}} {{.MacAddress}}{{end}}";
    let inspect = |name: &str| {
        fixture
            .docker(0, &["inspect", "--format", template, name])
            .ok()
            .to_owned()
    };
    assert_eq!(inspect("fixed"), "10.99.0.70 10.99.0.2 fd99::2 02:00:00:00:00:70");
    assert!(
        inspect("next").starts_with("10.99.0.65 "),
        "the first address of the range is reserved by --aux-address: {}",
        inspect("next")
    );
    for _ in 0..2 {
        for address in ["10.99.0.70", "[fd99::70]"] {
            wait_for("another host reaches the container", TIMEOUT, || {
                fixture.http_get(1, address)
            });
        }
        let named = ["exec", "next", "timeout", "9", "wget", "-q", "-O", "-", "http://fixed/"];
        fixture.docker(0, &named).ok();
        let external = [
            "exec",
            "next",
            "timeout",
            "9",
            "wget",
            "-q",
            "-O",
            "-",
            "http://10.99.0.3:5000/v2/",
        ];
        fixture.docker(0, &external).ok();
        fixture.docker(0, &["restart", "-t", "0", "fixed"]).ok();
    }
    let missing = [
        "network",
        "create",
        "-d",
        "macvlan",
        "-o",
        "parent=eth9",
        "--subnet",
        "10.98.0.0/24",
        "odd",
    ];
    let error = fixture.docker(0, &missing).expect_failure();
    assert!(
        error.contains("eth9") && error.contains("interface of this host"),
        "{error}"
    );
    fixture.docker(0, &["rm", "-f", "fixed", "next"]).ok();
    fixture.docker(0, &["network", "rm", "lan"]).ok();
    let links = fixture.swarm.hosts[0]
        .command("ip")
        .args(["-o", "link"])
        .output()
        .expect("failed to run ip");
    assert!(
        String::from_utf8_lossy(&links.stdout).contains("eth0"),
        "the parent interface should remain"
    );
}

/// Without a parent interface, containers can reach only each other.
fn macvlan_without_a_parent_is_isolated(fixture: &Fixture) {
    fixture
        .docker(
            0,
            &[
                "network",
                "create",
                "-d",
                "macvlan",
                "--subnet",
                "10.97.0.0/24",
                "alone",
            ],
        )
        .ok();
    fixture
        .docker(
            0,
            &[
                "run",
                "-d",
                "--name",
                "web",
                "--network",
                "alone",
                "--ip",
                "10.97.0.9",
                &fixture.web,
            ],
        )
        .ok();
    fixture
        .docker(
            0,
            &[
                "run",
                "-d",
                "--name",
                "shell",
                "--network",
                "alone",
                &fixture.shell,
                "sleep",
                "1000",
            ],
        )
        .ok();
    let fetch = |address: &str| {
        fixture.docker(
            0,
            &[
                "exec",
                "shell",
                "timeout",
                "2",
                "wget",
                "-q",
                "-O",
                "-",
                &format!("http://{address}/"),
            ],
        )
    };
    fetch("web").ok();
    assert_ne!(fetch("10.99.0.3:5000").code, 0);
    assert_ne!(fetch("10.99.0.1:5000").code, 0);
    fixture
        .http_get(0, "10.97.0.9")
        .expect_err("the host should not reach the network");
    fixture.docker(0, &["rm", "-f", "web", "shell"]).ok();
    fixture.docker(0, &["network", "rm", "alone"]).ok();
}

/// Each host gives the service's tasks addresses from its own range.
fn swarm_scoped_macvlan_network(fixture: &Fixture) {
    for (host, range) in [(0, "10.99.0.96/28"), (1, "10.99.0.112/28")] {
        let create = [
            "network",
            "create",
            "--config-only",
            "--subnet",
            "10.99.0.0/24",
            "--ip-range",
            range,
        ];
        fixture
            .docker(
                host,
                &[&create[..], &["--gateway", "10.99.0.3", "-o", "parent=eth0", "own"]].concat(),
            )
            .ok();
    }
    let create = ["network", "create", "-d", "macvlan", "--scope", "swarm"];
    let bare = fixture.docker(0, &[&create[..], &["lan"]].concat()).expect_failure();
    assert!(bare.contains("--config-from"), "{bare}");
    fixture
        .docker(0, &[&create[..], &["--config-from", "own", "lan"]].concat())
        .ok();
    let format = "{{.Driver}} {{.Scope}} {{.ConfigFrom.Network}}";
    assert_eq!(
        fixture
            .docker(0, &["network", "inspect", "--format", format, "lan"])
            .ok(),
        "macvlan swarm own"
    );
    let named = "name=lan,driver-opt=com.docker.network.endpoint.ifname=lan0";
    let service = [
        "service",
        "create",
        "-d",
        "--name",
        "web",
        "--mode",
        "global",
        "--network",
        named,
        &fixture.web,
    ];
    fixture.docker(0, &service).ok();
    fixture.swarm.wait_running(0, "web", 2, &[]);
    for (host, range) in [(0, 96..112), (1, 112..128)] {
        let container = fixture.docker(host, &["ps", "-q", "--filter", "is-task=true"]);
        let address = "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}";
        let address = fixture
            .docker(host, &["inspect", "--format", address, container.ok()])
            .ok()
            .to_owned();
        let last: u8 = address
            .rsplit('.')
            .next()
            .and_then(|text| text.parse().ok())
            .expect("invalid IPv4 address");
        assert!(range.contains(&last), "{address} is outside the range of host {host}");
        wait_for("the other host reaches the task", TIMEOUT, || {
            fixture.http_get(1 - host, &address)
        });
        let pid = fixture.docker(host, &["inspect", "--format", "{{.State.Pid}}", container.ok()]);
        let links = std::fs::read_to_string(format!("/proc/{}/net/dev", pid.ok())).expect("the task should be running");
        assert!(links.contains("lan0:") && !links.contains("eth"), "{links}");
    }
    let used = fixture.docker(1, &["network", "rm", "own"]).expect_failure();
    assert!(used.contains("is in use by service web"), "{used}");
    fixture.docker(0, &["service", "rm", "web"]).ok();
    // If a host lacks the config-only network, the task's error says so.
    fixture
        .docker(0, &[&create[..], &["--config-from", "nowhere", "lost"]].concat())
        .ok();
    fixture
        .docker(
            0,
            &[
                "service",
                "create",
                "-d",
                "--name",
                "lost",
                "--network",
                "lost",
                &fixture.web,
            ],
        )
        .ok();
    wait_for("the task reports the missing network", TIMEOUT, || {
        let errors = fixture.docker(0, &["service", "ps", "--no-trunc", "--format", "{{.Error}}", "lost"]);
        if errors.out.contains("\"nowhere\" does not exist on this host") {
            Ok(())
        } else {
            Err(errors.out)
        }
    });
    fixture.docker(0, &["service", "rm", "lost"]).ok();
    wait_for("the networks are no longer in use", TIMEOUT, || {
        let removed = fixture.docker(0, &["network", "rm", "lan", "lost"]);
        if removed.code == 0 { Ok(()) } else { Err(removed.err) }
    });
    wait_for("the config-only network is no longer in use", TIMEOUT, || {
        let removed = fixture.docker(1, &["network", "rm", "own"]);
        if removed.code == 0 { Ok(()) } else { Err(removed.err) }
    });
}
