//! A group of services that moves, is backed up and fails over as one.

use std::fs;

use shoal_cluster_tests::{Client, Swarm};

use super::volume_backups::assert_has;

#[test]
fn a_group_moves_is_restored_and_fails_over_with_all_its_data() {
    let swarm = Swarm::new(Client::Docker, 1, 1);
    let manager = &swarm.hosts[0];
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    manager.create_secret("keys", "RESTIC_PASSWORD=password");
    swarm.cli_ok("node update --availability pause host1");
    for (name, own) in [("db", "data"), ("web", "cache-{{.Task.Slot}}")] {
        let options = format!("-l shoal.home=true --mount src=shared,dst=/shared --mount src={own},dst=/own");
        swarm.cli_ok(&format!(
            "service create -d --name {name} --init {options} {image} sleep 1000"
        ));
        swarm.wait_running(0, name, 1, &[0]);
        swarm
            .exec_in_task(name, 1, &format!("echo {name} | tee /own/rows >> /shared/rows"))
            .ok();
    }
    swarm.cli_ok("node update --availability active host1");
    let expect_on = |host: usize| {
        for name in ["db", "web"] {
            swarm.wait_running(0, name, 1, &[1 - host]);
            assert_eq!(
                swarm.exec_in_task(name, host, "cat /shared/rows /own/rows").ok(),
                format!("db\nweb\n{name}")
            );
        }
    };
    let moved = manager.shoal_line("service move web host1");
    assert_has(moved.ok(), "moved to host1");
    assert_has(&moved.err, "move together: db, web");
    expect_on(0);

    let labels = format!("--label-add shoal.backup.to={}/repository", swarm.directory().display());
    swarm.cli_ok(&format!(
        "service update -d {labels} --label-add shoal.backup.secret=keys db"
    ));
    manager.wait_backup_status("db.1", |slot| slot["Last"]["check"].is_object());
    assert_has(manager.shoal_line("backup create web").ok(), "db.1: created backup");
    swarm.exec_in_task("web", 0, "rm /own/rows /shared/rows").ok();

    // The backup is older than the host path, so a restore keeps that.
    let files = swarm.directory().join("files");
    fs::create_dir(&files).expect("failed to create the host path");
    fs::write(files.join("file"), "kept").expect("failed to write to the host path");
    let mount = format!("--mount-add type=bind,src={},dst=/files", files.display());
    swarm.cli_ok(&format!(
        "service update -d {mount} --label-add shoal.snapshot.binds=/files web"
    ));
    assert_has(
        &manager.shoal_line("backup restore web").err,
        "keep their present data: /",
    );
    expect_on(0);

    assert_has(
        &manager.shoal_line("service move db host2").expect_failure(),
        "shoal service failover web",
    );
    swarm.cli_ok("service update -d --label-add shoal.standby=1m web");
    manager.wait_backup_status("web.1", |slot| slot["Standby"].is_object());
    assert_has(
        manager.shoal_line("service failover web").ok(),
        "failed over to host2 with all writes",
    );
    // The first snapshot for the new standby copy pauses the containers, which then refuse commands.
    manager.wait_backup_status("web.1", |slot| slot["Standby"].is_object());
    expect_on(1);
    assert_eq!(swarm.exec_in_task("web", 1, "cat /files/file").ok(), "kept");
}
