//! Attaches clients to the standard streams of a container's main process. It has no state: the keeper holds the
//! streams.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use futures_util::FutureExt;
use shoal_runtime::client::Keeper;
use shoal_volume::Volumes;
use tokio::net::unix::pipe;

use crate::base::Base;
use crate::containers::Containers;
use crate::create::Creator;
use crate::exec::{Output, Terminal};
use crate::gate::StartGate;
use crate::keeper::runtime_id;
use crate::threads::{Threads, Work};
use crate::{ContainerError, ContainerView, ExecInput, ExecOutput, ExecStreams, RunState};

#[derive(Debug)]
pub(crate) struct Attachments {
    containers: Arc<Containers>,
    keeper: Keeper,
    volumes: Volumes,
    gate: Arc<StartGate>,
    threads: Threads,
    creator: Arc<Creator>,
}

impl Attachments {
    pub(crate) fn new(base: &Base, creator: Arc<Creator>) -> Self {
        Self {
            containers: base.containers.clone(),
            keeper: base.keeper.clone(),
            volumes: base.volumes.clone(),
            gate: base.gate.clone(),
            threads: base.threads.clone(),
            creator,
        }
    }

    /// Returns whether the container has a terminal, and its streams. See [`Engine::attach`](crate::Engine::attach).
    pub(crate) async fn attach(
        &self,
        reference: &str,
        stream: bool,
        stdin: bool,
    ) -> Result<(bool, ExecStreams), ContainerError> {
        let ContainerView {
            record,
            paused,
            restarting,
            ..
        } = self.containers.inspect(reference)?;
        let id = &record.id;
        if paused || restarting.is_some() {
            let reason = if paused {
                "paused, unpause the container before attach"
            } else {
                "restarting, wait until the container is running"
            };
            return Err(ContainerError::Conflict(format!("container {reference} is {reason}")));
        }
        self.containers.publish_for(&record, "attach", BTreeMap::new());
        if !stream {
            return Ok((record.tty, ExecStreams::empty()));
        }
        if !self.containers.has_process(id) {
            self.gate.check_not_shutting_down()?;
        }
        // Create the process if there is none, so that no output is missed when the container starts.
        let acquired = self.creator.acquire_remote_resources(id).await;
        let _lock = self.containers.lock(id).await;
        let prepared = match acquired {
            Ok(()) => self.creator.prepare(id).await,
            failed => failed,
        };
        // The failure is not returned: the client starts the container next, and that reports the same error.
        if let Err(error) = prepared {
            self.volumes.release(id);
            tracing::debug!(
                container = id,
                error = &error as &dyn std::error::Error,
                "nothing to attach to"
            );
            return Ok((record.tty, ExecStreams::empty()));
        }
        Ok((record.tty, self.open_streams(id, stdin).await?))
    }

    pub(crate) fn report_detach(&self, id: &str) {
        self.containers.publish(id, "detach", BTreeMap::new());
    }

    pub(crate) async fn resize(&self, reference: &str, rows: u16, columns: u16) -> Result<(), ContainerError> {
        let ContainerView { record, state, .. } = self.containers.inspect(reference)?;
        if !state.has_process() {
            return Err(ContainerError::NotRunning(record.id.clone()));
        }
        // As in Docker, this succeeds for a container without a terminal.
        if record.tty {
            let id = runtime_id(&record.id)?;
            self.threads
                .run(&self.keeper, move |keeper| Ok(keeper.resize(&id, rows, columns)?))
                .await?;
        }
        let size = [
            ("height".to_owned(), rows.to_string()),
            ("width".to_owned(), columns.to_string()),
        ];
        self.containers.publish_for(&record, "resize", size.into());
        Ok(())
    }

    async fn open_streams(&self, id: &str, stdin: bool) -> Result<ExecStreams, ContainerError> {
        let mut state = self.containers.watch(id)?;
        let container = runtime_id(id)?;
        // Records before format version 7 have this setting only in the stored spec.
        let stdin_once = self.containers.find(id)?.record.options.stdin_once
            || self.containers.stored(id).is_some_and(|stored| stored.spec.stdin_once);
        let attached = self.threads.run(&self.keeper, move |keeper| {
            let attached = keeper.attach(&container, stdin)?;
            // Close the keeper's end, so that the process sees the end of its input when this client closes it.
            if stdin && stdin_once && !attached.terminal {
                keeper.close_stdin(&container)?;
            }
            Ok(attached)
        });
        let attached = attached.await?;
        let failed = |error| ContainerError::file("use the streams of", id, error);
        let stdin = match attached.stdin {
            Some(fd) => Some(open_input(fd, attached.terminal).map_err(failed)?),
            None => None,
        };
        let stdout = open_output(attached.stdout).map_err(failed)?;
        let output = match attached.stderr {
            None if attached.terminal => ExecOutput::Terminal(stdout),
            stderr => ExecOutput::Pipes {
                stdout: Some(stdout),
                stderr: stderr.map(open_output).transpose().map_err(failed)?,
            },
        };
        let threads = self.threads.clone();
        let source = attached.source;
        let pid = pid_of(&state.borrow());
        let finished = async move {
            // Fail if the keeper that supplied the streams is gone, because the output may then be incomplete.
            threads.run_as(Work::Signal, &(), move |()| Ok(source.check()?)).await?;
            // Wait for the end of this run. The container may have a new process by the time a slow client is done, so
            // another PID also counts. An error means that the container has been removed.
            drop(
                state
                    .wait_for(|state| state.is_finished() || pid_of(state) != pid)
                    .await,
            );
            Ok(())
        };
        Ok(ExecStreams {
            stdin,
            output,
            finished: finished.boxed(),
        })
    }
}

fn open_input(fd: OwnedFd, is_terminal: bool) -> io::Result<ExecInput> {
    if is_terminal {
        Ok(Box::pin(Terminal::new(fd)?))
    } else {
        Ok(Box::pin(pipe::Sender::from_owned_fd(fd)?))
    }
}

fn open_output(fd: OwnedFd) -> io::Result<Output> {
    Ok(Box::pin(pipe::Receiver::from_owned_fd(fd)?))
}

fn pid_of(state: &RunState) -> Option<i32> {
    if let RunState::Created { pid } | RunState::Running { pid, .. } = state {
        Some(*pid)
    } else {
        None
    }
}
