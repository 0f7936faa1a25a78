//! The current daemon starts on a released version's data root and restores that version's backup. See
//! `tests/formats/README.md`.

use std::fs;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use shoal_cluster_tests::{Host, Lan, run_ok, wait_until_eq};

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../formats/v1");
/// The directory that held the recorded manager's data root and exec root.
const RECORDED_DIRECTORY: &str = "/run/shoal/1";

/// Unpacks the data root without the exec root, which is the state after a reboot.
fn unpack_data_root(directory: &Path) {
    fs::create_dir(directory).unwrap();
    let destination = directory.to_str().unwrap();
    run_ok(
        "tar",
        &["-xzf", &format!("{FIXTURES}/manager.tar.gz"), "-C", destination, "data"],
    );
    // Container records hold absolute paths.
    for container in fs::read_dir(directory.join("data/container")).unwrap() {
        let path = container.unwrap().path().join("record.json");
        fs::write(
            &path,
            fs::read_to_string(&path)
                .unwrap()
                .replace(RECORDED_DIRECTORY, destination),
        )
        .unwrap();
    }
}

/// Waits until the command prints exactly these lines, in any order.
#[track_caller]
fn assert_prints(host: &Host, command: &str, expected: &[&str]) {
    wait_until_eq(command, Duration::from_secs(60), &expected, || {
        let output = host.docker(&command.split(' ').collect::<Vec<_>>()).out;
        let mut lines: Vec<String> = output.lines().map(str::to_owned).collect();
        lines.sort();
        lines
    });
}

fn assert_swarm_objects(host: &Host) {
    assert_prints(
        host,
        "service ls --format {{.Name}}{{.Ports}}",
        &["once", "web*:8080->80/tcp"],
    );
    // The secret `late` is newer than the snapshot, so it exists only in the log.
    assert_prints(host, "secret ls --format {{.Name}}", &["key", "late"]);
    assert_prints(host, "config ls --format {{.Name}}", &["settings"]);
    assert_prints(
        host,
        "network ls --filter driver=overlay --format {{.Name}}",
        &["encrypted", "ingress"],
    );
    assert!(host.shoal(&["volume", "ls", "--cluster"]).ok().contains("shared"));
}

#[test]
#[cfg_attr(not(target_arch = "x86_64"), ignore = "the recorded image holds an x86-64 program")]
fn the_daemon_starts_on_a_version_1_data_root() {
    let directory = tempfile::tempdir().unwrap();
    unpack_data_root(&directory.path().join("1"));
    // Test host 1 has the host name and the address of the recorded manager.
    let host = Host::start(&Rc::new(Lan::new(1)), 1, directory.path(), &["--debug"]);

    assert_swarm_objects(&host);
    assert_prints(
        &host,
        "node ls --format {{.Hostname}}{{.ManagerStatus}}",
        &["host1Leader", "host2"],
    );
    assert_prints(
        &host,
        "images --format {{.Repository}}:{{.Tag}}",
        &["localhost:5000/app:1"],
    );
    assert_prints(&host, "volume inspect --format {{.Options.type}} scratch", &["tmpfs"]);
    assert_prints(
        &host,
        "network inspect --format {{(index\t.IPAM.Config\t0).Subnet}} local",
        &["172.30.0.0/24"],
    );
    assert_prints(
        &host,
        "inspect --format {{.State.Status}}:{{.State.ExitCode}} exited",
        &["exited:3"],
    );
    assert_prints(&host, "logs exited", &["hello"]);
    // Its restart policy starts it a second time, and the log keeps the line of the first run.
    assert_prints(&host, "logs standalone", &["hello", "hello"]);
    // A new task runs from the stored image and prints the stored secret.
    let create = "service create -d --name new --no-resolve-image --constraint node.role==manager --secret key";
    host.docker(&create.split(' ').chain(["localhost:5000/app:1"]).collect::<Vec<_>>())
        .ok();
    assert_prints(&host, "service logs --raw new", &["hello", "secret-value"]);
}

#[test]
fn a_version_1_backup_restores() {
    let directory = tempfile::tempdir().unwrap();
    let host = Host::start(&Rc::new(Lan::new(1)), 1, directory.path(), &["--debug"]);
    let (passphrase, backup) = (
        format!("{FIXTURES}/backup-passphrase"),
        format!("{FIXTURES}/backup-encrypted"),
    );
    host.shoal(&[
        "swarm",
        "restore",
        "--advertise-addr",
        &host.address(),
        "--passphrase-file",
        &passphrase,
        &backup,
    ])
    .ok();
    assert_swarm_objects(&host);
}
