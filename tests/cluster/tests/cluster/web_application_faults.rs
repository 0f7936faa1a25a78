//! Takes the project in `deploy/examples/web-app` through faults and mistakes, while a client places orders.

use std::fs;
use std::time::Duration;

use serde_json::Value;
use shoal_cluster_tests::{Follower, Host, Swarm, hold_for, run, run_ok, wait_for, wait_until_eq};

use super::releases::{Project, TIMEOUT, assert_has};
use super::web_application::copy_example;

const FILES: &str = "-f compose.yaml -f compose.override.yaml -f placement.yaml";
const COPIES: &str = "-f backups.yaml -f often.yaml";

const PLACEMENT: &str = "
services:
  api: {deploy: {labels: {shoal.canary: 10%, shoal.canary.promote-after: 5s}}}
  db: {deploy: {placement: {constraints: [node.hostname!=host1]}}}
";

const OFTEN: &str = "
services:
  db: {deploy: {labels: {shoal.backup.schedule: '* * * * *', shoal.backup.keep: '1', shoal.standby: 5s}}}
";

/// Places one order at a time. For each that is acknowledged, it appends the time and the response to the file `$1`.
const CLIENT: &str = r#"while :; do
    response=$(curl -sf -m 5 --noproxy '*' -XPOST "$0") && echo "$(date -u +%FT%TZ) $response" >> "$1"; sleep 0.2
done"#;

/// Returns the time of each acknowledged order, and the number of orders that the database had then.
fn acknowledged(swarm: &Swarm) -> Vec<(String, u64)> {
    let text = fs::read_to_string(swarm.directory().join("acknowledged")).unwrap_or_default();
    let parse = |line: &str| {
        line.split_once(' ')
            .map(|(time, response)| (time.to_owned(), count(response)))
    };
    text.lines().filter_map(parse).collect()
}

fn count(response: &str) -> u64 {
    serde_json::from_str::<Value>(response).unwrap()["orders"]
        .as_u64()
        .unwrap()
}

fn count_before(swarm: &Swarm, time: &str) -> u64 {
    acknowledged(swarm)
        .iter()
        .rfind(|(at, _)| at.as_str() < time)
        .unwrap()
        .1
}

fn wait_for_orders(swarm: &Swarm) {
    let before = acknowledged(swarm).len();
    wait_until_eq("orders are acknowledged", TIMEOUT, &true, || {
        acknowledged(swarm).len() > before + 5
    });
}

fn up(project: &Project<'_>, host: &Host, flags: &str) -> shoal_cluster_tests::CommandOutput {
    project.shoal(&format!(
        "-H unix://{} up {FILES} {flags} --monitor 2s",
        host.socket().display()
    ))
}

/// Returns the times of the backups of one kind, as the host's swarm sees them.
fn backups(host: &Host, kind: &str) -> Vec<String> {
    let listed = host.shoal_line("backup ls shop_db --format {{.Kind}}={{.Time}}");
    listed
        .ok()
        .lines()
        .filter_map(|line| Some(line.strip_prefix(kind)?.strip_prefix('=')?.to_owned()))
        .collect()
}

fn wait_for_backup(host: &Host) {
    let before = host.wait_backup_status("shop_db.1", |_| true)["Backup"]["Time"].clone();
    host.wait_backup_status("shop_db.1", |slot| {
        slot["Backup"]["Time"] != before && slot["Last"]["backup"]["Failed"] == false
    });
}

/// Forms a swarm of three managers, and another of the fourth host.
fn form_swarms(swarm: &Swarm) {
    let first = &swarm.hosts[0];
    for host in [first, &swarm.hosts[3]] {
        host.shoal_line(&format!("swarm init --advertise-addr {}", host.address()))
            .ok();
        host.create_secret("backup-keys", "RESTIC_PASSWORD=password");
    }
    let token = first.shoal_line("swarm join-token -q manager");
    for host in &swarm.hosts[1..3] {
        host.shoal_line(&format!(
            "swarm join --advertise-addr {} --token {} {}",
            host.address(),
            token.ok(),
            first.address()
        ))
        .ok();
    }
    swarm.wait_ready(3);
}

fn lose_the_disk(swarm: &Swarm, disk: &str, data: &str) {
    let manager = &swarm.hosts[0];
    run_ok("umount", &["--lazy", data]);
    manager.shoal_line("service update -d --force shop_db").ok();
    manager.wait_backup_status("shop_db.1", |slot| slot["DataMissing"] == true);
    let before = backups(manager, "scheduled");
    // This includes a scheduled backup.
    manager.wait_backup_status("shop_db.1", |slot| slot["Last"]["backup"]["Failed"] == true);
    assert_has(
        &manager.shoal_line("explain shop_db").out,
        &["its disk is not mounted", "shoal service failover"],
    );
    assert_eq!(
        (fs::read_dir(data).unwrap().count(), backups(manager, "scheduled")),
        (0, before)
    );
    run_ok("mount", &["--bind", disk, data]);
    wait_for_orders(swarm);
    manager.wait_fresh_standby("shop_db.1");
}

/// Returns the time from which the failover has reported writes as lost.
fn redeploy_and_fail_over(swarm: &Swarm) -> String {
    let manager = &swarm.hosts[0];
    let project = Project::open(swarm);
    wait_until_eq("the host is down", TIMEOUT, &true, || {
        manager.shoal_line("node ls").out.contains("Down")
    });
    let deployed = up(&project, manager, "--detach");
    assert_has(&deployed.err, &["ends its backups, and ends its standby copy"]);
    hold_for(Duration::from_secs(10), || {
        assert_eq!(swarm.hosts[2].shoal_line("ps -qf name=shop_db").ok(), "")
    });
    let failover = manager.shoal_line("service failover --force shop_db");
    let (_, since) = failover.ok().split_once("without the writes since ").unwrap();
    wait_for_orders(swarm);
    wait_for("the release has ended", TIMEOUT, || {
        let history = project.history();
        if history.ends_with("succeeded") {
            Ok(())
        } else {
            Err(history)
        }
    });
    up(&project, manager, COPIES).ok();
    since.to_owned()
}

