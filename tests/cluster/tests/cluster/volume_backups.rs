//! Backups of volumes and bind mounts: retention, restores, and failures that must damage nothing.

use std::fs;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use serde_json::Value;
use shoal_cluster_tests::{Client, Swarm, run, run_ok, wait_until_eq};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Starts the service `app` on the second host, with the volume `data` and a repository in a directory.
fn start(swarm: &Swarm, options: &str) -> String {
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    swarm.cli(1, &["pull", &image]).ok();
    swarm.hosts[0].create_secret("keys", "RESTIC_PASSWORD=password");
    let labels = format!(
        "-l shoal.backup.to={}/repository -l shoal.backup.secret=keys",
        swarm.directory().display()
    );
    swarm.cli_ok("node update --availability pause host1");
    for (name, options) in [("app", format!("{labels} {options}")), ("worker", String::new())] {
        swarm.cli_ok(&format!(
            "service create -d --name {name} --init --mount src=data,dst=/data {options} {image} sleep 1000"
        ));
        swarm.wait_running(0, name, 1, &[]);
    }
    swarm.cli_ok("node update --availability active host1");
    image
}

#[track_caller]
pub(super) fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "expected {part:?} in {text:?}");
}

#[test]
fn a_restore_takes_a_shared_volume_and_a_bind_mount_to_another_node() {
    let swarm = Swarm::new(Client::Docker, 1, 1);
    let manager = &swarm.hosts[0];
    // The bind mount is on another file system than the data roots.
    let disk = manager.log().with_file_name("disk").display().to_string();
    run_ok(
        "sh",
        &["-c", "mkdir $0 && mount -t tmpfs none $0 && mkdir $0/files", &disk],
    );
    let labels =
        "-l shoal.snapshot.binds=/files -l shoal.backup.keep=1 -l shoal.backup.command=cat</data/rows>/files/dump";
    start(
        &swarm,
        &format!("--mount type=bind,src={disk}/files,dst=/files {labels}"),
    );
    let risks = || {
        manager
            .shoal_line("volume ls --swarm --format {{.Name}}@{{.Node}}={{.AtRisk}}")
            .ok()
            .to_owned()
    };
    assert_eq!(risks(), "data@host2=everything");
    assert_has(
        &manager.shoal_line("backup create app").expect_failure(),
        "the command before the snapshot exited with code 1",
    );
    for rows in ["one", "two"] {
        swarm
            .exec_in_task(
                "app",
                1,
                &format!("echo {rows} > /data/rows; chown 7:8 /data; ln -sf /etc/passwd /data/link"),
            )
            .ok();
        assert_has(manager.shoal_line("backup create app").ok(), "app.1: created backup");
    }
    assert_eq!(
        manager.shoal_line("backup ls --format {{.Kind}} app").ok(),
        "manual\nmanual"
    );
    assert_has(&risks(), "data@host2=writes since 20");
    assert_has(
        &manager.shoal_line("survive").out,
        "volume data of worker.1 loses the writes since",
    );
    swarm
        .exec_in_task("app", 1, "echo three | tee /data/rows /files/dump")
        .ok();

    assert_has(
        manager.shoal_line("backup restore app --node host1").ok(),
        "restored the backup of",
    );
    for service in ["app", "worker"] {
        swarm.wait_running(0, service, 1, &[1]);
        assert_eq!(
            swarm
                .exec_in_task(service, 0, "cat /data/rows; stat -c %u:%g /data; readlink /data/link")
                .ok(),
            "two\n7:8\n/etc/passwd"
        );
    }
    assert_eq!(swarm.exec_in_task("app", 0, "cat /files/dump").ok(), "two");
    wait_until_eq("the old volume is set aside", TIMEOUT, &true, || {
        risks().contains("data.set-aside-")
    });
    let old = format!(
        "cat {}/volumes/data.set-aside-*/_data/rows {disk}/files.*/dump",
        swarm.hosts[1].data_root().display()
    );
    assert_eq!(run_ok("sh", &["-c", &old]), "three\nthree");
    assert_has(
        &manager.shoal_line("service move app host2").expect_failure(),
        "does not copy its bind mounts",
    );
}

