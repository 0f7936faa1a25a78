//! Reaches a remote daemon through the system's `ssh`, which runs `system dial-stdio` on the remote host.
//!
//! Nothing in an address can become an option of `ssh` or a command of the remote shell.

use std::io;
use std::pin::Pin;
use std::process::Stdio;
use std::task::{Context, Poll, ready};

use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command};
use tokio::task::JoinHandle;

use super::host::{DEFAULT_SOCKET, SshHost};
use crate::limits::{CONNECT_TIMEOUT, SSH_STDERR_BYTES_MAX, SSH_STDERR_WAIT};

/// The standard input and output of an `ssh` process. Dropping the stream kills the process.
pub(super) struct SshStream {
    /// `None` after a shutdown.
    stdin: Option<ChildStdin>,
    stdout: ChildStdout,
    /// Awaited at the end of `stdout`, so that a failure of `ssh` becomes a read error.
    exit: Option<BoxFuture<'static, io::Result<()>>>,
}

impl SshStream {
    pub(super) fn open(host: &SshHost) -> io::Result<Self> {
        let mut command = Command::new("ssh");
        command.args(arguments(host)).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.kill_on_drop(true).spawn()?;
        let (stdout, stderr) = child.stdout.take().zip(child.stderr.take()).ok_or(io::ErrorKind::BrokenPipe)?;
        let stdin = child.stdin.take();
        Ok(Self { stdin, stdout, exit: Some(Box::pin(wait(child, shoal_spawn::spawn(drain(stderr))))) })
    }
}

fn arguments(host: &SshHost) -> Vec<String> {
    let mut arguments = vec!["-o".into(), format!("ConnectTimeout={}", CONNECT_TIMEOUT.as_secs()), "-T".into()];
    if let Some(user) = &host.user {
        arguments.extend(["-l".into(), user.clone()]);
    }
    if let Some(port) = host.port {
        arguments.extend(["-p".into(), port.to_string()]);
    }
    // A host without `shoal` can relay with `docker`, which must then use shoald's socket instead of its own default.
    let script = format!(
        "if command -v shoal >/dev/null; then exec shoal ${{1:+--host \"$1\"}} system dial-stdio; \
         else exec docker --host \"${{1:-unix://{DEFAULT_SOCKET}}}\" system dial-stdio; fi"
    );
    let socket = host.socket.as_ref().map(|path| format!("unix://{path}")).unwrap_or_default();
    arguments.extend(["--".into(), host.name.clone(), format!("sh -c {} sh {}", quote(&script), quote(&socket))]);
    arguments
}

/// Quotes a word for the remote login shell. Backslashes go outside the quotes because fish interprets them inside.
fn quote(word: &str) -> String {
    let quoted = |character| match character {
        '\'' | '\\' => format!("'\\{character}'"),
        _ => String::from(character),
    };
    format!("'{}'", word.chars().map(quoted).collect::<String>())
}

/// Returns the start of the error output and discards the rest, so that `ssh` never blocks on it.
async fn drain(mut stderr: ChildStderr) -> Vec<u8> {
    let mut start = Vec::new();
    if (&mut stderr).take(SSH_STDERR_BYTES_MAX).read_to_end(&mut start).await.is_ok() {
        let _discarded = tokio::io::copy(&mut stderr, &mut tokio::io::sink()).await;
    }
    start
}

async fn wait(mut child: Child, stderr: JoinHandle<Vec<u8>>) -> io::Result<()> {
    let status = child.wait().await?;
    if status.success() {
        return Ok(());
    }
    let stderr = tokio::time::timeout(SSH_STDERR_WAIT, stderr).await.ok().and_then(Result::ok).unwrap_or_default();
    let stderr = String::from_utf8_lossy(&stderr).replace("\r\n", "\n");
    Err(io::Error::other(format!("ssh failed ({status}): {}", stderr.trim())))
}

impl AsyncRead for SshStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let capacity = buffer.remaining();
        ready!(Pin::new(&mut self.stdout).poll_read(cx, buffer))?;
        let at_end = capacity > 0 && buffer.remaining() == capacity;
        let Some(exit) = self.exit.as_mut().filter(|_| at_end) else { return Poll::Ready(Ok(())) };
        let result = ready!(exit.as_mut().poll(cx));
        self.exit = None;
        Poll::Ready(result)
    }
}

impl AsyncWrite for SshStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let Some(stdin) = &mut self.stdin else { return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into())) };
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
