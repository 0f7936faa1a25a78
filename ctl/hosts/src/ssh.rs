//! Logs in to hosts with the user's own `ssh`, and runs scripts there as root.
//!
//! Each host costs one login: a control master, through which all its sessions go. The master's own session waits for
//! the end of its input, so it cannot outlive this process. Only one login at a time may prompt, and host keys are
//! checked as the user's configuration says.

use std::fs::DirBuilder;
use std::hash::{BuildHasher, RandomState};
use std::net::{IpAddr, Ipv6Addr};
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::process::Stdio;
use std::str::FromStr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;
use std::{fmt, io};

use rustix::process::{Resource, getrlimit, setrlimit};
use shoal_client::host::{DaemonAddress, SshHost};
use shoal_client::limits::MANAGER_TIMEOUT;
use shoal_client::ssh::{self, DOCKER, RootShell, SHOAL, SshStream, Sudo};
use shoal_client::{Client, ConfigDir, Endpoint};
use shoal_console::error::{Error, HostError, reason};
use shoal_console::input::read_hidden;
use shoal_console::streams::note;
use shoal_console::terminal::stdin_is_terminal;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::sync::{Mutex, Semaphore};

use crate::limits::{CONCURRENT_LOGINS_MAX, HOST_FILES_MAX, HOST_OUTPUT_BYTES_MAX};

/// Reports how the user becomes root, and then keeps the master open. `-k` ignores a password that sudo has cached.
const GREETING: &str = r#"if [ "$(id -u)" = 0 ]; then way=root; elif ! command -v sudo >/dev/null; then way=none; elif sudo -k -n sh -c : 2>/dev/null; then way=sudo; else way=password; fi; echo "shoal-login $way $(id -un) $SSH_CONNECTION"; exec cat"#;

/// `[USER@]HOST` or `ssh://[USER@]HOST[:PORT]`, which cannot become an option of `ssh` or shell syntax.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Destination(pub(crate) SshHost);

impl FromStr for Destination {
    type Err = HostError;

    fn from_str(text: &str) -> Result<Self, HostError> {
        let text = text.strip_prefix("ssh://").unwrap_or(text);
        let (user, name) = text.split_at(text.rfind('@').map_or(0, |at| at + 1));
        let is_ipv6 = name.parse::<Ipv6Addr>().is_ok();
        let host = SshHost::parse(&if is_ipv6 {
            format!("{user}[{name}]")
        } else {
            text.to_owned()
        })?;
        if host.socket.is_some() {
            Err(HostError::SshPart("host name"))
        } else {
            Ok(Self(host))
        }
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            SshHost { port: Some(_), .. } => DaemonAddress::Ssh(self.0.clone()).fmt(out),
            SshHost {
                user: Some(user), name, ..
            } => write!(out, "{user}@{name}"),
            SshHost { name, .. } => out.write_str(name),
        }
    }
}

/// What the logins of one command share. It must outlive their connections.
pub struct Ssh {
    /// Holds the control sockets.
    directory: PathBuf,
    sockets: AtomicUsize,
    logins: Semaphore,
    /// The passwords that sudo has accepted, the latest first. Whoever prompts holds this lock.
    passwords: Mutex<Vec<String>>,
    config: ConfigDir,
}

impl Ssh {
    /// Creates the directory for the control sockets.
    pub fn new(config: &ConfigDir) -> Result<Self, Error> {
        allow_many_files();
        // TMPDIR can be too long for a socket's path.
        let directory = PathBuf::from(format!("/tmp/shoal-ssh-{:016x}", RandomState::new().hash_one(0)));
        DirBuilder::new()
            .mode(0o700)
            .create(&directory)
            .map_err(Error::file("create", &directory))?;
        Ok(Self {
            directory,
            sockets: AtomicUsize::new(0),
            logins: Semaphore::new(CONCURRENT_LOGINS_MAX),
            passwords: Mutex::default(),
            config: config.clone(),
        })
    }

    /// Logs in and finds out how to become root. Call it again after a reboot.
    pub(crate) async fn connect(&self, destination: &Destination) -> Result<Connection, Error> {
        let control = format!(
            "{}/{}",
            self.directory.display(),
            self.sockets.fetch_add(1, Ordering::Relaxed)
        );
        let (master, greeting) = self.log_in(destination, &control).await?;
        let words: Vec<&str> = greeting.split_whitespace().collect();
        let ["shoal-login", way, user, ends @ ..] = words.as_slice() else {
            return Err(Error::Task {
                message: format!(
                    "{destination} printed {:?} instead of running a command",
                    greeting.trim()
                ),
                hint: "keep the login scripts silent in sessions without a terminal".to_owned(),
            });
        };
        let mut connection = Connection {
            destination: destination.clone(),
            user: (*user).to_owned(),
            address: ends.get(2).and_then(|address| address.parse().ok()),
            shell: RootShell {
                host: destination.0.clone(),
                control,
                sudo: Sudo::WithoutPassword,
                relay: SHOAL,
            },
            config: self.config.clone(),
            _master: master,
        };
        match *way {
            "root" => connection.shell.sudo = Sudo::NotNeeded,
            "sudo" => {}
            "password" => self.find_password(&mut connection).await?,
            _ => return Err(not_root(destination, "sudo is not installed")),
        }
        Ok(connection)
    }