/// Adds two old backups to the repository, with the tags of its last one: one of this swarm, and one of a restore drill.
fn add_old_backups(swarm: &Swarm) {
    let restic = |arguments: &str| {
        let script = format!("cd $0 && RESTIC_PASSWORD=password restic -r repository --no-cache {arguments}");
        run_ok("sh", &["-c", &script, &swarm.directory().to_string_lossy()])
    };
    let listed: Value = serde_json::from_str(&restic("snapshots --json --no-lock --tag scheduled")).unwrap();
    let tags: Vec<&str> = listed[0]["tags"]
        .as_array()
        .unwrap()
        .iter()
        .map(|tag| tag.as_str().unwrap())
        .collect();
    for tags in [tags.join(","), tags.join(",").replace("swarm-", "swarm-drill")] {
        restic(&format!(
            "backup --stdin --host app.1 --time '2020-01-01 00:00:00' --tag {tags} < repository/config"
        ));
    }
}

#[test]
fn no_good_backup_is_given_up() {
    let swarm = Swarm::new(Client::Docker, 1, 1);
    let manager = &swarm.hosts[0];
    start(
        &swarm,
        "--mount dst=/data/inner -l shoal.backup.keep=1 --restart-delay 0s",
    );
    swarm.cli_ok("service rm worker");
    let update = |flags: &str| {
        swarm.cli(
            0,
            &format!("service update -d {flags} app").split(' ').collect::<Vec<_>>(),
        )
    };
    let schedule = |expression: &str| {
        swarm
            .cli(
                0,
                &[
                    "service",
                    "update",
                    "-d",
                    "--label-add",
                    &format!("shoal.backup.schedule={expression}"),
                    "app",
                ],
            )
            .ok();
    };
    swarm
        .exec_in_task("app", 1, "head -c 2000000 /dev/urandom > /data/rows")
        .ok();
    assert_has(&manager.shoal_line("backup status").err, "no backup is scheduled");
    schedule("* * * * *");
    manager.wait_backup_status("app.1", |slot| {
        slot["Problems"].to_string().contains("snapshots leave out /data/inner")
    });
    schedule("manual");
    manager.wait_backup_status("app.1", |slot| slot["Running"]["backup"].is_null());
    add_old_backups(&swarm);
    assert_has(
        &manager.shoal_line("backup create app").err,
        "snapshots leave out /data/inner",
    );
    schedule("* * * * *");
    update("--label-add shoal.snapshot.skip=/data/inner").ok();

    swarm.cli_ok("service scale -d app=0");
    wait_until_eq("the container is gone", TIMEOUT, &0, || {
        swarm.cli(1, &["ps", "-aq"]).ok().len()
    });
    swarm.hosts[1].shoal_line("volume prune --all --force").ok();
    let data = swarm.hosts[1]
        .data_root()
        .join("volumes/data/_data")
        .display()
        .to_string();
    run_ok("mount", &["-t", "tmpfs", "none", &data]);
    swarm.cli_ok("service scale -d app=1");
    wait_until_eq("the task waits", TIMEOUT, &true, || {
        manager.shoal_line("explain app").out.contains("mount its disk")
    });
    assert_has(
        &manager.shoal_line("backup create app").expect_failure(),
        "its disk is not mounted",
    );
    assert_has(&manager.shoal_line("volume ls --swarm").out, "data missing");
    assert_eq!(swarm.cli(1, &["ps", "-q"]).ok(), "");
    run_ok("umount", &[&data]);
    assert_eq!(
        swarm
            .exec_in_task("app", 1, "stat -c %s /data/rows; rm /data/rows")
            .ok(),
        "2000000"
    );

    manager.wait_backup_status("app.1", |slot| slot["Problems"].to_string().contains("shrunk to half"));
    assert_has(
        &update("--label-rm shoal.backup.schedule").err,
        "ends its scheduled backups",
    );
    let kinds = manager.shoal_line("backup ls --format {{.Kind}} app");
    let mut kinds: Vec<&str> = kinds.ok().lines().collect();
    kinds.sort_unstable();
    assert_eq!(kinds, ["kept", "manual", "of another swarm", "scheduled"]);
    assert_has(
        &manager.shoal_line("backup create --all").err,
        "this backup ends the alert",
    );
}

