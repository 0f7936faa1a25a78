//! The containers of persons: made, started, stopped, connected, removed. Leaves what follows their ends to `ends`.
//!
//! One change at a time, each whole before the next: persons start containers one by one, and a port that one gives up is
//! another's at once. Waiting for an end is outside of the turn.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use shoal_image::{ImageStore, Reference};
use shoal_network::{HostNetworks, HostPort};
use shoal_proto::model::{Id, TaskId};
use shoal_runtime::client::KeeperError;
use shoal_runtime::failure::Failure;
use shoal_runtime::signal::Signal;
use tokio::sync::{MutexGuard as Turn, mpsc};

use super::files::{read, save};
use super::limits::{CODES_REMEMBERED, ENDS_WAITING, KILL_WAIT, START_WAIT};
use super::spec::Kept;
use super::{PersonSpec, PersonsError, PersonsKeeper};
use crate::container::{ContainerError, ContainerLife, ContainerView, ExecStreams, LocalContainers, Owner};
use crate::executor::{Containers, Creation, Personal, StandingEndpoint};

/// The containers of persons. Clones share them.
#[derive(Debug, Clone)]
pub struct Persons {
    pub(super) inner: Arc<Inner>,
}

/// What a wait is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WaitFor {
    /// That it does not run, as it is now or will be.
    NotRunning,
    /// Its next end.
    NextExit,
    /// That it is gone.
    Removed,
}

/// A wait that goes on: the exit code.
pub type Wait = BoxFuture<'static, i32>;

#[derive(Debug)]
pub(super) struct Inner {
    pub(super) containers: LocalContainers,
    images: ImageStore,
    pub(super) networks: HostNetworks,
    kept: Mutex<BTreeMap<String, Kept>>,
    turn: tokio::sync::Mutex<()>,
    codes: Mutex<VecDeque<(String, i32)>>,
    /// Containers between the stop and the start of a restart request.
    restarting: Mutex<BTreeSet<String>>,
}

impl Persons {
    /// Reads which containers there are. Nothing is done for them until [`PersonsKeeper::run`].
    pub(crate) fn open(
        containers: LocalContainers,
        images: ImageStore,
        networks: HostNetworks,
    ) -> Result<(Self, PersonsKeeper), PersonsError> {
        let (told, ends) = mpsc::channel(ENDS_WAITING);
        containers.watch_persons(told);
        let mut kept = BTreeMap::new();
        for view in containers.list().into_iter().filter(|view| view.record.owner != Owner::Task) {
            let (id, path) = (&view.record.id, file_of(&containers, &view.record.id));
            match read::<Kept>(&path) {
                Ok(known) => kept.extend(known.map(|known| (id.clone(), known))),
                Err(error) => containers.mark_unreadable(id, &path, error),
            }
        }
        let (kept, codes, restarting) = (Mutex::new(kept), Mutex::default(), Mutex::default());
        let inner = Inner { containers, images, networks, kept, turn: tokio::sync::Mutex::new(()), codes, restarting };
        let persons = Self { inner: Arc::new(inner) };
        let keeper = PersonsKeeper::new(persons.clone(), ends);
        Ok((persons, keeper))
    }

    /// Whether a container is running or should be.
    pub(crate) fn should_run(&self, id: &str) -> bool {
        self.kept(id).is_ok_and(|kept| kept.wanted)
    }

    /// What a person wished of a container, when it is a person's.
    #[must_use]
    pub fn spec(&self, id: &str) -> Option<PersonSpec> {
        self.inner.kept().get(id).map(|kept| kept.spec.clone())
    }

    /// Notes a container; its id.
    ///
    /// # Errors
    /// When the image is not here, the name is taken, or a wish can't be honoured; then nothing is left.
    pub async fn create(&self, spec: PersonSpec) -> Result<String, PersonsError> {
        let _turn = self.turn().await;
        spec.check()?;
        spec.networks.iter().try_for_each(|wish| self.inner.networks.check(wish))?;
        let name = &spec.task.container.image;
        let reference =
            Reference::parse(name).map_err(|error| PersonsError::invalid("image", name, error.to_string()))?;
        let image = match self.inner.images.resolve_local(&reference) {
            Some(record) => record.id.to_string(),
            None => match self.inner.images.inspect(name) {
                Ok(record) => record.id.to_string(),
                Err(_) => return Err(PersonsError::NoSuchImage(reference.to_string())),
            },
        };
        let kept = Kept { task: TaskId::from_random(rand::random()), image, spec, wanted: false };
        let id = self.inner.containers.note(self.creation(&kept, None, Vec::new())).await?;
        if let Err(error) = save(&file_of(&self.inner.containers, &id), &kept) {
            Containers::remove(&self.inner.containers, &id, true).await.map_err(|failure| failed(&id, failure))?;
            return Err(error);
        }
        self.inner.kept().insert(id.clone(), kept);
        Ok(id)
    }

