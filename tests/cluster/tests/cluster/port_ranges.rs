//! Large ranges of published ports.

use std::time::Duration;

use shoal_cluster_tests::{Client, Swarm, run, wait_for};

const TIMEOUT: Duration = Duration::from_secs(30);

#[test]
fn ten_thousand_udp_ports_are_published_on_every_node() {
    let swarm = Swarm::new(Client::Docker, 1, 1);
    let registry = swarm.start_registry();
    let image = registry.push_web("web", "1");
    let ports = ["-p", "8080:80", "-p", "10000-20000:30000-40000/udp"];
    swarm
        .cli(
            0,
            &[
                &["service", "create", "--detach", "--name", "web"][..],
                &ports,
                &[&image],
            ]
            .concat(),
        )
        .ok();
    swarm.wait_responses(0, 8080, 1);
    swarm.cli(0, &["service", "scale", "--detach", "web=2"]).ok();
    for (index, host) in swarm.hosts.iter().enumerate() {
        assert_eq!(swarm.wait_responses(index, 8080, 2).len(), 2);
        // Listing the whole ruleset takes seconds.
        let nft = |command: &str| run(host.command("nft").arg(command), TIMEOUT);
        let tables = nft("list tables inet");
        let mut last_port = tables.ok().lines().map(|table| {
            nft(&format!(
                "get element {} target_ports {{ udp . 20000 }}",
                &table["table ".len()..]
            ))
        });
        assert!(
            last_port.any(|found| found.out.contains("udp . 20000 : 40000")),
            "host {index} does not forward the last port"
        );
    }
    // On a busy machine, an unoptimized daemon needs longer for this many ports than the leader waits.
    let verified = wait_for("both nodes respond", TIMEOUT * 6, || {
        let output = swarm.hosts[0].shoal(&["network", "verify"]);
        if output.out.contains("silent") {
            Err(output.out)
        } else {
            Ok(output)
        }
    });
    verified.ok();
}
