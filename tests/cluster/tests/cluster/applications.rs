//! Takes the real applications in `tests/applications` from one node through a join, an update, a drain and a restore,
//! and two of them through an upgrade from the last release.

use std::fs;
use std::path::Path;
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

struct Site {
    swarm: Swarm,
    laptop: UserShell,
    /// The projects that are released from outside the swarm, so that their writable directories become volumes.
    remote_projects: &'static [&'static str],
}

impl Site {
    /// Makes the first of the hosts a swarm that has the images.
    fn new(swarm: Swarm, images: &str, remote_projects: &'static [&'static str]) -> Self {
        let fetched = std::env::var("SHOAL_APPLICATIONS").unwrap_or_default();
        assert!(!fetched.is_empty(), "run this test with tests/applications/run.sh");
        swarm.cli_ok(&format!("swarm init --advertise-addr {}", swarm.hosts[0].address()));
        swarm.enable_users();
        swarm.hosts[0].create_secret("keys", "RESTIC_PASSWORD=password");
        run_ok("cp", &["-rT", SOURCE, &swarm.directory().to_string_lossy()]);
        let laptop = UserShell::import(&swarm, "create owner --role admin");
        let site = Self {
            swarm,
            laptop,
            remote_projects,
        };
        let script = format!(
            "docker import {fetched}/debian.tar debian-packages
             for image in {images}; do shoal build -q -f Dockerfile --target $image -t $image {fetched}/context; done"
        );
        site.run_on(0, "images", &script).ok();
        site
    }

    fn run_on(&self, host: usize, directory: &str, script: &str) -> CommandOutput {
        let mut command: Command = self.swarm.hosts[host].command("sh");
        let path = format!(
            "{}:{}",
            binary("shoal").parent().unwrap().display(),
            std::env::var("PATH").unwrap()
        );
        command
            .args(["-ec", script])
            .current_dir(self.swarm.directory().join(directory))
            .env("PATH", path);
        command.env(
            "DOCKER_HOST",
            format!("unix://{}", self.swarm.hosts[0].socket().display()),
        );
        run(command.env_remove("SHOAL_HOST"), TIMEOUT)
    }

    fn shoal(&self, project: &str, arguments: &str) -> String {
        let output = if self.remote_projects.contains(&project) {
            // The client is of the same release as the daemons.
            let program = self.swarm.hosts[0].program("shoal");
            run(
                &mut self
                    .laptop
                    .command(&format!("cd {project}; {} {arguments}", program.display())),
                TIMEOUT,
            )
        } else {
            self.run_on(0, project, &format!("shoal {arguments}"))
        };
        println!("{project}$ shoal {arguments}\n{}{}", output.err, output.out);
        output.ok().to_owned()
    }

    /// Stores a record unless `name` is empty, and waits until the project has exactly the expected ones.
    fn expect_records(&self, project: &str, name: &str, expected: &str) {
        let script = format!(
            "python3 ../records.py {project} {} {name}",
            self.swarm.hosts[0].address()
        );
        // WordPress answers only on its home's loopback address.
        let mut hosts = (0..self.swarm.hosts.len()).cycle();
        wait_for(&format!("{project} has the records {expected:?}"), TIMEOUT / 4, || {
            let output = self.run_on(hosts.next().unwrap(), project, &script);
            if output.out.trim() == expected {
                Ok(())
            } else {
                Err(output.out + &output.err)
            }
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
            host.shoal(&[
                "swarm",
                "join",
                "--token",
                &token,
                &format!("{}:2377", self.swarm.hosts[0].address()),
            ])
            .ok();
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
        fs::write(
            directory.join(project).join("compose.override.yaml"),
            overrides.to_string(),
        )
        .unwrap();
        let tasks = || self.shoal(project, &format!("stack ps -q -f desired-state=running {project}"));
        let before = tasks();
        self.shoal(project, "up --monitor 5s");
        assert!(tasks().lines().all(|task| !before.contains(task)));
    }

    fn drain_first_host(&self) {
        self.shoal(".", "node update --availability drain --move-volumes host1");
        wait_for("the first home runs nothing", TIMEOUT / 4, || {
            let running = self.swarm.cli_ok("ps --format {{.Names}}");
            if running.is_empty() { Ok(()) } else { Err(running) }
        });
    }

    fn edit(&self, file: &str, change: impl Fn(String) -> String) {
        let path = self.swarm.directory().join(file);
        fs::write(&path, change(fs::read_to_string(&path).unwrap_or_default())).unwrap();
    }

    /// Waits until a page that the second host serves has the text.
    fn expect_page(&self, port_and_path: &str, text: &str) {
        let script = format!(
            "curl -s --noproxy '*' http://{}:{port_and_path}",
            self.swarm.hosts[1].address()
        );
        wait_for(&format!("{port_and_path} has {text:?}"), TIMEOUT / 4, || {
            let page = self.run_on(1, ".", &script).out;
            if page.contains(text) { Ok(()) } else { Err(page) }
        });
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
    let site = Site::new(Swarm::unjoined(3), IMAGES, &["gitea"]);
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

    site.drain_first_host();
    site.expect_everywhere("", "first");

    site.for_each_backup("create");
    site.expect_everywhere("second", "first second");
    site.for_each_backup("restore");
    site.expect_everywhere("", "first");
}

#[test]
#[ignore = "needs the programs that tests/applications/run.sh fetches and builds"]
fn projects_of_the_last_release_keep_their_records_and_take_edits() {
    const BOTH: &[&str] = &["gitea", "prometheus"];
    let release = std::env::var_os("SHOAL_OLD_BINARIES").unwrap_or_default();
    assert!(!release.is_empty(), "run this test with tests/applications/run.sh");
    let mut site = Site::new(
        Swarm::unjoined_release(Path::new(&release), 3, &[]),
        "gitea prometheus pushgateway",
        BOTH,
    );
    let expect_records =
        |site: &Site, name, expected| BOTH.iter().for_each(|it| site.expect_records(it, name, expected));
    // Without `:ro`, that release copied the directory once, and sent no edits.
    site.edit("prometheus/compose.yaml", |text| {
        text.replace("/etc/prometheus:ro", "/etc/prometheus")
    });
    BOTH.iter()
        .for_each(|project| drop(site.shoal(project, "compose up -d")));
    site.join();
    expect_records(&site, "first", "first");

    for index in 0..3 {
        site.swarm.hosts[index].upgrade();
        site.swarm.wait_ready(3);
    }
    site.edit("prometheus/prometheus/prometheus.yml", |text| {
        format!("global: {{external_labels: {{site: edited}}}}\n{text}")
    });
    // That release kept no record, so Shoal cannot tell which side changed a file.
    site.shoal("prometheus", "compose replace ./prometheus/prometheus.yml");
    site.shoal("gitea", "compose fetch ./gitea/gitea/app.ini");
    site.edit("gitea/gitea/gitea/app.ini", |text| format!("APP_NAME=Edited\n{text}"));
    BOTH.iter()
        .for_each(|project| drop(site.shoal(project, "compose up -d")));
    site.expect_page("9090/api/v1/status/config", "site: edited");
    site.expect_page("3000/", "Edited");
    expect_records(&site, "second", "first second");

    for (project, service, directory) in [
        ("gitea", "server", "/data"),
        ("prometheus", "prometheus", "/prometheus"),
    ] {
        let test =
            json!({"services": {service: {"volumes": [format!("scratch:{directory}")]}}, "volumes": {"scratch": {}}});
        site.edit(&format!("{project}/scratch.yaml"), |_| test.to_string());
        let wipe = format!("run --rm --entrypoint find {service} {directory} -mindepth 1 -delete");
        site.shoal(project, &format!("compose -f compose.yaml -f scratch.yaml {wipe}"));
        let check =
            json!({"services": {"check": {"image": project, "entrypoint": "true", "volumes": [".:/project:ro"]}}});
        site.edit(&format!("{project}/test.yaml"), |_| check.to_string());
        site.shoal(project, "compose -f test.yaml up -d");
        site.shoal(project, "compose -f test.yaml down -v");
    }
    expect_records(&site, "", "first second");

    site.drain_first_host();
    expect_records(&site, "", "first second");
    site.edit("prometheus/prometheus/prometheus.yml", |text| {
        text.replace("edited", "moved")
    });
    site.shoal("prometheus", "compose restart");
    site.expect_page("9090/api/v1/status/config", "site: moved");
    expect_records(&site, "third", "first second third");
}
