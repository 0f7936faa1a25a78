//! Standalone containers on local bridge networks, using the Docker CLI outside a swarm: DNS names, published ports and
//! their bind addresses, connecting and disconnecting running containers, and daemon crashes.

use std::time::Duration;

use shoal_cluster_tests::{CommandOutput, Registry, Swarm, wait_for};

const TIMEOUT: Duration = Duration::from_secs(30);

/// Two hosts that are not in a swarm. The first has the images.
struct Fixture {
    swarm: Swarm,
    web: String,
    shell: String,
    _registry: Registry,
}

impl Fixture {
    fn new() -> Self {
        let swarm = Swarm::unjoined(2);
        let registry = swarm.start_registry();
        let (web, shell) = (registry.push_web("web", "1"), registry.push_shell("shell", "1"));
        let fixture = Self {
            swarm,
            web,
            shell,
            _registry: registry,
        };
        for image in [&fixture.web, &fixture.shell] {
            fixture.docker(&["pull", "-q", image]).ok();
        }
        fixture
    }

    #[track_caller]
    fn docker(&self, arguments: &[&str]) -> CommandOutput {
        self.swarm.hosts[0].docker(arguments)
    }

    #[track_caller]
    fn run(&self, name: &str, flags: &[&str], command: &[&str]) {
        let image = if command.is_empty() { &self.web } else { &self.shell };
        self.docker(&[&["run", "-d", "--name", name], flags, &[image.as_str()], command].concat())
            .ok();
    }

    /// Sends an HTTP GET from the container `from` to `name`, and returns the body or the error output.
    fn http_get(&self, from: &str, name: &str) -> Result<String, String> {
        let url = format!("http://{name}/");
        let output = self.docker(&["exec", from, "timeout", "9", "wget", "-q", "-O", "-", &url]);
        if output.code == 0 {
            Ok(output.out.trim().to_owned())
        } else {
            Err(format!("{}{}", output.out, output.err))
        }
    }

    #[track_caller]
    fn inspect(&self, what: &str, format: &str) -> String {
        self.docker(&["inspect", "--format", format, what]).ok().to_owned()
    }
}

#[test]
fn standalone_containers_resolve_each_other_and_publish_ports() {
    let fixture = Fixture::new();
    compose_style_project(&fixture);
    foreground(&fixture);
    ports_and_their_addresses(&fixture);
    network_crud_and_options(&fixture);
    dual_stack_networks(&fixture);
    automatic_interface_names_skip_the_chosen_ones(&fixture);
    connect_disconnect_and_rename(&fixture);
    host_and_none(&fixture);
    volumes(&fixture);
}

/// Sets up what Compose would: a network, containers on it and a port published on loopback.
fn compose_style_project(fixture: &Fixture) {
    fixture
        .docker(&[
            "network",
            "create",
            "--label",
            "com.docker.compose.project=app",
            "app_default",
        ])
        .ok();
    fixture.run(
        "app_db_1",
        &[
            "--network",
            "app_default",
            "--network-alias",
            "db",
            "--hostname",
            "base",
        ],
        &[],
    );
    let flags = [
        "--network",
        "app_default",
        "--network-alias",
        "api",
        "-p",
        "127.0.0.1:8080:80",
        "--restart",
        "always",
    ];
    fixture.run("app_api_1", &flags, &[]);
    fixture.run("app_sh_1", &["--network", "app_default"], &["sleep", "1000"]);
    for name in ["db", "app_db_1", "app_db_1.app_default", "api"] {
        let output = fixture.http_get("app_sh_1", name).expect(name);
        assert!(name == "api" || output.starts_with("base "), "{name}: {output}");
    }
    assert_eq!(fixture.docker(&["port", "app_api_1"]).ok(), "80/tcp -> 127.0.0.1:8080");
    let (host, other) = (&fixture.swarm.hosts[0], &fixture.swarm.hosts[1]);
    host.get("127.0.0.1", 8080)
        .expect("the port should respond on loopback");
    for error in [host.get(&host.address(), 8080), other.get(&host.address(), 8080)] {
        let error = error.expect_err("a loopback port should not respond on other addresses");
        assert!(error.contains("onnect"), "{error}");
    }
    let listed = fixture.docker(&["ps", "--format", "{{.Names}} {{.Ports}} {{.Networks}}"]);
    assert!(
        listed.ok().contains("app_api_1 127.0.0.1:8080->80/tcp app_default"),
        "{}",
        listed.out
    );
    // The default bridge has no name resolution.
    fixture.run("alone", &[], &["sleep", "1000"]);
    assert!(fixture.http_get("alone", "app_db_1").is_err());
    // A container that exits on its own is restarted; one stopped with `docker stop` is not.
    fixture.docker(&["exec", "app_sh_1", "true"]).ok();
    let pid = fixture.docker(&["inspect", "-f", "{{.State.Pid}}", "app_api_1"]);
    shoal_cluster_tests::run_ok("sh", &["-c", &format!("kill {}", pid.ok())]);
    wait_for("the container is restarted", TIMEOUT, || {
        fixture.swarm.hosts[0].get("127.0.0.1", 8080)
    });
    fixture.docker(&["stop", "-t", "1", "app_api_1"]).ok();
    host.get("127.0.0.1", 8080)
        .expect_err("a stopped container should not respond");
    fixture.docker(&["start", "app_api_1"]).ok();
    wait_for("the container responds again", TIMEOUT, || {
        fixture.swarm.hosts[0].get("127.0.0.1", 8080)
    });
    fixture.docker(&["rm", "-f", "alone"]).ok();
}

