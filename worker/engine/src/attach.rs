//! Attaches clients to the standard streams of a container's main process.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;

use futures_util::FutureExt;
use tokio::net::unix::pipe;

use crate::engine::runtime_id;
use crate::exec::{ExecInput, Output, Terminal};
use crate::threads::Work;
use crate::{ContainerError, ContainerView, Engine, ExecOutput, ExecStreams, RunState};

impl Engine {
    /// Returns whether the container has a terminal, and its streams from now on. Without `stream`, they are empty.
    ///
    /// If the container is not running, its process is created first, so that no output is missed. If that fails, the
    /// streams are empty: clients attach before they start a container, and the start reports the same failure.
    pub async fn attach(
        &self,
        reference: &str,
        stream: bool,
        stdin: bool,
    ) -> Result<(bool, ExecStreams), ContainerError> {
        let ContainerView { record, paused, restarting, .. } = self.inspect(reference)?;
        let id = &record.id;
        if paused || restarting.is_some() {
            let reason = if paused {
                "paused, unpause the container before attach"
            } else {
                "restarting, wait until the container is running"
            };
            return Err(ContainerError::Conflict(format!("container {reference} is {reason}")));
        }
        self.inner.publish_for(&record, "attach", BTreeMap::new());
        if !stream {
            return Ok((record.tty, ExecStreams::empty()));
        }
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

    /// Publishes the event for a client that has typed its detach keys.
    pub fn report_detach(&self, id: &str) {
        self.inner.publish(id, "detach", BTreeMap::new());
    }

    /// Sets the size of the container's terminal.
    pub async fn resize(&self, reference: &str, rows: u16, columns: u16) -> Result<(), ContainerError> {
        let ContainerView { record, state, .. } = self.inspect(reference)?;
        if !state.has_process() {
            return Err(ContainerError::NotRunning(record.id.clone()));
        }
        // As in Docker, this succeeds for a container without a terminal.
        if record.tty {
            let id = runtime_id(&record.id)?;
            self.blocking(move |inner| Ok(inner.keeper.resize(&id, rows, columns)?)).await?;
        }
        let size = [("height".to_owned(), rows.to_string()), ("width".to_owned(), columns.to_string())];
        self.inner.publish_for(&record, "resize", size.into());
        Ok(())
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
        let (engine, source) = (self.clone(), attached.source);
        let pid = pid_of(&state.borrow());
        let finished = async move {
            engine.blocking_as(Work::Signal, move |_| Ok(source.check()?)).await?;
            // The container may run again by the time a slow client is done. An error means that it has been removed.
            drop(state.wait_for(|state| state.is_finished() || pid_of(state) != pid).await);
            Ok(())
        };
        Ok(ExecStreams { stdin, output, finished: finished.boxed() })
    }
}

fn pid_of(state: &RunState) -> Option<i32> {
    if let RunState::Created { pid } | RunState::Running { pid, .. } = state { Some(*pid) } else { None }
}
