//! A test host: a directory, a network namespace and the daemon that runs in it.

use std::fs::File;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::rc::Rc;
use std::time::Duration;

use crate::Lan;
use crate::run::{CommandOutput, run, run_ok, wait_for};

/// The CLI used to talk to the daemon.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Client {
    /// The unmodified `docker` CLI.
    Docker,
    /// The `shoal` CLI.
    Shoal,
}

/// Which daemon a host runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Engine {
    Shoal,
    /// Debian's dockerd or `SHOAL_DOCKERD`, the reference for benchmarks and conformance tests.
    Docker,
}

fn dockerd() -> PathBuf {
    std::env::var_os("SHOAL_DOCKERD").map_or_else(|| PathBuf::from("/usr/sbin/dockerd"), PathBuf::from)
}

/// A host with its daemon.
#[derive(Debug)]
pub struct Host {
    lan: Rc<Lan>,
    /// Starts at 1.
    pub number: usize,
    directory: PathBuf,
    daemon: Option<Child>,
    engine: Engine,
    flags: Vec<String>,
}

/// Timeout for one CLI command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(90);

impl Host {
    /// Starts `shoald` on host `number` of `lan`, with its data and exec roots under `directory`.
    ///
    /// # Panics
    /// Panics if the daemon does not respond in time.
    #[must_use]
    pub fn start(lan: &Rc<Lan>, number: usize, directory: &Path, flags: &[&str]) -> Self {
        Self::start_engine(Engine::Shoal, lan, number, directory, flags)
    }

    /// Like [`Host::start`], for either engine.
    #[must_use]
    pub fn start_engine(engine: Engine, lan: &Rc<Lan>, number: usize, directory: &Path, flags: &[&str]) -> Self {
        let mut host = Self::stopped(engine, lan, number, directory, flags);
        host.start_daemon();
        host
    }

    /// Creates a host without starting its daemon.
    pub(crate) fn stopped(engine: Engine, lan: &Rc<Lan>, number: usize, directory: &Path, flags: &[&str]) -> Self {
        let directory = directory.join(number.to_string());
        std::fs::create_dir_all(&directory).expect("failed to create the host's directory");
        let flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
        Self {
            lan: Rc::clone(lan),
            number,
            directory,
            daemon: None,
            engine,
            flags,
        }
    }

    /// Installs the programs in `source` on this host, replacing earlier ones by rename as a package manager does.
    pub(crate) fn install(&self, source: &Path) {
        let directory = self.directory.join("bin");
        std::fs::create_dir_all(&directory).expect("failed to create the bin directory");
        for name in ["shoald", "shoal", "shoal-runtime"] {
            let temporary = directory.join("new");
            std::fs::copy(source.join(name), &temporary).expect("failed to copy the program");
            std::fs::rename(temporary, directory.join(name)).expect("failed to replace the program");
        }
    }

    /// Installs the workspace's programs and restarts the daemon.
    ///
    /// # Panics
    /// Panics if the daemon does not stop cleanly or does not respond after the restart.
    pub fn upgrade(&mut self) {
        self.install(binary("shoald").parent().expect("a binary has a parent directory"));
        assert_eq!(self.stop(), Some(0));
        self.start_daemon();
    }

    /// Returns the PIDs of the host's HTTP proxies.
    #[must_use]
    pub fn proxies(&self) -> Vec<String> {
        self.pids_of(b"/shoal-proxy")
    }

    /// Returns the PIDs of the host's WireGuard tunnels.
    #[must_use]
    pub fn tunnels(&self) -> Vec<String> {
        self.pids_of(b"/shoal-tunnel")
    }