fn foreground(fixture: &Fixture) {
    let shell = fixture.shell.as_str();
    let output = fixture.docker(&[
        "run",
        "--rm",
        shell,
        "sh",
        "-c",
        "echo said; echo complained >&2; exit 7",
    ]);
    assert_eq!(
        (output.code, output.out.as_str(), output.err.as_str()),
        (7, "said\n", "complained\n")
    );
    let missing = fixture.docker(&["run", "--rm", shell, "/no/such"]);
    assert_eq!(missing.code, 127, "{}", missing.err);
    let unknown = fixture
        .docker(&["run", "--rm", "--network", "nowhere", shell, "true"])
        .expect_failure();
    assert!(unknown.contains("network nowhere not found"), "{unknown}");
    let taken = fixture
        .docker(&["run", "--name", "app_db_1", shell, "true"])
        .expect_failure();
    assert!(taken.contains("is already in use by container"), "{taken}");
    let running = fixture.docker(&["rm", "app_db_1"]).expect_failure();
    assert!(
        running.contains("container is running: stop the container before removing or force remove"),
        "{running}"
    );
    assert_eq!(
        fixture.docker(&["ps", "-aq", "--filter", "status=exited"]).ok(),
        "",
        "--rm should remove exited containers"
    );
}

fn ports_and_their_addresses(fixture: &Fixture) {
    let host = &fixture.swarm.hosts[0];
    for name in ["range_1", "range_2"] {
        fixture.run(name, &["-p", "9000-9001:80", "-p", "80"], &[]);
    }
    let port = |name: &str| fixture.docker(&["port", name, "80"]).ok().to_owned();
    assert!(port("range_1").contains("0.0.0.0:9000") && port("range_2").contains("0.0.0.0:9001"));
    assert_eq!(
        port("range_1").lines().count(),
        2,
        "expected one port from the range and one ephemeral port"
    );
    let full = fixture
        .docker(&["run", "--rm", "-p", "9000-9001:80", &fixture.web])
        .expect_failure();
    assert!(full.contains("9001/tcp is already in use by container"), "{full}");
    let unknown_address = fixture
        .docker(&["run", "--rm", "-p", "192.0.2.9:9002:80", &fixture.web])
        .expect_failure();
    assert!(
        unknown_address.contains("192.0.2.9") && unknown_address.contains("one of this host's addresses"),
        "{unknown_address}"
    );
    fixture.run("outer", &["-p", &format!("{}:9003:80", host.address())], &[]);
    fixture.swarm.hosts[1]
        .get(&host.address(), 9003)
        .expect("the bound address should respond");
    host.get("127.0.0.1", 9003)
        .expect_err("other addresses should not respond");
    fixture.docker(&["rm", "-f", "range_1", "range_2", "outer"]).ok();
    host.get("127.0.0.1", 9000).expect_err("the port should be released");
}

