//! Stack revisions with both clients, one-off tasks, the logs of removed tasks, and the manual's Compose files.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use shoal_cluster_tests::{Client, CommandOutput, Follower, Swarm, binary, run, wait_until_eq};

pub(super) const TIMEOUT: Duration = Duration::from_secs(180);

/// The directory of the project `shop`.
pub(super) struct Project<'a> {
    swarm: &'a Swarm,
    pub(super) directory: PathBuf,
}

impl<'a> Project<'a> {
    pub(super) fn new(swarm: &'a Swarm) -> Self {
        let project = Self::open(swarm);
        fs::create_dir(&project.directory).unwrap();
        project
    }

    pub(super) fn open(swarm: &'a Swarm) -> Self {
        Self {
            swarm,
            directory: swarm.directory().join("shop"),
        }
    }

    pub(super) fn write(&self, name: &str, text: &str) {
        fs::write(self.directory.join(name), text).unwrap();
    }

    /// Runs a shell line in the directory, with both clients set up for the first host.
    pub(super) fn command(&self, line: &str) -> Command {
        let mut command = Command::new("timeout");
        let path = format!(
            "{}:{}",
            binary("shoal").parent().unwrap().display(),
            std::env::var("PATH").unwrap()
        );
        let host = format!("unix://{}", self.swarm.hosts[0].socket().display());
        command
            .args(["170", "sh", "-c", line])
            .current_dir(&self.directory)
            .env("PATH", path)
            .env("DOCKER_HOST", host)
            .env_remove("SHOAL_HOST");
        command
    }

    pub(super) fn shell(&self, line: &str) -> CommandOutput {
        run(&mut self.command(line), TIMEOUT)
    }

    pub(super) fn shoal(&self, arguments: &str) -> CommandOutput {
        self.shell(&format!("exec shoal {arguments}"))
    }

    pub(super) fn tasks(&self) -> String {
        self.shoal("stack ps -q -f desired-state=running shop").ok().to_owned()
    }

    pub(super) fn history(&self) -> String {
        self.shoal("stack history --format {{.Origin}}:{{.Result}} shop")
            .ok()
            .replace('\n', " ")
    }

    #[track_caller]
    fn wait_prints(&self, arguments: &str, expected: &str) {
        wait_until_eq(arguments, TIMEOUT / 4, &expected, || {
            self.shoal(arguments).out.trim().to_owned()
        });
    }
}

#[track_caller]
pub(super) fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is missing from:\n{text}");
    }
}

const STACK: &str = "
version: '3.8'
x-base: &base
  image: IMAGE
  init: true
  command: [sleep, 1d]
services:
  web:
    <<: *base
    environment: {TOKEN: '${TOKEN:-first}'}
    secrets: [key]
    deploy:
      labels: {shoal.depends-on: 'db:healthy'}
      update_config: {monitor: 100ms}
  db:
    <<: *base
    deploy:
      placement: {constraints: ['node.labels.db==${DB:-yes}']}
secrets:
  key: {file: key}
";

