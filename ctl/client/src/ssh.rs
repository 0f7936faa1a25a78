//! Reaches a remote daemon through the system's `ssh`, which runs `system dial-stdio` on the remote host,
//! and runs the scripts of the commands that set up hosts.
//!
//! Nothing in an address can become an option of `ssh` or a command of the remote shell.

use std::pin::Pin;
use std::process::Stdio;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use std::{fmt, io};

use crate::limits::{MANAGER_TIMEOUT, SSH_STDERR_BYTES_MAX, SSH_STDERR_WAIT};
use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command};
use tokio::task::JoinHandle;

use crate::host::{DEFAULT_SOCKET, SshHost};

/// The commands with which a script on a host reaches its two daemons.
pub const SHOAL: &str = "shoal --host unix:///var/run/shoal.sock";
pub const DOCKER: &str = "docker --host unix:///var/run/docker.sock";

/// The standard input and output of an `ssh` process. Dropping the stream kills the process.
pub struct SshStream {
    /// `None` after a shutdown.
    stdin: Option<ChildStdin>,
    stdout: ChildStdout,
    /// Awaited at the end of `stdout`, so that a failure of `ssh` becomes a read error.
    exit: Option<BoxFuture<'static, io::Result<()>>>,
}

impl SshStream {
    pub(crate) fn open(host: &SshHost, timeout: Duration) -> io::Result<Self> {
        // A host without `shoal` can relay with `docker`, which must then use shoald's socket instead of its own default.
        let script = format!(
            "if command -v shoal >/dev/null; then exec shoal ${{1:+--host \"$1\"}} system dial-stdio; \
             else exec docker --host \"${{1:-unix://{DEFAULT_SOCKET}}}\" system dial-stdio; fi"
        );
        let socket = host
            .socket
            .as_ref()
            .map(|path| format!("unix://{path}"))
            .unwrap_or_default();
        let remote = format!("sh -c {} sh {}", quote(&script), quote(&socket));
        Self::spawn(
            command(host, &["-o", &format!("ConnectTimeout={}", timeout.as_secs())], &remote),
            "ssh",
        )
    }

    /// `subject` is what has failed if the exit code is not 0.
    pub fn spawn(mut command: Command, subject: &'static str) -> io::Result<Self> {
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = command.kill_on_drop(true).spawn()?;
        let (stdout, stderr) = child
            .stdout
            .take()
            .zip(child.stderr.take())
            .ok_or(io::ErrorKind::BrokenPipe)?;
        let stdin = child.stdin.take();
        Ok(Self {
            stdin,
            stdout,
            exit: Some(Box::pin(wait(child, shoal_spawn::spawn(drain(stderr)), subject))),
        })
    }
}

/// Returns the `ssh` that has the host's login shell run `remote`.
pub fn command(host: &SshHost, options: &[&str], remote: &str) -> Command {
    let mut command = Command::new("ssh");
    command.args(options).arg("-T");
    if let Some(user) = &host.user {
        command.args(["-l", user]);
    }
    if let Some(port) = host.port {
        command.args(["-p", &port.to_string()]);
    }
    command.args(["--", &host.name, remote]);
    command
}

/// Runs scripts as root, through a control master that has logged in to the host.
#[derive(Clone, Debug)]
pub struct RootShell {
    pub host: SshHost,
    /// The path of the master's socket.
    pub control: String,
    pub sudo: Sudo,
    /// The client that relays API connections: [`SHOAL`] or [`DOCKER`].
    pub relay: &'static str,
}

/// How the user becomes root. Its `Debug` output hides the password.
#[derive(Clone)]
pub enum Sudo {
    NotNeeded,
    WithoutPassword,
    Password(String),
}

impl RootShell {
    pub async fn open(&self, script: &str) -> io::Result<SshStream> {
        let sudo = match self.sudo {
            Sudo::NotNeeded => "",
            Sudo::WithoutPassword => "sudo -n ",
            // With -k, sudo always reads the password, which therefore never reaches the script.
            Sudo::Password(_) => "sudo -k -S -p '' ",
        };
        // RHEL's sudo leaves /usr/local out of the path.
        let script = format!("PATH=$PATH:/usr/local/bin:/usr/sbin:/sbin; {script}");
        let timeout = format!("ConnectTimeout={}", MANAGER_TIMEOUT.as_secs());
        let options = [
            "-S",
            &self.control,
            "-o",
            "ControlMaster=no",
            "-o",
            "BatchMode=yes",
            "-o",
            &timeout,
        ];
        let command = command(&self.host, &options, &format!("{sudo}sh -ec {}", quote(&script)));
        let mut stream = SshStream::spawn(command, "the command")?;
        if let Sudo::Password(password) = &self.sudo {
            stream.write_all(format!("{password}\n").as_bytes()).await?;
        }
        Ok(stream)
    }

    pub(crate) async fn dial(&self) -> io::Result<SshStream> {
        self.open(&format!("exec {} system dial-stdio", self.relay)).await
    }
}

impl fmt::Debug for Sudo {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::NotNeeded => "NotNeeded",
            Self::WithoutPassword => "WithoutPassword",
            Self::Password(_) => "Password",
        })
    }
}

impl fmt::Debug for SshStream {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("SshStream").finish_non_exhaustive()
    }
}

/// Quotes a word for the remote login shell. Backslashes go outside the quotes because fish interprets them inside.
pub fn quote(word: &str) -> String {
    let quoted = |character| match character {
        '\'' | '\\' => format!("'\\{character}'"),
        _ => String::from(character),
    };
    format!("'{}'", word.chars().map(quoted).collect::<String>())
}

/// Returns the start of the error output and discards the rest, so that `ssh` never blocks on it.
async fn drain(mut stderr: ChildStderr) -> Vec<u8> {
    let mut start = Vec::new();
    if (&mut stderr)
        .take(SSH_STDERR_BYTES_MAX)
        .read_to_end(&mut start)
        .await
        .is_ok()
    {
        let _discarded = tokio::io::copy(&mut stderr, &mut tokio::io::sink()).await;
    }
    start
}

async fn wait(mut child: Child, stderr: JoinHandle<Vec<u8>>, subject: &str) -> io::Result<()> {
    let status = child.wait().await?;
    if status.success() {
        return Ok(());
    }
    let stderr = tokio::time::timeout(SSH_STDERR_WAIT, stderr)
        .await
        .ok()
        .and_then(Result::ok)
        .unwrap_or_default();
    let stderr = String::from_utf8_lossy(&stderr).replace("\r\n", "\n");
    Err(io::Error::other(format!(
        "{subject} failed ({status}): {}",
        stderr.trim()
    )))
}

impl AsyncRead for SshStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let capacity = buffer.remaining();
        ready!(Pin::new(&mut self.stdout).poll_read(cx, buffer))?;
        let at_end = capacity > 0 && buffer.remaining() == capacity;
        let Some(exit) = self.exit.as_mut().filter(|_| at_end) else {
            return Poll::Ready(Ok(()));
        };
        let result = ready!(exit.as_mut().poll(cx));
        self.exit = None;
        Poll::Ready(result)
    }
}

impl AsyncWrite for SshStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let Some(stdin) = &mut self.stdin else {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        };
        Poll::Ready(match ready!(Pin::new(stdin).poll_write(cx, bytes)) {
            // "Broken pipe" would hide ssh's own message, which the reading side is about to report.
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(bytes.len()),
            result => result,
        })
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    /// Closes the pipe, which `ssh` forwards as the end of the remote command's input.
    fn poll_shutdown(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stdin = None;
        Poll::Ready(Ok(()))
    }
}