fn network_crud_and_options(fixture: &Fixture) {
    let create = [
        "network",
        "create",
        "-d",
        "bridge",
        "--subnet",
        "10.93.200.0/24",
        "--ip-range",
        "10.93.200.128/25",
    ];
    let options = [
        "-o",
        "com.docker.network.bridge.name=br-own",
        "-o",
        "com.docker.network.driver.mtu=1400",
    ];
    let gateway = ["--gateway", "10.93.200.254", "--label", "tier=front", "own"];
    fixture.docker(&[&create[..], &options, &gateway].concat()).ok();
    let format = "{{.Driver}} {{.Scope}} {{.Internal}} {{.Labels}} {{range .IPAM.Config}}{{.Subnet}} {{.IPRange}} {{.Gateway}}{{end}}";
    let inspected = fixture.docker(&["network", "inspect", "--format", format, "own"]);
    let expected = "bridge local false map[tier:front] 10.93.200.0/24 10.93.200.128/25 10.93.200.254";
    assert_eq!(inspected.ok(), expected);
    fixture.run(
        "fixed",
        &["--network", "own", "--ip", "10.93.200.7"],
        &["sleep", "1000"],
    );
    fixture.run("ranged", &["--network", "own"], &["sleep", "1000"]);
    let address = "{{range .NetworkSettings.Networks}}{{.IPAddress}} {{.Gateway}}{{end}}";
    assert_eq!(fixture.inspect("fixed", address), "10.93.200.7 10.93.200.254");
    assert_eq!(fixture.inspect("ranged", address), "10.93.200.128 10.93.200.254");
    let mtu = fixture.docker(&["exec", "fixed", "cat", "/sys/class/net/eth0/mtu"]);
    assert_eq!(mtu.ok(), "1400");
    let twice = fixture.docker(&["network", "create", "own"]).expect_failure();
    assert!(twice.contains("network with name own already exists"), "{twice}");
    let overlap = fixture
        .docker(&["network", "create", "--subnet", "10.93.200.64/26", "more"])
        .expect_failure();
    assert!(
        overlap.contains("Pool overlaps with other one on this address space"),
        "{overlap}"
    );
    let chosen = fixture
        .docker(&[
            "run",
            "--rm",
            "--network",
            "app_default",
            "--ip",
            "172.18.0.9",
            &fixture.web,
        ])
        .expect_failure();
    assert!(
        chosen.contains("only when connecting to networks with user configured subnets"),
        "{chosen}"
    );
    let used = fixture.docker(&["network", "rm", "own"]).expect_failure();
    assert!(
        used.contains("has active endpoints") && used.contains("fixed") && used.contains("ranged"),
        "{used}"
    );
    let predefined = fixture.docker(&["network", "rm", "bridge"]).expect_failure();
    assert!(predefined.contains("pre-defined"), "{predefined}");

    let names = |filters: &[&str]| {
        let flags: Vec<&str> = filters.iter().flat_map(|filter| ["--filter", filter]).collect();
        let list = fixture.docker(&[&["network", "ls", "--format", "{{.Name}}"], &flags[..]].concat());
        list.ok().replace('\n', " ")
    };
    fixture.docker(&["network", "create", "--internal", "spare"]).ok();
    assert_eq!(names(&["type=custom"]), "app_default own spare");
    assert_eq!(names(&["label=tier=front"]), "own");
    assert_eq!(names(&["dangling=true"]), "spare");
    assert_eq!(names(&["driver=bridge", "name=e"]), "app_default bridge spare");
    assert!(fixture.docker(&["network", "prune", "-f"]).ok().contains("spare"));
    fixture.docker(&["rm", "-f", "fixed", "ranged"]).ok();
    fixture.docker(&["network", "rm", "own"]).ok();
}

