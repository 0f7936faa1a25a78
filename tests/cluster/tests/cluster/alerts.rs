//! Problems reach a mail server and a stand-in for each other kind of channel, once and with their fix.

mod receivers;

use std::fs;
use std::time::Duration;

use shoal_cluster_tests::{Client, Swarm, hold_for, run_ok};

use self::receivers::{CHANNELS, Receivers, SECRETS, power_off, power_on};
use super::routes::wait_has;

/// The error of a task repeats this path.
const HOSTILE: &str = "/<!channel> <@U024BE7LH> ``` @everyone <at>Ops</at> *now* [fix](https://evil.test) & \u{1f525}\r\nBcc: a@evil.test";

const CRASH_LOOP: &str = "The tasks of service api cannot start";
const FAILED_BACKUP: &str = "The backup of db.1 has failed";
const LOST_QUORUM: &str = "The swarm has no leader";
const FAILING_CHANNEL: &str = "Messages to channel slack are not delivered";

fn kinds() -> [&'static str; 8] {
    CHANNELS.map(|(kind, ..)| kind)
}

/// Creates the service `api`, whose tasks cannot start.
fn start_crash_loop(swarm: &Swarm, host: usize, image: &str) {
    let create = format!(
        "service create -d --name api --replicas 2 --restart-delay 1s --constraint node.hostname==host{}",
        host + 1
    );
    let mut arguments: Vec<&str> = create.split(' ').collect();
    let mount = format!("type=bind,dst=/data,src={HOSTILE}");
    arguments.extend(["--init", "--mount", &mount, image, "sleep", "1000"]);
    swarm.cli(host, &arguments).ok();
}

fn wait_crash_loop(receivers: &mut Receivers, kind: &str) {
    // Such a path is quoted in the cause, but is part of no command.
    let texts = [
        "everyone",
        "evil.test",
        "mount or create that path",
        "shoal service update",
    ];
    receivers.wait_start(kind, CRASH_LOOP, &texts);
}

fn end_crash_loop(swarm: &Swarm, receivers: &mut Receivers) {
    swarm.cli_ok("service update -d --mount-rm /data api");
    for kind in kinds() {
        receivers.wait_end(kind, CRASH_LOOP);
    }
}

/// Only the channel that asks for logs gets the output of a failed job.
fn check_logs_in_messages(swarm: &Swarm, receivers: &mut Receivers, image: &str) {
    let (kind, url, _) = CHANNELS[0];
    swarm.cli_ok(&format!("alert rm {kind}"));
    let directory = swarm.directory().display();
    swarm.cli_ok(&format!("alert add --ca {directory}/ca.pem --logs {kind} {url}"));
    let create = "service create -d --name report --mode replicated-job --restart-condition none";
    let mut arguments: Vec<&str> = create.split(' ').collect();
    arguments.extend([image, "sh", "-c", "echo no such table >&2; exit 1"]);
    swarm.cli(0, &arguments).ok();
    receivers.wait_start(kind, "report", &["Log of report.", "\n| no such table"]);
    let without_logs = receivers.wait("discord", "report", false);
    assert!(!without_logs.contains("no such table"), "{without_logs}");
}

/// The job of a `pre_start` step is removed when it fails, so only the node's archive has its log.
fn check_log_of_failed_migration(swarm: &Swarm, receivers: &mut Receivers, image: &str) {
    let (kind, ..) = CHANNELS[0];
    let file = swarm.directory().join("compose.yaml");
    let step = "{command: [sh, -c, 'echo duplicate column >&2; exit 1']}";
    let web = format!("{{image: '{image}', command: sleep 1000, init: true, pre_start: [{step}]}}");
    fs::write(&file, format!("name: shop\nservices: {{web: {web}}}")).unwrap();
    let error = swarm.cli(0, &["up", "-f", &file.to_string_lossy()]).expect_failure();
    assert!(error.contains("pre_start step 1/1"), "{error}");
    receivers.wait_start(kind, "stack shop", &["\n| duplicate column"]);

    let message = receivers.wait(kind, "stack shop", false);
    let (_, rest) = message.split_once("shoal service logs --since 24h ").unwrap();
    let task: String = rest.chars().take_while(char::is_ascii_alphanumeric).collect();
    let logs = swarm.cli(0, &["service", "logs", "--since", "24h", &task]);
    assert!(logs.err.contains("duplicate column"), "{logs:?}");
}

#[test]
fn every_kind_of_channel_gets_a_crash_loop_and_its_end() {
    let mut swarm = Swarm::new(Client::Shoal, 1, 0);
    let mut receivers = Receivers::start(&mut swarm, "5s");
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    for kind in kinds() {
        swarm.cli_ok(&format!("alert test {kind}"));
    }
    start_crash_loop(&swarm, 0, &image);
    for kind in kinds() {
        wait_crash_loop(&mut receivers, kind);
    }
    let status = swarm.cli(0, &["status"]);
    assert!(status.code == 3 && status.out.contains(CRASH_LOOP), "{status:?}");
    end_crash_loop(&swarm, &mut receivers);
    for kind in kinds() {
        receivers.assert_only(kind, &[CRASH_LOOP]);
    }
    assert!(receivers.heartbeats() > 0);
    check_logs_in_messages(&swarm, &mut receivers, &image);
    check_log_of_failed_migration(&swarm, &mut receivers, &image);

    let host = &swarm.hosts[0];
    let channels = swarm.cli_ok("alert ls --format json");
    let audit = run_ok("grep", &["-rh", "", &host.data_root().join("audit").to_string_lossy()]);
    assert!(
        channels.contains("hooks.slack.com") && audit.contains("telegram"),
        "{channels}\n{audit}"
    );
    for text in [channels, audit, fs::read_to_string(host.log()).unwrap()] {
        assert!(!SECRETS.iter().any(|secret| text.contains(secret)), "{text}");
    }
}

