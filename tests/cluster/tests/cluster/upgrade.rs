//! Upgrades a swarm of an earlier release host by host, under traffic. `tests/upgrade.sh` builds that release and runs
//! this test.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::time::Duration;

use shoal_cluster_tests::{Host, HttpPoller, Swarm, hold_for, wait_for, wait_until_eq};

const TIMEOUT: Duration = Duration::from_secs(60);
/// Longer than the heartbeat timeout, after which the tasks of a node that seems down would be replaced.
const SETTLE: Duration = Duration::from_secs(5);
const HOSTS: usize = 3;
const FIRST_VERSION_WITH_VOLUME_RECORDS: u32 = 6;
const FIRST_VERSION_WITH_COPIES: u32 = 9;
const FIRST_VERSION_WITH_BACKUP_KINDS: u32 = 12;
/// Numbers its output until `/stop` exists, then exits with code 7.
const COUNTER: &str = "i=0; until [ -e /stop ]; do i=$((i+1)); printf 'line '; usleep 5000; echo $i; done; exit 7";
/// Reads the secret, the config and the volume, and calls a service over the encrypted network.
const READ_ALL: &str = "cat /run/secrets/key /settings /data/file; wget -qO- http://web/ >/dev/null && echo reached";

#[test]
#[ignore = "needs the programs of an earlier release; run tests/upgrade.sh"]
fn a_swarm_of_an_old_release_is_upgraded_without_interruption() {
    let old = PathBuf::from(std::env::var_os("SHOAL_OLD_BINARIES").expect("SHOAL_OLD_BINARIES must be set"));
    let mut swarm = Swarm::from_release(&old, HOSTS);
    let registry = swarm.start_registry();
    let shell = registry.push_shell("shell", "1");
    deploy(&swarm, &registry.push_web("web", "1"), &shell);
    leave_a_volume(&swarm, &shell);
    let backup = swarm.directory().join("backup").display().to_string();
    let passphrase = write(&swarm, "passphrase", "correct horse");
    swarm.cli_ok(&format!("swarm backup -o {backup} --passphrase-file {passphrase}"));

    let old_version = format_version(&swarm.hosts[0]);
    let has_copies = old_version >= FIRST_VERSION_WITH_COPIES;
    if has_copies {
        back_up_a_volume(&swarm, &shell);
    }
    let before = running(&swarm);
    let published = swarm
        .hosts
        .iter()
        .map(|host| host.port(8080))
        .chain([swarm.hosts[0].port(8081)]);
    let traffic = HttpPoller::start(swarm.external_namespace(), published.collect(), 200);
    for index in 0..HOSTS {
        swarm.hosts[index].upgrade();
        swarm.wait_ready_from(index, HOSTS);
        assert_keeper_is_upgraded(&swarm.hosts[index]);
        hold_for(SETTLE, || {
            assert_eq!(running(&swarm), before, "after the upgrade of host {}", index + 1)
        });
        check_mixed_swarm(&swarm, index, old_version);
    }
    println!("{} requests to published ports, none failed", traffic.finish_ok());
    assert_eq!(running(&swarm), before);

    for (index, host) in swarm.hosts.iter().enumerate() {
        assert_eq!(
            swarm.exec_in_task("app", index, READ_ALL).ok(),
            "secret\nconfig\nvolume\nreached"
        );
        assert_output_and_exit_code_are_complete(host);
    }
    if has_copies {
        assert_copies_continue(&swarm, old_version);
    }
    assert_volumes_are_recorded(&swarm);
    // A swarm that already has records does not record the volume of a standalone container.
    if old_version < FIRST_VERSION_WITH_VOLUME_RECORDS {
        assert_left_volume_is_found(&swarm, &shell);
    }
    swarm.cli_ok("service update -d --env-add UPGRADED=1 web");
    let state = || {
        swarm
            .cli(0, &["service", "inspect", "web", "--format", "{{.UpdateStatus.State}}"])
            .out
    };
    wait_until_eq(
        "the state of an update after the upgrade",
        TIMEOUT,
        &"completed\n",
        state,
    );
    restore(&mut swarm, &backup, &passphrase);
}

fn write(swarm: &Swarm, name: &str, content: &str) -> String {
    let path = swarm.directory().join(name);
    fs::write(&path, content).expect("failed to write the file");
    path.display().to_string()
}

