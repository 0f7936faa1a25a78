//! The cases for three hosts and their data. The first host stays up, and is at first the only manager.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use shoal_cluster_tests::wait_until_eq;

use super::operator::{Operator, command, word_after};
use crate::releases::assert_has;

/// Also cuts the link. A kernel that still answers would mean that only the daemon has stopped.
fn lose(operator: &mut Operator, host: usize) {
    operator.swarm.hosts[host].partition();
    operator.swarm.hosts[host].power_off();
}

/// Creates a service with a file in its volume on one host, and then lets it run on the first host too.
fn create_with_data(operator: &Operator, name: &str, host: usize, flags: &str) {
    operator.run(&format!("shoal node update --label-add {name}=yes host{}", host + 1));
    let flags = format!("--constraint node.labels.{name}==yes --mount src={name},dst=/data {flags}");
    operator.create(name, &flags, "sleep 1000");
    operator.swarm.exec_in_task(name, host, "echo kept > /data/file").ok();
    operator.run(&format!("shoal node update --label-add {name}=yes host1"));
}

#[track_caller]
fn assert_data(operator: &Operator, name: &str, host: usize) {
    assert_eq!(operator.swarm.exec_in_task(name, host, "cat /data/file").ok(), "kept");
}

fn backup_labels(operator: &Operator, name: &str) -> String {
    operator.swarm.hosts[0].create_secret(name, "RESTIC_PASSWORD=password");
    let directory = operator.swarm.directory().display();
    format!("-l shoal.backup.to={directory}/repository -l shoal.backup.secret={name} -l shoal.backup.schedule=manual")
}

pub(super) fn node_fault(operator: &mut Operator) {
    operator.create("web", "--mode global -p 8080:80", "sleep 1000");
    operator.swarm.wait_running(0, "web", 3, &[]);
    operator.run("iptables -A INPUT -p udp --dport 4789 -j DROP");
    let problem = operator.wait_problem("reports a fault");
    let port = word_after(&problem.cause, "UDP port");
    operator.diagnose(&problem, "doctor", port);
    operator.run(&format!("iptables -I INPUT -p udp --dport {port} -j ACCEPT"));
    operator.wait_end(&problem);
    operator.run("shoal service rm web");
}

pub(super) fn data_copy_problem(operator: &mut Operator) {
    let flags = backup_labels(operator, "dumped") + " -l 'shoal.backup.command=cat /data/dump'";
    create_with_data(operator, "dumped", 0, &flags);
    operator.swarm.wait_running(0, "dumped", 1, &[]);
    assert_has(
        &operator.shell(0, "shoal backup create dumped").expect_failure(),
        &["/data/dump"],
    );
    let problem = operator.wait_problem("dumped");
    operator.diagnose(&problem, "status", "/data/dump");
    operator.swarm.exec_in_task("dumped", 0, "touch /data/dump").ok();
    operator.paste(&problem, "create");
    operator.wait_end(&problem);
}

pub(super) fn drill_failed(operator: &mut Operator) {
    let test = " -l shoal.backup.drill-start=false -l 'shoal.backup.drill-command=cat /data/index'";
    let flags = backup_labels(operator, "tested") + test;
    create_with_data(operator, "tested", 0, &flags);
    operator.swarm.wait_running(0, "tested", 1, &[]);
    operator.run("shoal backup create tested");
    assert_has(
        &operator.shell(0, "shoal backup drill tested").expect_failure(),
        &["/data/index"],
    );
    let problem = operator.wait_problem("tested");
    operator.diagnose(&problem, "status", "/data/index");
    operator.swarm.exec_in_task("tested", 0, "touch /data/index").ok();
    operator.run("shoal backup create tested");
    operator.paste(&problem, "drill");
    operator.wait_end(&problem);
    operator.run("shoal service rm tested");
}