    fn pids_of(&self, program: &[u8]) -> Vec<String> {
        let namespace = self.lan.namespace(self.number);
        let pids = run_ok(
            "ip",
            &[
                "netns",
                "pids",
                &namespace.file_name().unwrap_or_default().to_string_lossy(),
            ],
        );
        let is_match =
            |pid: &&str| std::fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|line| line.starts_with(program));
        pids.lines().filter(is_match).map(str::to_owned).collect()
    }

    /// Returns the path of the program installed on this host, falling back to the workspace's build.
    #[must_use]
    pub fn program(&self, name: &str) -> PathBuf {
        Some(self.directory.join("bin").join(name))
            .filter(|path| path.exists())
            .unwrap_or_else(|| binary(name))
    }

    /// Starts the daemon and waits until it responds.
    ///
    /// # Panics
    /// Panics and prints the daemon's log if it does not respond in time.
    pub fn start_daemon(&mut self) {
        self.spawn_daemon(self.daemon_command(""));
    }

    /// Starts the daemon in a mount namespace of its own, in which `file` is /etc/hosts. No keeper must be running.
    ///
    /// # Panics
    /// Panics and prints the daemon's log if it does not respond in time.
    pub fn start_with_hosts_file(&mut self, file: &Path) {
        self.start_with_file(file, "/etc/hosts");
    }

    /// Like [`Self::start_with_hosts_file`], but `file` replaces `target`.
    ///
    /// # Panics
    /// Panics and prints the daemon's log if it does not respond in time.
    pub fn start_with_file(&mut self, file: &Path, target: &str) {
        let bind = format!(r#"mount --bind {} {target} && exec "$@""#, file.display());
        self.spawn_daemon(self.daemon_command(&format!(
            r#"set -- unshare --mount --propagation slave sh -c '{bind}' sh "$@";"#
        )));
    }

    /// Starts the daemon as systemd does, with `listener` as an activated socket named `api`. `flags` apply only to
    /// this start.
    ///
    /// # Panics
    /// Panics and prints the daemon's log if it does not respond in time.
    pub fn start_activated(&mut self, listener: impl AsFd, notify_socket: &Path, flags: &[&str]) {
        let mut command = self.daemon_command("exec 3<&0 </dev/null; export LISTEN_PID=$$;");
        let listener = listener
            .as_fd()
            .try_clone_to_owned()
            .expect("failed to duplicate the listener");
        command.args(flags).stdin(listener).env("NOTIFY_SOCKET", notify_socket);
        command.env("LISTEN_FDS", "1").env("LISTEN_FDNAMES", "api");
        self.spawn_daemon(command);
    }

    /// Returns the command that runs the shell commands in `setup`, and then the daemon in the same process.
    fn daemon_command(&self, setup: &str) -> Command {
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.log())
            .expect("failed to open the log");
        let mut command = self.lan.command(self.number, "unshare");
        command
            .args(["--uts", "sh", "-c"])
            .arg(format!(r#"{setup} echo "$0" > /proc/sys/kernel/hostname && exec "$@""#))
            .arg(format!("host{}", self.number))
            .arg(match self.engine {
                Engine::Shoal => self.program("shoald"),
                Engine::Docker => dockerd(),
            })
            .arg(format!("--data-root={}", self.directory.join("data").display()))
            .arg(format!("--exec-root={}", self.directory.join("exec").display()))
            .arg(format!("--pidfile={}", self.directory.join("daemon.pid").display()))
            .arg(format!("--host=unix://{}", self.socket().display()))
            .arg(format!("--config-file={}", self.config_file().display()))
            .args((self.engine == Engine::Shoal).then(|| format!("--cgroup-parent=/{}", self.cgroup())))
            .args(&self.flags)
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("failed to duplicate the log descriptor"))
            .stderr(log);
        // dockerd looks for containerd and runc in its PATH.
        if self.engine == Engine::Docker
            && let Some(directory) = dockerd().parent()
        {
            let inherited = std::env::var("PATH").unwrap_or_default();
            command.env("PATH", format!("{}:{inherited}", directory.display()));
        }
        // Images must not be collected because this machine's disk is nearly full. Earlier releases lack the flag.
        let is_workspace_build = self.engine == Engine::Shoal && self.program("shoald") == binary("shoald");
        if is_workspace_build && !self.flags.iter().any(|flag| flag.starts_with("--image-gc-threshold")) {
            command.arg("--image-gc-threshold=0");
        }
        command
    }

    fn spawn_daemon(&mut self, mut command: Command) {
        self.daemon = Some(command.spawn().expect("failed to start shoald"));
        wait_for(
            &format!("host {} responds", self.number),
            Duration::from_secs(40),
            || {
                self.assert_alive();
                // This is much cheaper than a client that fails.
                UnixStream::connect(self.socket()).map_err(|error| error.to_string())?;
                let output = self.docker(&["version", "--format", "{{.Server.Version}}"]);
                if output.code == 0 { Ok(()) } else { Err(output.err) }
            },
        );
    }

    /// Returns an empty configuration, so that the machine's own is not used. `shoald` accepts an empty file; dockerd
    /// needs `{}`.
    fn config_file(&self) -> PathBuf {
        if self.engine == Engine::Shoal {
            return PathBuf::from("/dev/null");
        }
        let path = self.directory.join("daemon.json");
        std::fs::write(&path, "{}").expect("failed to write the configuration");
        path
    }

    /// Restarts the daemon with an additional flag.
    pub fn restart_with(&mut self, flag: String) {
        self.restart_with_all([flag]);
    }

    /// Restarts the daemon with additional flags.
    pub fn restart_with_all(&mut self, flags: impl IntoIterator<Item = String>) {
        self.stop();
        self.flags.extend(flags);
        self.start_daemon();
    }

    /// Kills the daemon with SIGKILL.
    ///
    /// # Panics
    /// Panics if the daemon is not running.
    pub fn kill(&mut self) {
        let mut daemon = self.daemon.take().expect("the daemon is not running");
        daemon.kill().expect("failed to kill the daemon");
        daemon.wait().expect("failed to wait for the daemon");
    }

    /// Restarts the daemon if it has exited, and returns whether it had.
    pub fn restart_if_exited(&mut self) -> bool {
        let has_exited = self
            .daemon
            .as_mut()
            .is_none_or(|daemon| !matches!(daemon.try_wait(), Ok(None)));
        if has_exited {
            self.start_daemon();
        }
        has_exited
    }

    /// Returns the socket address of `port` on this host.
    #[must_use]
    pub fn port(&self, port: u16) -> SocketAddr {
        format!("{}:{port}", self.address())
            .parse()
            .expect("a host has a valid address")
    }

    /// Stops the daemon with SIGTERM and returns its exit status.
    ///
    /// # Panics
    /// Panics if it does not exit within 20 s.
    pub fn stop(&mut self) -> Option<i32> {
        let mut daemon = self.daemon.take().expect("the daemon is not running");
        let pid = nix::unistd::Pid::from_raw(i32::try_from(daemon.id()).expect("a PID fits in an i32"));
        nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGTERM).expect("failed to send SIGTERM");
        wait_for("shoald exits on SIGTERM", Duration::from_secs(20), || {
            daemon
                .try_wait()
                .ok()
                .flatten()
                .map(|status| status.code())
                .ok_or_else(|| "still running".to_owned())
        })
    }

    /// Disconnects the host from the LAN.
    pub fn partition(&self) {
        self.lan.partition(self.number);
    }

    /// Limits the path MTU to this host to `bytes`.
    pub fn limit_path_mtu(&self, bytes: u32) {
        self.lan.limit_path_mtu(self.number, bytes);
    }

    /// Reconnects the host after [`Host::partition`].
    pub fn heal(&self) {
        self.lan.heal(self.number);
    }

    /// Returns the parent of all cgroups that the daemon creates.
    #[must_use]
    pub fn cgroup(&self) -> String {
        let namespace = self.lan.namespace(self.number);
        namespace
            .file_name()
            .map(|name| name.to_string_lossy().into_owned())
            .unwrap_or_default()
    }

    #[must_use]
    pub fn address(&self) -> String {
        self.lan.address(self.number)
    }

    /// Returns the daemon's PID.
    #[must_use]
    pub fn pid(&self) -> Option<u32> {
        self.daemon.as_ref().map(Child::id)
    }

    /// Returns the path of the API socket.
    #[must_use]
    pub fn socket(&self) -> PathBuf {
        self.directory.join("daemon.sock")
    }

    #[must_use]
    pub fn data_root(&self) -> PathBuf {
        self.directory.join("data")
    }

    #[must_use]
    pub fn exec_root(&self) -> PathBuf {
        self.directory.join("exec")
    }

    /// Returns the path of the daemon's log.
    #[must_use]
    pub fn log(&self) -> PathBuf {
        self.directory.join("daemon.log")
    }

    /// Runs the Docker CLI against this host's daemon.
    #[track_caller]
    pub fn docker(&self, arguments: &[&str]) -> CommandOutput {
        self.client(Client::Docker, arguments)
    }

    /// Runs `shoal` against this host's daemon.
    #[track_caller]
    pub fn shoal(&self, arguments: &[&str]) -> CommandOutput {
        self.client(Client::Shoal, arguments)
    }

    /// Runs a client against this host's daemon.
    #[track_caller]
    pub fn client(&self, client: Client, arguments: &[&str]) -> CommandOutput {
        run(self.client_command(client).args(arguments), COMMAND_TIMEOUT)
    }

    /// Returns a CLI command configured for this host's daemon.
    #[must_use]
    pub fn client_command(&self, client: Client) -> Command {
        let mut command = match client {
            Client::Docker => Command::new("docker"),
            Client::Shoal => Command::new(self.program("shoal")),
        };
        let url = format!("unix://{}", self.socket().display());
        command
            .env("DOCKER_HOST", &url)
            .env("SHOAL_HOST", &url)
            .env("DOCKER_CONFIG", self.directory.join("client"));
        command
    }

    /// Returns a command that runs in the host's network namespace.
    #[must_use]
    pub fn command(&self, program: &str) -> Command {
        self.lan.command(self.number, program)
    }

    /// Sends `GET http://ADDRESS:PORT/` from this host and returns the body, or curl's error message.
    pub fn get(&self, address: &str, port: u16) -> Result<String, String> {
        let url = format!("http://{address}:{port}/");
        let output = run(
            self.command("curl")
                .args(["-sS", "--noproxy", "*", "--max-time", "2", &url]),
            Duration::from_secs(5),
        );
        if output.code == 0 {
            Ok(output.out)
        } else {
            Err(output.err)
        }
    }

    fn assert_alive(&self) {
        let Some(pid) = self.pid() else { return };
        let state = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        let log = std::fs::read_to_string(self.log()).unwrap_or_default();
        let exited = state.is_empty() || state.contains(") Z ");
        assert!(!exited, "the daemon on host {} exited:\n{log}", self.number);
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = std::fs::read_to_string(self.log()).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            let last = lines[lines.len().saturating_sub(60)..].join("\n");
            eprintln!("--- last log lines of host {}:\n{last}", self.number);
        }
        self.clean_up();
    }
}

