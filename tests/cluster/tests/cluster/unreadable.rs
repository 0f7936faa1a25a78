//! Stored data that cannot be parsed is kept and reported by path, and works again once it is repaired.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use shoal_cluster_tests::{Client, Host, Swarm, run_ok, wait_for};

const TIMEOUT: Duration = Duration::from_secs(60);
const SERVER: &str = "echo kept > /index.html; trap exit TERM; httpd -f -p 80 -h / & wait";

/// A file that a test has damaged.
struct Damaged {
    path: PathBuf,
    intact: Vec<u8>,
    damaged: Vec<u8>,
}

impl Damaged {
    fn new(path: PathBuf, damage: impl FnOnce(&str) -> String) -> Self {
        let intact = fs::read(&path).unwrap();
        let damaged = damage(&String::from_utf8_lossy(&intact)).into_bytes();
        assert_ne!(intact, damaged);
        fs::write(&path, &damaged).unwrap();
        Self { path, intact, damaged }
    }

    #[track_caller]
    fn assert_kept_and_named_in(&self, text: &str) {
        assert!(
            text.contains(self.path.to_str().unwrap()),
            "{} is not named in: {text}",
            self.path.display()
        );
        assert_eq!(fs::read(&self.path).unwrap(), self.damaged);
    }

    fn repair(&self) {
        fs::write(&self.path, &self.intact).unwrap();
    }
}

fn container_file(host: &Host, id: &str, name: &str) -> PathBuf {
    host.data_root().join("container").join(id).join(name)
}

