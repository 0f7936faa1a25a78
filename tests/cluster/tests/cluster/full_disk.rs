//! When the disk is full, both CLIs report it, running containers continue, and no accepted write is lost once space is
//! freed. Whatever frees space or moves data away still works.

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::path::Path;
use std::time::Duration;

use shoal_cluster_tests::{Client, Host, Swarm, hold_for, run_ok, wait_for, wait_until_eq};

const TIMEOUT: Duration = Duration::from_secs(60);
const FULL: &str = "no space";

#[test]
fn full_disk_is_reported_and_loses_no_data() {
    let swarm = Swarm::on_small_disk(64);
    let registry = swarm.start_registry();
    let (web, shell) = (registry.push_web("web", "1"), registry.push_shell("shell", "1"));
    let host = &swarm.hosts[0];
    host.docker(&["service", "create", "--name", "web", "--publish", "8080:80", &web])
        .ok();
    let fill = host.data_root().join("fill");
    fill_up(&fill);

    for client in [Client::Docker, Client::Shoal] {
        let output = host.client(client, &["pull", &shell]).expect_failure();
        assert!(
            output.contains(FULL) && output.contains("free some"),
            "{client:?} {output}"
        );
    }
    // Writes succeed until the Raft log has used its part of the reserve. From then on the manager reports the full disk on every request.
    let last_accepted = update_until_rejected(&swarm);
    for client in [Client::Docker, Client::Shoal] {
        let output = host.client(client, &["service", "ls"]).expect_failure();
        assert!(
            output.contains(FULL) && output.contains("free some"),
            "{client:?} {output}"
        );
        let info = host.client(client, &["info"]);
        assert!(info.out.contains(FULL), "{client:?} {}{}", info.out, info.err);
    }
    host.get(&host.address(), 8080)
        .expect("the running service should keep responding");

    fs::remove_file(&fill).expect("failed to remove the fill file");
    wait_for("the manager recovers automatically", Duration::from_secs(30), || {
        let list = host.docker(&["service", "ls", "--format", "{{.Name}} {{.Replicas}}"]);
        if list.out.trim() == "web 1/1" {
            Ok(())
        } else {
            Err(format!("{}{}", list.out, list.err))
        }
    });
    let round = host.docker(&["service", "inspect", "--format", "{{.Spec.Labels.round}}", "web"]);
    let round: usize = round.ok().parse().expect("the label should be a number");
    assert!(
        round >= last_accepted,
        "round {last_accepted} was accepted, but the stored round is {round}"
    );
    host.docker(&["pull", &shell]).ok();
    host.docker(&["service", "update", "-d", "--label-add", "after=room", "web"])
        .ok();
}

#[test]
fn a_build_is_stopped_before_it_fills_the_disk() {
    let swarm = Swarm::on_small_disk(256);
    let registry = swarm.start_registry();
    let shell = registry.push_shell("shell", "1");
    let host = &swarm.hosts[0];
    let context = swarm.directory().join("context");
    fs::create_dir(&context).unwrap();
    let build = |script: &str| {
        fs::write(context.join("Dockerfile"), format!("FROM {shell}\nRUN {script}\n")).unwrap();
        host.shoal(&["build", &context.to_string_lossy()])
    };
    let endless_step = "while dd if=/dev/zero bs=1M count=1 >>/file 2>/dev/null; do usleep 20000; done";
    // Its layer needs as much again for the archive.
    let large_layer = "dd if=/dev/zero of=/file bs=1M count=150";
    for script in [endless_step, large_layer] {
        let error = build(script).expect_failure();
        assert!(error.contains("the build was stopped to protect"), "{error}");
        wait_for("the step's files are deleted", TIMEOUT, || {
            let disk = rustix::fs::statvfs(host.data_root()).unwrap();
            let free = disk.f_bavail * disk.f_frsize;
            if free > 200 << 20 {
                Ok(())
            } else {
                Err(format!("{free} bytes are free"))
            }
        });
    }
    build("touch /file").ok();
}

/// Updates the service until the manager rejects a write, and returns the last accepted round.
fn update_until_rejected(swarm: &Swarm) -> usize {
    let big = format!("big={}", "x".repeat(60_000));
    for round in 1..400 {
        let label = format!("round={round}");
        let update = [
            "service",
            "update",
            "-d",
            "--label-add",
            &label,
            "--label-add",
            &big,
            "web",
        ];
        let output = swarm.cli(0, &update);
        if output.code != 0 {
            assert!(
                output.err.contains(FULL) && output.err.contains("free some"),
                "{}",
                output.err
            );
            return round - 1;
        }
    }
    panic!("the log never had to grow");
}

fn fill_up(path: &Path) {
    let mut file = File::create(path).expect("failed to create the fill file");
    let block = vec![0; 1 << 16];
    let full = std::iter::repeat_with(|| file.write_all(&block)).find_map(Result::err);
    assert_eq!(full.map(|error| error.kind()), Some(ErrorKind::StorageFull));
}