pub(super) fn volume_left_behind(operator: &mut Operator) {
    for name in ["wanted", "unwanted"] {
        create_with_data(operator, name, 1, "");
    }
    operator.run("shoal node update --availability drain host2");
    let wanted = operator.wait_problem("volume wanted");
    let unwanted = operator.wait_problem("volume unwanted");
    operator.run("shoal node update --availability active host2");

    let introduction = "lose what was written on host1: ";
    let explanation = operator.diagnose(&wanted, "explain", introduction);
    let (_, rest) = explanation.split_once(introduction).unwrap();
    operator.run(rest.split(';').next().unwrap());
    operator.paste(&unwanted, "forget");
    operator.wait_end(&wanted);
    operator.wait_end(&unwanted);
    assert_data(operator, "wanted", 1);
    operator.run("shoal service rm wanted unwanted");
}

pub(super) fn failover(operator: &mut Operator) {
    create_with_data(operator, "copied", 1, "-l shoal.standby=10s");
    operator.swarm.hosts[0].wait_fresh_standby("copied.1");
    operator.run("shoal service failover --yes copied");
    let event = operator.wait_event("copied");
    operator.diagnose(&event, "status", "copied.1");
    assert_data(operator, "copied", 0);
    operator.run("shoal service rm copied");
}

pub(super) fn quorum_at_risk(operator: &mut Operator) {
    operator.run("shoal node promote host2");
    let problem = operator.wait_problem("quorum");
    operator.paste(&problem, "promote");
    operator.wait_end(&problem);
}

pub(super) fn manager_unreachable(operator: &mut Operator) {
    let host = &mut operator.swarm.hosts[1];
    host.stop();
    for entry in fs::read_dir(host.data_root().join("swarm/raft/raft")).unwrap() {
        let path = entry.unwrap().path();
        let mut bytes = fs::read(&path).unwrap();
        if bytes.starts_with(b"SHOALLG1") {
            // The header has a checksum.
            bytes[12] ^= 1;
            fs::write(&path, bytes).unwrap();
        }
    }
    host.start_daemon();
    let problem = operator.wait_problem("host2");
    let info = operator.shell(1, command(&problem.fix, "info"));
    assert_has(&(info.out + &info.err), &["it is damaged"]);
    operator.paste(&problem, "demote");
    operator.wait_end(&problem);
    wait_until_eq(
        "the state of host2's manager",
        Duration::from_secs(60),
        &"Reachable",
        || operator.run("shoal node ls --filter name=host2 --format '{{.ManagerStatus}}'"),
    );
}

pub(super) fn node_down(operator: &mut Operator) {
    create_with_data(operator, "db", 2, &backup_labels(operator, "db"));
    operator.swarm.wait_running(0, "db", 1, &[]);
    operator.run("shoal backup create db");
    lose(operator, 2);
    let problem = operator.wait_problem("host3 is down");
    for word in ["restore", "demote", " rm "] {
        operator.paste(&problem, word);
    }
    operator.wait_end(&problem);
    assert_data(operator, "db", 0);
}

pub(super) fn no_leader(operator: &mut Operator) {
    lose(operator, 1);
    let problem = operator.wait_problem("no leader");
    let recover = command(&problem.fix, "recover");
    assert_eq!(word_after(&problem.fix, &format!("`{recover}` on")), "host1");
    operator.run(recover);
    operator.wait_end(&problem);
    assert_eq!(operator.swarm.leader(0), 0);
}

/// Thaws a file system, so that a failed test can stop the daemon and unmount it.
struct Frozen(PathBuf);

impl Drop for Frozen {
    fn drop(&mut self) {
        let _thawed_already = Command::new("fsfreeze").arg("-u").arg(&self.0).output();
    }
}

pub(super) fn frozen_disk(operator: &mut Operator) {
    let frozen = Frozen(operator.swarm.directory().join("2/data"));
    operator.run(&format!("fsfreeze -f {}", frozen.0.display()));
    let problem = operator.wait_problem("host2 cannot write to its disk");
    operator.paste(&problem, "fsfreeze");
    operator.wait_end(&problem);
}
