//! A dockerd and a `shoald` with the same flags and the same image, on a test network with one registry.

use std::path::Path;
use std::process::Command;
use std::rc::Rc;
use std::time::Duration;

use shoal_cluster_tests::{CommandOutput, Engine, Host, Lan, Registry, run};
use tempfile::TempDir;

use crate::scenario;

/// `run-scenario.sh` ends a scenario sooner, so that the remaining ones still run.
const SCENARIO_TIMEOUT: Duration = Duration::from_secs(180);

pub(crate) struct Daemons {
    /// dockerd, then Shoal.
    hosts: [Host; 2],
    image: String,
    _registry: Registry,
    directory: TempDir,
}

impl Daemons {
    pub(crate) fn start(file: &str) -> Self {
        let (lan, directory) = (
            Rc::new(Lan::new(3)),
            tempfile::tempdir().expect("failed to create a directory"),
        );
        let insecure = format!("--insecure-registry={}:5000", lan.address(3));
        let of_file = scenario::daemon_flags(file);
        let flags: Vec<&str> = of_file.split_whitespace().chain([insecure.as_str()]).collect();
        let hosts = [(Engine::Docker, 1), (Engine::Shoal, 2)]
            .map(|(engine, number)| Host::start_engine(engine, &lan, number, directory.path(), &flags));
        let registry = Registry::start(&lan, 3, directory.path());
        let image = registry.push_shell("shell", "1");
        for host in &hosts {
            host.docker(&["pull", &image]).ok();
        }
        Self {
            hosts,
            image,
            _registry: registry,
            directory,
        }
    }

    /// Runs a scenario on both daemons at once, and returns dockerd's result and Shoal's.
    pub(crate) fn run(&self, file: &str, name: &str) -> [CommandOutput; 2] {
        let commands = self.hosts.each_ref().map(|host| self.command(host, file, name));
        let threads = commands.map(|mut command| std::thread::spawn(move || run(&mut command, SCENARIO_TIMEOUT)));
        threads.map(|thread| thread.join().expect("the scenario did not end"))
    }

    fn command(&self, host: &Host, file: &str, name: &str) -> Command {
        let mut command = host.command("bash");
        command
            .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("run-scenario.sh"))
            .arg(host.socket());
        command.arg(scenario::directory().join(format!("{file}.sh"))).arg(name);
        command
            .env("IMAGE", &self.image)
            .env("ADDRESS", host.address())
            .env("TMPDIR", self.directory.path());
        command
    }
}
