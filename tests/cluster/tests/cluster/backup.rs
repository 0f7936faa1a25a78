//! A backup that is made while the swarm runs, proved, and restored on another host.

#![expect(clippy::expect_used, reason = "a test fails where it breaks")]

use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use shoal_cluster_tests::{Swarm, wait_for};

const SOON: Duration = Duration::from_secs(60);
const SECRET: &str = "geheim-51c0ffee";
const PASSPHRASE: &str = "correct horse battery staple";
const FRESH: usize = 2;

fn file(swarm: &Swarm, name: &str, content: &str) -> String {
    let path = swarm.folder().join(name);
    std::fs::write(&path, content).expect("a file can be written");
    path.display().to_string()
}

#[test]
fn a_swarm_is_restored_on_another_host() {
    let mut swarm = Swarm::apart(3);
    let registry = swarm.start_registry();
    let shell = registry.push_shell("shell", "1");
    let shoal = |host: usize, arguments: &[&str]| swarm.hosts[host].shoal(arguments);
    shoal(0, &["swarm", "init", "--advertise-addr", &swarm.hosts[0].address()]).ok();
    let token = shoal(0, &["swarm", "join-token", "-q", "worker"]).ok().to_owned();
    let remote = format!("{}:2377", swarm.hosts[0].address());
    shoal(1, &["swarm", "join", "--advertise-addr", &swarm.hosts[1].address(), "--token", &token, &remote]).ok();
    swarm.wait_ready(2);
    shoal(0, &["secret", "create", "key", &file(&swarm, "secret", SECRET)]).ok();
    let create = ["service", "create", "-d", "--name", "app", "--replicas", "2", "--secret", "key"];
    shoal(0, &[&create[..], &["--stop-grace-period", "1s", &shell, "sleep", "100000"]].concat()).ok();
    swarm.wait_running(0, "app", 2, &[]);

    let (right, wrong) = (file(&swarm, "right", PASSPHRASE), file(&swarm, "wrong", "another"));
    let backup = swarm.folder().join("backup").display().to_string();
    assert!(
        shoal(2, &["swarm", "backup", "-o", &backup, "--passphrase-file", &right]).refused().contains("not a swarm")
    );
    shoal(0, &["swarm", "backup", "-o", &backup, "--passphrase-file", &right]).ok();
    let mode = std::fs::metadata(&backup).expect("the backup is there").permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    let bytes = std::fs::read(&backup).expect("the backup can be read");
    assert!(!bytes.windows(SECRET.len()).any(|window| window == SECRET.as_bytes()), "the secret is sealed");

    let prove = |path: &str, passphrase: &str| {
        shoal(FRESH, &["swarm", "restore", "--dry-run", "--passphrase-file", passphrase, path])
    };
    let proved = prove(&backup, &right);
    for line in ["Nodes:    2", "Services: 1", "Secrets:  1"] {
        assert!(proved.ok().contains(line), "{}", proved.out);
    }
    assert!(prove(&backup, &wrong).refused().contains("not the one that it was sealed with"));
    let damaged = swarm.folder().join("damaged").display().to_string();
    std::fs::write(&damaged, &bytes[..bytes.len() / 2]).expect("a file can be written");
    assert!(prove(&damaged, &right).refused().contains("damaged"));
    let info = shoal(FRESH, &["info", "--format", "{{.Swarm.LocalNodeState}}"]);
    assert_eq!(info.ok(), "inactive", "a proof changes nothing");

    swarm.hosts[0].kill();
    swarm.hosts[1].kill();
    let own = swarm.hosts[FRESH].address();
    let restore = ["swarm", "restore", "--advertise-addr", &own, "--passphrase-file", &right, &backup];
    swarm.hosts[FRESH].shoal(&restore).ok();
    swarm.wait_running(FRESH, "app", 2, &[0, 1]);
    let containers = swarm.ask(FRESH, &["ps", "-q"]);
    for container in containers.ok().lines() {
        assert_eq!(swarm.ask(FRESH, &["exec", container, "cat", "/run/secrets/key"]).ok(), SECRET);
    }
    assert!(swarm.hosts[FRESH].shoal(&restore).refused().contains("already part of a swarm"));
    // A node of before is not drawn to the copy. It leaves what was, and joins what is.
    swarm.hosts[1].up();
    let search = wait_for("it searches its link", SOON, || {
        let log = std::fs::read_to_string(swarm.hosts[1].log()).unwrap_or_default();
        log.lines().rfind(|line| line.contains("searched this host's links")).map(str::to_owned).ok_or(log)
    });
    assert!(!search.contains(&own), "{search}");
    swarm.ask(1, &["swarm", "leave", "--force"]).ok();
    let token = swarm.ask(FRESH, &["swarm", "join-token", "-q", "worker"]).ok().to_owned();
    swarm.ask(1, &["swarm", "join", "--token", &token, &format!("{own}:2377")]).ok();
    wait_for("two nodes are ready", SOON, || {
        let list = swarm.ask(FRESH, &["node", "ls", "--format", "{{.Hostname}} {{.Status}}"]);
        if list.out.matches(" Ready").count() == 2 { Ok(()) } else { Err(list.out) }
    });
}