/// Starts `app` with a backup every minute, of which it keeps one, and waits for the first.
fn start_with_one_backup(swarm: &Swarm, command: &str) {
    start(swarm, "-l shoal.backup.keep=1");
    for label in [
        &format!("shoal.backup.command={command}"),
        "shoal.backup.schedule=* * * * *",
    ] {
        swarm
            .cli(0, &["service", "update", "-d", "--label-add", label, "app"])
            .ok();
    }
    swarm.hosts[0].wait_backup_status("app.1", |slot| !slot["Backup"].is_null());
}

/// Cuts the worker off, lets `resume` continue its backup, and waits until that waits for a leader.
fn continue_without_leader(swarm: &Swarm, resume: impl FnOnce()) {
    let worker = &swarm.hosts[1];
    let count_in_log = |text: &str| fs::read_to_string(worker.log()).unwrap().matches(text).count();
    let lost_sessions = count_in_log("no session with the manager");
    worker.partition();
    wait_until_eq("the session has ended", TIMEOUT, &true, || {
        count_in_log("no session with the manager") > lost_sessions
    });
    let waits = count_in_log("waits until this node has a leader");
    resume();
    wait_until_eq("the backup waits", TIMEOUT, &true, || {
        count_in_log("waits until this node has a leader") > waits
    });
}

fn count_backups(swarm: &Swarm) -> usize {
    let snapshots = swarm.directory().join("repository/snapshots");
    fs::read_dir(snapshots).unwrap().count()
}

/// Starts `app`, and waits until its second backup is paused. It continues when the returned file is deleted.
fn start_with_paused_backup(swarm: &Swarm) -> PathBuf {
    start_with_one_backup(
        swarm,
        "while [ -e /data/pause ]; do touch /data/paused; sleep 0.2; done",
    );
    let data = swarm.hosts[1].data_root().join("volumes/data/_data");
    fs::write(data.join("pause"), "").unwrap();
    wait_until_eq("a backup is paused", TIMEOUT * 2, &true, || {
        data.join("paused").exists()
    });
    data.join("pause")
}

#[test]
fn a_node_that_is_cut_off_uploads_no_snapshot() {
    let swarm = Swarm::new(Client::Docker, 1, 1);
    let pause = start_with_paused_backup(&swarm);
    continue_without_leader(&swarm, || fs::remove_file(pause).unwrap());
    assert_eq!(count_backups(&swarm), 1);
}

#[test]
fn a_backup_during_which_the_retention_changes_removes_no_other() {
    let swarm = Swarm::new(Client::Docker, 1, 1);
    let manager = &swarm.hosts[0];
    let pause = start_with_paused_backup(&swarm);
    let first = manager.shoal_line("backup ls -q app").ok().to_owned();
    swarm.cli_ok("service update -d --label-add shoal.backup.keep=30d app");
    fs::remove_file(pause).unwrap();
    manager.wait_backup_status("app.1", |slot| {
        let message = slot["Last"]["backup"]["Message"].as_str().unwrap();
        message.starts_with("created backup") && !message.contains(&first[..8])
    });
    assert_has(manager.shoal_line("backup ls -q app").ok(), &first);
}

#[test]
fn a_node_that_is_cut_off_during_an_upload_removes_no_backup() {
    let swarm = Swarm::new(Client::Docker, 1, 1);
    start_with_one_backup(&swarm, "true");
    // restic spends at least half a second on its key before it uploads anything.
    let pause = "until pid=$(pgrep -P $0 -f 'restic backup'); do sleep 0.05; done; kill -STOP $pid; echo $pid";
    let daemon = swarm.hosts[1].pid().unwrap().to_string();
    let restic = run(Command::new("sh").args(["-ec", pause, &daemon]), TIMEOUT * 2);
    continue_without_leader(&swarm, || drop(run_ok("sh", &["-c", "kill -CONT $0", restic.ok()])));
    assert_eq!(count_backups(&swarm), 2);

    swarm.hosts[1].heal();
    wait_until_eq("the number of backups", TIMEOUT * 3, &1, || count_backups(&swarm));
}

