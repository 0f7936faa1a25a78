//! Containers of persons, as the keeper of `persons` works with them: noted first, made when their command is about to be
//! executed, attached to, waited for.

use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::PoisonError;

use futures_util::FutureExt;
use shoal_proto::model::Timestamp;
use shoal_worker_core::EndpointInfo;
use tokio::net::unix::pipe;
use tokio::sync::{mpsc, watch};

use super::exec::{ExecInput, Output, Terminal};
use super::plan::container_id;
use super::process::parse_signal;
use super::store::{Inner, key};
use super::{
    ContainerEnd, ContainerError, ContainerInterface, ContainerLife, ExecOutput, ExecStreams, LocalContainers, Owner,
};
use crate::events::now;
use crate::executor::{Creation, StandingEndpoint};

impl LocalContainers {
    /// Sends the end of each person's container to `ends` from now on: its id and exit code.
    pub(crate) fn watch_persons(&self, ends: mpsc::Sender<(String, i32)>) {
        *self.inner.persons.lock().unwrap_or_else(PoisonError::into_inner) = Some(ends);
    }

    /// Notes a container that is to be made later, all of its wishes checked; its id.
    pub(crate) async fn note(&self, creation: Creation) -> Result<String, ContainerError> {
        self.blocking(move |inner| inner.note(creation)).await
    }

    /// Makes a noted container, not started: at its end it may be made again.
    pub(crate) async fn prepare(&self, creation: Creation) -> Result<(), ContainerError> {
        self.blocking(move |inner| {
            let id = container_id(creation.task.id);
            inner.delete_kept(&id)?;
            inner.health.forget(&id);
            let made = inner.make(&id, &creation);
            if made.is_err()
                && let Some(view) = inner.registry.get(&id)
            {
                inner.delete_kept(&id)?;
                inner.roots.folder(&id).save_record(&view.record)?;
            }
            made
        })
        .await
    }

    /// Sends a signal to its first process.
    pub(crate) async fn signal(&self, id: &str, signal: &str) -> Result<(), ContainerError> {
        let (id, signal) = (id.to_owned(), parse_signal(signal)?);
        self.blocking(move |inner| {
            let attributes = [("signal".to_owned(), signal.number().to_string())].into();
            inner.keeper.signal(&key(&id)?, signal)?;
            inner.publish(&id, "kill", attributes);
            Ok(())
        })
        .await
    }

    /// Sets the size of its terminal.
    pub(crate) async fn resize(&self, id: &str, rows: u16, columns: u16) -> Result<(), ContainerError> {
        let id = id.to_owned();
        self.blocking(move |inner| Ok(inner.keeper.resize(&key(&id)?, rows, columns)?)).await
    }

