//! The problem of a hung site names the server for which its task waits.

use std::time::Duration;

use shoal_cluster_tests::{Client, Swarm, wait_for};

use crate::routes::wait_serves;

const TIMEOUT: Duration = Duration::from_secs(90);

#[test]
fn a_paused_backend_on_another_node_is_named_with_its_fix() {
    let swarm = Swarm::new(Client::Shoal, 1, 1);
    let registry = swarm.start_registry();
    let web = registry.push_web("web", "v1");
    let shell = registry.push_shell("shell", "1");
    swarm.cli_ok("network create --driver overlay back");
    swarm.cli_ok(&format!(
        "service create --name api --network back --constraint node.hostname==host2 {web}"
    ));
    swarm.cli_ok(&format!(
        "service create --name site --network back --constraint node.hostname==host1 --stop-signal KILL \
         -l shoal.route=http://shop.test:80 {shell} nc -ll -p 80 -e nc api 80"
    ));
    wait_serves(&swarm, 0, "http://shop.test");

    let container = swarm.cli(1, &["ps", "--quiet"]).ok().trim().to_owned();
    swarm.cli(1, &["pause", &container]).ok();
    // The first probe is sent at once, and the later ones only once a minute.
    swarm.cli_ok("service update -d --label-add shoal.route.probe=/ --label-add shoal.route.probe-slow=1s site");
    let cause = "Task site.1 on host1 waits for an answer from api on port 80. Task api.1 is paused.";
    let fix = format!("On host2, run `shoal unpause {container}`.");
    wait_for("the status names the paused task", TIMEOUT, || {
        let status = swarm.cli(0, &["status", "--no-trunc"]).out;
        if status.contains(cause) && status.contains(&fix) {
            Ok(())
        } else {
            Err(status)
        }
    });
    swarm.cli(1, &["unpause", &container]).ok();
    wait_serves(&swarm, 0, "http://shop.test");
}