#[test]
fn both_clients_share_the_order_and_the_history() {
    let swarm = Swarm::new(Client::Shoal, 1, 0);
    let registry = swarm.start_registry();
    let project = Project::new(&swarm);
    project.write(
        "compose.yaml",
        &STACK.replace("IMAGE", &registry.push_shell("shell", "1")),
    );
    project.write("key", "old");
    project.shell("docker stack deploy -c compose.yaml shop").ok();
    assert_has(
        &project.shoal("explain shop_web").out,
        &["the deploy is waiting for shop_db"],
    );
    assert_eq!(project.shoal("service ps -q shop_web").ok(), "");
    assert_has(
        &project
            .shell("docker service update -d --label-add shoal.depends-on=web shop_db")
            .expect_failure(),
        &["shop_db -> shop_web -> shop_db"],
    );
    project.shoal("node update --label-add db=yes host1").ok();
    project.wait_prints("service exec shop_web cat /run/secrets/key", "old");

    project.write("key", "new");
    let preview = project.shell("TOKEN=second shoal stack deploy --dry-run -c compose.yaml shop");
    assert_has(
        preview.ok(),
        &[
            "Would update secret shop_key",
            "1. update shop_web",
            "~ Env.TOKEN: (hidden) -> (hidden)",
        ],
    );
    assert!(
        !preview.out.contains("second") && !preview.out.contains("update shop_db"),
        "{}",
        preview.out
    );
    assert_eq!(project.history(), "direct:recorded");
    assert_has(
        project.shoal("stack deploy -c compose.yaml shop").ok(),
        &["Updating service shop_db (id: ", "Service shop_web converged"],
    );
    project.wait_prints("service exec shop_web cat /run/secrets/key", "new");

    let late = project.shell("DB=no shoal stack deploy --atomic --timeout 1s -c compose.yaml shop");
    assert_has(
        &late.expect_failure(),
        &["was reverted: shop_db: timed out after 1s", "no suitable node"],
    );
    let kept = project.shoal("stack rollback --dry-run --keep-secrets shop");
    assert!(
        !kept.ok().contains("Secret") && !kept.err.contains("WARNING"),
        "{}{}",
        kept.out,
        kept.err
    );
    let back = project.shoal("stack rollback --monitor 0 shop");
    assert_eq!(back.code, 0, "{}", back.err);
    assert_has(&back.err, &["restores the old secret shop_key"]);
    project.wait_prints("service exec shop_web cat /run/secrets/key", "old");
    assert_eq!(
        project.history(),
        "direct:recorded deploy:succeeded deploy:reverted rollback to 1:succeeded"
    );
    assert_has(
        &project.shoal("stack rollback shop 9").expect_failure(),
        &["stack shop has no revision 9"],
    );

    assert_has(
        &project.shell("printf third | shoal secret update shop_key -").err,
        &["Updating service shop_web"],
    );
    assert_eq!(
        project.shoal("service exec shop_web cat /run/secrets/key").ok(),
        "third"
    );
    assert!(
        !project
            .shoal("service rollback --keep-secrets shop_web")
            .err
            .contains("WARNING")
    );
    assert_eq!(
        project.shoal("service exec shop_web cat /run/secrets/key").ok(),
        "third"
    );
    project.shell("printf fourth | shoal secret update -d shop_key -").ok();
    assert_has(
        &project.shell("docker service rollback -d shop_web").err,
        &["restores the old secret shop_key"],
    );

    project.shoal("service update -d --label-add tier=data shop_db").ok();
    assert_has(
        &project.shoal("stack deploy --dry-run -c compose.yaml shop").err,
        &[
            "undoes a manual change of shop_db",
            "Labels.tier goes from data back to unset",
        ],
    );
    project
        .shoal("service update -d --label-add shoal.stopped=true shop_web")
        .ok();
    assert_has(
        &project.shoal("stack deploy --dry-run -c compose.yaml shop").err,
        &["undoes the stop of shop_web"],
    );

    project.shell("docker stack rm shop").ok();
    assert_has(
        &project.shoal("stack history shop").expect_failure(),
        &["nothing found in stack"],
    );
}

#[test]
fn the_compose_examples_of_the_manual_pass_a_dry_run() {
    let swarm = Swarm::new(Client::Shoal, 1, 0);
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../manual/examples.py");
    let output = Project::new(&swarm).shell(&format!("exec '{script}' --host \"$DOCKER_HOST\""));
    assert_has(output.ok(), &["blocks passed"]);
}