    /// Its streams from now on. With `last_stdin` its input ends with this one's.
    pub(crate) async fn attach(&self, id: &str, stdin: bool, last_stdin: bool) -> Result<ExecStreams, ContainerError> {
        let mut life = self.life(id)?;
        let kept = id.to_owned();
        let attached = self.blocking(move |inner| {
            let attached = inner.keeper.attach(&key(&kept)?, stdin)?;
            if stdin && last_stdin && !attached.terminal {
                inner.keeper.close_stdin(&key(&kept)?)?;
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
        let finished = async move {
            // An error means that the container is gone altogether.
            let _over = life.wait_for(ContainerLife::is_over).await;
        };
        Ok(ExecStreams { stdin, output, finished: finished.boxed() })
    }

    /// How far a container is, now and at each change.
    pub(crate) fn life(&self, id: &str) -> Result<watch::Receiver<ContainerLife>, ContainerError> {
        self.inner.registry.watch(id).ok_or_else(|| ContainerError::NotFound(id.to_owned()))
    }

    /// Gives a container another name.
    pub(crate) async fn rename(&self, id: &str, name: &str) -> Result<(), ContainerError> {
        let (id, name) = (id.to_owned(), name.to_owned());
        self.blocking(move |inner| inner.rename(&id, name)).await
    }

    /// Notes which interfaces a running container has by now.
    pub(crate) async fn set_interfaces(
        &self,
        id: &str,
        interfaces: Vec<ContainerInterface>,
    ) -> Result<(), ContainerError> {
        let id = id.to_owned();
        self.blocking(move |inner| {
            let amended = inner.registry.amend(&id, |record| record.network.interfaces = interfaces);
            match amended {
                Some(record) => inner.roots.folder(&id).save_record(&record),
                None => Err(ContainerError::NotFound(id)),
            }
        })
        .await
    }

    /// The folder that a container's own files lie in.
    pub(crate) fn folder(&self, id: &str) -> PathBuf {
        self.inner.roots.folder(id).path
    }
}

impl Inner {
    fn note(&self, mut creation: Creation) -> Result<String, ContainerError> {
        let id = container_id(creation.task.id);
        let name = creation.personal.as_ref().map(|personal| personal.name.clone()).unwrap_or_default();
        self.refuse_taken(&name)?;
        let shares_host = creation.personal.as_ref().is_some_and(|personal| personal.mode == "host");
        let nowhere = || StandingEndpoint {
            info: EndpointInfo::default(),
            namespace: PathBuf::new(),
            interfaces: Vec::new(),
            host: None,
        };
        creation.endpoint = (!shares_host).then(nowhere);
        let image = self.images.inspect(&creation.image)?;
        let folder = self.roots.folder(&id);
        let noted = self.plan(&id, &creation, &image, &folder).and_then(|planned| {
            let mut record = planned.record;
            record.network.namespace = None;
            folder.save_record(&record)?;
            Ok(record)
        });
        match noted {
            Ok(record) => {
                self.registry.insert(record, ContainerLife::Created { pid: 0 });
                self.publish(&id, "create", Default::default());
                Ok(id)
            }
            Err(error) => {
                self.discard(&id)?;
                Err(error)
            }
        }
    }

    fn rename(&self, id: &str, name: String) -> Result<(), ContainerError> {
        self.refuse_taken(&name)?;
        let folder = self.roots.folder(id);
        let amended = self.registry.amend(id, |record| record.name = name);
        let record = amended.ok_or_else(|| ContainerError::NotFound(id.to_owned()))?;
        folder.save_record(&record)?;
        if let Some(ContainerLife::Exited(end)) = self.registry.get(id).map(|view| view.life) {
            folder.save_end(&end)?;
        }
        self.publish_for(&record, "rename", Default::default());
        Ok(())
    }

    fn refuse_taken(&self, name: &str) -> Result<(), ContainerError> {
        self.unreadable.check_name(name)?;
        match self.registry.all().into_iter().find(|view| view.record.name == name) {
            None => Ok(()),
            Some(holder) => Err(ContainerError::NameTaken { name: name.to_owned(), holder: holder.record.id.clone() }),
        }
    }

    /// Tells who sees to persons' containers that one ended. Called from the observer's thread: it may wait.
    pub(super) fn tell_keeper_of_persons(&self, id: &str, code: i32) {
        let persons = self.persons.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if let Some(persons) = persons {
            // One that is gone sees to it at its next start.
            let _gone = persons.blocking_send((id.to_owned(), code));
        }
    }
}

/// How far a container is that neither the keeper nor its record says the end of.
pub(super) fn life_of_lost(owner: Owner) -> ContainerLife {
    match owner {
        Owner::Task => ContainerLife::Lost,
        Owner::Person { prepared: false } => ContainerLife::Created { pid: 0 },
        Owner::Person { prepared: true } => ContainerLife::Exited(ContainerEnd {
            code: 255,
            signal: None,
            oom_killed: false,
            started_at: Timestamp::default(),
            finished_at: now(),
            error: "it ended with its host".to_owned(),
        }),
    }
}