fn restore_in_drill(swarm: &Swarm, flags: &str) -> u64 {
    let drill = &swarm.hosts[3];
    drill.shoal_line(&format!("backup restore shop_db {flags}")).ok();
    count(&wait_for("the drill's API answers", TIMEOUT, || {
        drill
            .get(&drill.address(), 8080)
            .and_then(|body| if body.contains("orders") { Ok(body) } else { Err(body) })
    }))
}

fn release_a_wrong_port(swarm: &Swarm, project: &Project<'_>) {
    let manager = &swarm.hosts[0];
    project.shoal("route ca > ca.pem").ok();
    let mut fetch = manager.command("curl");
    fetch
        .args(["-sSf", "https://shop.localhost", "--cacert"])
        .arg(project.directory.join("ca.pem"));
    let compose = fs::read_to_string(project.directory.join("compose.yaml")).unwrap();
    project.write("compose.yaml", &compose.replace(":8000", ":8001"));
    let mut release = Follower::start(&mut project.command(&format!("exec shoal up {FILES} {COPIES} 2>&1")));
    let began = std::time::Instant::now();
    while release.try_line("reverted", Duration::from_millis(300)).is_none() {
        assert!(began.elapsed() < TIMEOUT, "{:?}", release.seen());
        run(&mut fetch, TIMEOUT).ok();
    }
    assert_ne!(release.wait_exit(TIMEOUT), 0);
    assert_has(&release.seen().join("\n"), &["8001"]);
    project.write("compose.yaml", &compose);
}

#[test]
#[ignore = "waits for several scheduled backups; tests/data-safety.sh runs it"]
fn no_acknowledged_order_and_no_good_backup_is_lost() {
    let mut swarm = Swarm::unjoined(4);
    form_swarms(&swarm);
    let registry = swarm.start_registry();
    let project = Project::new(&swarm);
    copy_example(&project, &registry.push_shell("shell", "1"));
    project.write("placement.yaml", PLACEMENT);
    project.write("often.yaml", OFTEN);
    project.write(
        ".env",
        &format!(
            "DB_PASSWORD=first\nBACKUP_TO={}/repository\n",
            swarm.directory().display()
        ),
    );

    let manager = &swarm.hosts[0];
    let disk = manager.log().with_file_name("disk").display().to_string();
    let data = swarm.hosts[1]
        .data_root()
        .join("volumes/shop_data/_data")
        .display()
        .to_string();
    swarm.hosts[1].shoal_line("volume create shop_data").ok();
    run_ok(
        "sh",
        &[
            "-c",
            "mkdir $0 && mount -t tmpfs -o mode=700 none $0 && mount --bind $0 $1",
            &disk,
            &data,
        ],
    );
    manager.shoal_line("node update --availability pause host3").ok();
    up(&project, manager, COPIES).ok();
    manager.shoal_line("node update --availability active host3").ok();
    let mut client = swarm.lan.command(5, "sh");
    client
        .args(["-c", CLIENT, &format!("http://{}", manager.port(8080))])
        .arg(swarm.directory().join("acknowledged"));
    let client = Follower::start(&mut client);
    wait_for_orders(&swarm);
    manager.shoal_line("backup create shop_db").ok();
    let manual = backups(manager, "manual");
    wait_for_backup(manager);
    manager.wait_fresh_standby("shop_db.1");

    lose_the_disk(&swarm, &disk, &data);
    swarm.hosts[1].power_off();
    let lost_since = redeploy_and_fail_over(&swarm);
    swarm.hosts[1].power_on();

    let [manager, _, _, drill] = &swarm.hosts[..] else {
        panic!("expected four hosts")
    };
    let project = Project::open(&swarm);
    up(&project, drill, COPIES).ok();
    wait_for_backup(manager);
    let latest = backups(manager, "scheduled").pop().unwrap();
    assert!(restore_in_drill(&swarm, "") >= count_before(&swarm, &latest));
    // Each swarm now applies its retention.
    for host in [drill, drill, manager] {
        wait_for_backup(host);
        assert_eq!(
            (backups(manager, "manual"), backups(manager, "scheduled").is_empty()),
            (manual.clone(), false)
        );
    }

    release_a_wrong_port(&swarm, &project);
    project.shell("sed -i s/first/second/ .env").ok();
    project
        .shell(r#"echo "ALTER ROLE postgres PASSWORD 'second'" | shoal service exec -i shop_db psql -U postgres"#)
        .ok();
    up(&project, manager, &format!("{COPIES} --keep-secrets")).ok();
    wait_for_orders(&swarm);
    drop(client);

    let orders = acknowledged(&swarm);
    let setbacks: Vec<_> = orders.windows(2).filter(|pair| pair[1].1 <= pair[0].1).collect();
    println!(
        "{} orders; the failover lost those since {lost_since}: {setbacks:?}",
        orders.len()
    );
    assert!(
        setbacks.len() <= 1
            && setbacks
                .iter()
                .all(|pair| pair[1].1 > count_before(&swarm, &lost_since))
    );
    manager.shoal_line("backup verify shop_db").ok();
    assert!(restore_in_drill(&swarm, &format!("--at {}", manual[0])) >= count_before(&swarm, &manual[0]));
}