#[test]
fn a_directory_that_has_lost_its_mount_begins_no_series() {
    let swarm = Swarm::new(Client::Docker, 1, 1);
    let manager = &swarm.hosts[0];
    let disk = manager.log().with_file_name("disk").display().to_string();
    // The mount gets the same birth time as its mount point, which is the hardest case to notice.
    let mount = r#"for attempt in $(seq 100); do
        mkdir $0 $0.source || exit
        [ "$(stat -c %w $0)" = "$(stat -c %w $0.source)" ] && exec mount --bind $0.source $0
        rmdir $0 $0.source
    done; exit 1"#;
    run_ok("sh", &["-c", mount, &disk]);
    start(
        &swarm,
        &format!("--mount type=bind,src={disk},dst=/files -l shoal.snapshot.binds=/files"),
    );
    swarm.cli_ok("service update -d --mount-rm /data app");
    assert_has(
        &manager.shoal_line("backup create app").err,
        "a restore would be refused",
    );
    run_ok("umount", &["--lazy", &disk]);
    swarm
        .cli(
            0,
            &[
                "service",
                "update",
                "-d",
                "--label-add",
                "shoal.backup.schedule=* * * * *",
                "app",
            ],
        )
        .ok();
    manager.wait_backup_status("app.1", |slot| {
        slot["Problems"].to_string().contains("its disk is not mounted")
    });
    assert_eq!(manager.shoal_line("backup ls -q app").ok().lines().count(), 1);
}

#[test]
fn a_stopped_service_starts_on_its_restored_bind_volume() {
    let swarm = Swarm::new(Client::Docker, 1, 1);
    let home = swarm.directory().join("home");
    let directory = home.join("project/files");
    fs::create_dir_all(&directory).unwrap();
    fs::write(directory.join("record"), "saved").unwrap();
    let options = "volume-opt=type=none,volume-opt=o=bind,volume-opt=device";
    start(
        &swarm,
        &format!("--mount src=files,dst=/files,{options}={}", directory.display()),
    );
    swarm.cli_ok("service rm worker");
    let manager = &swarm.hosts[0];
    manager.shoal_line("backup create app").ok();
    swarm.cli_ok("service scale -d app=0");
    swarm.wait_running(0, "app", 0, &[]);
    fs::rename(home.join("project"), home.join("moved")).unwrap();
    chown(&home, Some(1234), None).unwrap();

    manager.shoal_line("backup restore app").ok();
    assert_eq!(fs::read_to_string(directory.join("record")).unwrap(), "saved");
    assert_eq!(home.join("project").metadata().unwrap().uid(), 1234);
    swarm.cli_ok("service scale -d app=1");
    swarm.wait_running(0, "app", 1, &[]);
}

#[test]
fn a_restore_warns_if_it_empties_a_volume() {
    let swarm = Swarm::new(Client::Docker, 1, 1);
    start(&swarm, "");
    let manager = &swarm.hosts[0];
    manager.shoal_line("backup create app").ok();
    swarm.exec_in_task("app", 1, "echo later > /data/rows").ok();

    let restore = manager.shoal_line("backup restore app");
    restore.ok();
    assert_has(&restore.err, "is now empty, because the copy had no files for it");
}

