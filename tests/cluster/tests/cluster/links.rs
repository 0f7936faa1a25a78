//! Links between standalone containers, their settings for each network, and the daemon's settings for networks.

use std::time::Duration;

use shoal_cluster_tests::{CommandOutput, Registry, Swarm, wait_for};

const TIMEOUT: Duration = Duration::from_secs(30);
/// Serves `/etc` on two ports.
const SERVER: &str = "httpd -p 81 -h /etc && exec httpd -f -p 80 -h /etc";

/// One host with a busybox image.
struct Fixture {
    swarm: Swarm,
    image: String,
    _registry: Registry,
}

impl Fixture {
    fn new() -> Self {
        let swarm = Swarm::unjoined(1);
        let registry = swarm.start_registry();
        let fixture = Self {
            image: registry.push_shell("shell", "1"),
            swarm,
            _registry: registry,
        };
        fixture.ok(&format!("pull -q {}", fixture.image));
        fixture
    }

    fn restart_with(&mut self, flags: &str) {
        self.swarm.hosts[0].restart_with_all(flags.split_whitespace().map(str::to_owned));
    }

    #[track_caller]
    fn docker(&self, line: &str, rest: &[&str]) -> CommandOutput {
        self.swarm.hosts[0].docker(&line.split_whitespace().chain(rest.iter().copied()).collect::<Vec<_>>())
    }

    #[track_caller]
    fn ok(&self, line: &str) -> String {
        self.docker(line, &[]).ok().to_owned()
    }

    /// Starts a container that runs [`SERVER`].
    #[track_caller]
    fn serve(&self, name: &str, flags: &str) {
        self.docker(
            &format!("run -d --stop-signal KILL --name {name} {flags} {} sh -c", self.image),
            &[SERVER],
        )
        .ok();
    }

    #[track_caller]
    fn run(&self, flags: &str, script: &str) -> CommandOutput {
        self.docker(&format!("run --rm {flags} {} sh -c", self.image), &[script])
    }

    #[track_caller]
    fn assert_run_fails(&self, flags: &str, expected: &str) {
        let error = self.run(flags, "true").expect_failure();
        assert!(error.contains(expected), "{flags}: {error}");
    }

    /// Returns the host name of the server at `target`, as the container `from` fetches it.
    fn fetch(&self, from: &str, target: &str) -> Result<String, String> {
        let output = self.docker(
            &format!("exec {from} timeout 2 wget -qO- http://{target}/hostname"),
            &[],
        );
        if output.code == 0 {
            Ok(output.out.trim().to_owned())
        } else {
            Err(output.err)
        }
    }

    #[track_caller]
    fn assert_reaches(&self, from: &str, target: &str, hostname: &str) {
        assert_eq!(
            wait_for(&format!("{from} reaches {target}"), TIMEOUT, || self
                .fetch(from, target)),
            hostname
        );
    }

    #[track_caller]
    fn address(&self, container: &str, network: &str) -> String {
        self.ok(&format!(
            "inspect -f {{{{.NetworkSettings.Networks.{network}.IPAddress}}}} {container}"
        ))
    }
}