/// IPv4 and IPv6 addresses can be allocated or chosen. Names resolve to both, and ports are published on both.
fn automatic_interface_names_skip_the_chosen_ones(fixture: &Fixture) {
    let docker = |line: &str| fixture.docker(&line.split(' ').collect::<Vec<_>>());
    let option = "com.docker.network.endpoint.ifname";
    docker("network create --subnet 10.93.211.0/24 first").ok();
    docker("network create --subnet 10.93.212.0/24 second").ok();
    fixture.run(
        "named",
        &["--network", &format!("name=first,driver-opt={option}=eth1")],
        &["sleep", "1000"],
    );
    docker("network connect second named").ok();
    let check = || {
        assert!(docker("exec named ip address show eth1").ok().contains("10.93.211."));
        assert!(docker("exec named ip address show eth0").ok().contains("10.93.212."));
    };
    check();
    docker("restart -t 0 named").ok();
    check();
    docker("rm -f named").ok();
    docker("network rm first second").ok();
}

fn dual_stack_networks(fixture: &Fixture) {
    fixture.docker(&["network", "create", "--ipv6", "pools"]).ok();
    let format = "{{.EnableIPv6}}{{range .IPAM.Config}} {{.Subnet}}{{end}}";
    let inspected = fixture
        .docker(&["network", "inspect", "--format", format, "pools"])
        .ok()
        .to_owned();
    assert!(
        inspected.starts_with("true 172.") && inspected.contains(" fd"),
        "{inspected}"
    );
    let subnets = ["--ipv6", "--subnet", "fd93::/64", "--subnet", "10.93.202.0/24", "both"];
    fixture.docker(&[&["network", "create"], &subnets[..]].concat()).ok();
    let named = "name=both,ip6=fd93::9,link-local-ip=169.254.9.9,driver-opt=com.docker.network.endpoint.ifname=lan0";
    fixture.run("six", &["--network", named, "-p", "8086:80"], &[]);
    let tuned = "name=both,driver-opt=com.docker.network.endpoint.sysctls=net.ipv4.conf.IFNAME.log_martians=1";
    fixture.run("asks", &["--network", tuned], &["sleep", "1000"]);
    let format = "{{range .NetworkSettings.Networks}}{{.IPAddress}} {{.GlobalIPv6Address}} {{.IPv6Gateway}}{{end}}";
    assert_eq!(fixture.inspect("six", format), "10.93.202.2 fd93::9 fd93::1");
    assert_eq!(fixture.inspect("asks", format), "10.93.202.3 fd93::2 fd93::1");
    fixture
        .http_get("asks", "[fd93::9]")
        .expect("containers should reach each other over IPv6");
    fixture
        .http_get("asks", "six")
        .expect("containers should reach each other by name");
    let found = fixture.docker(&["exec", "asks", "nslookup", "six", "127.0.0.11"]);
    assert!(
        found.ok().contains("fd93::9") && found.out.contains("10.93.202.2"),
        "{}",
        found.out
    );
    let setting = fixture.docker(&["exec", "asks", "cat", "/proc/sys/net/ipv4/conf/eth0/log_martians"]);
    assert_eq!(setting.ok(), "1");
    let address = format!("[{}]", fixture.swarm.lan.ipv6_address(1));
    fixture.swarm.hosts[1]
        .get(&address, 8086)
        .expect("the port should be published on the host's IPv6 address");
    fixture.swarm.hosts[1]
        .get(&fixture.swarm.hosts[0].address(), 8086)
        .expect("the port should be published on the host's IPv4 address");
    fixture.run("usual", &["-p", "8087:80", "-p", "[::1]:8088:80"], &[]);
    for (host, port) in [
        ("127.0.0.1", 8086),
        ("[::1]", 8086),
        ("127.0.0.1", 8087),
        ("[::1]", 8087),
        ("[::1]", 8088),
    ] {
        fixture.swarm.hosts[0]
            .get(host, port)
            .expect("the port should respond on IPv4 and IPv6 loopback");
    }
    fixture.swarm.hosts[0]
        .get("127.0.0.1", 8088)
        .expect_err("the port should respond only on its bind address");
    fixture.docker(&["rm", "-f", "usual"]).ok();
    let unknown_option = "name=both,driver-opt=com.docker.network.odd=1";
    let error = fixture
        .docker(&["run", "--rm", "--network", unknown_option, &fixture.web])
        .expect_failure();
    assert!(error.contains("com.docker.network.odd=1"), "{error}");
    let unknown_address = fixture
        .docker(&["run", "--rm", "--network", "name=both,ip6=fd94::9", &fixture.web])
        .expect_failure();
    assert!(
        unknown_address.contains("fd94::9") && unknown_address.contains("fd93::/64"),
        "{unknown_address}"
    );
    fixture.docker(&["rm", "-f", "six", "asks"]).ok();
    fixture.docker(&["network", "rm", "pools", "both"]).ok();
}

