//! Autolock through the Docker CLI: locking, unlocking, key rotation and disabling.

use std::process::Command;
use std::time::Duration;

use shoal_cluster_tests::{Client, CommandOutput, Swarm, run, wait_for};

const TIMEOUT: Duration = Duration::from_secs(40);

/// Pipes the key to `docker swarm unlock`, as a user's script would.
fn unlock(swarm: &Swarm, host: usize, key: &str) -> CommandOutput {
    let mut command = Command::new("sh");
    command.args(["-c", "printf '%s\\n' \"$0\" | docker swarm unlock", key]);
    run(
        command.env(
            "DOCKER_HOST",
            format!("unix://{}", swarm.hosts[host].socket().display()),
        ),
        TIMEOUT,
    )
}

fn state(swarm: &Swarm, host: usize) -> String {
    swarm
        .cli(host, &["info", "--format", "{{.Swarm.LocalNodeState}}"])
        .out
        .trim()
        .to_owned()
}

fn restart(swarm: &mut Swarm, host: usize) {
    swarm.hosts[host].kill();
    swarm.hosts[host].start_daemon();
}

fn wait_managers(swarm: &Swarm) {
    wait_for("all managers are reachable", TIMEOUT, || {
        let list = swarm.cli(0, &["node", "ls", "--format", "{{.Status}} {{.ManagerStatus}}"]);
        let healthy = list
            .out
            .lines()
            .filter(|line| matches!(*line, "Ready Reachable" | "Ready Leader"))
            .count();
        if healthy == swarm.hosts.len() {
            Ok(())
        } else {
            Err(format!("{}{}", list.out, list.err))
        }
    });
}

/// Returns whether the node's private key is encrypted on disk.
fn is_key_encrypted(swarm: &Swarm, host: usize) -> bool {
    let path = swarm.hosts[host].data_root().join("swarm/certificates/swarm-node.key");
    std::fs::read_to_string(path)
        .expect("failed to read the private key")
        .contains("ENCRYPTED")
}

#[test]
fn locked_managers_need_the_unlock_key_to_start() {
    let mut swarm = Swarm::new(Client::Docker, 3, 0);
    let registry = swarm.start_registry();
    let shell = registry.push_shell("shell", "1");
    swarm
        .cli(
            0,
            &[
                "service", "create", "--name", "app", "--mode", "global", &shell, "sleep", "100000",
            ],
        )
        .ok();
    swarm.wait_running(0, "app", 3, &[]);
    let output = swarm.cli(0, &["swarm", "update", "--autolock=true"]);
    let key = swarm.cli(0, &["swarm", "unlock-key", "-q"]).ok().to_owned();
    assert!(
        key.starts_with("SWMKEY-1-") && output.ok().contains(&key),
        "{}",
        output.out
    );
    wait_for("every manager is locked", TIMEOUT, || {
        if (0..3).all(|host| is_key_encrypted(&swarm, host)) {
            Ok(())
        } else {
            Err(String::new())
        }
    });

    let containers = swarm.cli(1, &["ps", "-q", "--no-trunc"]).ok().to_owned();
    restart(&mut swarm, 1);
    assert_eq!(state(&swarm, 1), "locked");
    assert!(
        swarm
            .cli(1, &["node", "ls"])
            .expect_failure()
            .contains("Please use \"docker swarm unlock\" to unlock it.")
    );
    assert!(
        swarm
            .cli(1, &["swarm", "leave"])
            .expect_failure()
            .contains("unlock it first or use `--force`")
    );
    assert_eq!(
        swarm.cli(1, &["ps", "-q", "--no-trunc"]).ok(),
        containers,
        "the container should keep running"
    );
    let wrong = format!("SWMKEY-1-{}", "A".repeat(43));
    assert!(
        unlock(&swarm, 1, &wrong)
            .expect_failure()
            .contains("invalid key provided")
    );
    unlock(&swarm, 1, &key).ok();
    wait_managers(&swarm);
    assert_eq!(
        swarm.cli(1, &["ps", "-q", "--no-trunc"]).ok(),
        containers,
        "no container should be restarted"
    );
    assert!(unlock(&swarm, 1, &key).expect_failure().contains("not locked"));

    // A manager that was down during key rotation unlocks with the old key, then switches to the new one.
    swarm.hosts[2].kill();
    let next = swarm.cli(0, &["swarm", "unlock-key", "--rotate", "-q"]).ok().to_owned();
    assert_ne!(next, key);
    swarm.hosts[2].start_daemon();
    unlock(&swarm, 2, &key).ok();
    wait_managers(&swarm);
    wait_for("the manager that was down accepts the new key", TIMEOUT, || {
        restart(&mut swarm, 2);
        let unlocked = unlock(&swarm, 2, &next);
        if unlocked.code == 0 {
            return Ok(());
        }
        unlock(&swarm, 2, &key).ok();
        // It only receives the new key while it is unlocked and connected.
        wait_managers(&swarm);
        Err(unlocked.err)
    });

    swarm.cli(0, &["swarm", "update", "--autolock=false"]).ok();
    assert!(
        swarm
            .cli(0, &["swarm", "unlock-key"])
            .expect_failure()
            .contains("no unlock key is set")
    );
    restart(&mut swarm, 0);
    assert!(!is_key_encrypted(&swarm, 0));
    wait_managers(&swarm);
}

#[test]
fn init_with_autolock_locks_the_swarm_immediately() {
    let mut swarm = Swarm::unjoined(1);
    let address = swarm.hosts[0].address();
    let output = swarm.cli(0, &["swarm", "init", "--autolock", "--advertise-addr", &address]);
    let key = output
        .ok()
        .split_whitespace()
        .find(|word| word.starts_with("SWMKEY-1-"))
        .expect("init should print the unlock key")
        .to_owned();
    assert!(is_key_encrypted(&swarm, 0));
    restart(&mut swarm, 0);
    assert_eq!(state(&swarm, 0), "locked");
    unlock(&swarm, 0, &key).ok();
    assert_eq!(state(&swarm, 0), "active");
    restart(&mut swarm, 0);
    swarm.cli(0, &["swarm", "leave", "--force"]).ok();
    assert_eq!(state(&swarm, 0), "inactive");
}
