//! The daemons that all sequences share: a dockerd, a Shoal swarm of one node, and a swarm of three that a client uses
//! from elsewhere. Each runs a sequence's shell commands in a directory of its own.

use std::collections::BTreeSet;
use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::rc::Rc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use shoal_cluster_tests as harness;
use shoal_cluster_tests::{Client, CommandOutput, Host, Lan, Registry, binary, run, run_ok, wait_for};
use tempfile::TempDir;

/// A Compose command that takes longer is ended, and fails.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(90);
const SETUP_TIMEOUT: Duration = Duration::from_secs(60);
/// The host of the registry and of the client that is outside the swarm.
const SPARE_HOST: usize = 6;

/// Where Shoal's client runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Mode {
    Node,
    Elsewhere,
}

impl Mode {
    pub(super) fn parse(text: &str) -> Self {
        match text {
            "node" => Self::Node,
            "elsewhere" => Self::Elsewhere,
            _ => panic!("unknown mode {text:?}; use node or elsewhere"),
        }
    }
}

impl fmt::Display for Mode {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Node => "on a node",
            Self::Elsewhere => "from elsewhere",
        })
    }
}

/// Owns the daemons. Unlike [`Engines`], it cannot be shared between threads.
pub(super) struct Testbed {
    pub(super) engines: Engines,
    _hosts: Vec<Host>,
    _registry: Registry,
    _directories: [TempDir; 2],
}

pub(super) struct Engines {
    pub(super) compose: Engine,
    node: Engine,
    elsewhere: Engine,
}

pub(super) struct Engine {
    /// `None` for Compose.
    pub(super) mode: Option<Mode>,
    /// The API socket of each daemon.
    pub(super) sockets: Vec<PathBuf>,
    /// What `compose` stands for in a step.
    program: String,
    environment: Vec<(&'static str, String)>,
    /// The client's network namespace.
    namespace: PathBuf,
    /// It contains the `$ROOT` of each sequence.
    directory: PathBuf,
}

impl Testbed {
    pub(super) fn start() -> Self {
        let prefix = std::env::var("SHOAL_DOCKER_PLUGINS").expect("SHOAL_DOCKER_PLUGINS is not set");
        let lan = Rc::new(Lan::new(SPARE_HOST));
        let state = tempfile::tempdir().expect("failed to create a directory");
        // Shoal takes a path in /tmp for one without data.
        let checkouts = tempfile::tempdir_in("/var/tmp").expect("failed to create a directory");
        let registry = Registry::start(&lan, SPARE_HOST, state.path());
        let registry_address = format!("{}:5000", lan.address(SPARE_HOST));
        let flag = format!("--insecure-registry={registry_address}");
        let start = |engine, number| Host::start_engine(engine, &lan, number, state.path(), &[&flag]);
        let mut hosts = vec![start(harness::Engine::Docker, 1)];
        hosts.extend((2..SPARE_HOST).map(|number| start(harness::Engine::Shoal, number)));

        let shoal = format!("{} compose", binary("shoal").display());
        let engine = |name: &str, mode, program: &str, daemons: &[Host]| {
            let directory = checkouts.path().join(name);
            fs::create_dir(&directory).expect("failed to create a directory");
            let config = state.path().join(format!("client-{name}")).display().to_string();
            let mut environment = vec![("REGISTRY", registry_address.clone()), ("DOCKER_CONFIG", config)];
            let mut client_host = daemons[0].number;
            if mode == Some(Mode::Elsewhere) {
                environment.push(("DOCKER_CONTEXT", "swarm".to_owned()));
                client_host = SPARE_HOST;
            } else {
                environment.push(("DOCKER_HOST", format!("unix://{}", daemons[0].socket().display())));
            }
            let sockets = daemons.iter().map(Host::socket).collect();
            let namespace = lan.namespace(client_host);
            Engine {
                mode,
                sockets,
                program: program.to_owned(),
                environment,
                namespace,
                directory,
            }
        };
        let engines = Engines {
            compose: engine("compose", None, &format!("{prefix}/bin/docker-compose"), &hosts[..1]),
            node: engine("node", Some(Mode::Node), &shoal, &hosts[1..2]),
            elsewhere: engine("elsewhere", Some(Mode::Elsewhere), &shoal, &hosts[2..]),
        };
        for host in &mut hosts[2..] {
            hide_checkouts(host, &engines.elsewhere.directory);
        }
        form_swarm(&hosts[1..2]);
        form_swarm(&hosts[2..]);
        push_images(&hosts[0], &registry_address);
        create_user(&hosts[2], &engines.elsewhere);
        Self {
            engines,
            _hosts: hosts,
            _registry: registry,
            _directories: [state, checkouts],
        }
    }
}

/// Restarts a daemon in a mount namespace where `directory` is one of its own, as on another machine.
fn hide_checkouts(host: &mut Host, directory: &Path) {
    host.power_off();
    host.start_with_hosts_file(Path::new("/etc/hosts"));
    let own = host.data_root().with_file_name("own-disk");
    fs::create_dir(&own).expect("failed to create a directory");
    let namespace = format!(
        "--mount=/proc/{}/ns/mnt",
        host.pid().expect("the daemon is not running")
    );
    run_ok(
        "nsenter",
        &[
            &namespace,
            "mount",
            "--bind",
            &own.to_string_lossy(),
            &directory.to_string_lossy(),
        ],
    );
}

/// The first host becomes the manager.
fn form_swarm(hosts: &[Host]) {
    let manager = &hosts[0];
    manager
        .shoal(&["swarm", "init", "--advertise-addr", &manager.address()])
        .ok();
    let token = manager.shoal(&["swarm", "join-token", "-q", "worker"]).ok().to_owned();
    let address = format!("{}:2377", manager.address());
    for worker in &hosts[1..] {
        worker
            .shoal(&[
                "swarm",
                "join",
                "--advertise-addr",
                &worker.address(),
                "--token",
                &token,
                &address,
            ])
            .ok();
    }
    wait_for("all nodes are ready", SETUP_TIMEOUT, || {
        let list = manager.shoal(&["node", "ls", "--format", "{{.Status}}"]);
        if list.out.matches("Ready").count() == hosts.len() {
            Ok(())
        } else {
            Err(list.out + &list.err)
        }
    });
}

fn push_images(dockerd: &Host, registry: &str) {
    let client = dockerd.client_command(Client::Docker);
    let mut command = Command::new("bash");
    command.envs(client.get_envs().filter_map(|(name, value)| Some((name, value?))));
    command
        .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("compose-images.sh"))
        .arg(registry);
    run(&mut command, SETUP_TIMEOUT).ok();
}