fn connect_disconnect_and_rename(fixture: &Fixture) {
    fixture
        .docker(&["network", "create", "--subnet", "10.93.201.0/24", "second"])
        .ok();
    fixture.run("guest", &["--network", "second"], &[]);
    assert!(fixture.http_get("app_sh_1", "guest").is_err());
    let connect = [
        "network",
        "connect",
        "--alias",
        "shell",
        "--ip",
        "10.93.201.77",
        "second",
        "app_sh_1",
    ];
    fixture.docker(&connect).ok();
    fixture.http_get("app_sh_1", "guest").expect("the name should resolve");
    fixture
        .http_get("app_sh_1", "db")
        .expect("the first network should still work");
    let again = fixture.docker(&connect).expect_failure();
    assert!(
        again.contains("endpoint with name app_sh_1 already exists in network second"),
        "{again}"
    );
    let containers_format = "{{range .Containers}}{{.Name}} {{.IPv4Address}}\n{{end}}";
    let inspected = fixture.docker(&["network", "inspect", "--format", containers_format, "second"]);
    assert!(
        inspected.ok().contains("app_sh_1 10.93.201.77/24") && inspected.out.contains("guest "),
        "{}",
        inspected.out
    );
    fixture.docker(&["network", "disconnect", "second", "app_sh_1"]).ok();
    assert!(fixture.http_get("app_sh_1", "guest").is_err());
    let off = fixture
        .docker(&["network", "disconnect", "second", "app_sh_1"])
        .expect_failure();
    assert!(off.contains("is not connected to network second"), "{off}");
    fixture.docker(&["rename", "guest", "visitor"]).ok();
    fixture.docker(&connect).ok();
    fixture
        .http_get("app_sh_1", "visitor")
        .expect("the new name should resolve");
    assert!(
        fixture.http_get("app_sh_1", "guest").is_err(),
        "the old name should not resolve"
    );
    fixture.docker(&["network", "disconnect", "second", "app_sh_1"]).ok();
    fixture.docker(&["rename", "visitor", "guest"]).ok();
    // Connecting a stopped container takes effect when it starts.
    fixture.docker(&["stop", "-t", "0", "guest"]).ok();
    fixture.docker(&["network", "connect", "app_default", "guest"]).ok();
    fixture.docker(&["start", "guest"]).ok();
    fixture
        .http_get("app_sh_1", "guest")
        .expect("the containers should now share a network");
    fixture.docker(&["rm", "-f", "guest"]).ok();
    fixture.docker(&["network", "rm", "second"]).ok();
}

fn volumes(fixture: &Fixture) {
    fixture.docker(&["volume", "create", "--label", "a=b", "data"]).ok();
    let mount = ["--rm", "-v", "data:/data", &fixture.shell, "sh", "-c"];
    fixture
        .docker(&[&["run"], &mount[..], &["echo kept > /data/file"]].concat())
        .ok();
    fixture.run("holder", &["-v", "data:/data:ro"], &["sleep", "1000"]);
    assert_eq!(fixture.docker(&["exec", "holder", "cat", "/data/file"]).ok(), "kept");
    let used = fixture.docker(&["volume", "rm", "data"]).expect_failure();
    assert!(used.contains("volume is in use"), "{used}");
    fixture.docker(&["rm", "-f", "holder"]).ok();
    fixture.docker(&["volume", "rm", "data"]).ok();
    let gone = fixture.docker(&["volume", "rm", "data"]).expect_failure();
    assert!(gone.contains("o such volume"), "{gone}");
}

fn host_and_none(fixture: &Fixture) {
    let links =
        |mode: &str| fixture.docker(&["run", "--rm", "--network", mode, &fixture.shell, "ls", "/sys/class/net"]);
    assert_eq!(links("none").ok(), "lo");
    assert!(
        links("host").ok().contains("eth0"),
        "host mode should show the host's interfaces"
    );
    fixture.run("none", &["--network", "none"], &["sleep", "1000"]);
    let private = fixture
        .docker(&["network", "connect", "app_default", "none"])
        .expect_failure();
    assert!(private.contains("private (none) mode"), "{private}");
    fixture.docker(&["rm", "-f", "none"]).ok();
}

