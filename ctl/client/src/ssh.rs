//! Reaches a remote daemon through the system's `ssh`, which runs `system dial-stdio` on the remote host,
//! and runs the scripts of the commands that set up hosts.
//!
//! Nothing in an address can become an option of `ssh` or a command of the remote shell.

use std::pin::Pin;
use std::process::Stdio;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use std::{fmt, io};

use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command};
use tokio::task::JoinHandle;

use crate::host::SshHost;
use crate::limits::{MANAGER_TIMEOUT, SSH_STDERR_BYTES_MAX, SSH_STDERR_WAIT};
use crate::login_text::LoginText;

/// The command with which a script reaches its host's shoald.
pub const SHOAL: &str = "shoal --host unix:///var/run/shoal.sock";
/// The command with which a script reaches whatever serves Docker's socket on its host.
pub const DOCKER: &str = "docker --host unix:///var/run/docker.sock";

const DIAL_STDIO: &str = include_str!("../scripts/dial-stdio.sh");

/// The line that a script prints first. Any output before it comes from the user's login scripts, and is dropped.
const SCRIPT_START: &str = "shoal-output\n";
/// The start of the daemon's first response. On an API connection, it marks the end of the login scripts' output.
const RESPONSE_START: &str = "HTTP/1.";
/// The exit code for a failure of `ssh` itself. A remote command may exit with it too.
const EXIT_SSH_ERROR: i32 = 255;

/// The standard input and output of an `ssh` process. Dropping the stream kills the process.
pub struct SshStream {
    /// `None` after a shutdown.
    stdin: Option<ChildStdin>,
    stdout: ChildStdout,
    /// Skips what the user's login scripts print to `stdout`.
    login_text: LoginText,
    /// Awaited at the end of `stdout`, so that a failure of `ssh` becomes a read error.
    exit: Option<BoxFuture<'static, io::Result<()>>>,
}

impl SshStream {
    /// Opens an API connection to the host's daemon, as the user who logs in.
    pub(crate) fn open(host: &SshHost, timeout: Duration) -> io::Result<Self> {
        // The script's argument is the daemon's address, which is empty if the URL names no socket.
        let daemon = match &host.socket {
            Some(path) => format!("unix://{path}"),
            None => String::new(),
        };
        let remote = format!("sh -c {} sh {}", quote(&one_line(DIAL_STDIO)), quote(&daemon));
        let timeout = format!("ConnectTimeout={}", timeout.as_secs());
        let login_text = LoginText::before(RESPONSE_START, RESPONSE_START);
        Self::spawn(command(host, &["-o", &timeout], &remote), "ssh", login_text)
    }

    /// Starts an `ssh` process that runs a [`script_command`]. See [`Self::spawn`] for `subject`.
    pub fn spawn_script(command: Command, subject: &'static str) -> io::Result<Self> {
        Self::spawn(command, subject, LoginText::before(SCRIPT_START, ""))
    }

    /// Starts an `ssh` process. If its exit code is not 0, the last read fails with "`subject` failed" and its stderr.
    fn spawn(mut command: Command, subject: &'static str, login_text: LoginText) -> io::Result<Self> {
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = command.kill_on_drop(true).spawn()?;
        let stdin = child.stdin.take();
        let stdout = child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
        let stderr = child.stderr.take().ok_or(io::ErrorKind::BrokenPipe)?;
        let error_output = shoal_spawn::spawn(drain(stderr));
        Ok(Self {
            stdin,
            stdout,
            login_text,
            exit: Some(Box::pin(wait(child, error_output, subject))),
        })
    }
}

/// Returns an `ssh` command that runs `remote` in the host's login shell, without a terminal.
pub fn command(host: &SshHost, options: &[&str], remote: &str) -> Command {
    let mut command = Command::new("ssh");
    // OpenSSH refuses a command if the user's configuration has one too.
    command.args(options).args(["-o", "RemoteCommand=none", "-T"]);
    if let Some(user) = &host.user {
        command.args(["-l", user]);
    }
    if let Some(port) = host.port {
        command.args(["-p", &port.to_string()]);
    }
    command.args(["--", &host.name, remote]);
    command
}

/// Runs scripts as root, through an OpenSSH control master: a process that has logged in to the host, and shares that
/// login over a local socket.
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
    /// Starts a script as root with `sh -e`. The stream has its standard input and output.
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
        let command = command(&self.host, &options, &format!("{sudo}{}", script_command(&script)));
        let mut stream = SshStream::spawn_script(command, "the command")?;
        if let Sudo::Password(password) = &self.sudo {
            stream.write_all(format!("{password}\n").as_bytes()).await?;
        }
        Ok(stream)
    }

    /// Opens an API connection as root, through the [`Self::relay`].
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

/// Quotes a word for `sh`, or for the remote login shell, which may also be fish or csh.
///
/// A quote or a backslash is escaped outside of the single quotes, which all three shells read alike. fish interprets
/// backslashes inside them. The `shlex` crate does not fit, because it escapes within double quotes, and csh does not.
pub fn quote(word: &str) -> String {
    let mut quoted = String::from("'");
    for character in word.chars() {
        match character {
            '\'' => quoted.push_str(r"'\''"),
            '\\' => quoted.push_str(r"'\\'"),
            _ => quoted.push(character),
        }
    }
    quoted.push('\'');
    quoted
}