/// Gives the engine's client an administrator's context, which connects over TCP.
fn create_user(manager: &Host, engine: &Engine) {
    let file = manager
        .data_root()
        .with_file_name("owner.dockercontext")
        .display()
        .to_string();
    manager.shoal(&["swarm", "update", "--user-port", "2376"]).ok();
    manager
        .shoal(&["user", "create", "owner", "--role", "admin", "--output", &file])
        .ok();
    engine
        .shell(
            &engine.directory,
            "",
            &format!("env -u DOCKER_CONTEXT docker context import swarm {file}"),
        )
        .ok();
    wait_for("the manager serves the user", SETUP_TIMEOUT, || {
        let list = engine.shell(&engine.directory, "", &format!("{} node ls", binary("shoal").display()));
        if list.code == 0 { Ok(()) } else { Err(list.err) }
    });
}

impl Engines {
    pub(super) fn shoal(&self, mode: Mode) -> &Engine {
        match mode {
            Mode::Node => &self.node,
            Mode::Elsewhere => &self.elsewhere,
        }
    }
}

/// Returns a number for the project names of one run of a sequence. None is the end of another.
pub(super) fn unique_number() -> u32 {
    static NEXT: AtomicU32 = AtomicU32::new(10_000);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

impl Engine {
    fn shell(&self, root: &Path, directory: &str, text: &str) -> CommandOutput {
        let function = format!(
            "compose() {{ timeout {} {} \"$@\"; }}",
            COMMAND_TIMEOUT.as_secs(),
            self.program
        );
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", self.namespace.display()));
        command.args(["sh", "-ec", &format!("{function}; cd $ROOT/{directory}\n{text}")]);
        command
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap_or_default());
        command
            .env("ROOT", root)
            .env("HOME", root.join("home"))
            .envs(self.environment.clone());
        run(&mut command, COMMAND_TIMEOUT * 3)
    }
}

/// The files and projects of one run of a sequence on one engine. Dropping it removes them.
pub(super) struct Workspace<'a> {
    engine: &'a Engine,
    pub(super) root: PathBuf,
    projects: BTreeSet<String>,
}

impl<'a> Workspace<'a> {
    pub(super) fn new(engine: &'a Engine, number: u32, projects: BTreeSet<String>) -> Self {
        let root = engine.directory.join(number.to_string());
        fs::create_dir(&root).expect("failed to create a directory");
        Self { engine, root, projects }
    }

    /// Runs shell commands in a directory below `$ROOT`.
    pub(super) fn run(&self, directory: &str, text: &str) -> CommandOutput {
        self.engine.shell(&self.root, directory, text)
    }
}

impl Drop for Workspace<'_> {
    fn drop(&mut self) {
        for project in &self.projects {
            let down = format!("compose -p {project} down --volumes --remove-orphans");
            let output = match self.engine.mode {
                // Earlier releases lack the flag.
                Some(_) => self.run("", &format!("{down} --project-files || {down}")),
                None => self.run("", &down),
            };
            if output.code != 0 {
                eprintln!("failed to remove the project {project}: {}", output.err);
            }
        }
        if let Err(error) = fs::remove_dir_all(&self.root) {
            eprintln!("failed to remove {}: {error}", self.root.display());
        }
    }
}
