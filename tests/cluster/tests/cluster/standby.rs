//! Standby copies: failovers under power cuts and partitions, planned switches, and what protects the copy.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use serde_json::Value;
use shoal_cluster_tests::{Client, Swarm, hold_for, run_ok, sized, wait_until_eq};

use super::volume_backups::assert_has;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Syncs each write, and then acknowledges it outside the host with its time and the container's name.
const WRITER: &str = r#"set -e; while :; do
    read id < /proc/sys/kernel/random/uuid; echo $id | dd of=/data/log oflag=append conv=notrunc,fsync 2>/dev/null
    echo $id $(date -u +%FT%TZ) $HOSTNAME >> /shared/acknowledged; usleep 100000
done"#;

fn start(swarm: &Swarm, options: &str) {
    let registry = swarm.start_registry();
    let shared = swarm.directory().join("shared");
    fs::create_dir(&shared).unwrap();
    fs::write(shared.join("writer"), WRITER).unwrap();
    let mounts = format!(
        "--mount src=data,dst=/data --mount type=bind,src={},dst=/shared",
        shared.display()
    );
    let image = registry.push_shell("shell", "1");
    swarm.cli_ok(&format!("service create -d --name db --init --constraint node.role==worker -l shoal.standby=1s {options} {mounts} {image} sh /shared/writer"));
    let standby = index(&swarm.hosts[0].wait_fresh_standby("db.1")["StandbyNode"]);
    wait_until_eq("the standby's images", TIMEOUT, &1, || {
        swarm.cli(standby, &["images", "-q"]).ok().lines().count()
    });
}

fn index(node: &Value) -> usize {
    node.as_str()
        .unwrap()
        .trim_start_matches("host")
        .parse::<usize>()
        .unwrap()
        - 1
}

/// Checks that containers took turns, and that the slot has every acknowledged write except those in `lost` and those since
/// the given time, which are added to `lost`.
fn check_writes(swarm: &Swarm, host: usize, since: Option<&str>, lost: &mut BTreeSet<String>) {
    let acknowledged = fs::read_to_string(swarm.directory().join("shared/acknowledged")).unwrap();
    let log = fs::read_to_string(swarm.hosts[host].data_root().join("volumes/data/_data/log")).unwrap();
    let mut writers = Vec::new();
    for line in acknowledged.lines() {
        let [id, time, writer] = line.split(' ').collect::<Vec<_>>()[..] else {
            panic!("invalid line {line:?}")
        };
        if !log.contains(id) && lost.insert(id.to_owned()) {
            assert!(
                since.is_some_and(|since| time >= since),
                "lost the write of {time}, but reported {since:?}"
            );
        }
        writers.push(writer);
    }
    writers.dedup();
    assert!(
        !writers.is_empty() && writers.len() == BTreeSet::from_iter(&writers).len(),
        "{writers:?}"
    );
}

#[test]
fn no_failover_loses_more_than_it_reports() {
    let mut swarm = Swarm::on_file_system("xfs", "512M", 2);
    start(&swarm, "-l shoal.standby.failover-after=0s");
    let mut lost = BTreeSet::new();
    let mut seed = 41_u64;
    let mut random = |bound: u64| {
        seed = seed
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (seed >> 33) % bound
    };
    for round in 0..sized(1, 20) {
        let home = index(&swarm.hosts[0].wait_fresh_standby("db.1")["Node"]);
        let standby = 3 - home;
        hold_for(Duration::from_millis(random(2000)), || {
            check_writes(&swarm, home, None, &mut lost)
        });
        let cuts_standby = round == 0 || random(2) == 0;
        let cuts_home = round == 0 || random(2) == 0;
        if cuts_standby {
            swarm.hosts[standby].power_off();
        }
        if cuts_home {
            swarm.hosts[home].power_off()
        } else {
            swarm.hosts[home].partition()
        }
        if cuts_standby {
            swarm.hosts[standby].power_on();
        }
        let slot = swarm.hosts[0].wait_backup_status("db.1", |slot| {
            index(&slot["Node"]) == standby && slot["Running"]["failover"].is_null()
        });
        let (_, since) = slot["Last"]["failover"]["Message"]
            .as_str()
            .unwrap()
            .split_once("without the writes since ")
            .unwrap();
        swarm.wait_running(0, "db", 1, &[home]);
        check_writes(&swarm, standby, Some(since), &mut lost);
        if cuts_home {
            swarm.hosts[home].power_on()
        } else {
            swarm.hosts[home].heal()
        }
        swarm.hosts[0].wait_fresh_standby("db.1");
        check_writes(&swarm, standby, None, &mut lost);
    }
    let kept = run_ok(
        "sh",
        &[
            "-c",
            "cat $0/*/data/volumes/data.set-aside-*/_data/log",
            &swarm.directory().to_string_lossy(),
        ],
    );
    assert!(
        lost.iter().all(|id| kept.contains(id)),
        "a copy that was set aside lacks writes"
    );
}

