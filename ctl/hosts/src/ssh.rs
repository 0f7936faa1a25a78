//! Logs in to hosts with the user's own `ssh`, and finds out how to become root there.
//!
//! Each host costs one login: a control master, through which all its sessions go. The master's own session waits for
//! the end of its input, so it cannot outlive this process. Only one login at a time may prompt, and host keys are
//! checked as the user's configuration says.

use std::collections::VecDeque;
use std::fs::{self, DirBuilder, File};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::IpAddr;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use rustix::process::{Resource, getrlimit, setrlimit};
use shoal_client::limits::MANAGER_TIMEOUT;
use shoal_client::ssh::{self, RootShell, SHOAL, SshStream, Sudo};
use shoal_client::{ConfigDir, Destination};
use shoal_console::error::{Error, reason};
use shoal_console::input::read_hidden;
use shoal_console::streams::note;
use shoal_console::terminal::stdin_is_terminal;
use tokio::sync::{Mutex, Semaphore};

use crate::connection::{Connection, Session};
use crate::limits::{CONCURRENT_LOGINS_MAX, HOST_FILES_MAX};
use crate::script;

const GREETING: &str = include_str!("../scripts/greeting.sh");

/// The passwords that sudo has accepted, the latest first. Whoever prompts holds this lock. They belong to the process,
/// because a command may make several [`Ssh`] values, and standard input has a password only once.
static PASSWORDS: Mutex<Vec<String>> = Mutex::const_new(Vec::new());

/// What the logins of one command share. It must outlive their connections.
#[derive(Debug)]
pub struct Ssh {
    /// Holds the control sockets.
    directory: PathBuf,
    /// The number that names the next control socket.
    next_socket: AtomicUsize,
    /// Limits the logins that are in progress.
    logins: Semaphore,
    config: ConfigDir,
}

/// Whether `ssh` may ask the user for a password, or about a host key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Prompts {
    Allowed,
    Forbidden,
}

/// An SSH control master that has logged in.
struct Master {
    session: Session,
    /// The first line of the session's output.
    first_line: String,
}

/// Why an SSH control master has not logged in.
enum LoginFailure {
    /// The attempt took so long that the host counts as unreachable, so a prompt would not help.
    TimedOut(io::Error),
    Other(io::Error),
}

/// The line that [`GREETING`] prints.
struct Greeting<'a> {
    /// How the user becomes root: `root` if they already are, `sudo` without a password, `password` for sudo with one,
    /// `terminal` if sudo works only in a terminal, or `none` if sudo is not installed.
    way: &'a str,
    user: &'a str,
    /// The host's own address at which the login arrived.
    address: Option<IpAddr>,
}

impl<'a> Greeting<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let words: Vec<&str> = line.split_whitespace().collect();
        let ["shoal-login", way, user, ssh_connection @ ..] = words.as_slice() else {
            return None;
        };
        let address = match ssh_connection {
            [_client_address, _client_port, host_address, ..] => host_address.parse().ok(),
            _ => None,
        };
        Some(Self { way, user, address })
    }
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
            next_socket: AtomicUsize::new(0),
            logins: Semaphore::new(CONCURRENT_LOGINS_MAX),
            config: config.clone(),
        })
    }

    /// Logs in and finds out how to become root. Call it again after a reboot.
    pub(crate) async fn connect(&self, destination: &Destination) -> Result<Connection, Error> {
        self.connect_to_any(std::slice::from_ref(destination), async |connection| Ok(connection))
            .await
    }

    /// Logs in at the first of the `candidates` whose connection `accept` takes. It first tries all without prompts, in
    /// parallel with other hosts, and then with prompts, one host at a time. If none works, it returns the errors.
    pub(crate) async fn connect_to_any<T>(
        &self,
        candidates: &[Destination],
        accept: impl AsyncFn(Connection) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let can_prompt = File::open("/dev/tty").is_ok() || std::env::var_os("SSH_ASKPASS").is_some();
        let mut attempts: VecDeque<_> = candidates
            .iter()
            .map(|candidate| (candidate, Prompts::Forbidden))
            .collect();
        let mut failures = Vec::new();
        while let Some((destination, prompts)) = attempts.pop_front() {
            let number = self.next_socket.fetch_add(1, Ordering::Relaxed);
            let control = format!("{}/{number}", self.directory.display());
            let login = self.log_in(destination, &control, prompts).await;
            let outcome = match login {
                Err(LoginFailure::Other(_)) if prompts == Prompts::Forbidden && can_prompt => {
                    attempts.push_back((destination, Prompts::Allowed));
                    continue;
                }
                Err(LoginFailure::TimedOut(source) | LoginFailure::Other(source)) => {
                    Err(login_error(destination, source))
                }
                Ok(master) => match self.become_root(destination, control, master).await {
                    Ok(connection) => accept(connection).await,
                    Err(error) => Err(error),
                },
            };
            match outcome {
                Ok(accepted) => return Ok(accepted),
                Err(error) => failures.push(error),
            }
        }
        Err(if failures.len() == 1 {
            failures.remove(0)
        } else {
            Error::Several(failures)
        })
    }

    /// Makes a connection that runs commands as root, in the way that the host's greeting names. `control` is the path
    /// of the master's socket.
    async fn become_root(
        &self,
        destination: &Destination,
        control: String,
        master: Master,
    ) -> Result<Connection, Error> {
        let Master { session, first_line } = master;
        let Some(greeting) = Greeting::parse(&first_line) else {
            let printed = first_line.trim();
            return Err(Error::Task {
                message: format!("{destination} printed {printed:?} instead of running a command"),
                hint: "check that `ssh HOST true` works, and that no ForceCommand applies to this user".to_owned(),
            });
        };
        let mut connection = Connection {
            destination: destination.clone(),
            user: greeting.user.to_owned(),
            address: greeting.address,
            shell: RootShell {
                host: destination.host.clone(),
                control,
                sudo: Sudo::WithoutPassword,
                relay: SHOAL,
            },
            config: self.config.clone(),
            _master: session,
        };
        match greeting.way {
            "root" => connection.shell.sudo = Sudo::NotNeeded,
            "sudo" => {}
            "password" => Self::find_password(&mut connection).await?,
            "terminal" => {
                let user = greeting.user;
                return Err(Error::Task {
                    message: format!("cannot become root on {destination}: sudoers has `requiretty`"),
                    hint: format!("add the line `Defaults:{user} !requiretty` with `sudo visudo`, or log in as root"),
                });
            }
            _ => return Err(not_root(destination, "sudo is not installed")),
        }
        Ok(connection)
    }

    /// Starts a control master, when its turn has come.
    async fn log_in(&self, destination: &Destination, control: &str, prompts: Prompts) -> Result<Master, LoginFailure> {
        let _prompting = match prompts {
            Prompts::Allowed => Some(PASSWORDS.lock().await),
            Prompts::Forbidden => None,
        };
        let _permit = self.logins.acquire().await;
        let started = Instant::now();
        match start_master(destination, control, prompts).await {
            Ok(master) => Ok(master),
            Err(error) if started.elapsed() >= MANAGER_TIMEOUT => Err(LoginFailure::TimedOut(error)),
            Err(error) => Err(LoginFailure::Other(error)),
        }
    }

    /// Asks for a password only if sudo accepts none of the earlier ones.
    async fn find_password(connection: &mut Connection) -> Result<(), Error> {
        let known = PASSWORDS.lock().await.clone();
        for password in &known {
            if connection.try_password(password).await.is_ok() {
                return Ok(());
            }
        }
        let mut passwords = PASSWORDS.lock().await;
        // While this waited for the lock, the user may have entered passwords for other hosts. New ones are at the
        // front of the list.
        let added = passwords.len() - known.len();
        for password in &passwords[..added] {
            if connection.try_password(password).await.is_ok() {
                return Ok(());
            }
        }
        let password = ask_password(&connection.destination).await?;
        if let Err(error) = connection.try_password(&password).await {
            return Err(not_root(&connection.destination, &reason(&error)));
        }
        passwords.insert(0, password);
        Ok(())
    }
}