fn deploy(swarm: &Swarm, web: &str, shell: &str) {
    swarm.cli_ok(&format!("secret create key {}", write(swarm, "secret", "secret\n")));
    swarm.cli_ok(&format!(
        "config create settings {}",
        write(swarm, "config", "config\n")
    ));
    swarm.cli_ok("network create -d overlay --opt encrypted private");
    swarm.cli_ok(&format!(
        "service create -d --name web --replicas 3 -p 8080:80 --network private {web}"
    ));
    let idle = format!("--stop-signal KILL {shell} sleep 1d");
    let data = "--secret key --config settings --mount type=volume,source=data,target=/data --network private";
    swarm.cli_ok(&format!("service create -d --name app --mode global {data} {idle}"));
    swarm.cli_ok(&format!(
        "service create -d --name single --label shoal.at-most-one=true {idle}"
    ));
    for (service, tasks) in [("web", 3), ("app", HOSTS), ("single", 1)] {
        swarm.wait_running(0, service, tasks, &[]);
    }
    swarm.hosts[0]
        .docker(&["run", "-d", "--name", "standalone", "-p", "8081:80", web])
        .ok();
    wait_for("the standalone container responds", TIMEOUT, || {
        swarm.hosts[1].get(&swarm.hosts[0].address(), 8081)
    });
    for (index, host) in swarm.hosts.iter().enumerate() {
        swarm.wait_responses(index, 8080, 3);
        swarm.exec_in_task("app", index, "echo volume > /data/file").ok();
        host.docker(&["run", "-d", "--name", "counter", shell, "sh", "-c", COUNTER])
            .ok();
        host.docker(&["run", "-dit", "--name", "terminal", shell, "sh"]).ok();
    }
}

/// Leaves data on the first host, where no task or service refers to it.
fn leave_a_volume(swarm: &Swarm, shell: &str) {
    swarm.hosts[0]
        .docker(&[
            "run",
            "--rm",
            "-v",
            "rows:/data",
            shell,
            "sh",
            "-c",
            "echo rows > /data/file",
        ])
        .ok();
}

fn back_up_a_volume(swarm: &Swarm, shell: &str) {
    let manager = &swarm.hosts[0];
    manager.create_secret("keys", "RESTIC_PASSWORD=password");
    let to = format!("shoal.backup.to={}/repository", swarm.directory().display());
    let options = format!("-l {to} -l shoal.backup.secret=keys -l shoal.standby=2s --mount src=protected,dst=/data");
    swarm.cli_ok(&format!(
        "service create -d --name protected {options} --stop-signal KILL {shell} sleep 1d"
    ));
    manager.wait_fresh_standby("protected.1");
    manager.shoal_line("backup create protected").ok();
}

/// The standby copy and the series of backups accept the volume with the identity that it has now.
fn assert_copies_continue(swarm: &Swarm, old_version: u32) {
    let manager = &swarm.hosts[0];
    manager.wait_fresh_standby("protected.1");
    let created = manager.shoal_line("backup create protected");
    assert_eq!((created.code, created.err.as_str()), (0, ""));
    let old_kind = if old_version >= FIRST_VERSION_WITH_BACKUP_KINDS {
        "manual"
    } else {
        ""
    };
    assert_eq!(
        manager.shoal_line("backup ls protected --format ={{.Kind}}").ok(),
        format!("={old_kind}\n=manual")
    );
    assert!(
        manager
            .shoal_line("service failover protected")
            .ok()
            .contains("with all writes")
    );
}

/// The records come from the tasks and from the nodes' reports.
fn assert_volumes_are_recorded(swarm: &Swarm) {
    let expected = "data/host1/app data/host2/app data/host3/app rows/host1/";
    wait_until_eq("the recorded volumes", TIMEOUT, &expected.to_owned(), || {
        let list = swarm.hosts[0].shoal(&["volume", "ls", "--swarm", "--format", "{{.Name}}/{{.Node}}/{{.Users}}"]);
        let rows: BTreeSet<&str> = list.out.lines().filter(|row| !row.starts_with("protected")).collect();
        Vec::from_iter(rows).join(" ")
    });
}

fn assert_left_volume_is_found(swarm: &Swarm, shell: &str) {
    let options = "--label shoal.wait-for-volumes=always --mount src=rows,dst=/data --stop-signal KILL";
    swarm.cli_ok(&format!("service create -d --name db {options} {shell} sleep 1d"));
    swarm.wait_running(0, "db", 1, &[]);
    assert_eq!(swarm.exec_in_task("db", 0, "cat /data/file").ok(), "rows");
}