    /// Tries without prompts, in parallel with other hosts, and then alone and with them.
    async fn log_in(&self, destination: &Destination, control: &str) -> Result<(Session, String), Error> {
        let permit = self.logins.acquire().await;
        let started = Instant::now();
        let mut outcome = start_master(destination, control, false).await;
        drop(permit);
        let can_prompt = std::fs::File::open("/dev/tty").is_ok() || std::env::var_os("SSH_ASKPASS").is_some();
        if outcome.is_err() && can_prompt && started.elapsed() < MANAGER_TIMEOUT {
            let _prompting = self.passwords.lock().await;
            outcome = start_master(destination, control, true).await;
        }
        outcome.map_err(|source| match source.kind() {
            io::ErrorKind::NotFound => Error::SshProgram { source },
            _ => Error::Handshake {
                host: destination.to_string(),
                reason: reason(&source),
                hint: "check that you can log in there with ssh, and accept the host's key if it is new",
            },
        })
    }

    /// Asks for a password only if sudo accepts none of the earlier ones.
    async fn find_password(&self, connection: &mut Connection) -> Result<(), Error> {
        let known = self.passwords.lock().await.clone();
        for password in &known {
            if connection.try_password(password).await.is_ok() {
                return Ok(());
            }
        }
        let mut passwords = self.passwords.lock().await;
        for password in &passwords[..passwords.len() - known.len()] {
            if connection.try_password(password).await.is_ok() {
                return Ok(());
            }
        }
        let prompt = format!("Password for sudo on {}:", connection.destination);
        if !stdin_is_terminal() {
            note(&format!(
                "Reading the password for sudo on {} from standard input.",
                connection.destination
            ));
        }
        let line = shoal_spawn::spawn_blocking(move || read_hidden(&prompt)).await;
        let line = line.map_err(|error| Error::Input {
            source: io::Error::other(error),
        })??;
        let password = line.trim_end_matches('\n');
        if password.is_empty() {
            return Err(not_root(
                &connection.destination,
                "sudo needs a password, and none was given",
            ));
        }
        let outcome = connection.try_password(password).await;
        outcome.map_err(|error| not_root(&connection.destination, &reason(&error)))?;
        passwords.insert(0, password.to_owned());
        Ok(())
    }
}

/// It leaves out the passwords.
impl fmt::Debug for Ssh {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Ssh")
            .field("directory", &self.directory)
            .finish_non_exhaustive()
    }
}

impl Drop for Ssh {
    fn drop(&mut self) {
        for socket in std::fs::read_dir(&self.directory).into_iter().flatten().flatten() {
            let _ignored = std::fs::remove_file(socket.path());
        }
        let _ignored = std::fs::remove_dir(&self.directory);
    }
}

/// Raises the soft limit of open files, which is only 256 on macOS. If that fails, so may a later login.
pub(crate) fn allow_many_files() {
    let mut limit = getrlimit(Resource::Nofile);
    let wanted = limit.maximum.unwrap_or(u64::MAX).min(HOST_FILES_MAX);
    limit.current = limit.current.map(|current| current.max(wanted));
    let _ignored = setrlimit(Resource::Nofile, limit);
}

async fn start_master(destination: &Destination, control: &str, may_prompt: bool) -> io::Result<(Session, String)> {
    let timeout = format!("ConnectTimeout={}", MANAGER_TIMEOUT.as_secs());
    let mut options = vec!["-S", control, "-o", "ControlMaster=yes", "-o", "ControlPersist=no"];
    options.extend(["-o", "ServerAliveInterval=10"]);
    if !may_prompt {
        options.extend(["-o", "BatchMode=yes", "-o", &timeout]);
    }
    let mut command = ssh::command(&destination.0, &options, &format!("sh -c {}", ssh::quote(GREETING)));
    if !may_prompt {
        // The ssh that connects to a jump host inherits the environment, but no options.
        command.env("SSH_ASKPASS", "false").env("SSH_ASKPASS_REQUIRE", "force");
    }
    let mut master = Session(BufReader::new(SshStream::spawn(command, "ssh")?));
    let greeting = master.read_line().await?;
    Ok((master, greeting))
}

fn not_root(destination: &Destination, reason: &str) -> Error {
    Error::Task {
        message: format!("cannot become root on {destination}: {reason}"),
        hint: "log in as root, or as a user who may run any command with sudo and without a terminal".to_owned(),
    }
}