/// Reads the password for sudo from the terminal, or else from standard input.
async fn ask_password(destination: &Destination) -> Result<String, Error> {
    let prompt = format!("Password for sudo on {destination}:");
    if !stdin_is_terminal() {
        note(&format!(
            "Reading the password for sudo on {destination} from standard input."
        ));
    }
    let line = match shoal_spawn::spawn_blocking(move || read_hidden(&prompt)).await {
        Ok(outcome) => outcome?,
        Err(error) => {
            return Err(Error::Input {
                source: io::Error::other(error),
            });
        }
    };
    let password = line.trim_end_matches('\n');
    if password.is_empty() {
        return Err(not_root(destination, "sudo needs a password, and none was given"));
    }
    Ok(password.to_owned())
}

impl Drop for Ssh {
    fn drop(&mut self) {
        if let Ok(sockets) = fs::read_dir(&self.directory) {
            for socket in sockets.flatten() {
                let _ignored = fs::remove_file(socket.path());
            }
        }
        let _ignored = fs::remove_dir(&self.directory);
    }
}

/// Raises the soft limit of open files, which is only 256 on macOS. If that fails, so may a later login.
pub(crate) fn allow_many_files() {
    let mut limit = getrlimit(Resource::Nofile);
    let wanted = limit.maximum.unwrap_or(u64::MAX).min(HOST_FILES_MAX);
    limit.current = limit.current.map(|current| current.max(wanted));
    let _ignored = setrlimit(Resource::Nofile, limit);
}

/// Logs in, with `control` as the path of the master's socket.
async fn start_master(destination: &Destination, control: &str, prompts: Prompts) -> io::Result<Master> {
    let timeout = format!("ConnectTimeout={}", MANAGER_TIMEOUT.as_secs());
    let mut options = vec!["-S", control, "-o", "ControlMaster=yes", "-o", "ControlPersist=no"];
    options.extend(["-o", "ServerAliveInterval=10"]);
    if prompts == Prompts::Forbidden {
        options.extend(["-o", "BatchMode=yes", "-o", &timeout]);
    }
    let remote = ssh::script_command(&script::render(GREETING, &[]));
    let mut command = ssh::command(&destination.host, &options, &remote);
    if prompts == Prompts::Forbidden {
        // The `ssh` that connects to a jump host does not inherit BatchMode, but it does inherit the environment.
        // Forcing `false` as its password program makes its prompts fail too.
        command.env("SSH_ASKPASS", "false").env("SSH_ASKPASS_REQUIRE", "force");
    }
    let mut session = Session::new(SshStream::spawn_script(command, "ssh")?);
    let first_line = session.read_line().await?;
    Ok(Master { session, first_line })
}

fn login_error(destination: &Destination, source: io::Error) -> Error {
    match source.kind() {
        io::ErrorKind::NotFound => Error::SshProgram { source },
        _ => Error::Handshake {
            host: destination.to_string(),
            reason: reason(&source),
            hint: "check that you can log in there with ssh, and accept the host's key if it is new",
        },
    }
}

fn not_root(destination: &Destination, reason: &str) -> Error {
    Error::Task {
        message: format!("cannot become root on {destination}: {reason}"),
        hint: "log in as root, or as a user who may run any command with sudo and without a terminal".to_owned(),
    }
}