/// Returns every task, and every container with its PID and start time. A restart or a replacement changes this set.
fn running(swarm: &Swarm) -> BTreeSet<String> {
    let tasks = swarm.cli_ok("service ps web app single --no-trunc --format {{.ID}},{{.Node}},{{.DesiredState}}");
    let mut all: BTreeSet<String> = tasks.lines().map(str::to_owned).collect();
    for host in &swarm.hosts {
        let ids = host.docker(&["ps", "-aq"]);
        let mut inspect = vec![
            "inspect",
            "--format",
            "{{.Name}} {{.State.Status}} {{.State.Pid}} {{.State.StartedAt}}",
        ];
        inspect.extend(ids.ok().lines());
        all.extend(host.docker(&inspect).ok().lines().map(str::to_owned));
    }
    all
}

/// Asserts that the keeper, which is the parent of every container, runs the newly installed binary.
fn assert_keeper_is_upgraded(host: &Host) {
    let pid = host.docker(&["inspect", "--format", "{{.State.Pid}}", "counter"]);
    let status = fs::read_to_string(format!("/proc/{}/status", pid.ok())).expect("the container should be running");
    let keeper = status
        .lines()
        .find_map(|line| line.strip_prefix("PPid:"))
        .expect("the container should have a parent")
        .trim();
    let inode = |path: PathBuf| fs::metadata(path).expect("the program should exist").ino();
    assert_eq!(
        inode(format!("/proc/{keeper}/exe").into()),
        inode(host.program("shoal-runtime"))
    );
}

/// Managers of both releases accept writes and read each other's, and the nodes that still need the upgrade are named.
fn check_mixed_swarm(swarm: &Swarm, upgraded: usize, old_version: u32) {
    let file = write(swarm, "config", "config\n");
    for (index, host) in swarm.hosts.iter().enumerate() {
        let name = format!("step{upgraded}-host{index}");
        host.shoal(&["config", "create", &name, &file]).ok();
        swarm.hosts[(index + 1) % HOSTS]
            .shoal(&["config", "inspect", &name])
            .ok();
    }
    let is_same_format = format_version(&swarm.hosts[upgraded]) == old_version;
    let behind: Vec<usize> = if is_same_format {
        Vec::new()
    } else {
        (upgraded + 1..HOSTS).collect()
    };
    wait_for("`node ls` names the nodes to upgrade", TIMEOUT, || {
        let note = swarm.hosts[upgraded].shoal(&["node", "ls"]).err;
        let named: Vec<usize> = (0..HOSTS)
            .filter(|index| note.contains(&format!("host{}", index + 1)))
            .collect();
        // Under a leader of version 1, only that leader is named.
        let names_old_leader = old_version == 1 && matches!(named[..], [leader] if behind.contains(&leader));
        let is_right = if behind.is_empty() {
            note.is_empty()
        } else {
            named == behind || names_old_leader
        };
        if is_right { Ok(()) } else { Err(note) }
    });
}

/// Returns the format version of a host's data root. Version 1 wrote no file.
fn format_version(host: &Host) -> u32 {
    let text = fs::read_to_string(host.data_root().join("format-version"));
    text.map_or(1, |text| {
        text.trim().parse().expect("the format version should be a number")
    })
}

fn assert_output_and_exit_code_are_complete(host: &Host) {
    host.docker(&["exec", "counter", "touch", "/stop"]);
    assert_eq!(host.docker(&["wait", "counter"]).ok(), "7");
    let logs = host.docker(&["logs", "counter"]);
    assert!(logs.ok().lines().count() > 100, "{}", logs.out);
    for (line, number) in logs.out.lines().zip(1..) {
        assert_eq!(line, format!("line {number}"), "on host {}", host.number);
    }
}

/// Restores the old release's backup on a new host, after the swarm is gone.
fn restore(swarm: &mut Swarm, backup: &str, passphrase: &str) {
    swarm.hosts.iter_mut().for_each(Host::kill);
    let registry = format!("--insecure-registry={}", swarm.registry());
    let fresh = Host::start(&swarm.lan, HOSTS + 1, swarm.directory(), &[&registry]);
    fresh
        .shoal(&[
            "swarm",
            "restore",
            "--advertise-addr",
            &fresh.address(),
            "--passphrase-file",
            passphrase,
            backup,
        ])
        .ok();
    swarm.hosts.push(fresh);
    swarm.wait_running(HOSTS, "web", 3, &[0, 1, 2]);
    swarm.wait_responses(HOSTS, 8080, 3);
    assert_eq!(
        swarm.exec_in_task("app", HOSTS, "cat /run/secrets/key /settings").ok(),
        "secret\nconfig"
    );
}