#[test]
fn a_link_on_the_default_bridge_names_a_container_and_opens_its_exposed_ports() {
    let mut fixture = Fixture::new();
    let mut curl = fixture.swarm.hosts[0].command("curl");
    curl.args(["-s", "--noproxy", "*", "--unix-socket"])
        .arg(fixture.swarm.hosts[0].socket());
    let list = curl
        .arg("http://localhost/networks")
        .output()
        .expect("failed to run curl")
        .stdout;
    let list = String::from_utf8_lossy(&list);
    assert!(list.contains(r#""Subnet":"172.17.0.0/16""#), "{list}");
    let bridge = fixture.docker(
        "network inspect bridge -f",
        &["{{range .IPAM.Config}}{{.Gateway}}{{end}}"],
    );
    assert_eq!(
        bridge.ok(),
        "172.17.0.1",
        "a fresh daemon should show the bridge's addresses"
    );
    fixture.serve("db", "--hostname base --expose 80 -e USER=ann -e LEVEL=1");
    fixture.serve("web", "--link db:my-db -e MY_DB_ENV_LEVEL=2");
    let address = fixture.address("db", "bridge");
    assert!(
        fixture
            .ok("exec web cat /etc/hosts")
            .contains(&format!("{address}\tmy-db base db"))
    );
    let (env, port) = (
        fixture.ok("exec web env"),
        format!("MY_DB_PORT_80_TCP=tcp://{address}:80"),
    );
    for variable in [
        "MY_DB_NAME=/web/my-db",
        "MY_DB_ENV_USER=ann",
        "MY_DB_ENV_LEVEL=2",
        port.as_str(),
    ] {
        assert!(env.lines().any(|line| line == variable), "{variable}: {env}");
    }
    assert_eq!(fixture.ok("inspect -f {{.HostConfig.Links}} web"), "[/db:/web/my-db]");
    assert!(fixture.ok("ps --no-trunc --format {{.Names}}").contains("web/my-db"));
    fixture.assert_reaches("web", "my-db:81", "base");

    fixture.restart_with("--icc=false");
    fixture.assert_reaches("web", "my-db", "base");
    fixture.fetch("web", "my-db:81").expect_err("the port is not exposed");
    fixture.serve("other", "");
    fixture.fetch("other", &address).expect_err("the container has no link");

    fixture.ok("stop db");
    fixture.assert_run_fails(
        "--name late --link db",
        "Cannot link to a non running container: /db AS /late/db",
    );
    fixture.ok("start db");
    let moved = fixture.address("db", "bridge");
    assert_ne!(moved, address);
    fixture.assert_reaches("web", "my-db", "base");
    assert!(!fixture.ok("exec web cat /etc/hosts").contains(&format!("{address}\t")));
    assert_eq!(
        fixture.run("--link db", "timeout 9 wget -qO- http://db/hostname").ok(),
        "base"
    );

    fixture.ok("rm --link web/my-db");
    assert!(!fixture.ok("exec web cat /etc/hosts").contains("my-db"));
    assert!(!fixture.ok("ps --no-trunc --format {{.Names}}").contains("my-db"));
    fixture.fetch("web", &moved).expect_err("the link has been removed");
}

#[test]
fn endpoint_settings_take_effect() {
    let fixture = Fixture::new();
    fixture.ok("network create --subnet 10.95.1.0/24 --ipam-opt a=b front");
    fixture.ok("network create --subnet 10.95.2.0/24 back");
    assert_eq!(fixture.ok("network inspect -f {{.IPAM.Options}} front"), "map[a:b]");
    fixture.docker("network create", &["two words"]).ok();
    links_are_aliases(&fixture);
    the_highest_priority_has_the_default_route(&fixture);
    a_created_container_can_change_its_endpoint(&fixture);
    a_shared_namespace_comes_with_its_etc_files(&fixture);
    errors_have_dockers_text(&fixture);
    leaving_a_swarm_disconnects_overlay_networks(&fixture);
}

fn links_are_aliases(fixture: &Fixture) {
    fixture.serve("web", "--network front --link db:store -p 8080:80");
    fixture.serve("db", "--network front --hostname base --ip 10.95.1.9");
    fixture.assert_reaches("web", "store", "base");
    fixture.assert_reaches("web", "base", "base");
    fixture
        .fetch("db", "store")
        .expect_err("only the linking container has the alias");
    assert_eq!(
        fixture.ok("inspect -f {{.NetworkSettings.Networks.front.Links}} web"),
        "[db:store]"
    );
}

fn the_highest_priority_has_the_default_route(fixture: &Fixture) {
    let routes = fixture.run("--network front --network name=back,gw-priority=1", "ip route");
    assert!(routes.ok().contains("default via 10.95.2.1"), "{}", routes.out);
    fixture.ok("network connect --gw-priority 1 back web");
    assert!(fixture.ok("exec web ip route").contains("default via 10.95.2.1"));
    assert!(
        fixture
            .ok("exec web cat /etc/hosts")
            .contains(&fixture.address("web", "back"))
    );
    let published = fixture.run("--network host", "timeout 9 wget -qO- http://127.0.0.1:8080/hostname");
    assert_eq!(published.ok(), fixture.ok("exec web hostname"));
    fixture.ok("network disconnect back web");
    assert!(fixture.ok("exec web ip route").contains("default via 10.95.1.1"));
    assert!(!fixture.ok("exec web cat /etc/hosts").contains("10.95.2."));
}

fn a_created_container_can_change_its_endpoint(fixture: &Fixture) {
    fixture.ok(&format!(
        "create --name later --network front {} ip address",
        fixture.image
    ));
    let options = "--driver-opt com.docker.network.endpoint.ifname=lan0 --driver-opt com.example.kept=1";
    fixture.ok(&format!(
        "network connect --ip 10.95.1.77 --link-local-ip 169.254.7.7 {options} front later"
    ));
    let addresses = fixture.ok("start -a later");
    assert!(
        ["lan0", "10.95.1.77/24", "169.254.7.7/16"]
            .iter()
            .all(|part| addresses.contains(part)),
        "{addresses}"
    );
}

fn a_shared_namespace_comes_with_its_etc_files(fixture: &Fixture) {
    let script = "cat /etc/hosts /etc/hostname /etc/resolv.conf";
    assert_eq!(
        fixture.run("--network container:db", script).ok(),
        fixture.ok(&format!("exec db {script}"))
    );
    for flag in [
        "--hostname a",
        "--dns 192.0.2.1",
        "--add-host a:192.0.2.1",
        "-p 80",
        "--expose 80",
    ] {
        fixture.assert_run_fails(&format!("--network container:db {flag}"), "conflicting options");
    }
}

fn errors_have_dockers_text(fixture: &Fixture) {
    for (flags, expected) in [
        ("-p 8080:80", "Bind for 0.0.0.0:8080 failed: port is already allocated"),
        (
            "-p 192.0.2.9:8081:80",
            "failed to bind host port 192.0.2.9:8081/tcp: cannot assign requested address",
        ),
        ("--network front --ip 10.95.1.9", "Address already in use"),
        (
            "--network front --ip 10.95.9.9",
            "no configured subnet contains IP address 10.95.9.9",
        ),
        (
            "--ip 172.17.0.9",
            "user specified IP address is supported on user defined networks only",
        ),
        (
            "--link db",
            "Cannot link to /db, as it does not belong to the default network",
        ),
    ] {
        fixture.assert_run_fails(flags, expected);
    }
    let error = fixture.docker("network create -d weave odd", &[]).expect_failure();
    assert!(error.contains(r#"plugin "weave" not found"#), "{error}");
}

fn leaving_a_swarm_disconnects_overlay_networks(fixture: &Fixture) {
    let host = &fixture.swarm.hosts[0];
    fixture.ok(&format!("swarm init --advertise-addr {}", host.address()));
    fixture.ok("network create -d overlay --attachable --ipam-opt c=d wide");
    assert_eq!(fixture.ok("network inspect -f {{.IPAM.Options}} wide"), "map[c:d]");
    for (query, status) in [
        ("front?scope=local", "200"),
        ("front?scope=global", "404"),
        ("wide?scope=swarm", "200"),
        ("wide?scope=local", "404"),
    ] {
        let mut curl = host.command("curl");
        curl.args([
            "-s",
            "-o",
            "/dev/null",
            "-w",
            "%{http_code}",
            "--noproxy",
            "*",
            "--unix-socket",
        ])
        .arg(host.socket());
        let output = curl
            .arg(format!("http://localhost/networks/{query}"))
            .output()
            .expect("failed to run curl");
        assert_eq!(String::from_utf8_lossy(&output.stdout), status, "{query}");
    }
    fixture.assert_run_fails(
        "-p 2377:80",
        "failed to bind host port 0.0.0.0:2377/tcp: address already in use",
    );
    fixture.ok("network connect wide web");
    fixture.serve("only", "--network wide --hostname far");
    fixture.assert_reaches("web", "far", "far");
    fixture.ok("swarm leave --force");
    assert_eq!(fixture.ok("exec only ls /sys/class/net"), "lo");
    assert_eq!(fixture.ok("exec web ls /sys/class/net"), "eth0\nlo");
    assert!(
        !fixture
            .docker("inspect web -f", &["{{json .NetworkSettings.Networks}}"])
            .ok()
            .contains("wide")
    );
    fixture.assert_reaches("web", "store", "base");
}

#[test]
fn daemon_settings_apply_to_networks() {
    let mut fixture = Fixture::new();
    fixture.restart_with(
        "--bridge=none --default-network-opt=bridge=com.docker.network.driver.mtu=1400 --host-gateway-ip=192.0.2.7",
    );
    assert_eq!(fixture.ok("network ls --format {{.Name}}"), "host\nnone");
    assert!(
        fixture
            .docker("network inspect bridge", &[])
            .expect_failure()
            .contains("network bridge not found")
    );
    assert_eq!(fixture.run("", "ls /sys/class/net").ok(), "lo");
    fixture.ok("network create small");
    fixture.ok("network create -o com.docker.network.driver.mtu=1300 smaller");
    for (network, mtu) in [("small", "1400"), ("smaller", "1300")] {
        assert_eq!(
            fixture
                .run(&format!("--network {network}"), "cat /sys/class/net/eth0/mtu")
                .ok(),
            mtu
        );
    }
    let hosts = fixture.run("--network small --add-host home:host-gateway", "grep home /etc/hosts");
    assert_eq!(hosts.ok(), "192.0.2.7\thome");
}