fn unknown_owner(record: &str) -> String {
    record
        .replace(r#""owner":"Task""#, r#""owner":"Future""#)
        .replace(r#"{"Person":"#, r#"{"Future":"#)
}

fn pid(swarm: &Swarm, container: &str) -> String {
    swarm.cli_ok(&format!("inspect -f {{{{.State.Pid}}}} {container}"))
}

fn is_alive(pid: &str) -> bool {
    Path::new("/proc").join(pid).exists()
}

fn info(host: &Host) -> String {
    let info = host.docker(&["info"]);
    info.out + &info.err
}

fn assert_serves(host: &Host, port: u16) {
    let body = wait_for("the published port responds", TIMEOUT, || {
        host.get(&host.address(), port)
    });
    assert_eq!(body, "kept\n");
}

#[test]
fn standalone_containers_and_volumes_survive_unreadable_records() {
    let mut swarm = Swarm::new(Client::Docker, 1, 0);
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    let containers = [("enum", 8001), ("empty", 8002), ("options", 8003)];
    let ids = containers.map(|(name, port)| {
        let (publish, volume) = (format!("{port}:80"), format!("{name}:/data"));
        let run = [
            "run", "-d", "--name", name, "-p", &publish, "-v", &volume, &image, "sh", "-c", SERVER,
        ];
        swarm.cli(0, &run).ok().to_owned()
    });
    let pids = ids.each_ref().map(|id| pid(&swarm, id));
    swarm.cli_ok("volume create -o type=tmpfs -o device=tmpfs remote");

    let host = &mut swarm.hosts[0];
    host.kill();
    let files = [
        Damaged::new(container_file(host, &ids[0], "record.json"), unknown_owner),
        Damaged::new(container_file(host, &ids[1], "record.json"), |_| String::new()),
        Damaged::new(container_file(host, &ids[2], "person.json"), |_| "{".to_owned()),
    ];
    let volume = Damaged::new(host.data_root().join("volumes/remote/volume.json"), |_| "{".to_owned());
    host.start_daemon();
    // Waits for the endpoints to be restored, and shows that other containers still work.
    host.docker(&["run", "--rm", &image, "true"]).ok();
    host.docker(&["system", "prune", "--all", "--force"]).ok();
    for ((name, port), file) in containers.into_iter().zip(&files) {
        file.assert_kept_and_named_in(&host.docker(&["container", "inspect", name]).expect_failure());
        file.assert_kept_and_named_in(&host.docker(&["rm", name]).expect_failure());
        file.assert_kept_and_named_in(&info(host));
        assert!(
            host.docker(&["create", "--name", name, &image, "true"])
                .expect_failure()
                .contains("already in use")
        );
        assert!(
            host.docker(&["volume", "rm", name])
                .expect_failure()
                .contains("cannot tell which volumes are in use")
        );
        assert_serves(host, port);
    }
    assert!(
        host.docker(&["volume", "prune", "--force"])
            .expect_failure()
            .contains("cannot tell which volumes are in use")
    );
    volume.assert_kept_and_named_in(
        &host
            .docker(&["run", "--rm", "-v", "remote:/data", &image, "true"])
            .expect_failure(),
    );
    volume.assert_kept_and_named_in(&info(host));
    let list = run_ok(
        "curl",
        &[
            "-sS",
            "--unix-socket",
            host.socket().to_str().unwrap(),
            "http://localhost/volumes",
        ],
    );
    volume.assert_kept_and_named_in(&list);

    host.docker(&["rm", "--force", "empty"]).ok();
    assert!(!files[1].path.parent().unwrap().exists());
    wait_for("the removed container exits", TIMEOUT, || {
        if is_alive(&pids[1]) {
            Err(pids[1].clone())
        } else {
            Ok(())
        }
    });
    host.docker(&["run", "--rm", "--name", "empty", "-p", "8002:80", &image, "true"])
        .ok();

    host.kill();
    [&files[0], &files[2], &volume].into_iter().for_each(Damaged::repair);
    host.start_daemon();
    assert!(!info(host).contains("is unavailable"));
    for index in [0, 2] {
        assert_eq!(pid(&swarm, containers[index].0), pids[index]);
        assert_serves(&swarm.hosts[0], containers[index].1);
    }
    assert_eq!(swarm.cli_ok("volume inspect -f {{.Options.type}} remote"), "tmpfs");
    swarm.cli_ok("volume rm empty");
}

#[test]
fn a_task_with_an_unreadable_record_keeps_running_and_can_be_stopped() {
    let mut swarm = Swarm::new(Client::Docker, 1, 0);
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    swarm
        .cli(
            0,
            &[
                "service", "create", "-d", "--name", "web", "-p", "8000:80", &image, "sh", "-c", SERVER,
            ],
        )
        .ok();
    assert_serves(&swarm.hosts[0], 8000);
    let (id, task) = (swarm.cli_ok("ps -q --no-trunc"), swarm.cli_ok("service ps -q web"));
    let pid = pid(&swarm, &id);

    let host = &mut swarm.hosts[0];
    host.kill();
    let record = Damaged::new(container_file(host, &id, "record.json"), unknown_owner);
    host.start_daemon();
    swarm.wait_ready(1);
    swarm.cli_ok(&format!("service create -d --name other {image} sleep 1000"));
    swarm.wait_running(0, "other", 1, &[]);
    assert_serves(&swarm.hosts[0], 8000);
    assert!(is_alive(&pid));
    assert_eq!(
        swarm.cli_ok("service ps -q web"),
        task,
        "no second copy should be started"
    );

    swarm.cli_ok("service update -d --force web");
    wait_for("the task is replaced", TIMEOUT, || {
        let running = swarm.cli_ok("ps -q --filter name=web");
        if running.is_empty() {
            Err(swarm.cli_ok("service ps --no-trunc web"))
        } else {
            Ok(())
        }
    });
    assert!(!is_alive(&pid));
    swarm.cli_ok("service rm web");
    record.assert_kept_and_named_in(&info(&swarm.hosts[0]));
    assert!(record.path.with_file_name("upper").join("index.html").exists());
    swarm.cli_ok(&format!("rm --force {}", &id[..12]));
    assert!(!record.path.parent().unwrap().exists());
}

#[test]
fn damaged_swarm_state_is_reported_and_deleted_only_by_force() {
    let mut swarm = Swarm::new(Client::Docker, 1, 0);
    // The write that will be lost.
    swarm.cli_ok("node update --label-add last=write host1");
    let host = &mut swarm.hosts[0];
    let directory = host.data_root().join("swarm");
    host.kill();
    let segments = fs::read_dir(directory.join("raft/raft"))
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let segment = segments
        .filter(|path| path.file_name().unwrap().to_str().unwrap().starts_with("log-"))
        .max()
        .unwrap();
    let mut bytes = fs::read(&segment).unwrap();
    let last = bytes.iter().rposition(|byte| *byte != 0).unwrap();
    bytes[last - 1] ^= 1;
    fs::write(&segment, bytes).unwrap();
    host.start_daemon();
    let log = fs::read_to_string(host.log()).unwrap();
    let warnings: Vec<&str> = log
        .lines()
        .filter(|line| line.contains("end of the Raft log"))
        .collect();
    let dropped = format!(
        "bytes={}",
        fs::metadata(segment.with_extension("dropped")).unwrap().len()
    );
    assert!(
        warnings[0].contains(segment.to_str().unwrap()) && warnings[0].contains(&dropped),
        "{warnings:?}"
    );

    for name in [
        "state.json",
        "data.key",
        "certificates/swarm-node.crt",
        "raft/member.json",
    ] {
        host.kill();
        let file = Damaged::new(directory.join(name), |_| "damaged".to_owned());
        host.start_daemon();
        file.assert_kept_and_named_in(&info(host));
        file.assert_kept_and_named_in(&host.docker(&["swarm", "leave"]).expect_failure());
        assert!(
            host.docker(&["swarm", "init"])
                .expect_failure()
                .contains("already part of a swarm")
        );
        file.repair();
    }
    host.docker(&["swarm", "leave", "--force"]).ok();
    assert!(!directory.exists() && !directory.with_extension("removed").exists());
}
