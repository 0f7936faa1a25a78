//! Tasks outlive a daemon that is away, and are replaced when the host is gone.

use std::time::Duration;

use shoal_cluster_tests::{Client, HttpPoller, Swarm, hold_for, wait_for};

const TIMEOUT: Duration = Duration::from_secs(30);

fn wait_status(swarm: &Swarm, status: &str) {
    wait_for(&format!("host2 is {status}"), TIMEOUT, || {
        let list = swarm.cli(0, &["node", "ls", "--format", "{{.Hostname}} {{.Status}}"]);
        if list.out.contains(&format!("host2 {status}")) {
            Ok(())
        } else {
            Err(list.out)
        }
    });
}

#[test]
fn tasks_are_kept_while_the_kernel_answers() {
    let mut swarm = Swarm::new(Client::Docker, 1, 1);
    let registry = swarm.start_registry();
    let image = registry.push_web("web", "1");
    swarm.cli_ok(&format!("service create -d --name web --replicas 2 -p 8080:80 {image}"));
    swarm.wait_running(0, "web", 2, &[]);
    let responses = swarm.wait_responses(0, 8080, 2);
    swarm.wait_responses(1, 8080, 2);
    let tasks = swarm.cli_ok("service ps -q web");
    let poller = HttpPoller::start(
        swarm.external_namespace(),
        swarm.hosts.iter().map(|it| it.port(8080)).collect(),
        50,
    );

    // SIGKILL announces nothing, so only the probes show that the host is up.
    swarm.hosts[1].kill();
    wait_status(&swarm, "Disconnected");
    hold_for(Duration::from_secs(1), || {
        assert_eq!(swarm.cli_ok("service ps -q web"), tasks)
    });
    assert_eq!(
        swarm.wait_responses(0, 8080, 2),
        responses,
        "both tasks should still be in load balancing"
    );
    swarm.hosts[1].start_daemon();
    swarm.wait_ready(2);
    assert_eq!(swarm.cli_ok("service ps -q web"), tasks);
    poller.finish_ok();

    // The announced restart would keep the task for longer than this test waits.
    assert_eq!(swarm.hosts[1].stop(), Some(0));
    swarm.hosts[1].partition();
    wait_status(&swarm, "Down");
    swarm.wait_running(0, "web", 2, &[1]);
}