/// Returns a command for the login shell that runs a script with `sh -e`. csh accepts neither a newline nor an
/// exclamation mark in a quoted word, so those travel as escapes of `printf`.
pub fn script_command(script: &str) -> String {
    const DECODE: &str = r#"shoal_script=$(printf %b "$1"); shift; eval "$shoal_script""#;
    let script = format!("echo {SCRIPT_START}{script}");
    let escaped = script.replace('\\', r"\\").replace('\n', r"\n").replace('!', r"\0041");
    format!("sh -ec {} sh {}", quote(DECODE), quote(&escaped))
}

/// Returns the lines of a script's file without its comment lines and its empty lines.
pub fn code_lines(script: &str) -> impl Iterator<Item = &str> {
    script.lines().filter(|line| {
        let line = line.trim_start();
        !line.is_empty() && !line.starts_with('#')
    })
}

/// Joins the lines of a script's file with semicolons, because csh refuses a newline in a quoted word.
fn one_line(script: &str) -> String {
    code_lines(script).collect::<Vec<_>>().join("; ")
}

/// Returns the start of the error output and discards the rest, so that `ssh` never blocks on it.
async fn drain(mut stderr: ChildStderr) -> Vec<u8> {
    let mut start = Vec::new();
    let outcome = (&mut stderr).take(SSH_STDERR_BYTES_MAX).read_to_end(&mut start).await;
    if outcome.is_ok() {
        let _discarded = tokio::io::copy(&mut stderr, &mut tokio::io::sink()).await;
    }
    start
}

/// Waits for the exit of `ssh`, and turns a failure into an error that has its error output.
async fn wait(mut child: Child, stderr: JoinHandle<Vec<u8>>, subject: &str) -> io::Result<()> {
    let status = child.wait().await?;
    if status.success() {
        return Ok(());
    }
    let stderr = match tokio::time::timeout(SSH_STDERR_WAIT, stderr).await {
        Ok(drained) => drained.unwrap_or_default(),
        Err(_elapsed) => Vec::new(),
    };
    let stderr = String::from_utf8_lossy(&stderr).replace("\r\n", "\n");
    let message = match stderr.trim() {
        // A session prints nothing when its control master loses the connection.
        "" if status.code() == Some(EXIT_SSH_ERROR) => {
            format!("the SSH connection was lost, or {subject} failed ({status})")
        }
        "" => format!("{subject} failed ({status})"),
        reason => format!("{subject} failed ({status}): {reason}"),
    };
    Err(io::Error::other(message))
}

impl AsyncRead for SshStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let capacity = buffer.remaining();
        let Self { stdout, login_text, .. } = &mut *self;
        ready!(login_text.poll_read_after(stdout, cx, buffer))?;
        // A read that had room but returned no bytes is the end of the output. The exit status then decides whether it
        // is a clean end or an error.
        let at_end = capacity > 0 && buffer.remaining() == capacity;
        if !at_end {
            return Poll::Ready(Ok(()));
        }
        let Some(exit) = &mut self.exit else {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::DEFAULT_SOCKET;

    #[test]
    fn the_relay_is_one_line_that_names_the_default_socket() {
        let expected = format!(
            "if command -v shoal >/dev/null; then exec shoal ${{1:+--host \"$1\"}} system dial-stdio; \
             else exec docker --host \"${{1:-unix://{DEFAULT_SOCKET}}}\" system dial-stdio; fi"
        );
        assert_eq!(one_line(DIAL_STDIO), expected);
    }

    #[tokio::test]
    async fn a_script_arrives_whole_and_the_text_of_the_login_is_left_out() {
        let remote = script_command("if ! false; then\n    printf '%s' 'a!b\\n' $#\nfi\n");
        assert!(!remote.contains(['\n', '!']), "{remote}");
        let mut login = Command::new("sh");
        login.args(["-c", &format!("printf 'Welcome to shoal-host, s'; {remote}")]);
        let mut output = String::new();
        let mut stream = SshStream::spawn_script(login, "sh").unwrap();
        stream.read_to_string(&mut output).await.unwrap();
        assert_eq!(output, "a!b\\n0");
    }

    #[tokio::test]
    async fn a_silent_failure_has_no_empty_reason() {
        for (script, expected) in [
            (
                "exit 255",
                "the SSH connection was lost, or sh failed (exit status: 255)",
            ),
            ("exit 3", "sh failed (exit status: 3)"),
        ] {
            let mut shell = Command::new("sh");
            shell.args(["-c", script]);
            let mut stream = SshStream::spawn_script(shell, "sh").unwrap();
            let error = stream.read_to_end(&mut Vec::new()).await.unwrap_err();
            assert_eq!(error.to_string(), expected);
        }
    }

    #[test]
    fn quotes_and_backslashes_are_escaped_outside_of_the_quotes() {
        assert_eq!(quote(r#"a'b\c"$d"#), r#"'a'\''b'\\'c"$d'"#);
    }
}