/// A login on one host. Dropping it ends all its sessions.
#[derive(Debug)]
pub struct Connection {
    pub(crate) destination: Destination,
    /// The user who logged in.
    pub(crate) user: String,
    /// The host's own address at which the login arrived.
    pub(crate) address: Option<IpAddr>,
    shell: RootShell,
    config: ConfigDir,
    _master: Session,
}

impl Connection {
    /// Runs a script as root with `sh -e`, and returns its output. `action` completes "failed to ... on HOST". The
    /// script is visible in the host's process list, so it must contain no secret.
    pub async fn run(&self, action: &str, script: &str) -> Result<String, Error> {
        let session = self.start(script).await.map_err(self.failure(action))?;
        session.finish().await.map_err(self.failure(action))
    }

    /// Starts a script like [`Self::run`], for a caller that uses its input, or its output as it comes.
    pub async fn start(&self, script: &str) -> io::Result<Session> {
        Ok(Session(BufReader::new(self.shell.open(script).await?)))
    }

    /// Connects to the host's own daemon as root.
    pub(crate) async fn client(&self) -> Result<Client, Error> {
        Client::connect(Endpoint::through(self.shell.clone(), self.config.clone())).await
    }

    /// Connects to whatever serves Docker's socket on the host.
    pub async fn docker_client(&self) -> Result<Client, Error> {
        let shell = RootShell {
            relay: DOCKER,
            ..self.shell.clone()
        };
        Client::connect(Endpoint::through(shell, self.config.clone())).await
    }

    /// Like [`Self::run`], for a script that reads `input`, which may be secret.
    pub async fn run_with(&self, action: &str, script: &str, input: &[u8]) -> Result<String, Error> {
        let mut session = self.start(script).await.map_err(self.failure(action))?;
        session.0.write_all(input).await.map_err(self.failure(action))?;
        session.finish().await.map_err(self.failure(action))
    }

    /// Returns a function that describes an error of a session as a failure to do `action` on this host.
    pub fn failure<'a>(&'a self, action: &'a str) -> impl Fn(io::Error) -> Error + Copy + 'a {
        move |source| Error::Local {
            action: format!("{action} on {}", self.destination),
            source,
        }
    }

    /// Retires the user's own control master, if there is one, because its sessions keep the groups of its login.
    pub(crate) async fn forget_groups(&self) {
        let mut command = ssh::command(&self.destination.0, &["-O", "stop"], "true");
        let _no_master = command.stdin(Stdio::null()).output().await;
    }

    async fn try_password(&mut self, password: &str) -> io::Result<String> {
        self.shell.sudo = Sudo::Password(password.to_owned());
        self.start(":").await?.finish().await
    }
}

/// A running script. If it fails, the end of its output is an error that has its error output.
#[derive(Debug)]
pub struct Session(pub BufReader<SshStream>);

impl Session {
    /// Returns the next line, with its newline. Fails if there is none.
    pub async fn read_line(&mut self) -> io::Result<String> {
        let mut line = Vec::new();
        (&mut self.0)
            .take(HOST_OUTPUT_BYTES_MAX)
            .read_until(b'\n', &mut line)
            .await?;
        if !line.ends_with(b"\n") {
            return Err(io::Error::other("the output has no complete line"));
        }
        Ok(String::from_utf8_lossy(&line).into_owned())
    }

    /// Ends the script's input, waits for its exit, and returns the rest of its output.
    pub async fn finish(mut self) -> io::Result<String> {
        self.0.shutdown().await?;
        let mut output = Vec::new();
        let count = self.0.take(HOST_OUTPUT_BYTES_MAX + 1).read_to_end(&mut output).await?;
        if count as u64 > HOST_OUTPUT_BYTES_MAX {
            return Err(io::Error::other(format!(
                "the output is longer than {HOST_OUTPUT_BYTES_MAX} bytes"
            )));
        }
        Ok(String::from_utf8_lossy(&output).into_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_destination_is_stored_as_ssh_takes_it() {
        for text in [
            "host1",
            "admin@host1",
            "admin@fd00::1",
            "ssh://admin@host1:2222",
            "ssh://[fd00::1]:22",
        ] {
            assert_eq!(text.parse::<Destination>().unwrap().to_string(), text);
        }
        assert_eq!(
            "admin@host1:2222".parse::<Destination>().unwrap().to_string(),
            "ssh://admin@host1:2222"
        );
    }

    #[test]
    fn options_and_shell_syntax_are_no_destinations() {
        for text in [
            "",
            "-v",
            "ssh://-v",
            "-l@host",
            "admin@-v",
            "a b",
            "a;b",
            "$(a)",
            "host/path",
            "a\nb",
        ] {
            assert!(text.parse::<Destination>().is_err(), "{text}");
        }
    }
}