#[test]
fn restarted_daemon_recovers_containers_and_networks() {
    let mut fixture = Fixture::new();
    fixture.docker(&["network", "create", "net"]).ok();
    fixture.run("web", &["--network", "net", "-p", "127.0.0.1:8080:80"], &[]);
    fixture.run("shell", &["--network", "net"], &["sleep", "1000"]);
    fixture.run("gone", &["--network", "net", "--rm"], &["sleep", "1000"]);
    fixture
        .docker(&["create", "--name", "later", "--network", "net", &fixture.web])
        .ok();
    let before = fixture.docker(&["network", "inspect", "net"]);
    fixture.swarm.hosts[0].kill();
    fixture.swarm.hosts[0]
        .get("127.0.0.1", 8080)
        .expect("the port should respond while the daemon is down");
    fixture.swarm.hosts[0].start_daemon();
    wait_for("names resolve again", TIMEOUT, || fixture.http_get("shell", "web"));
    assert_eq!(fixture.docker(&["network", "inspect", "net"]).ok(), before.ok());
    fixture.swarm.hosts[0]
        .get("127.0.0.1", 8080)
        .expect("the port should still be forwarded");
    let taken = fixture
        .docker(&["run", "--rm", "-p", "8080:80", &fixture.web])
        .expect_failure();
    assert!(taken.contains("8080/tcp is already in use by container"), "{taken}");
    fixture.docker(&["start", "later"]).ok();
    fixture
        .http_get("shell", "later")
        .expect("a container created before the crash should resolve");
    fixture.docker(&["stop", "-t", "0", "gone"]).ok();
    wait_for("the container is removed", TIMEOUT, || {
        let all = fixture.docker(&["ps", "-aq", "--filter", "name=gone"]);
        if all.out.is_empty() { Ok(()) } else { Err(all.out) }
    });
    fixture.docker(&["rm", "-f", "web", "shell", "later"]).ok();
    fixture.docker(&["network", "rm", "net"]).ok();
    let left = fixture.swarm.hosts[0]
        .command("ip")
        .args(["-o", "link"])
        .output()
        .expect("failed to run ip");
    let left = String::from_utf8_lossy(&left.stdout).into_owned();
    assert!(!left.contains(" sl") && !left.contains(" sv"), "{left}");
}

#[test]
fn standalone_containers_survive_swarm_init_and_leave() {
    let fixture = Fixture::new();
    fixture.docker(&["network", "create", "net"]).ok();
    fixture.run("web", &["--network", "net", "-p", "127.0.0.1:8080:80"], &[]);
    let address = fixture.swarm.hosts[0].address();
    fixture.docker(&["swarm", "init", "--advertise-addr", &address]).ok();
    fixture
        .docker(&[
            "service",
            "create",
            "-d",
            "--name",
            "mesh",
            "-p",
            "8081:80",
            &fixture.web,
        ])
        .ok();
    wait_for("the service responds", TIMEOUT, || {
        fixture.swarm.hosts[0].get(&address, 8081)
    });
    let task = fixture.docker(&["ps", "-q", "--filter", "is-task=true"]);
    let error = fixture.docker(&["rename", task.ok(), "other"]).expect_failure();
    assert!(error.contains("belongs to a service"), "{error}");
    fixture.docker(&["network", "create", "-d", "overlay", "closed"]).ok();
    let closed = fixture
        .docker(&["run", "--rm", "--network", "closed", &fixture.web])
        .expect_failure();
    assert!(
        closed.contains("Could not attach to network closed: network closed not manually attachable"),
        "{closed}"
    );
    fixture.docker(&["swarm", "leave", "--force"]).ok();
    fixture.swarm.hosts[0]
        .get("127.0.0.1", 8080)
        .expect("the standalone container should keep running");
    assert_eq!(fixture.docker(&["ps", "--format", "{{.Names}}"]).ok(), "web");
}