#[test]
fn a_one_off_task_on_another_node_passes_its_streams_and_leaves_nothing() {
    let swarm = Swarm::new(Client::Shoal, 1, 1);
    let registry = swarm.start_registry();
    let project = Project::new(&swarm);
    let image = registry.push_shell("shell", "1");
    project.shoal("network create -d overlay back").ok();
    let flags = "--name web --init --network back -e A=service --mount src=data-{{.Task.Slot}},dst=/data --constraint node.role==worker";
    project
        .shoal(&format!(
            "service create -d {flags} {image} sh -c 'echo stored > /data/file; sleep 1d'"
        ))
        .ok();
    project.wait_prints("service exec web cat /data/file", "stored");

    let output = project
        .shell("echo input | shoal service run -i -e B=own web sh -c 'cat - /data/file; echo $A $B >&2; exit 7'");
    assert_eq!(
        (output.code, output.out.trim(), output.err.trim()),
        (7, "input\nstored", "service own")
    );
    assert_eq!(
        project.shoal("service run web head -c 3000000 /dev/zero | wc -c").ok(),
        "3000000"
    );
    assert_eq!(project.shoal("service run web missing").code, 127);
    assert_eq!(
        project.shoal("service run --entrypoint 'echo only' web this").ok(),
        "only this"
    );
    assert_eq!(project.shoal("service run --entrypoint echo web").ok(), "");
    assert_has(
        project
            .shell("script -qec 'shoal service run -it web tty' /dev/null")
            .ok(),
        &["/dev/pts/"],
    );
    assert_eq!(project.shoal("service ls --format {{.Name}}").ok(), "web");

    let addresses = || project.shoal("service exec web nslookup -type=a tasks.web.").out;
    let before = addresses();
    let mut client = Follower::start(swarm.hosts[0].client_command(Client::Shoal).args([
        "service",
        "run",
        "web",
        "sh",
        "-c",
        "echo started; sleep 1d",
    ]));
    client.wait_line(&["started"], TIMEOUT);
    assert_has(&before, &["Name:"]);
    assert_eq!(addresses(), before);
    drop(client);
    project.wait_prints("service ls --format {{.Name}}", "web");
    wait_until_eq("the containers are removed", TIMEOUT, &1, || {
        swarm.hosts[1].shoal(&["ps", "-aq"]).ok().lines().count()
    });
}

#[test]
fn logs_are_merged_by_time_and_outlive_their_tasks() {
    let mut swarm = Swarm::new(Client::Shoal, 1, 1);
    let registry = swarm.start_registry();
    let project = Project::new(&swarm);
    let image = registry.push_shell("shell", "1");
    let script = "for round in 1 2 3 4 5; do seq 1000; sleep 0.2; done; sleep 1d";
    project
        .shoal(&format!(
            "service create -d --name talk --init --replicas 4 {image} sh -c '{script}'"
        ))
        .ok();
    project.wait_prints("service logs talk | wc -l", "20000");
    let times = |lines: &str| lines.lines().map(|line| line[..30].to_owned()).collect::<Vec<_>>();
    let all = times(project.shoal("service logs -t talk").ok());
    assert!(all.is_sorted());
    let mut follower = Follower::start(
        swarm.hosts[0]
            .client_command(Client::Shoal)
            .args(["service", "logs", "-tf", "talk"]),
    );
    assert!(
        times(
            &follower
                .wait("all lines", TIMEOUT, |lines| lines.len() == all.len())
                .join("\n")
        ) == all
    );
    drop(follower);

    project.shoal("service scale -d talk=1").ok();
    project.wait_prints("service logs talk | wc -l", "5000");
    assert!(times(project.shoal("service logs -t --since 1h talk").ok()) == all);
    assert_eq!(
        project
            .shell("docker service logs --since 1h talk")
            .ok()
            .lines()
            .count(),
        5000
    );
    project.shoal("service rm talk").ok();
    let early = times(
        project
            .shoal(&format!("service logs -t --since 1h --until {} talk", all[9000]))
            .ok(),
    );
    assert_eq!(early.len(), all.partition_point(|time| *time <= all[9000]));
    assert_has(
        &project.shoal("service logs --since 1h tlak").expect_failure(),
        &["no such task or service: tlak"],
    );

    swarm.hosts[1].restart_with("--task-log-max-size=1k".to_owned());
    let archive = swarm.hosts[1].data_root().join("task-logs");
    wait_until_eq("the archive shrinks", TIMEOUT, &0, || {
        fs::read_dir(&archive).unwrap().count()
    });
}
