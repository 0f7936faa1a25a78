//! Runs scripts as root on a host that [`Ssh`](crate::Ssh) has logged in to, and reaches the host's daemons.
//!
//! A [`Connection`] is the login. Each script is a [`Session`], which is an `ssh` process that shares that login.

use std::io;
use std::net::IpAddr;
use std::process::Stdio;

use shoal_api::types::SystemInfo;
use shoal_client::limits::CONNECT_TIMEOUT;
use shoal_client::ssh::{self, DOCKER, RootShell, SshStream, Sudo};
use shoal_client::{Client, ConfigDir, Destination, Endpoint};
use shoal_console::error::Error;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::time::timeout;

use crate::limits::HOST_OUTPUT_BYTES_MAX;
use crate::script;

const DAEMON_IS_ENABLED: &str = include_str!("../scripts/daemon-is-enabled.sh");

/// A login on one host. Dropping it ends all its sessions.
#[derive(Debug)]
pub struct Connection {
    pub(crate) destination: Destination,
    /// The user who logged in.
    pub(crate) user: String,
    /// The host's own address at which the login arrived.
    pub(crate) address: Option<IpAddr>,
    pub(crate) shell: RootShell,
    pub(crate) config: ConfigDir,
    /// The session of the SSH control master, which ends the login when it is dropped.
    pub(crate) _master: Session,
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
        Ok(Session::new(self.shell.open(script).await?))
    }

    /// Connects to the host's own daemon as root.
    pub(crate) async fn client(&self) -> Result<Client, Error> {
        Client::connect(Endpoint::through(self.shell.clone(), self.config.clone())).await
    }

    /// Connects to the host's own daemon, and asks for its state. systemd accepts connections for a daemon that cannot
    /// start, so this has a time limit.
    pub(crate) async fn ask_daemon(&self) -> Result<(Client, SystemInfo), Error> {
        let ask = async {
            let client = self.client().await?;
            let info = client.get("/info", "ask the host's daemon").fetch().await?;
            Ok((client, info))
        };
        match timeout(CONNECT_TIMEOUT, ask).await {
            Ok(answer) => answer,
            Err(elapsed) => Err(self.failure("ask the daemon")(elapsed.into())),
        }
    }

    /// Returns whether the host is meant to run a daemon, which nobody has removed or disabled.
    pub(crate) async fn has_shoal(&self) -> Result<bool, Error> {
        let script = script::render(DAEMON_IS_ENABLED, &[]);
        let answer = self.run("find the daemon", &script).await?;
        Ok(answer.trim() == "yes")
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
        session.stream.write_all(input).await.map_err(self.failure(action))?;
        session.finish().await.map_err(self.failure(action))
    }

    /// Returns a function that describes an error of a session as a failure to do `action` on this host.
    pub fn failure<'a>(&'a self, action: &'a str) -> impl Fn(io::Error) -> Error + Copy + 'a {
        move |source| Error::Local {
            action: format!("{action} on {}", self.destination),
            source,
        }
    }

    /// Makes the user's next login see a group that they were just added to. The user's SSH configuration may keep a
    /// control master of its own, whose new sessions would still have the old groups. So this tells that master to
    /// accept no more sessions. The command fails harmlessly if there is none.
    pub(crate) async fn forget_groups(&self) {
        let mut command = ssh::command(&self.destination.host, &["-O", "stop"], "true");
        let _no_master = command.stdin(Stdio::null()).output().await;
    }

    /// Uses this password for sudo from now on. Fails if sudo does not accept it.
    pub(crate) async fn try_password(&mut self, password: &str) -> io::Result<()> {
        self.shell.sudo = Sudo::Password(password.to_owned());
        // `:` does nothing, so the script fails only if sudo does.
        self.start(":").await?.finish().await?;
        Ok(())
    }
}

/// A running script. If the script fails, reading to the end of its output returns an error with its error output.
#[derive(Debug)]
pub struct Session {
    /// The script's standard input and output.
    pub stream: BufReader<SshStream>,
}

impl Session {
    pub(crate) fn new(stream: SshStream) -> Self {
        Self {
            stream: BufReader::new(stream),
        }
    }

    /// Sends the text and a newline to the script.
    pub async fn write_line(&mut self, text: &str) -> io::Result<()> {
        self.stream.write_all(format!("{text}\n").as_bytes()).await
    }

    /// Returns the output up to and including the next newline. The result lacks the newline if the output has ended,
    /// or if the line is too long.
    pub(crate) async fn read_to_newline(&mut self) -> io::Result<Vec<u8>> {
        let mut line = Vec::new();
        let mut limited = (&mut self.stream).take(HOST_OUTPUT_BYTES_MAX);
        limited.read_until(b'\n', &mut line).await?;
        Ok(line)
    }

    /// Returns the next line, with its newline. Fails if there is none.
    pub async fn read_line(&mut self) -> io::Result<String> {
        let line = self.read_to_newline().await?;
        if !line.ends_with(b"\n") {
            return Err(io::Error::other("the output has no complete line"));
        }
        Ok(String::from_utf8_lossy(&line).into_owned())
    }

    /// Ends the script's input, waits for its exit, and returns the rest of its output.
    pub async fn finish(mut self) -> io::Result<String> {
        self.stream.shutdown().await?;
        let mut output = Vec::new();
        let count = self
            .stream
            .take(HOST_OUTPUT_BYTES_MAX + 1)
            .read_to_end(&mut output)
            .await?;
        if count as u64 > HOST_OUTPUT_BYTES_MAX {
            return Err(io::Error::other(format!(
                "the output is longer than {HOST_OUTPUT_BYTES_MAX} bytes"
            )));
        }
        Ok(String::from_utf8_lossy(&output).into_owned())
    }
}