#[test]
fn failures_are_explained_and_damage_nothing() {
    let swarm = Swarm::with_small_disk(1, 1, 1, 160);
    let image = start(&swarm, "");
    let manager = &swarm.hosts[0];
    let refused = |line: &str, reason: &str| assert_has(&manager.shoal_line(line).expect_failure(), reason);
    let label = |label: &str| swarm.cli_ok(&format!("service update -d --label-add {label} app"));
    let container = swarm
        .exec_in_task("app", 1, "head -c 20000000 /dev/zero > /data/rows; hostname")
        .ok()
        .to_owned();
    manager.shoal_line("backup create app").ok();
    manager.shoal_line("backup verify app").ok();
    refused(
        "backup restore app --at 2001-01-01",
        "no backup of app.1 from that time",
    );
    refused("backup create worker", "set the label shoal.backup.to");
    swarm.hosts[1]
        .shoal_line(&format!("run -d --name reader -v data:/data {image} sleep 1000"))
        .ok();
    refused("backup restore app", "container reader uses data");
    swarm.hosts[1].shoal_line("rm -f reader").ok();

    label("shoal.snapshot.max-freeze=1ms");
    refused("backup create app", "the freeze reached its limit");
    label("shoal.snapshot.max-freeze=10s");
    let fill = swarm.hosts[1].data_root().join("fill");
    fs::write(&fill, vec![0; 70 << 20]).unwrap();
    refused("backup create app", "not enough disk space");
    refused("backup restore app", "not enough disk space");
    fs::remove_file(fill).unwrap();

    let packs = swarm.directory().join("repository/data");
    let lost_packs = swarm.directory().join("lost-packs");
    fs::rename(&packs, &lost_packs).unwrap();
    fs::create_dir(&packs).unwrap();
    refused("backup create app", "may not be restorable");
    run_ok("cp", &["-rT", &lost_packs.to_string_lossy(), &packs.to_string_lossy()]);

    run_ok(
        "sh",
        &[
            "-c",
            "for pack in $0/repository/data/*/*; do echo damage | dd of=$pack conv=notrunc; done",
            &swarm.directory().to_string_lossy(),
        ],
    );
    let damage = manager.shoal_line("backup verify app").expect_failure();
    assert_has(&damage, "repository contains errors");
    assert_has(&damage.to_lowercase(), "pack");
    assert_has(
        &manager.shoal_line("volume ls --swarm --format {{.AtRisk}}").out,
        "everything",
    );
    let repository = swarm.directory().join("repository");
    let away = repository.with_extension("away");
    fs::rename(&repository, &away).unwrap();
    refused("backup create app", "had backups, but is missing now");
    fs::rename(&away, &repository).unwrap();
    manager.create_secret("wrong", "RESTIC_PASSWORD=other");
    label("shoal.backup.secret=wrong");
    manager.wait_backup_status("app.1", |slot| slot["Problems"].to_string().contains("wrong password"));
    assert_has(
        &manager.shoal_line("explain app").out,
        "app.1: backups are not possible: node host2: restic: wrong password",
    );
    label(&format!("shoal.backup.to=rest:http://{}:9/", manager.address()));
    refused("backup ls app", "connection refused");

    assert_eq!(
        swarm.exec_in_task("app", 1, "stat -c %s /data/rows; hostname").ok(),
        format!("20000000\n{container}")
    );
    assert_eq!(
        run_ok(
            "ls",
            &[&swarm.hosts[1].data_root().join("volumes/.copies").to_string_lossy()]
        ),
        "restic-cache"
    );
}

#[test]
fn one_command_protects_the_state_and_a_service_without_labels() {
    let swarm = Swarm::new(Client::Docker, 1, 0);
    let manager = &swarm.hosts[0];
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    swarm.cli_ok(&format!(
        "service create -d --name app --init --mount src=data,dst=/data {image} sleep 1000"
    ));
    swarm.wait_running(0, "app", 1, &[]);
    swarm.exec_in_task("app", 0, "echo one > /data/rows").ok();
    assert_has(
        &manager.shoal_line("backup status").err,
        "volume data of app on host1 (backups are off",
    );

    let base = format!("{}/backups", swarm.directory().display());
    let file = format!("{base}.recovery");
    let enable = |location: &str, output: &str| {
        manager.shoal_line(&format!("backup enable {location} --output {output} --schedule manual"))
    };
    assert_has(&enable("relative", &file).expect_failure(), "use an absolute path");
    let enabled = enable(&base, &file);
    assert_has(enabled.ok(), "Backups are on");
    assert_has(&enabled.err, "die with their hosts");
    assert_has(
        &enable(&base, &format!("{file}2")).expect_failure(),
        "already has a recovery file",
    );
    let created = manager.shoal_line("backup create --all --quiet");
    assert_has(&manager.shoal_line("backup status").err, "Not checked");
    assert_has(created.ok(), "app.1: created backup");
    assert!(!created.err.contains("volume data"), "{}", created.err);
    assert_has(manager.shoal_line("backup disable").ok(), "Backups are off");
    assert!(!created.err.contains("Not checked"), "{}", created.err);
    // A location that already has backups gets only its own earlier retention, or none.
    assert_has(enable(&format!("{base}-typo"), &file).ok(), "keep: 2d");
    assert_has(enable(&base, &file).ok(), "keep: all");
    manager.shoal_line("swarm update --backup-keep monthly=36").ok();
    manager.shoal_line("backup disable").ok();
    assert_has(&enable("relative", &file).expect_failure(), "use an absolute path");
    assert_has(enable(&base, &file).ok(), "keep: monthly=36");
    manager.shoal_line("backup disable").ok();
    let shorter = manager.shoal_line(&format!(
        "backup enable {base} --output {file} --schedule manual --keep 2"
    ));
    assert_has(&shorter.err, "the retention was monthly=36");
    manager.shoal_line("backup disable").ok();
    let copy = format!("{file}.copy");
    fs::copy(&file, &copy).unwrap();
    assert_has(enable(&format!("{base}-typo"), &file).ok(), "keep: all");
    manager.shoal_line("swarm update --backup-keep 1").ok();
    manager.shoal_line("backup disable").ok();
    assert_has(enable(&base, &copy).ok(), "keep: all");
    manager.shoal_line("backup disable").ok();
    // With new keys, this swarm is like another one.
    swarm.cli_ok("secret rm shoal.recovery-keys");
    assert_has(
        &enable(&base, &format!("{file}2")).expect_failure(),
        "with another password",
    );

    // The recovery file alone opens the service's repository, as the manual shows.
    let script = r#"stat -c %a "$0"; set -a; . "$0"
        RESTIC_PASSWORD=$(printf %s /app | openssl dgst -sha256 -hmac "$RESTIC_PASSWORD" -r | cut -c-64)
        restic --no-cache -q -r "$1/services/app" dump latest /data/data/rows"#;
    assert_eq!(run_ok("sh", &["-c", script, &file, &base]), "600\none");
}