#[test]
fn a_failover_minds_other_writers_and_brings_back_a_removed_volume() {
    let swarm = Swarm::new(Client::Docker, 1, 2);
    start(&swarm, "--mount src=extra,dst=/extra");
    let manager = &swarm.hosts[0];
    let home = index(&manager.wait_fresh_standby("db.1")["Node"]);
    swarm.exec_in_task("db", home, "echo kept > /extra/file").ok();
    let image = swarm.cli_ok("service inspect -f {{.Spec.TaskTemplate.ContainerSpec.Image}} db");
    swarm.cli_ok(&format!("service create -d --name other --init --constraint node.hostname==host{} --mount src=data,dst=/data {image} tail -f /dev/null", home + 1));
    swarm.wait_running(0, "other", 1, &[]);
    assert_has(
        &manager.shoal_line("service failover db").expect_failure(),
        "also writes to its data",
    );
    swarm.cli_ok("service rm other");

    manager.wait_fresh_standby("db.1");
    swarm.cli_ok("service scale -d db=0");
    wait_until_eq("the containers are gone", TIMEOUT, &0, || {
        swarm.cli(home, &["ps", "-aq"]).ok().len()
    });
    swarm.cli(home, &["volume", "rm", "extra"]).ok();
    manager.wait_backup_status("db.1", |slot| {
        slot["Problems"].to_string().contains("no longer has volume extra")
    });
    swarm.cli_ok("service scale -d db=1");
    wait_until_eq("the task waits", TIMEOUT, &true, || {
        swarm
            .cli_ok("service ps --no-trunc db")
            .contains("only its standby copy")
    });
    assert_has(
        &manager.shoal_line("service failover db").expect_failure(),
        "use --force",
    );
    manager.shoal_line("service failover --force db").ok();
    swarm.wait_running(0, "db", 1, &[home]);
    assert_eq!(swarm.exec_in_task("db", 3 - home, "cat /extra/file").ok(), "kept");
}

#[test]
fn planned_switches_lose_nothing_and_an_unplanned_one_asks_first() {
    let mut swarm = Swarm::new(Client::Docker, 1, 2);
    start(&swarm, "--health-cmd true --health-interval 200ms --health-retries 1");
    let home = index(&swarm.hosts[0].wait_fresh_standby("db.1")["Node"]);
    let standby = 3 - home;
    swarm
        .exec_in_task("db", home, "head -c 8000000 /dev/urandom > /data/large")
        .ok();
    swarm.hosts[0].wait_fresh_standby("db.1");
    let received = |swarm: &Swarm| {
        let counters = fs::read_to_string(format!("/proc/{}/net/dev", swarm.hosts[standby].pid().unwrap())).unwrap();
        counters
            .lines()
            .filter_map(|line| line.split_whitespace().nth(1)?.parse::<u64>().ok())
            .sum::<u64>()
    };
    let before = received(&swarm);
    assert!(before > 8_000_000);
    swarm.hosts[home].kill();
    swarm.hosts[home].start_daemon();
    let manager = &swarm.hosts[0];
    manager.wait_fresh_standby("db.1");
    assert_eq!(
        swarm.cli_ok("service ps -q db").lines().count(),
        1,
        "snapshots must not fail the health check"
    );
    manager.shoal_line(&format!("service move db host{}", standby + 1)).ok();
    assert!(
        received(&swarm) - before < 2_000_000,
        "the restart and the move must send only changes"
    );
    manager.wait_backup_status("db.1", |slot| {
        slot["Standby"].is_object() && index(&slot["StandbyNode"]) == home
    });
    assert_has(manager.shoal_line("service failover db").ok(), "with all writes");
    manager.wait_fresh_standby("db.1");
    check_writes(&swarm, home, None, &mut BTreeSet::new());

    // An empty volume must neither get a task nor replace the standby copy.
    swarm.hosts[home].power_off();
    run_ok(
        "rm",
        &[
            "-r",
            &swarm.hosts[home].data_root().join("volumes/data").to_string_lossy(),
        ],
    );
    fs::create_dir_all(swarm.hosts[home].data_root().join("volumes/data/_data")).unwrap();
    swarm.hosts[home].power_on();
    let manager = &swarm.hosts[0];
    manager.wait_backup_status("db.1", |slot| slot["DataMissing"] == true);
    assert_eq!(swarm.cli(home, &["ps", "-q"]).ok(), "");
    swarm.hosts[home].partition();
    swarm.hosts[home].power_off();
    let manager = &swarm.hosts[0];
    wait_until_eq("the node is down", TIMEOUT, &true, || {
        swarm.cli_ok("node ls").contains("Down")
    });
    let unconfirmed = manager.shoal_line("service failover db");
    assert_has(&unconfirmed.expect_failure(), "may still be running the task");
    assert_has(&unconfirmed.out, "s old, from 20");
    manager.shoal_line("service failover --force db").ok();
    swarm.wait_running(0, "db", 1, &[home]);
    assert_eq!(
        swarm.exec_in_task("db", standby, "stat -c %s /data/large").ok(),
        "8000000"
    );

    swarm.hosts[home].heal();
    swarm.hosts[home].power_on();
    swarm.hosts[0].wait_fresh_standby("db.1");
    swarm.cli(home, &["swarm", "leave"]).ok();
    assert_has(swarm.cli(home, &["volume", "ls", "-q"]).ok(), "data.standby-");
}
