//! A Compose project whose services share a network namespace, bind one address, and rely on their names and addresses.

use std::time::Duration;

use shoal_cluster_tests::{Client, Swarm, wait_for};

const PROJECT: &str = r#"
x-shell: &shell {image: IMAGE, stop_signal: KILL, command: "httpd -f -h /etc"}
services:
  vpn:
    <<: *shell
    command: sleep 1d
    ports: ["127.0.0.1:8080:80"]
    networks: {default: {ipv4_address: 10.77.0.2}}
    deploy: {restart_policy: {delay: 0s}}
  app:
    <<: *shell
    network_mode: service:vpn
    pid: service:vpn
    restart: "no"
  web:
    <<: *shell
    healthcheck: {test: "wget -qO- http://web/hostname", start_period: 20s, start_interval: 200ms}
networks:
  default: {ipam: {config: [{subnet: 10.77.0.0/24}]}}
"#;

#[test]
fn a_service_follows_the_owner_of_its_network_namespace() {
    let mut swarm = Swarm::new(Client::Shoal, 1, 0);
    let registry = swarm.start_registry();
    let file = swarm.directory().join("compose.yaml");
    std::fs::write(&file, PROJECT.replace("IMAGE", &registry.push_shell("shell", "1"))).unwrap();
    swarm.cli_ok(&format!("up -p shop -f {} --monitor 1s", file.display()));

    // `app` serves its /etc/hostname, which is the short ID of the container that owns the network.
    let served = |swarm: &Swarm| {
        wait_for("app answers on the port of vpn", Duration::from_secs(30), || {
            let mut curl = swarm.hosts[0].command("curl");
            curl.args([
                "-fsS",
                "--noproxy",
                "*",
                "--max-time",
                "2",
                "http://127.0.0.1:8080/hostname",
            ]);
            let output = shoal_cluster_tests::run(&mut curl, Duration::from_secs(5));
            if output.code == 0 {
                Ok(output.ok().to_owned())
            } else {
                Err(output.err)
            }
        })
    };
    let first = served(&swarm);
    assert_eq!(swarm.exec_in_task("shop_vpn", 0, "hostname").ok(), first);
    assert_eq!(
        swarm
            .exec_in_task("shop_web", 0, "wget -qO- http://10.77.0.2/hostname")
            .ok(),
        first
    );
    swarm.exec_in_task("shop_app", 0, "wget -qO- http://web/hostname").ok();
    assert!(swarm.hosts[0].get(&swarm.hosts[0].address(), 8080).is_err());

    let app = swarm.namespace("shop_app", 0);
    swarm.hosts[0].kill();
    swarm.hosts[0].start_daemon();
    swarm.wait_ready(1);
    assert_eq!(served(&swarm), first);
    assert_eq!(swarm.namespace("shop_app", 0), app);

    swarm.cli_ok(&format!("kill {first}"));
    let second = served(&swarm);
    assert_ne!(second, first);

    swarm.hosts[0].power_cycle();
    let after_reboot = served(&swarm);
    assert_eq!(swarm.exec_in_task("shop_vpn", 0, "hostname").ok(), after_reboot);
}
