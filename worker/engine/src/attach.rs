//! Attaches clients to the standard streams of a container's main process.

use std::io;
use std::os::fd::OwnedFd;

use futures_util::FutureExt;
use tokio::net::unix::pipe;

use crate::engine::runtime_id;
use crate::exec::{ExecInput, Output, Terminal};
use crate::{ContainerError, Engine, ExecOutput, ExecStreams, RunState};

impl Engine {
    /// Returns whether the container has a terminal, and its streams from now on.
    ///
    /// If the container is not running, its process is created first, so that no output is missed. If that fails, the
    /// streams are empty: clients attach before they start a container, and the start reports the same failure.
    pub async fn attach(&self, reference: &str, stdin: bool) -> Result<(bool, ExecStreams), ContainerError> {
        let record = self.inspect(reference)?.record;
        let id = &record.id;
        if !self.has_process(id) {
            self.check_not_shutting_down()?;
        }
        let acquired = self.acquire_remote_resources(id).await;
        let _lock = self.lock(id).await;
        let prepared = match acquired {
            Ok(()) => self.prepare(id).await,
            failed => failed,
        };
        if let Err(error) = prepared {
            self.inner.volumes.release(id);
            tracing::debug!(container = id, error = &error as &dyn std::error::Error, "nothing to attach to");
            return Ok((record.tty, ExecStreams::empty()));
        }
        Ok((record.tty, self.open_streams(id, stdin).await?))
    }

    /// Sets the size of the container's terminal.
    pub async fn resize(&self, reference: &str, rows: u16, columns: u16) -> Result<(), ContainerError> {
        let id = runtime_id(&self.resolve(reference)?)?;
        self.blocking(move |inner| Ok(inner.keeper.resize(&id, rows, columns)?)).await
    }

    async fn open_streams(&self, id: &str, stdin: bool) -> Result<ExecStreams, ContainerError> {
        let (mut state, container) = (self.watch(id)?, runtime_id(id)?);
        let stdin_once = self.inner.index.stored(id).is_some_and(|stored| stored.spec.stdin_once);
        let attached = self.blocking(move |inner| {
            let attached = inner.keeper.attach(&container, stdin)?;
            if stdin && stdin_once && !attached.terminal {
                inner.keeper.close_stdin(&container)?;
            }
            Ok(attached)
        });
        let attached = attached.await?;
        let failed = |error| ContainerError::file("use the streams of", id, error);
        let input = |fd: OwnedFd| -> io::Result<ExecInput> {
            Ok(if attached.terminal {
                Box::pin(Terminal::new(fd)?)
            } else {
                Box::pin(pipe::Sender::from_owned_fd(fd)?)
            })
        };
        let stdin = attached.stdin.map(input).transpose().map_err(failed)?;
        let reader =
            |fd| -> Result<Output, ContainerError> { Ok(Box::pin(pipe::Receiver::from_owned_fd(fd).map_err(failed)?)) };
        let stdout = reader(attached.stdout)?;
        let output = match attached.stderr {
            None if attached.terminal => ExecOutput::Terminal(stdout),
            stderr => ExecOutput::Pipes { stdout: Some(stdout), stderr: stderr.map(reader).transpose()? },
        };
        // An error means that the container has been removed.
        let finished = async move { drop(state.wait_for(RunState::is_finished).await) };
        Ok(ExecStreams { stdin, output, finished: finished.boxed() })
    }
}
