//! The daemons, the registry and the stopwatch of the engine benchmarks.

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::rc::Rc;
use std::time::Instant;

use shoal_cluster_tests::{Client, Engine, Host, Lan, Registry};
use tempfile::TempDir;

use crate::data_path::RunLength;
use crate::table::{Row, Table};

/// A host for each engine, and one for the registry.
pub(super) struct Testbed {
    pub(super) daemons: Vec<Daemon>,
    /// A busybox image that every daemon has.
    pub(super) shell: String,
    /// The registry's address and port.
    pub(super) registry: String,
    length: RunLength,
    _server: Registry,
    directory: TempDir,
}

impl Testbed {
    pub(super) fn new(engines: &[Engine], length: RunLength) -> Self {
        let plugins = std::env::var_os("SHOAL_DOCKER_PLUGINS").unwrap_or_default();
        let buildx = fs::canonicalize(Path::new(&plugins).join("bin/docker-buildx"))
            .expect("set SHOAL_DOCKER_PLUGINS to a directory that contains bin/docker-buildx");
        let directory = tempfile::tempdir().expect("failed to create a temporary directory");
        let lan = Rc::new(Lan::new(engines.len() + 1));
        let server = Registry::start(&lan, lan.hosts(), directory.path());
        let (shell, registry) = (
            server.push_shell("shell", "1"),
            format!("{}:5000", lan.address(lan.hosts())),
        );
        let flag = format!("--insecure-registry={registry}");
        let start = |(&engine, number): (&Engine, usize)| {
            let host = Host::start_engine(engine, &lan, number, directory.path(), &[&flag]);
            host.docker(&["pull", &shell]).ok();
            let config = directory.path().join(format!("client{number}"));
            fs::create_dir_all(config.join("cli-plugins"))
                .and_then(|()| std::os::unix::fs::symlink(&buildx, config.join("cli-plugins/docker-buildx")))
                .expect("failed to install buildx");
            Daemon { engine, host, config }
        };
        let daemons = engines.iter().zip(1..).map(start).collect();
        Self {
            daemons,
            shell,
            registry,
            length,
            _server: server,
            directory,
        }
    }

    pub(super) fn shoal(&self) -> &Daemon {
        self.daemons
            .iter()
            .find(|daemon| daemon.engine == Engine::Shoal)
            .expect("Shoal is always measured")
    }

    /// Announces a benchmark and returns its rounds: `full` of them, or one in a short run.
    pub(super) fn rounds(&self, what: &str, full: usize) -> Range<usize> {
        eprintln!("measuring {what}");
        0..if self.length == RunLength::Full { full } else { 1 }
    }

    /// Creates a build context that contains only a Dockerfile.
    pub(super) fn context(&self, name: &str, dockerfile: &str) -> PathBuf {
        let path = self.directory.path().join(name);
        fs::create_dir(&path)
            .and_then(|()| fs::write(path.join("Dockerfile"), dockerfile))
            .expect("failed to write the Dockerfile");
        path
    }
}

/// A daemon with its clients.
pub(super) struct Daemon {
    pub(super) engine: Engine,
    pub(super) host: Host,
    /// The Docker CLI's configuration directory, which has buildx.
    config: PathBuf,
}

impl Daemon {
    pub(super) fn command(&self, client: Client) -> Command {
        let mut command = self.host.client_command(client);
        command.env("DOCKER_CONFIG", &self.config);
        command
    }

    /// Removes an image and the build cache, which would keep its layers.
    pub(super) fn remove(&self, image: &str) {
        self.host.docker(&["rmi", image]).ok();
        self.host.docker(&["builder", "prune", "--all", "--force"]).ok();
    }

    /// Returns the seconds that a `docker` command takes.
    pub(super) fn time(&self, arguments: &[&str]) -> f64 {
        time(self.command(Client::Docker).args(arguments))
    }
}

/// Returns the seconds that a command takes, and discards its output. It first flushes the writes of earlier commands,
/// which a daemon's next sync would otherwise pay for.
///
/// # Panics
/// Panics if the command fails.
pub(super) fn time(command: &mut Command) -> f64 {
    crate::interrupt::check();
    nix::unistd::sync();
    let started = Instant::now();
    let output = command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .output()
        .expect("failed to start the client");
    let seconds = started.elapsed().as_secs_f64();
    assert!(
        output.status.success(),
        "{command:?} failed:\n{}",
        String::from_utf8_lossy(&output.stderr)
    );
    seconds
}

/// The measured values of each row and engine, in insertion order.
#[derive(Default)]
pub(super) struct Samples(Vec<(Row, Engine, Vec<f64>)>);

impl Samples {
    pub(super) fn add(&mut self, row: Row, engine: Engine, value: f64) {
        match self.0.iter_mut().find(|known| (known.0, known.1) == (row, engine)) {
            Some((_, _, values)) => values.push(value),
            None => self.0.push((row, engine, vec![value])),
        }
    }

    pub(super) fn medians(self) -> impl Iterator<Item = (Row, Engine, f64)> {
        self.0.into_iter().map(|(row, engine, mut values)| {
            values.sort_by(f64::total_cmp);
            (row, engine, values[values.len() / 2])
        })
    }

    pub(super) fn report(self, table: &mut Table) {
        for (row, engine, median) in self.medians() {
            table.add(row, engine, median);
        }
    }
}
