//! The standard streams of a process that a client is attached to.

use std::fmt;
use std::pin::Pin;

use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};

/// What came of starting an exec.
pub enum ExecStarted {
    /// It runs, and nobody listens.
    Detached,
    /// It runs; the server connects these ends to the client.
    Attached(ExecStreams),
    /// The command could not be run; the text is shown to the user. The exit code (126 or 127) must already be what
    /// [`ContainerBackend::inspect_exec`] answers.
    ///
    /// [`ContainerBackend::inspect_exec`]: crate::ContainerBackend::inspect_exec
    Failed(String),
}

/// A process's ends, as pipes or as a terminal.
pub struct ExecStreams {
    /// Dropped when the client closes its side: the process must then see the end of its input. `None` when the exec
    /// was created without stdin.
    pub stdin: Option<ByteWriter>,
    pub output: ExecOutput,
    /// Ends once [`ContainerBackend::inspect_exec`] answers the exit code; the client is cut off only then.
    ///
    /// [`ContainerBackend::inspect_exec`]: crate::ContainerBackend::inspect_exec
    pub finished: BoxFuture<'static, ()>,
}

/// Where a process writes to.
pub enum ExecOutput {
    /// A terminal: one stream, sent as it is.
    Terminal(ByteReader),
    /// Two pipes, sent in frames; one that was not asked for is `None`.
    Pipes { stdout: Option<ByteReader>, stderr: Option<ByteReader> },
}

/// A source of bytes.
pub type ByteReader = Pin<Box<dyn AsyncRead + Send>>;

/// A sink of bytes.
pub type ByteWriter = Pin<Box<dyn AsyncWrite + Send>>;

impl fmt::Debug for ExecStarted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Detached => f.write_str("Detached"),
            Self::Attached(streams) => f.debug_tuple("Attached").field(streams).finish(),
            Self::Failed(reason) => f.debug_tuple("Failed").field(reason).finish(),
        }
    }
}

impl fmt::Debug for ExecStreams {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ExecStreams").field("output", &self.output).finish_non_exhaustive()
    }
}

impl fmt::Debug for ExecOutput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Terminal(_) => "Terminal",
            Self::Pipes { .. } => "Pipes",
        })
    }
}
