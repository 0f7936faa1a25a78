//! Takes a backup of a running swarm, verifies it and restores it on another host.

use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use shoal_cluster_tests::{Swarm, wait_for};

const TIMEOUT: Duration = Duration::from_secs(60);
const SECRET: &str = "geheim-51c0ffee";
const PASSPHRASE: &str = "correct horse battery staple";
const RESTORE_HOST: usize = 2;

fn file(swarm: &Swarm, name: &str, content: &str) -> String {
    let path = swarm.directory().join(name);
    std::fs::write(&path, content).expect("failed to write the file");
    path.display().to_string()
}

#[test]
fn a_swarm_is_restored_on_another_host() {
    let mut swarm = Swarm::unjoined(3);
    let registry = swarm.start_registry();
    let shell = registry.push_shell("shell", "1");
    let shoal = |host: usize, arguments: &[&str]| swarm.hosts[host].shoal(arguments);
    shoal(0, &["swarm", "init", "--advertise-addr", &swarm.hosts[0].address()]).ok();
    let token = shoal(0, &["swarm", "join-token", "-q", "worker"]).ok().to_owned();
    let remote = format!("{}:2377", swarm.hosts[0].address());
    shoal(
        1,
        &[
            "swarm",
            "join",
            "--advertise-addr",
            &swarm.hosts[1].address(),
            "--token",
            &token,
            &remote,
        ],
    )
    .ok();
    swarm.wait_ready(2);
    shoal(0, &["secret", "create", "key", &file(&swarm, "secret", SECRET)]).ok();
    let create = [
        "service",
        "create",
        "-d",
        "--name",
        "app",
        "--replicas",
        "2",
        "--secret",
        "key",
    ];
    shoal(
        0,
        &[&create[..], &["--stop-grace-period", "1s", &shell, "sleep", "100000"]].concat(),
    )
    .ok();
    swarm.wait_running(0, "app", 2, &[]);

    let (right, wrong) = (file(&swarm, "right", PASSPHRASE), file(&swarm, "wrong", "another"));
    let backup = swarm.directory().join("backup").display().to_string();
    assert!(
        shoal(2, &["swarm", "backup", "-o", &backup, "--passphrase-file", &right])
            .expect_failure()
            .contains("not a swarm")
    );
    shoal(0, &["swarm", "backup", "-o", &backup, "--passphrase-file", &right]).ok();
    let mode = std::fs::metadata(&backup)
        .expect("the backup should exist")
        .permissions()
        .mode();
    assert_eq!(mode & 0o777, 0o600);
    let bytes = std::fs::read(&backup).expect("failed to read the backup");
    assert!(
        !bytes.windows(SECRET.len()).any(|window| window == SECRET.as_bytes()),
        "the secret should be encrypted"
    );

    let verify = |path: &str, passphrase: &str| {
        shoal(
            RESTORE_HOST,
            &["swarm", "restore", "--dry-run", "--passphrase-file", passphrase, path],
        )
    };
    let verified = verify(&backup, &right);
    for line in ["Nodes:    2", "Services: 1", "Secrets:  1"] {
        assert!(verified.ok().contains(line), "{}", verified.out);
    }
    assert!(verify(&backup, &wrong).expect_failure().contains("wrong passphrase"));
    let damaged = swarm.directory().join("damaged").display().to_string();
    std::fs::write(&damaged, &bytes[..bytes.len() / 2]).expect("failed to write the file");
    assert!(verify(&damaged, &right).expect_failure().contains("damaged"));
    let info = shoal(RESTORE_HOST, &["info", "--format", "{{.Swarm.LocalNodeState}}"]);
    assert_eq!(info.ok(), "inactive", "a dry run should change nothing");

    swarm.hosts[0].kill();
    swarm.hosts[1].kill();
    let own = swarm.hosts[RESTORE_HOST].address();
    let restore = [
        "swarm",
        "restore",
        "--advertise-addr",
        &own,
        "--passphrase-file",
        &right,
        &backup,
    ];
    swarm.hosts[RESTORE_HOST].shoal(&restore).ok();
    swarm.wait_running(RESTORE_HOST, "app", 2, &[0, 1]);
    let containers = swarm.cli(RESTORE_HOST, &["ps", "-q"]);
    for container in containers.ok().lines() {
        assert_eq!(
            swarm
                .cli(RESTORE_HOST, &["exec", container, "cat", "/run/secrets/key"])
                .ok(),
            SECRET
        );
    }
    assert!(
        swarm.hosts[RESTORE_HOST]
            .shoal(&restore)
            .expect_failure()
            .contains("already part of a swarm")
    );
    // A node of the original swarm must not discover the restored copy. It has to leave and join again.
    swarm.hosts[1].start_daemon();
    let search = wait_for("the node searches its LAN for managers", TIMEOUT, || {
        let log = std::fs::read_to_string(swarm.hosts[1].log()).unwrap_or_default();
        log.lines()
            .rfind(|line| line.contains("ran LAN discovery of managers"))
            .map(str::to_owned)
            .ok_or(log)
    });
    assert!(!search.contains(&own), "{search}");
    swarm.cli(1, &["swarm", "leave", "--force"]).ok();
    let token = swarm
        .cli(RESTORE_HOST, &["swarm", "join-token", "-q", "worker"])
        .ok()
        .to_owned();
    swarm
        .cli(1, &["swarm", "join", "--token", &token, &format!("{own}:2377")])
        .ok();
    wait_for("two nodes are ready", TIMEOUT, || {
        let list = swarm.cli(RESTORE_HOST, &["node", "ls", "--format", "{{.Hostname}} {{.Status}}"]);
        if list.out.matches(" Ready").count() == 2 {
            Ok(())
        } else {
            Err(list.out)
        }
    });
}
