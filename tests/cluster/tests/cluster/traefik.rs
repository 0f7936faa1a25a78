//! A real Traefik that discovers tasks through a manager's API socket, or through the read-only socket on a worker.
//! `tests/run.sh` installs it and runs these tests.

use std::time::Duration;

use shoal_cluster_tests::{Client, HttpPoller, Swarm, run, wait_for};

#[test]
#[ignore = "needs the path of Traefik in SHOAL_TRAEFIK"]
fn keeps_routing_through_a_daemon_restart_and_a_rolling_update() {
    let swarm = Swarm::new(Client::Docker, 1, 0);
    let mount = format!(
        "--mount type=bind,src={},dst=/var/run/docker.sock",
        swarm.hosts[0].socket().display()
    );
    check_routing(swarm, 0, &mount);
}

#[test]
#[ignore = "needs the path of Traefik in SHOAL_TRAEFIK"]
fn needs_only_the_read_only_socket_on_a_worker() {
    let flags = "--container-label shoal.api=read-only --user guest --constraint node.role==worker";
    check_routing(Swarm::new(Client::Docker, 1, 1), 1, flags);
}

/// `flags` give Traefik its socket and place it on `host`, whose daemon is restarted.
fn check_routing(mut swarm: Swarm, host: usize, flags: &str) {
    let traefik = std::env::var("SHOAL_TRAEFIK").expect("SHOAL_TRAEFIK is not set");
    let registry = swarm.start_registry();
    let [shell, first, second] = [
        registry.push_shell("shell", "1"),
        registry.push_web("web", "first"),
        registry.push_web("web", "second"),
    ];
    swarm.cli_ok("network create -d overlay front");
    swarm.cli_ok(&format!(
        "service create -d --name web --network front --replicas 2 --update-order start-first --update-monitor 0s \
         --label traefik.http.routers.web.rule=PathPrefix(`/`) \
         --label traefik.http.services.web.loadbalancer.server.port=80 {first}"
    ));
    // The program is mounted instead of pulled, and needs the host's ELF loader.
    let libraries = ["/lib", "/lib64"]
        .into_iter()
        .filter(|path| std::path::Path::new(path).exists());
    let libraries: String = libraries
        .map(|path| format!(" --mount type=bind,src={path},dst={path},ro"))
        .collect();
    swarm.cli_ok(&format!(
        "service create -d --name traefik --network front -p 8080:8000 --mount type=bind,src={traefik},dst=/traefik,ro \
         {flags} {libraries} {shell} /traefik --entrypoints.web.address=:8000 \
         --providers.swarm.refreshSeconds=1 --providers.providersThrottleDuration=100ms \
         --global.checkNewVersion=false"
    ));
    let wait_for_version = |swarm: &Swarm, version: &str| {
        // Traefik alternates between the tasks, so these requests reach all that it knows.
        let url = format!("http://{}/", swarm.hosts[0].port(8080));
        wait_for("Traefik routes to both tasks", Duration::from_secs(60), || {
            let mut curl = swarm.hosts[0].command("curl");
            curl.args(["-sS", "--noproxy", "*", "--max-time", "2"]).args([&url; 4]);
            let output = run(&mut curl, Duration::from_secs(20));
            let mut answers: Vec<&str> = output.out.lines().filter(|line| line.ends_with(version)).collect();
            let count = answers.len();
            answers.sort_unstable();
            answers.dedup();
            if (count, answers.len()) == (4, 2) {
                Ok(())
            } else {
                Err(format!("{}{}", output.out, output.err))
            }
        });
    };
    wait_for_version(&swarm, "first");
    let proxy = swarm.wait_running(0, "traefik", 1, &[]);

    let poller = HttpPoller::start(swarm.external_namespace(), vec![swarm.hosts[0].port(8080)], 50);
    swarm.hosts[host].restart_with_all([]);
    wait_for_version(&swarm, "first");
    for result in poller.finish() {
        assert!(
            result.response.as_ref().is_ok_and(|body| body.ends_with("first")),
            "{result:?}"
        );
    }

    swarm.cli_ok(&format!("service update -d --image {second} web"));
    wait_for_version(&swarm, "second");
    let id = |tasks: &[String]| tasks[0].split(' ').next().map(str::to_owned);
    assert_eq!(id(&swarm.wait_running(0, "traefik", 1, &[])), id(&proxy));
}
