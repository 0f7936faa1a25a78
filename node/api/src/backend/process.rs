//! The standard streams of a process that a client is attached to.

use std::fmt;
use std::pin::Pin;

use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::ApiError;

/// The result of starting an exec.
pub enum ExecStarted {
    /// The command is running with no client attached.
    Detached,
    /// The command is running. The server connects these streams to the client.
    Attached(ExecStreams),
    /// The command could not be run; the text is shown to the user. [`ContainerBackend::inspect_exec`] must already
    /// return the exit code (126 or 127), unless the cause is that an earlier request has started the exec.
    ///
    /// [`ContainerBackend::inspect_exec`]: crate::ContainerBackend::inspect_exec
    Failed(String),
}

/// The process that a client is attached to, by its full ID.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AttachTarget {
    Container(String),
    Exec(String),
}

/// A process's standard streams, as pipes or as a terminal.
pub struct ExecStreams {
    /// Dropped when the client closes its side, at which point the process must see EOF. `None` if the exec was created
    /// without stdin.
    pub stdin: Option<ByteWriter>,
    pub output: ExecOutput,
    /// Resolves once [`ContainerBackend::inspect_exec`] returns the exit code, and fails if the output was cut short.
    /// The server awaits it after the output has ended, and closes the client's connection only then.
    ///
    /// [`ContainerBackend::inspect_exec`]: crate::ContainerBackend::inspect_exec
    pub finished: BoxFuture<'static, Result<(), ApiError>>,
}

/// A process's output.
pub enum ExecOutput {
    /// A terminal: one raw stream.
    Terminal(ByteReader),
    /// Two pipes, multiplexed in stdcopy frames. A stream that was not requested is `None`.
    Pipes {
        stdout: Option<ByteReader>,
        stderr: Option<ByteReader>,
    },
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
        f.debug_struct("ExecStreams")
            .field("output", &self.output)
            .finish_non_exhaustive()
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