/// Uses up every free block and inode of a host's data root.
fn exhaust(host: &Host) {
    let root = host.data_root();
    let mut blocks = File::options()
        .append(true)
        .create(true)
        .open(root.join("fill"))
        .expect("failed to open a file");
    let first = fs::read_dir(&root).expect("failed to list the data root").count();
    let no_inode = (first..).find_map(|number| File::create(root.join(format!("fill-{number}"))).err());
    let no_block = std::iter::repeat_with(|| blocks.write_all(&[0; 4096])).find_map(Result::err);
    assert_eq!(
        [no_inode, no_block].map(|error| error.map(|error| error.kind())),
        [Some(ErrorKind::StorageFull); 2]
    );
}

/// Takes every block that becomes free, once the file `/data/go` exists.
const WRITER: &str = "trap exit TERM; echo started; touch /data/junk; until [ -e /data/go ]; do usleep 20000; done
    while :; do dd if=/dev/zero bs=4k >> /data/junk 2>&-; usleep 5000; done";
const IDLE: &str = "trap exit TERM; echo started; [ -e /data/rows ] || hostname > /data/rows; sleep 600 & wait";

fn start_writing(host: &Host, volume: &str) {
    let data = host.data_root().join(format!("volumes/{volume}/_data"));
    wait_until_eq("the writer has started", TIMEOUT, &true, || data.join("junk").exists());
    fs::write(data.join("go"), "").expect("failed to write the file");
    exhaust(host);
}

#[track_caller]
fn shell(host: &Host, command: &str, script: &str) {
    let words: Vec<&str> = command.split_whitespace().chain(["sh", "-c", script]).collect();
    host.docker(&words).ok();
}

#[track_caller]
fn shoal(host: &Host, command: &str) -> String {
    host.shoal(&command.split_whitespace().collect::<Vec<_>>())
        .ok()
        .to_owned()
}

/// The content of the file `rows` in a volume, once it has been written.
fn rows(host: &Host, volume: &str) -> String {
    wait_for("the volume has its file", TIMEOUT, || {
        let text = fs::read_to_string(host.data_root().join(format!("volumes/{volume}/_data/rows")));
        text.ok()
            .filter(|text| !text.is_empty())
            .ok_or_else(|| "it is missing or empty".to_owned())
    })
}

