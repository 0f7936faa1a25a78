//! Entering and leaving a swarm: leaving right after `init` or `join`, and a manager that cannot dial the address that it
//! advertises.

use std::time::Duration;

use shoal_cluster_tests::{Swarm, sized, wait_until_is};

const SOON: Duration = Duration::from_secs(60);

#[test]
fn a_node_can_leave_right_after_init_or_join() {
    let swarm = Swarm::apart(2);
    let leave = |host: usize| {
        swarm.ask(host, &["swarm", "leave", "--force"]).ok();
        assert_eq!(swarm.ask(host, &["info", "--format", "{{.Swarm.LocalNodeState}}"]).ok(), "inactive");
    };
    for _ in 0..sized(3, 100) {
        swarm.order("swarm init");
        leave(0);
    }
    swarm.order("swarm init");
    for role in ["worker", "manager"] {
        let token = swarm.order(&format!("swarm join-token -q {role}"));
        for _ in 0..sized(2, 30) {
            swarm.ask(1, &["swarm", "join", "--token", &token, &swarm.hosts[0].address()]).ok();
            leave(1);
        }
    }
}

#[test]
fn a_manager_behind_nat_connects_to_itself_locally() {
    let swarm = Swarm::apart(1);
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    let own = swarm.hosts[0].address();
    // No host has the first address, and nothing listens on the second one's port.
    for (ip, port) in [("198.18.0.1", 2377), (own.as_str(), 12377)] {
        swarm.order(&format!("swarm init --advertise-addr {ip}:{port}"));
        let format = "{{.Status.State}} {{.Status.Addr}} {{.ManagerStatus.Addr}}";
        wait_until_is("the node", SOON, &format!("ready {ip} {ip}:{port}"), || {
            swarm.ask(0, &["node", "inspect", "--format", format, "self"]).ok().to_owned()
        });

        swarm.ask(0, &["service", "create", "-d", "--name", "hello", &image, "sh", "-c", "echo hello; sleep 600"]).ok();
        swarm.wait_running(0, "hello", 1, &[]);
        wait_until_is("the service's log", SOON, &"hello", || swarm.order("service logs --raw hello"));

        // A rotation completes only when the node has renewed its certificate.
        let old_root = swarm.order("swarm ca");
        swarm.order("swarm ca --rotate --detach");
        wait_until_is("whether the root was replaced", SOON, &true, || swarm.order("swarm ca") != old_root);
        swarm.order("swarm leave --force");
    }
}