    /// Starts a container. When this returns, the container is reported as running or has already exited.
    ///
    /// # Errors
    /// When it runs already, or it can't be made or started: then it has no ports and no addresses.
    pub async fn start(&self, reference: &str) -> Result<(), PersonsError> {
        let (id, _) = self.find(reference)?;
        let gathered = self.gather(&id).await;
        let _turn = self.turn().await;
        self.start_gathered(&id, gathered).await
    }

    /// Asks it to end, and kills it after `grace`; with no grace given, after its own. Returns when it ended and gave up
    /// its ports.
    ///
    /// # Errors
    /// When it does not run.
    pub async fn stop(
        &self,
        reference: &str,
        signal: Option<String>,
        grace: Option<Duration>,
    ) -> Result<(), PersonsError> {
        let (id, _) = self.find(reference)?;
        let view = {
            let _turn = self.turn().await;
            self.want(&id, false)?;
            // Read under the lock: the restart policy may have been starting the container.
            self.inner.containers.inspect(&id)?
        };
        if !view.life.is_running() {
            return Err(ContainerError::Unchanged(id).into());
        }
        let grace = grace.unwrap_or(Duration::from_secs(view.record.stop_timeout_s));
        let stopped = Containers::stop(&self.inner.containers, &id, signal, grace).await;
        stopped.map_err(|failure| failed(&id, failure))?;
        let _turn = self.turn().await;
        self.release(&id).await
    }

    /// Stops the container if it runs, then starts it. The exit in between does not trigger auto-removal.
    ///
    /// # Errors
    /// As [`Persons::stop`] and [`Persons::start`].
    pub async fn restart(
        &self,
        reference: &str,
        signal: Option<String>,
        grace: Option<Duration>,
    ) -> Result<(), PersonsError> {
        let (id, _) = self.find(reference)?;
        self.inner.restarting().insert(id.clone());
        let stopped = match self.stop(&id, signal, grace).await {
            Ok(()) | Err(PersonsError::Container(ContainerError::Unchanged(_))) => Ok(self.gather(&id).await),
            Err(error) => Err(error),
        };
        let _turn = self.turn().await;
        self.inner.restarting().remove(&id);
        self.start_gathered(&id, stopped?).await
    }

    /// Sends it a signal. After SIGKILL, returns when the container has exited and released its ports, as Docker does.
    ///
    /// # Errors
    /// When it does not run, or there is no such signal.
    pub async fn kill(&self, reference: &str, signal: &str) -> Result<(), PersonsError> {
        let (id, view) = self.find(reference)?;
        if !view.life.is_running() {
            return Err(ContainerError::NotRunning(id).into());
        }
        let is_sigkill = Signal::parse(signal).is_ok_and(|signal| signal == Signal::KILL);
        if is_sigkill {
            let _turn = self.turn().await;
            self.want(&id, false)?;
        }
        match self.inner.containers.signal(&id, signal).await {
            // The container has just exited.
            Err(ContainerError::Keeper(KeeperError::Refused(Failure::WrongStatus { .. }))) => {
                self.await_state(&id, KILL_WAIT, ContainerLife::is_over).await;
                Err(ContainerError::NotRunning(id).into())
            }
            Ok(()) if is_sigkill => {
                self.await_state(&id, KILL_WAIT, ContainerLife::is_over).await;
                let _turn = self.turn().await;
                self.release(&id).await
            }
            sent => Ok(sent?),
        }
    }

    /// Removes it; with `volumes`, those without a name too.
    ///
    /// # Errors
    /// When it runs and `force` is not said.
    pub async fn remove(&self, reference: &str, force: bool, volumes: bool) -> Result<(), PersonsError> {
        if force && self.remove_unreadable(reference).await? {
            return Ok(());
        }
        let (id, view) = self.find(reference)?;
        if view.life.is_running() {
            if !force {
                return Err(ContainerError::Running(id).into());
            }
            match self.kill(&id, "KILL").await {
                // Whether or not it was heard of in time, its removal kills what is left.
                Ok(()) | Err(PersonsError::Container(ContainerError::NotRunning(_))) => {}
                Err(error) => return Err(error),
            }
        }
        let _turn = self.turn().await;
        self.remove_in_turn(&id, volumes).await
    }

