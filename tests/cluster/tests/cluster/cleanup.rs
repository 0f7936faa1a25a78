//! `shoald cleanup` and `shoal doctor`.

use std::time::Duration;

use shoal_cluster_tests::{Client, CommandOutput, Host, Swarm, run};

/// Runs `shoald cleanup` with the flags of the host's daemon.
pub(crate) fn cleanup(swarm: &Swarm, host: &Host) -> CommandOutput {
    let namespace = swarm.lan.namespace(host.number);
    let flags = [
        format!("--data-root={}", host.data_root().display()),
        format!("--exec-root={}", host.exec_root().display()),
        format!("--host=unix://{}", host.socket().display()),
        format!(
            "--cgroup-parent=/{}",
            namespace.file_name().unwrap_or_default().display()
        ),
        "--config-file=/dev/null".to_owned(),
    ];
    run(
        host.command(&host.program("shoald").to_string_lossy())
            .arg("cleanup")
            .args(flags),
        Duration::from_secs(60),
    )
}

/// Lists the host's links, routing rules, nftables tables, mounts, cgroups and processes.
fn kernel_state(swarm: &Swarm, host: &Host) -> String {
    let script = r#"ip -o link | cut -d' ' -f2; ip rule; nft list tables; tc filter show dev eth0 ingress
        grep -F "$ROOT/" /proc/self/mountinfo; ls -d /sys/fs/cgroup/"$CGROUP" /sys/fs/cgroup/*/"$CGROUP" 2>/dev/null
        grep -slF -- "$ROOT/exec" /proc/[0-9]*/cmdline | xargs -r cat 2>/dev/null | tr '\0' ' ' | grep -o 'shoal-runtime keep'"#;
    let namespace = swarm.lan.namespace(host.number);
    let mut command = host.command("sh");
    command
        .args(["-c", script])
        .env("ROOT", swarm.directory().join(host.number.to_string()));
    run(
        command.env("CGROUP", namespace.file_name().unwrap_or_default()),
        Duration::from_secs(20),
    )
    .out
}

#[test]
fn cleanup_leaves_only_the_data() {
    let mut swarm = Swarm::new(Client::Shoal, 1, 0);
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    swarm.cli_ok("network create -d overlay --opt encrypted private");
    let flags = "--name app --network private -p 8080:80 --mount src=data,dst=/data --stop-signal USR1";
    let script = "trap 'echo stopped >>/data/log; exit' USR1; touch /ready; while :; do sleep 1 & wait; done";
    let create: Vec<&str> = ["service", "create", "-d"]
        .into_iter()
        .chain(flags.split(' '))
        .collect();
    swarm
        .cli(0, &[&create[..], &[&image, "sh", "-c", script]].concat())
        .ok();
    swarm
        .exec_in_task("app", 0, "until [ -e /ready ]; do sleep 0.1; done")
        .ok();
    assert!(
        cleanup(&swarm, &swarm.hosts[0])
            .expect_failure()
            .contains("stop it before the cleanup")
    );
    assert!(kernel_state(&swarm, &swarm.hosts[0]).contains("shoal-runtime keep"));

    swarm.hosts[0].kill();
    for _ in 0..2 {
        let host = &swarm.hosts[0];
        cleanup(&swarm, host).ok();
        let state = kernel_state(&swarm, host);
        let is_initial = |line: &&str| {
            ["lo:", "eth0@", "0:", "32766:", "32767:"]
                .iter()
                .any(|s| line.starts_with(s))
        };
        assert_eq!(
            state.lines().filter(|line| !is_initial(line)).collect::<Vec<_>>(),
            [""; 0]
        );
        assert_eq!([host.exec_root().exists(), host.socket().exists()], [false; 2]);
    }

    swarm.hosts[0].start_daemon();
    assert_eq!(swarm.exec_in_task("app", 0, "cat /data/log").ok(), "stopped");
}

#[test]
fn doctor_names_a_machine_with_the_same_address() {
    let swarm = Swarm::new(Client::Shoal, 1, 1);
    let finding = "another machine has it too";
    assert!(!swarm.cli_ok("doctor").contains(finding));

    let address = format!("{}/24", swarm.hosts[0].address());
    let mut add = swarm.hosts[1].command("ip");
    run(
        add.args(["addr", "add", &address, "dev", "eth0"]),
        Duration::from_secs(30),
    )
    .ok();
    let report = swarm.cli(0, &["doctor"]).out;
    assert!(report.contains(finding), "{report}");
}

#[test]
fn doctor_names_an_unreachable_manager() {
    let mut swarm = Swarm::new(Client::Shoal, 1, 1);
    let healthy = swarm.cli_ok("doctor");
    assert!(
        healthy.contains("2 ready") && healthy.contains("reachable"),
        "{healthy}"
    );

    swarm.hosts[0].kill();
    let report = swarm.cli(1, &["doctor"]);
    assert_eq!(report.code, 1);
    let manager = format!("manager {}:2377", swarm.hosts[0].address());
    assert!(
        report.out.contains(&manager) && report.out.contains("firewalls allow this TCP port"),
        "{}",
        report.out
    );
}
