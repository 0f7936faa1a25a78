//! Copies a process's streams to and from an attached client, over any kind of connection.
//!
//! A session ends when the process has exited and its exit code is available, when the client types its detach keys, or
//! when the client disconnects. EOF from the client closes only the process's stdin; its output continues.
//!
//! Output is read only as fast as the client takes it. If it is cut short, the session ends with an error message.

use std::io;

use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{MissedTickBehavior, interval, sleep};
use tokio_util::sync::CancellationToken;

use super::app::App;
use super::deliveries::Delivery;
use super::detach_keys::DetachKeys;
use super::header_wait::HeaderWait;
use super::response::stopping;
use super::stdcopy::{FrameStream, frame, notice};
use crate::limits::{DISCONNECT_POLL, EXEC_CHUNK_BYTES, HIJACK_LINGER, SESSION_DRAIN_DEADLINE};
use crate::{ApiError, AttachTarget, ByteReader, ByteWriter, ExecOutput, ExecStreams, LogRecord};

/// A process and how to present it to the client.
pub(super) struct Session {
    /// `None` if the process is on another node, whose own session this one relays.
    pub(super) target: Option<AttachTarget>,
    pub(super) streams: ExecStreams,
    /// Earlier output, which is sent first.
    pub(super) history: BoxStream<'static, Result<LogRecord, ApiError>>,
    /// Output is sent in stdcopy frames.
    pub(super) framed: bool,
    /// `None` unless the process has a terminal.
    pub(super) detach_keys: Option<DetachKeys>,
    /// Records whether the client got all of the output. `None` unless the process is a container's.
    pub(super) delivery: Option<Delivery>,
}

impl Session {
    /// Runs the session to its end. Output starts after `header_wait`.
    pub(super) async fn run(
        self,
        app: App,
        from_client: ByteReader,
        to_client: ByteWriter,
        header_wait: Option<HeaderWait>,
    ) {
        let ExecStreams {
            stdin,
            output,
            finished,
        } = self.streams;
        let (is_terminal, stdout, stderr) = match output {
            ExecOutput::Terminal(terminal) => (true, Some(terminal), None),
            ExecOutput::Pipes { stdout, stderr } => (false, stdout, stderr),
        };
        let is_exec = matches!(self.target, Some(AttachTarget::Exec(_)));
        // After the end of its input, the client is probed for a disconnect, which ends the session. An exec with pipes
        // is exempt, because closing them early would kill it with SIGPIPE.
        let probes_client = is_terminal || !is_exec;
        let input_ended = if probes_client {
            Some(CancellationToken::new())
        } else {
            None
        };
        let mut input = Input {
            from_client,
            stdin,
            detach_keys: self.detach_keys,
            ended: input_ended.clone(),
        };
        let mut output = Output {
            to_client,
            framed: self.framed,
            stdout,
            stderr,
        };
        let deadline = async {
            // A relayed session has no deadline. It could stop in the middle of a frame, where no message can follow.
            if self.target.is_none() {
                std::future::pending::<()>().await;
            }
            app.shutdown.cancelled().await;
            sleep(SESSION_DRAIN_DEADLINE).await;
        };
        let copy_output = async {
            let delivery = self.delivery;
            if let Some(header_wait) = header_wait {
                header_wait.wait().await;
            }
            output.replay(self.history).await?;
            // Without probes, a token that is never cancelled takes the place of the real one.
            let input_ended = input_ended.unwrap_or_default();
            let OutputEnd::Incomplete(error) = output.copy(finished, deadline, &input_ended).await? else {
                return Ok(());
            };
            let error = ApiError::new(error.kind, format!("the output is incomplete: {error}"));
            if let Some(delivery) = delivery {
                delivery.fail(&error);
            }
            output
                .to_client
                .write_all(&notice(output.framed, FrameStream::SystemError, &error.message))
                .await
        };
        let ended = tokio::select! {
            ended = copy_output => ended,
            () = input.copy_until_detach() => {
                if let Some(target) = &self.target {
                    app.backend.lifecycle.report_detach(target);
                }
                Ok(())
            }
        };
        // An exec's terminal is kept, and drained below. Nothing else reads it, and the process would block once the
        // terminal's buffer is full.
        let stdout = output.stdout.take();
        let terminal = if is_exec && is_terminal {
            stdout
        } else {
            drop(stdout);
            None
        };
        match ended {
            Ok(()) => hang_up(input, output).await,
            Err(error) => {
                tracing::debug!(%error, "the attached client disconnected");
                drop((input, output));
            }
        }
        if let Some(mut terminal) = terminal {
            app.shutdown
                .run_until_cancelled(tokio::io::copy(&mut terminal, &mut tokio::io::sink()))
                .await;
        }
    }
}

/// Sends EOF to the client, then drains its input. Closing a socket with unread bytes would lose the end of the output.
async fn hang_up(mut input: Input, mut output: Output) {
    input.stdin = None;
    output.stderr = None;
    if let Err(error) = output.to_client.shutdown().await {
        return tracing::debug!(%error, "the client disconnected before the end of the output");
    }
    let mut sink = tokio::io::sink();
    let rest = tokio::io::copy(&mut input.from_client, &mut sink);
    if tokio::time::timeout(HIJACK_LINGER, rest).await.is_err() {
        tracing::debug!("closing the connection: the client kept it open after the end of the output");
    }
}