    /// Its streams from now on; one that does not run is made first, so that nothing of what it will say is missed. Those
    /// of one that can't be made have ended.
    ///
    /// # Errors
    /// When there is none, or the keeper does not answer.
    pub async fn attach(&self, reference: &str, stdin: bool) -> Result<(bool, ExecStreams), PersonsError> {
        let (id, view) = self.find(reference)?;
        let gathered = self.gather(&id).await;
        let _turn = self.turn().await;
        let prepared = match gathered {
            Ok(()) => self.prepare(&id).await,
            Err(error) => Err(error),
        };
        if let Err(error) = prepared {
            self.inner.containers.release_volumes(&id);
            // Clients attach before they start it: the start fails for the same reason, and can say it.
            tracing::debug!(container = id, error = &error as &dyn std::error::Error, "nothing to attach to");
            return Ok((view.record.tty, ExecStreams::ended()));
        }
        let last_stdin = self.spec(&id).is_some_and(|spec| spec.stdin_once);
        let streams = self.inner.containers.attach(&id, stdin, last_stdin).await?;
        Ok((view.record.tty, streams))
    }

    /// Sets the size of its terminal.
    ///
    /// # Errors
    /// When it ended or has none.
    pub async fn resize(&self, reference: &str, rows: u16, columns: u16) -> Result<(), PersonsError> {
        let (id, _) = self.find(reference)?;
        Ok(self.inner.containers.resize(&id, rows, columns).await?)
    }

    /// Gives it another name; it is found by that at once.
    ///
    /// # Errors
    /// When the name is taken or can't be one.
    pub async fn rename(&self, reference: &str, name: &str) -> Result<(), PersonsError> {
        let (id, _) = self.find(reference)?;
        let _turn = self.turn().await;
        let mut kept = self.kept(&id)?;
        kept.spec.name = name.to_owned();
        kept.spec.check()?;
        self.inner.containers.rename(&id, name).await?;
        self.inner.networks.rename(&id, name);
        self.keep(&id, kept)
    }

    /// Waits for a container, from now on.
    ///
    /// # Errors
    /// When there is none.
    pub fn wait(&self, reference: &str, what: WaitFor) -> Result<Wait, PersonsError> {
        let view = self.inner.containers.inspect(reference)?;
        let id = view.record.id.clone();
        let mut life = self.inner.containers.life(&id)?;
        let inner = Arc::clone(&self.inner);
        // A short run can begin and end between two polls, so exits are compared instead of watching for the start.
        let initial = life.borrow().clone();
        let waiting = async move {
            let mut code = 0;
            loop {
                let now = life.borrow_and_update().clone();
                if let ContainerLife::Exited(end) = &now {
                    code = end.code;
                }
                let over = match (what, &now) {
                    (_, ContainerLife::Removed) => {
                        return inner.code_of(&id).unwrap_or(code);
                    }
                    (WaitFor::NotRunning, life) => !life.is_running(),
                    (WaitFor::NextExit, life) => life.is_over() && *life != initial,
                    (WaitFor::Removed, _) => false,
                };
                if over || life.changed().await.is_err() {
                    return code;
                }
            }
        };
        Ok(waiting.boxed())
    }