impl Host {
    /// Kills all of the host's processes, deletes its exec root and starts its daemon again.
    ///
    /// # Panics
    /// Panics if the daemon does not respond after the restart.
    pub fn power_cycle(&mut self) {
        self.power_off();
        self.power_on();
    }

    /// Kills all processes. A host with an XFS disk also leaves the network, and loses everything that has not been synced.
    pub fn power_off(&mut self) {
        let disk = self.directory.join("disk.xfs");
        if disk.exists() {
            self.partition();
            crate::cleanup::kill_processes_of(&self.directory.to_string_lossy());
            run_ok("xfs_io", &["-x", "-c", "shutdown", &self.data_root().to_string_lossy()]);
        }
        self.clean_up();
        run_ok("rm", &["-r", "--one-file-system", &self.exec_root().to_string_lossy()]);
    }

    pub fn power_on(&mut self) {
        let disk = self.directory.join("disk.xfs");
        if disk.exists() {
            // Another mount namespace may still hold the file system that was shut down.
            let script = r#"cp "$0" "$0.new" && mv "$0.new" "$0" && mount -o loop,nouuid "$0" "$1""#;
            run_ok(
                "sh",
                &[
                    "-c",
                    script,
                    &disk.to_string_lossy(),
                    &self.data_root().to_string_lossy(),
                ],
            );
            self.heal();
        }
        self.start_daemon();
    }

    /// Kills the daemon, its keeper and its containers, and removes their cgroups and mounts.
    fn clean_up(&mut self) {
        if let Some(mut daemon) = self.daemon.take() {
            drop(daemon.kill());
            drop(daemon.wait());
        }
        let directory = self.directory.display().to_string();
        crate::cleanup::kill_processes_of(&directory);
        crate::cleanup::remove_cgroups(&self.cgroup());
        crate::cleanup::unmount_below(&directory);
    }
}

/// Returns the path of one of Shoal's programs: in `SHOAL_BIN_DIR`, or in the same target directory as this test.
///
/// # Panics
/// Panics if it has not been built.
#[must_use]
pub fn binary(name: &str) -> PathBuf {
    if let Some(directory) = std::env::var_os("SHOAL_BIN_DIR") {
        return std::path::absolute(directory)
            .expect("SHOAL_BIN_DIR is empty")
            .join(name);
    }
    let test_binary = std::env::current_exe().expect("failed to get the test's path");
    let directory = test_binary.ancestors().find(|directory| directory.join(name).is_file());
    directory
        .unwrap_or_else(|| panic!("{name} is not built: run `cargo build --workspace` first"))
        .join(name)
}
