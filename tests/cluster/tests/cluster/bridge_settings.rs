//! The daemon's bridge flags apply to both standalone containers and swarm tasks. Uses the Docker CLI.

use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use shoal_cluster_tests::{Client, Swarm, in_netns, run, wait_for};

const TIMEOUT: Duration = Duration::from_secs(30);

#[test]
fn bridge_flags_take_effect() {
    let pool = "--default-address-pool=base=10.61.0.0/22,size=24";
    let swarm = Swarm::with_flags(
        Client::Docker,
        1,
        0,
        &["--bip=10.200.0.5/24", "--ip=127.0.0.1", "--icc=false", pool],
    );
    let host = &swarm.hosts[0];
    let registry = swarm.start_registry();
    let image = registry.push_web("web", "1");
    let cli_error = |command_line: &str| {
        swarm
            .cli(0, &command_line.split(' ').collect::<Vec<_>>())
            .expect_failure()
    };

    // The gateway bridge has the first subnet of the pool.
    swarm.cli_ok("network create one");
    let subnet = |name| {
        swarm.cli_ok(&format!(
            "network inspect -f {{{{range.IPAM.Config}}}}{{{{.Subnet}}}}{{{{end}}}} {name}"
        ))
    };
    assert_eq!([subnet("bridge"), subnet("one")], ["10.200.0.0/24", "10.61.1.0/24"]);
    std::thread::scope(|scope| {
        for name in ["two", "three"] {
            let mut create = host.client_command(Client::Docker);
            scope.spawn(move || run(create.args(["network", "create", name]), TIMEOUT).ok().len());
        }
    });
    let exhausted = cli_error("network create four");
    assert!(
        exhausted.contains("10.61.0.0/22") && exhausted.contains("--default-address-pool"),
        "{exhausted}"
    );

    swarm.cli_ok(&format!("run -d --name first -p 8080:80 {image}"));
    swarm.cli_ok(&format!("run -d --name second -p 0.0.0.0:8081:80 {image}"));
    swarm.cli_ok(&format!(
        "service create -d --name plain -p mode=host,published=8082,target=80 {image}"
    ));
    let binding = "-o com.docker.network.bridge.host_binding_ipv4=127.0.0.1";
    swarm.cli_ok(&format!(
        "network create --config-only --subnet 10.62.0.0/24 {binding} template"
    ));
    swarm.cli_ok("network create -d bridge --scope swarm --config-from template bound");
    swarm.cli_ok(&format!(
        "service create -d --name bound --network bound -p mode=host,published=8083,target=80 {image}"
    ));
    for port in 8080..=8083 {
        wait_for("the port responds on loopback", TIMEOUT, || host.get("127.0.0.1", port));
        assert_eq!(host.get(&host.address(), port).is_ok(), port == 8081, "{port}");
    }

    let second_netns = format!("/proc/{}/ns/net", swarm.cli_ok("inspect -f {{.State.Pid}} second"));
    let first_address = SocketAddr::from(([10, 200, 0, 1], 80));
    assert!(host.get("10.200.0.1", 80).is_ok());
    assert!(
        in_netns(second_netns.as_ref(), || TcpStream::connect_timeout(
            &first_address,
            Duration::from_millis(300)
        ))
        .is_err()
    );

    for option in [binding, "-o com.docker.network.bridge.enable_icc=false"] {
        let error = cli_error(&format!("network create -d overlay {option} overlay"));
        assert!(error.contains("applies only to bridge networks"), "{error}");
    }
}