#[test]
fn a_worker_stops_removes_and_moves_while_a_container_fills_its_disk() {
    let mut swarm = Swarm::with_small_disk(1, 1, 1, 48);
    let registry = swarm.start_registry();
    let (image, unused) = (registry.push_shell("shell", "1"), registry.push_idle("idle", "1"));
    let (manager, worker) = (&swarm.hosts[0], &swarm.hosts[1]);
    shoal(manager, "node update --availability pause host1");
    shell(
        manager,
        &format!("service create -d --name db --mount src=db,dst=/data {image}"),
        IDLE,
    );
    shell(
        manager,
        &format!("service create -d --name web --mount type=tmpfs,dst=/data {image}"),
        IDLE,
    );
    for name in ["stopped", "killed", "removed", "moved"] {
        shell(
            worker,
            &format!("run -d --name {name} --restart unless-stopped -v {name}:/data {image}"),
            IDLE,
        );
    }
    shell(
        worker,
        &format!("run -d --name writer --restart always -v junk:/data {image}"),
        WRITER,
    );
    for command in [
        &format!("pull {unused}"),
        &format!("tag {unused} second"),
        "network create -d bridge unused",
    ] {
        shoal(worker, command);
    }
    swarm.wait_running(0, "web", 1, &[0]);
    shoal(manager, "node update --availability active host1");
    let before = ["db", "moved"].map(|volume| rows(worker, volume));
    start_writing(worker, "junk");
    wait_for("the manager reports the full disk", TIMEOUT, || {
        let node = shoal(manager, "node inspect --pretty host2");
        if node.contains("disk-space") { Ok(()) } else { Err(node) }
    });
    for (host, problem) in [(manager, "a disk is full"), (worker, "full: ")] {
        let report = host.shoal(&["doctor"]);
        assert!(report.code == 1 && report.out.contains(problem), "{}", report.out);
    }

    for command in [
        "stop stopped",
        "kill killed",
        "rmi second",
        "network prune -f",
        "rm -f removed",
        "volume rm removed",
    ] {
        shoal(worker, command);
        exhaust(worker);
    }
    swarm.hosts[1].kill();
    swarm.hosts[1].start_daemon();
    let (manager, worker) = (&swarm.hosts[0], &swarm.hosts[1]);
    hold_for(Duration::from_millis(300), || {
        assert_eq!(
            shoal(worker, "ps --filter status=exited --format {{.Names}}"),
            "killed\nstopped"
        );
    });
    for id in shoal(worker, "ps -q --no-trunc --filter status=exited").lines() {
        let stored = fs::read_to_string(worker.data_root().join(format!("container/{id}/person.json")));
        assert!(stored.expect("failed to read the spec").contains(r#""wanted":false"#));
    }

    wait_for("the container can be moved", TIMEOUT, || {
        match manager.shoal(&["container", "move", "moved", "host1"]) {
            output if output.code == 0 => Ok(()),
            output if output.err.contains(FULL) || output.err.contains("No space") => panic!("{}", output.err),
            output => Err(output.err),
        }
    });
    exhaust(worker);
    shoal(manager, "node update --availability drain --move-volumes host2");
    for service in ["db", "web"] {
        swarm.wait_running(0, service, 1, &[1]);
    }
    assert_eq!(["db", "moved"].map(|volume| rows(manager, volume)), before);
    wait_for("the tasks' stops are reported", TIMEOUT, || {
        let states = shoal(manager, "node ps host2 --format {{.CurrentState}}");
        if states.matches("Shutdown").count() == 2 {
            Ok(())
        } else {
            Err(states)
        }
    });

    for command in [
        "container prune -f",
        "volume prune -af",
        "image prune -af",
        "builder prune -af",
        "rm -f writer",
    ] {
        exhaust(worker);
        shoal(worker, command);
    }
    let left = shoal(worker, "ps -a --format {{.Names}}");
    assert!(
        left.lines().all(|name| name.contains(".1.")),
        "only the containers of tasks may be left: {left}"
    );
    assert_eq!(shoal(worker, "volume ls -q"), "junk");
    assert_eq!(shoal(worker, "images -q").lines().count(), 1);

    shoal(worker, "volume rm junk");
    run_ok("sh", &["-c", r#"rm "$0"/fill*"#, &worker.data_root().to_string_lossy()]);
    wait_until_eq("whether the disk is reported as full", TIMEOUT, &false, || {
        shoal(manager, "node inspect --pretty host2").contains("disk-space")
    });
}

#[test]
fn the_only_manager_restarts_and_moves_a_volume_off_its_full_disk() {
    let mut swarm = Swarm::with_small_disk(1, 1, 0, 48);
    let registry = swarm.start_registry();
    let (image, manager) = (registry.push_shell("shell", "1"), &swarm.hosts[0]);
    shoal(manager, "node update --availability pause host2");
    shell(
        manager,
        &format!("service create -d --name db --mount src=db,dst=/data {image}"),
        IDLE,
    );
    shell(manager, &format!("run -d -v junk:/data {image}"), WRITER);
    let before = rows(manager, "db");
    start_writing(manager, "junk");

    swarm.hosts[0].kill();
    swarm.hosts[0].start_daemon();
    swarm.wait_ready(2);
    let manager = &swarm.hosts[0];
    exhaust(manager);
    // More than one segment's preallocated space.
    for round in 0..5 {
        shoal(
            manager,
            &format!("node update --label-add big={} host2", round.to_string().repeat(60_000)),
        );
    }
    shoal(manager, "node update --availability active host2");
    shoal(manager, "service move db host2");
    assert_eq!(rows(&swarm.hosts[1], "db"), before);
}

#[test]
fn a_volume_moves_off_a_node_whose_manager_has_stopped_for_lack_of_space() {
    let mut swarm = Swarm::with_small_disk(3, 0, 2, 48);
    let registry = swarm.start_registry();
    let (image, leader) = (registry.push_shell("shell", "1"), &swarm.hosts[0]);
    for node in ["host1", "host2"] {
        shoal(leader, &format!("node update --availability pause {node}"));
    }
    shell(
        leader,
        &format!("service create -d --name db --mount src=db,dst=/data {image}"),
        IDLE,
    );
    let before = rows(&swarm.hosts[2], "db");
    shoal(leader, "node update --availability active host1");

    // This leaves the reserve as the Raft log does when it has used its part.
    swarm.hosts[2].kill();
    for number in 0..16 {
        let spare = swarm.hosts[2].data_root().join(format!("reserve/file-{number}"));
        fs::remove_file(spare).expect("failed to remove a spare file");
    }
    exhaust(&swarm.hosts[2]);
    swarm.hosts[2].start_daemon();
    assert!(swarm.cli(2, &["service", "ls"]).expect_failure().contains(FULL));
    wait_for("the volume has moved", TIMEOUT, || {
        match swarm.hosts[0].shoal(&["service", "move", "db", "host1"]) {
            output if output.code == 0 => Ok(()),
            output if output.err.contains("No space") => panic!("{}", output.err),
            output => Err(output.err),
        }
    });
    assert_eq!(rows(&swarm.hosts[0], "db"), before);
}