#[test]
fn four_failures_of_three_hosts_each_arrive_once() {
    let mut swarm = Swarm::new(Client::Shoal, 3, 0);
    let mut receivers = Receivers::start(&mut swarm, "10s");
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    let leader = swarm.leader(0);
    let survivor = (leader + 1) % 3;
    let create = "service create -d --init --name";
    swarm.cli_ok(&format!("{create} web --replicas 3 {image} sleep 1000"));
    swarm.cli_ok(&format!(
        "{create} cache --constraint node.hostname==host{} {image} sleep 1000",
        leader + 1
    ));
    swarm.wait_running(0, "web", 3, &[]);
    swarm.wait_running(0, "cache", 1, &[]);

    // Slack is unavailable from before the crash loop until after the leader's loss.
    let outage = swarm.directory().join("slack.down");
    fs::write(&outage, "").unwrap();
    start_crash_loop(&swarm, survivor, &image);
    for kind in &kinds()[1..] {
        wait_crash_loop(&mut receivers, kind);
        receivers.wait_start(kind, FAILING_CHANNEL, &["503", "shoal alert test slack"]);
    }
    wait_has("hooks.slack.com returned 503", || swarm.cli(0, &["alert", "ls"]));
    // A message is repeated if its sender dies before the delivery is committed.
    receivers.wait_heartbeat();
    receivers.wait_heartbeat();
    power_off(&mut swarm, leader);
    let lost_host = format!("Node host{} is down", leader + 1);
    for kind in &kinds()[1..] {
        receivers.wait_start(kind, &lost_host, &["systemctl status shoald", "cache"]);
    }
    assert!(swarm.cli(survivor, &["status"]).out.contains("Affects: cache\n"));
    fs::remove_file(outage).unwrap();
    wait_crash_loop(&mut receivers, "slack");
    receivers.wait_start("slack", &lost_host, &["systemctl status shoald", "cache"]);
    power_on(&mut swarm, leader);
    for kind in kinds() {
        receivers.wait_end(kind, &lost_host);
    }
    end_crash_loop(&swarm, &mut receivers);

    fail_a_backup(&swarm, &mut receivers, &image);
    lose_the_quorum(&mut swarm, &mut receivers);
    let problems = [FAILING_CHANNEL, CRASH_LOOP, &lost_host, FAILED_BACKUP, LOST_QUORUM];
    for kind in kinds() {
        receivers.assert_only(kind, if kind == "slack" { &problems[1..] } else { &problems });
    }
}

fn fail_a_backup(swarm: &Swarm, receivers: &mut Receivers, image: &str) {
    let host = &swarm.hosts[0];
    host.create_secret("keys", "RESTIC_PASSWORD=password");
    let create = format!(
        "service create -d --name db --init --constraint node.hostname==host1 --mount src=data,dst=/data \
         -l shoal.backup.to={}/repository -l shoal.backup.secret=keys -l shoal.backup.schedule=manual \
         -l shoal.backup.command=cat</data/$TOKEN -e TOKEN=sesame {image} sleep 1000",
        swarm.directory().display()
    );
    swarm.cli_ok(&create);
    swarm.wait_running(0, "db", 1, &[]);
    // The error has a value from the environment, which no message may repeat.
    assert!(
        host.shoal_line("backup create db")
            .expect_failure()
            .contains("/data/sesame")
    );
    for kind in kinds() {
        receivers.wait_start(kind, FAILED_BACKUP, &["failed", "shoal backup status"]);
    }
    swarm.exec_in_task("db", 0, "touch /data/$TOKEN").ok();
    host.shoal_line("backup create db").ok();
    for kind in kinds() {
        receivers.wait_end(kind, FAILED_BACKUP);
    }
}

fn lose_the_quorum(swarm: &mut Swarm, receivers: &mut Receivers) {
    receivers.wait_heartbeat();
    for host in [1, 2] {
        power_off(swarm, host);
    }
    for kind in kinds() {
        receivers.wait_start(kind, LOST_QUORUM, &["shoal swarm recover"]);
    }
    let status = swarm.cli(0, &["status"]);
    assert!(status.code == 3 && status.out.contains(LOST_QUORUM), "{status:?}");
    let heartbeats = receivers.heartbeats();
    hold_for(Duration::from_secs(12), || {
        assert_eq!(receivers.heartbeats(), heartbeats)
    });
    for host in [1, 2] {
        power_on(swarm, host);
    }
    for kind in kinds() {
        receivers.wait_end(kind, LOST_QUORUM);
    }
    // A new leader records no older problem for 15 seconds, so a wrong message could still follow.
    for _ in 0..3 {
        receivers.wait_heartbeat();
    }
}