#[test]
fn a_state_that_shrinks_keeps_its_earlier_backup_and_raises_no_alert() {
    let swarm = Swarm::new(Client::Shoal, 1, 0);
    let manager = &swarm.hosts[0];
    manager.create_secret("large", &"x".repeat(400_000));
    let location = format!("{}/backups", swarm.directory().display());
    let file = format!("{location}.recovery");
    let schedule = "* * * * *";
    manager
        .shoal(&["backup", "enable", &location, "--output", &file, "--schedule", schedule])
        .ok();
    let wait_for_kind = |kind: &str| {
        wait_until_eq(&format!("a backup is {kind}"), TIMEOUT * 3, &true, || {
            let kinds = manager.shoal_line("backup ls --swarm --format {{.Kind}}");
            kinds.out.contains(kind)
        });
    };
    wait_for_kind("scheduled");
    swarm.cli_ok("secret rm large");
    wait_for_kind("kept");
    let state = manager.wait_backup_status("swarm", |state| state["Running"]["backup"].is_null());
    assert!(!state["Problems"].to_string().contains("shrunk"), "{state}");
}

#[test]
fn a_daemon_that_is_killed_while_it_creates_a_repository_does_not_create_it_twice() {
    let mut swarm = Swarm::new(Client::Docker, 1, 0);
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    swarm.hosts[0].create_secret("keys", "RESTIC_PASSWORD=password");
    swarm.cli_ok(&format!(
        "service create -d --name app --init --mount src=data,dst=/data {image} sleep 1000"
    ));
    swarm.wait_running(0, "app", 1, &[]);
    let repository = swarm.directory().join("repository");
    let labels = format!(
        "--label-add shoal.backup.to={} --label-add shoal.backup.secret=keys",
        repository.display()
    );
    swarm.cli_ok(&format!("service update -d {labels} app"));

    // restic first sees that the repository is missing, and then spends at least half a second on its key.
    let pause = "until pid=$(pgrep -P $0 -f 'restic init'); do sleep 0.02; done; sleep 0.2; kill -STOP $pid; echo $pid";
    let restic = run_ok("sh", &["-ec", pause, &swarm.hosts[0].pid().unwrap().to_string()]);
    swarm.hosts[0].kill();
    swarm.hosts[0].start_daemon();
    // Both the removal of leftovers and the new backup keep the directory open while they wait for its lock.
    let count_waiters = "ls -l /proc/$0/fd | grep -c work-init- || true";
    let daemon = swarm.hosts[0].pid().unwrap().to_string();
    let waiters = || run_ok("sh", &["-c", count_waiters, &daemon]).trim().to_owned();
    wait_until_eq("the number of waiters for the lock", TIMEOUT, &"2", waiters);
    run_ok("sh", &["-c", "kill -CONT $0", &restic]);

    assert_has(swarm.hosts[0].shoal_line("backup create app").ok(), "created backup");
    assert_eq!(fs::read_dir(repository.join("keys")).unwrap().count(), 1);
}
