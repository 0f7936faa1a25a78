//! Takes the real applications in `tests/applications` from one node through a join, an update, a drain and a restore.
#![expect(clippy::unwrap_used, reason = "a test panics on failure")]

use std::fs;
use std::process::Command;
use std::time::Duration;

use serde_json::json;
use shoal_cluster_tests::{CommandOutput, Swarm, UserShell, binary, run, run_ok, wait_for};

const SOURCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../applications");
const TIMEOUT: Duration = Duration::from_secs(900);
const IMAGES: &str = "nginx mariadb wordpress gitea prometheus pushgateway redis mongo";

/// Each project, with one service of each group that has data.
const PROJECTS: [(&str, &[&str]); 5] = [
    ("wordpress", &["db", "wordpress"]),
    ("gitea", &["server"]),
    ("prometheus", &["prometheus"]),
    ("django", &["worker"]),
    ("mongodb", &["mongo"]),
];

/// This project is released from outside the swarm, so that its writable directory becomes a volume.
const REMOTE_PROJECT: &str = "gitea";

struct Site {
    swarm: Swarm,
    laptop: UserShell,
}

impl Site {
    /// Starts a swarm of one node that has the images, and two more hosts.
    fn new() -> Self {
        let fetched = std::env::var("SHOAL_APPLICATIONS").unwrap_or_default();
        assert!(!fetched.is_empty(), "run this test with tests/applications/run.sh");
        let swarm = Swarm::unjoined(3);
        swarm.cli_ok(&format!("swarm init --advertise-addr {}", swarm.hosts[0].address()));
        swarm.enable_users();
        swarm.hosts[0].create_secret("keys", "RESTIC_PASSWORD=password");
        run_ok("cp", &["-rT", SOURCE, &swarm.directory().to_string_lossy()]);
        let laptop = UserShell::import(&swarm, "create owner --role admin");
        let site = Self { swarm, laptop };
        let script = format!(
            "docker import {fetched}/debian.tar debian-packages
             for image in {IMAGES}; do shoal build -q -f Dockerfile --target $image -t $image {fetched}/context; done"
        );
        site.run_on(0, "images", &script).ok();
        site
    }

    fn run_on(&self, host: usize, directory: &str, script: &str) -> CommandOutput {
        let mut command: Command = self.swarm.hosts[host].command("sh");
        let path = format!("{}:{}", binary("shoal").parent().unwrap().display(), std::env::var("PATH").unwrap());
        command.args(["-ec", script]).current_dir(self.swarm.directory().join(directory)).env("PATH", path);
        command.env("DOCKER_HOST", format!("unix://{}", self.swarm.hosts[0].socket().display()));
        run(command.env_remove("SHOAL_HOST"), TIMEOUT)
    }

    fn shoal(&self, project: &str, arguments: &str) -> String {
        let output = if project == REMOTE_PROJECT {
            run(&mut self.laptop.command(&format!("cd {project}; shoal {arguments}")), TIMEOUT)
        } else {
            self.run_on(0, project, &format!("shoal {arguments}"))
        };
        println!("{project}$ shoal {arguments}\n{}{}", output.err, output.out);
        output.ok().to_owned()
    }

    /// Stores a record unless `name` is empty, and waits until the project has exactly the expected ones.
    fn expect_records(&self, project: &str, name: &str, expected: &str) {
        let script = format!("python3 ../records.py {project} {} {name}", self.swarm.hosts[0].address());
        // WordPress answers only on its home's loopback address.
        let mut hosts = (0..self.swarm.hosts.len()).cycle();
        wait_for(&format!("{project} has the records {expected:?}"), TIMEOUT / 4, || {
            let output = self.run_on(hosts.next().unwrap(), project, &script);
            if output.out.trim() == expected { Ok(()) } else { Err(output.out + &output.err) }
        });
    }

    fn expect_everywhere(&self, name: &str, expected: &str) {
        for (project, _) in PROJECTS {
            self.expect_records(project, name, expected);
        }
    }

    fn join(&self) {
        let token = self.swarm.cli_ok("swarm join-token -q worker");
        for host in &self.swarm.hosts[1..] {
            host.shoal(&["swarm", "join", "--token", &token, &format!("{}:2377", self.swarm.hosts[0].address())]).ok();
        }
        self.swarm.wait_ready(3);
    }

    /// Replaces every task of the project, and turns its backups on.
    fn update(&self, project: &str, with_data: &[&str]) {
        let directory = self.swarm.directory();
        let mut overrides = json!({});
        for service in self.shoal(project, "compose config --services").lines() {
            overrides["services"][service] = json!({"environment": {"RELEASE": "2"}});
        }
        for service in with_data {
            let repository = directory.join(format!("backups-{project}-{service}"));
            overrides["services"][service]["deploy"] =
                json!({"labels": {"shoal.backup.to": repository, "shoal.backup.secret": "keys"}});
        }
        fs::write(directory.join(project).join("compose.override.yaml"), overrides.to_string()).unwrap();
        let tasks = || self.shoal(project, &format!("stack ps -q -f desired-state=running {project}"));
        let before = tasks();
        self.shoal(project, "up --monitor 5s");
        assert!(tasks().lines().all(|task| !before.contains(task)));
    }

    fn for_each_backup(&self, command: &str) {
        for (project, services) in PROJECTS {
            for service in services {
                self.shoal(project, &format!("backup {command} {project}_{service}"));
            }
        }
    }
}

#[test]
#[ignore = "needs the programs that tests/applications/run.sh fetches"]
fn records_survive_new_nodes_an_update_a_drain_and_a_restore() {
    let site = Site::new();
    for (project, _) in PROJECTS {
        site.shoal(project, "compose up -d");
        site.expect_records(project, "first", "first");
    }

    site.join();
    site.expect_everywhere("", "first");

    for (project, with_data) in PROJECTS {
        site.update(project, with_data);
    }
    site.expect_everywhere("", "first");

    site.shoal(".", "node update --availability drain --move-volumes host1");
    wait_for("the first home runs nothing", TIMEOUT / 4, || {
        let running = site.swarm.cli_ok("ps --format {{.Names}}");
        if running.is_empty() { Ok(()) } else { Err(running) }
    });
    site.expect_everywhere("", "first");

    site.for_each_backup("create");
    site.expect_everywhere("second", "first second");
    site.for_each_backup("restore");
    site.expect_everywhere("", "first");
}