    pub(super) async fn turn(&self) -> Turn<'_, ()> {
        self.inner.turn.lock().await
    }

    /// A person's container; a task's is refused.
    pub(super) fn find(&self, reference: &str) -> Result<(String, ContainerView), PersonsError> {
        let view = self.inner.containers.inspect(reference)?;
        if view.record.owner == Owner::Task {
            return Err(ContainerError::OfService(view.record.name.clone()).into());
        }
        Ok((view.record.id.clone(), view))
    }

    pub(super) fn kept(&self, id: &str) -> Result<Kept, PersonsError> {
        let kept = self.inner.kept().get(id).cloned();
        Ok(kept.ok_or_else(|| ContainerError::NotFound(id.to_owned()))?)
    }

    pub(super) fn keep(&self, id: &str, kept: Kept) -> Result<(), PersonsError> {
        save(&file_of(&self.inner.containers, id), &kept)?;
        self.inner.kept().insert(id.to_owned(), kept);
        Ok(())
    }

    pub(super) fn want(&self, id: &str, wanted: bool) -> Result<(), PersonsError> {
        let mut kept = self.kept(id)?;
        if kept.wanted == wanted {
            return Ok(());
        }
        kept.wanted = wanted;
        self.keep(id, kept)
    }

    /// Whether it has an endpoint: it runs, or was made.
    pub(super) fn stands(&self, id: &str) -> Result<bool, PersonsError> {
        let view = self.inner.containers.inspect(id)?;
        Ok(match view.life {
            ContainerLife::Created { pid } => pid != 0,
            life => life.is_running(),
        })
    }

    /// Starts it, or sees to what follows when it did not get what it needs of other hosts.
    pub(super) async fn start_gathered(
        &self,
        id: &str,
        gathered: Result<(), PersonsError>,
    ) -> Result<(), PersonsError> {
        match gathered {
            Ok(()) => self.start_in_turn(id).await,
            Err(error) => {
                self.give_up(id).await?;
                Err(error)
            }
        }
    }

    async fn start_in_turn(&self, id: &str) -> Result<(), PersonsError> {
        if self.inner.containers.inspect(id)?.life.is_running() {
            return Err(ContainerError::Unchanged(id.to_owned()).into());
        }
        self.want(id, true)?;
        let started = match self.prepare(id).await {
            Ok(()) => Containers::start(&self.inner.containers, id).await.map(drop).map_err(|why| failed(id, why)),
            Err(error) => Err(error),
        };
        if started.is_err() {
            self.give_up(id).await?;
        } else {
            self.await_state(id, START_WAIT, |life| !matches!(life, ContainerLife::Created { .. })).await;
        }
        started
    }

    /// Waits until the container's recorded state is `reached`. The state follows the keeper's events, which another
    /// thread handles, so it can lag behind the keeper's reply to a request.
    async fn await_state(&self, id: &str, limit: Duration, reached: fn(&ContainerLife) -> bool) {
        let Ok(mut life) = self.inner.containers.life(id) else { return };
        if tokio::time::timeout(limit, life.wait_for(reached)).await.is_err() {
            tracing::warn!(container = id, ?limit, "timed out waiting for the container's state to change");
        }
    }

    /// It could not be started.
    async fn give_up(&self, id: &str) -> Result<(), PersonsError> {
        self.inner.containers.release_volumes(id);
        self.want(id, false)?;
        if self.kept(id)?.spec.auto_remove {
            return self.remove_in_turn(id, true).await;
        }
        self.release(id).await?;
        self.inner.networks.release_addresses(id, None);
        Ok(())
    }

    /// Has it made, with its endpoint.
    async fn prepare(&self, id: &str) -> Result<(), PersonsError> {
        if self.stands(id)? {
            return Ok(());
        }
        let kept = self.kept(id)?;
        // What a former end left, should nobody have seen to it.
        self.release(id).await?;
        let (endpoint, bindings) = self.open_endpoint(id, &kept).await?;
        let creation = self.creation(&kept, endpoint, bindings);
        if let Err(error) = self.inner.containers.prepare(creation).await {
            self.release(id).await?;
            return Err(error.into());
        }
        Ok(())
    }

    /// Gives up its addresses, ports and names; one that runs keeps them.
    pub(super) async fn release(&self, id: &str) -> Result<(), PersonsError> {
        match self.inner.containers.inspect(id) {
            Ok(view) if view.life.is_running() => Ok(()),
            _ => Ok(self.inner.networks.close_endpoint(id).await?),
        }
    }

    pub(super) async fn remove_in_turn(&self, id: &str, volumes: bool) -> Result<(), PersonsError> {
        let removed = Containers::remove(&self.inner.containers, id, volumes).await;
        removed.map_err(|failure| failed(id, failure))?;
        self.inner.kept().remove(id);
        self.inner.networks.close_endpoint(id).await?;
        self.inner.networks.release_addresses(id, None);
        Ok(())
    }

    fn creation(&self, kept: &Kept, endpoint: Option<StandingEndpoint>, bindings: Vec<HostPort>) -> Creation {
        let personal = Personal {
            name: kept.spec.name.clone(),
            mode: kept.spec.mode.clone(),
            bindings,
            prepared: kept.wanted || endpoint.is_some(),
            options: kept.spec.options.clone(),
        };
        let (image, personal) = (kept.image.clone(), Some(personal));
        Creation { task: Box::new(kept.task()), image, endpoint, files: Vec::new(), personal }
    }
}

impl Inner {
    pub(super) fn kept(&self) -> MutexGuard<'_, BTreeMap<String, Kept>> {
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn restarting(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.restarting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn remember(&self, id: &str, code: i32) {
        let mut codes = self.codes.lock().unwrap_or_else(PoisonError::into_inner);
        codes.retain(|(known, _)| known != id);
        codes.push_back((id.to_owned(), code));
        while codes.len() > CODES_REMEMBERED {
            codes.pop_front();
        }
    }

    fn code_of(&self, id: &str) -> Option<i32> {
        let codes = self.codes.lock().unwrap_or_else(PoisonError::into_inner);
        codes.iter().find(|(known, _)| known == id).map(|(_, code)| *code)
    }
}

pub(super) fn file_of(containers: &LocalContainers, id: &str) -> PathBuf {
    containers.folder(id).join("person.json")
}

fn failed(id: &str, failure: shoal_worker_core::Failure) -> PersonsError {
    ContainerError::Failed { container: id.to_owned(), reason: failure.message }.into()
}