/// The direction from the client to the process.
struct Input {
    from_client: ByteReader,
    stdin: Option<ByteWriter>,
    detach_keys: Option<DetachKeys>,
    /// Cancelled when all of the client's input has been delivered, which starts the probes for a disconnect.
    ended: Option<CancellationToken>,
}

impl Input {
    /// Copies the client's input to stdin. Returns only if the client types its detach keys. At EOF, it closes stdin
    /// and then waits forever, so that the output continues.
    async fn copy_until_detach(&mut self) {
        let mut chunk = vec![0; EXEC_CHUNK_BYTES];
        while let Ok(length @ 1..) = self.from_client.read(&mut chunk).await {
            let keys = match &mut self.detach_keys {
                Some(keys) if self.stdin.is_some() => keys,
                Some(_) | None => {
                    self.send(&chunk[..length]).await;
                    continue;
                }
            };
            let (bytes, detached) = keys.scan(&chunk[..length]);
            self.send(&bytes).await;
            if detached {
                return;
            }
        }
        if let Some(mut stdin) = self.stdin.take()
            && let Err(error) = stdin.shutdown().await
        {
            tracing::debug!(%error, "failed to close the process's stdin");
        }
        if let Some(ended) = &self.ended {
            ended.cancel();
        }
        std::future::pending().await
    }

    /// Writes to stdin. Once the process has stopped reading, input is discarded.
    async fn send(&mut self, bytes: &[u8]) {
        let Some(stdin) = &mut self.stdin else { return };
        let written = match stdin.write_all(bytes).await {
            Ok(()) => stdin.flush().await,
            failed => failed,
        };
        if let Err(error) = written {
            tracing::debug!(%error, "the process stopped accepting input");
            self.stdin = None;
        }
    }
}

/// The direction from the process to the client.
struct Output {
    to_client: ByteWriter,
    framed: bool,
    /// `None` once the stream has ended.
    stdout: Option<ByteReader>,
    stderr: Option<ByteReader>,
}

/// How the output ended for a client that is still connected.
enum OutputEnd {
    Complete,
    Incomplete(ApiError),
}

impl Output {
    /// Sends the container's earlier output from its log.
    async fn replay(&mut self, mut history: BoxStream<'static, Result<LogRecord, ApiError>>) -> io::Result<()> {
        while let Some(record) = history.next().await {
            match record {
                Ok(record) => self.send(record.stream.into(), &record.line).await?,
                Err(error) => {
                    self.send(
                        FrameStream::SystemError,
                        format!("Error attaching: {error}\n").as_bytes(),
                    )
                    .await?;
                }
            }
        }
        Ok(())
    }

    /// Forwards both streams in the order in which data arrives, until they have ended and the process has `finished`.
    /// Fails if the client has disconnected.
    async fn copy(
        &mut self,
        mut finished: BoxFuture<'static, Result<(), ApiError>>,
        deadline: impl Future<Output = ()>,
        input_ended: &CancellationToken,
    ) -> io::Result<OutputEnd> {
        tokio::pin!(deadline);
        let mut out_chunk = vec![0; EXEC_CHUNK_BYTES];
        let mut err_chunk = vec![0; EXEC_CHUNK_BYTES];
        let mut probe_timer = interval(DISCONNECT_POLL);
        probe_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let is_drained = self.stdout.is_none() && self.stderr.is_none();
            let probe_due = async {
                input_ended.cancelled().await;
                probe_timer.tick().await
            };
            tokio::select! {
                length = read_some(&mut self.stdout, &mut out_chunk) => match length {
                    0 => self.stdout = None,
                    length => self.send(FrameStream::Stdout, &out_chunk[..length]).await?,
                },
                length = read_some(&mut self.stderr, &mut err_chunk) => match length {
                    0 => self.stderr = None,
                    length => self.send(FrameStream::Stderr, &err_chunk[..length]).await?,
                },
                outcome = &mut finished, if is_drained => return match outcome {
                    Ok(()) => Ok(OutputEnd::Complete),
                    Err(error) => Ok(OutputEnd::Incomplete(error)),
                },
                () = &mut deadline => return Ok(OutputEnd::Incomplete(stopping())),
                // EOF may be a half-close or a disconnect. An empty write shows which: at once on a Unix socket, and
                // after a reset or a failed keepalive over TCP.
                _ = probe_due => self.to_client.write(&[]).await.map(drop)?,
            }
        }
    }

    async fn send(&mut self, stream: FrameStream, bytes: &[u8]) -> io::Result<()> {
        if self.framed {
            self.to_client.write_all(&frame(stream, bytes)).await?;
        } else {
            self.to_client.write_all(bytes).await?;
        }
        self.to_client.flush().await
    }
}

/// Reads from a stream, or waits forever if it is already closed. An error is treated as EOF, because a terminal
/// returns EIO once its process has exited.
async fn read_some(reader: &mut Option<ByteReader>, chunk: &mut [u8]) -> usize {
    let Some(reader) = reader else {
        return std::future::pending().await;
    };
    reader.read(chunk).await.unwrap_or_else(|error| {
        tracing::debug!(%error, "the process's output ended with an error");
        0
    })
}
