//! The container table. It owns each container's record, stored spec, state, restart history, name and lock, saves
//! changes to the record and the spec, and publishes container events. It knows nothing of processes, mounts or
//! networks.
//!
//! A name has at most one holder. A start, exit or pause changes the state and publishes its event atomically. No
//! container's lock is granted before the supervisor has restored the network endpoints at startup.
//!
//! A container "has an owner" if a client, such as the agent, supervises it: see [`ContainerSpec::owner`]. Only the
//! other, standalone containers have a stored spec. A *run* lasts from a start to the next exit. The *keeper* is the
//! separate process that runs the containers, so they outlive the daemon, and the next daemon *adopts* them.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use shoal_proto::model::{ContainerKey, SHORT_ID};
use shoal_syntax::label::COMPOSE_CONTAINER;
use tokio::sync::{OwnedMutexGuard, watch};

use crate::events::{LocalEvent, LocalEventKind, LocalEvents, now};
use crate::meter::SharedMeter;
use crate::record::{ContainerDir, Roots};
use crate::restart_policy::RestartState;
use crate::stored::StoredSpec;
use crate::threads::Threads;
use crate::unreadable::UnreadableContainers;
use crate::{ContainerError, ContainerRecord, ContainerSpec, ContainerView, ExitInfo, Owner, RestartPolicy, RunState};

#[derive(Debug)]
pub(crate) struct Containers {
    /// Never held across I/O.
    maps: Mutex<Maps>,
    unreadable: UnreadableContainers,
    /// Becomes true when the supervisor has restored the network endpoints of adopted containers.
    restored: watch::Sender<bool>,
    roots: Roots,
    events: LocalEvents,
    threads: Threads,
}

#[derive(Debug, Default)]
struct Maps {
    entries: BTreeMap<String, Entry>,
    /// Container IDs by name, including reserved names.
    names: HashMap<String, String>,
}

#[derive(Debug)]
struct Entry {
    record: Arc<ContainerRecord>,
    state: watch::Sender<RunState>,
    stored: Option<Arc<StoredSpec>>,
    paused: bool,
    /// How often a freeze for a snapshot has begun or ended.
    freezes: u32,
    removing: bool,
    restart: RestartState,
    lock: Arc<tokio::sync::Mutex<()>>,
    /// Measures the resource usage of the current run. It is created for the first sample.
    meter: Option<SharedMeter>,
}

/// Keeps other containers from taking a name. Dropping it frees the name, unless the container has it by then.
#[derive(Debug)]
pub(crate) struct NameReservation<'a> {
    containers: &'a Containers,
    name: &'a str,
}

impl Containers {
    pub(crate) fn new(roots: Roots, events: LocalEvents, threads: Threads) -> Self {
        Self {
            maps: Mutex::default(),
            unreadable: UnreadableContainers::default(),
            restored: watch::Sender::new(false),
            roots,
            events,
            threads,
        }
    }

    pub(crate) fn unreadable(&self) -> &UnreadableContainers {
        &self.unreadable
    }

    pub(crate) fn dir(&self, id: &str) -> ContainerDir {
        self.roots.dir(id)
    }

    pub(crate) fn reserve_name<'a>(&'a self, name: &'a str, id: &str) -> Result<NameReservation<'a>, ContainerError> {
        let holder = self
            .maps()
            .names
            .entry(name.to_owned())
            .or_insert_with(|| id.to_owned())
            .clone();
        if holder != id {
            return Err(ContainerError::NameTaken {
                name: name.to_owned(),
                holder,
            });
        }
        Ok(NameReservation { containers: self, name })
    }

    /// Adds a container. If it exists, only its record and state are replaced.
    pub(crate) fn insert(&self, record: ContainerRecord, state: RunState, stored: Option<StoredSpec>) {
        let mut maps = self.maps();
        let record = Arc::new(record);
        if let Some(replaced) = maps.entries.get(&record.id).map(|entry| Arc::clone(&entry.record)) {
            maps.names.remove(&replaced.name);
        }
        maps.names.insert(record.name.clone(), record.id.clone());
        if let Some(entry) = maps.entries.get_mut(&record.id) {
            entry.record = record;
            entry.meter = None;
            entry.state.send_replace(state);
        } else {
            let restart = RestartState::with_count(stored.as_ref().map_or(0, |stored| stored.restart_count));
            let id = record.id.clone();
            let state = watch::Sender::new(state);
            let stored = stored.map(Arc::new);
            let lock = Arc::default();
            let entry = Entry {
                record,
                state,
                stored,
                paused: false,
                freezes: 0,
                removing: false,
                restart,
                lock,
                meter: None,
            };
            maps.entries.insert(id, entry);
        }
    }

    /// Reads or changes an entry atomically. `work` must not block or use the table.
    fn with_entry<T>(&self, id: &str, work: impl FnOnce(&mut Entry) -> T) -> Option<T> {
        self.maps().entries.get_mut(id).map(work)
    }

    /// Reads or changes the restart history atomically. `work` must not block or use the table.
    pub(crate) fn with_restart<T>(&self, id: &str, work: impl FnOnce(&mut RestartState) -> T) -> Option<T> {
        self.with_entry(id, |entry| work(&mut entry.restart))
    }

    /// Applies the restart policy to a container that a new daemon finds exited.
    pub(crate) fn on_daemon_start(&self, id: &str, exit: &ExitInfo) {
        self.with_entry(id, |entry| entry.restart.on_daemon_start(entry.restart_policy(), exit));
    }

    /// Whether the container is running, or its restart policy or a restart request is about to start it.
    pub(crate) fn is_running_or_restarting(&self, id: &str) -> bool {
        let is_active = |entry: &mut Entry| {
            entry.state.borrow().is_running() || entry.restart.pending.is_some() || entry.restart.requests > 0
        };
        self.with_entry(id, is_active) == Some(true)
    }

    pub(crate) fn set_removing(&self, id: &str, removing: bool) {
        self.with_entry(id, |entry| entry.removing = removing);
    }

    /// Records whether an adopted container is paused, without publishing an event.
    pub(crate) fn adopt_pause(&self, id: &str, paused: bool) {
        self.with_entry(id, |entry| entry.paused = paused);
    }

    pub(crate) fn count_freeze(&self, id: &str) {
        self.with_entry(id, |entry| entry.freezes = entry.freezes.wrapping_add(1));
    }

    /// Returns a number that changes whenever a freeze for a snapshot begins or ends.
    pub(crate) fn freezes(&self, id: &str) -> u32 {
        self.with_entry(id, |entry| entry.freezes).unwrap_or(0)
    }

    /// Records a pause or an unpause, and publishes its event. Returns false if the container does not exist.
    pub(crate) fn record_pause(&self, id: &str, paused: bool) -> bool {
        let changed = self.with_entry(id, |entry| {
            entry.paused = paused && entry.state.borrow().is_running();
            self.publish_for(&entry.record, if paused { "pause" } else { "unpause" }, BTreeMap::new());
        });
        changed.is_some()
    }

    /// Moves a created container to the `running` state, and publishes the `start` event.
    ///
    /// Both happen under the table's mutex, as in `record_exit`. A client that sees the event therefore finds the new
    /// state, and a request that waits for the state publishes its own event after this one.
    pub(crate) fn record_start(&self, id: &str, running: RunState) {
        self.with_entry(id, |entry| {
            if matches!(*entry.state.borrow(), RunState::Created { .. }) {
                self.publish_for(&entry.record, "start", BTreeMap::new());
                entry.restart.pending = None;
                entry.set_state(running);
            }
        });
    }

    /// Publishes the `die` event with `attributes`. Unless the container has already finished, it also sets the state
    /// and, if `may_restart`, applies the restart policy.
    pub(crate) fn record_exit(
        &self,
        id: &str,
        exit: ExitInfo,
        attributes: BTreeMap<String, String>,
        may_restart: impl FnOnce() -> bool,
    ) {
        self.with_entry(id, |entry| {
            self.publish_for(&entry.record, "die", attributes);
            if !entry.state.borrow().is_finished() {
                let policy = if may_restart() {
                    entry.restart_policy()
                } else {
                    RestartPolicy::No
                };
                entry.restart.on_exit(policy, &exit);
                entry.set_state(RunState::Exited(exit));
            }
        });
    }

    /// Records a failed automatic restart. It counts as a run that exited at once, so the restart policy applies to it.
    pub(crate) fn record_failed_restart(&self, id: &str, exit: ExitInfo) {
        self.with_entry(id, |entry| {
            entry.restart.on_exit(entry.restart_policy(), &exit);
            if entry.state.borrow().is_finished() {
                entry.set_state(RunState::Exited(exit));
            }
        });
    }

    /// Cancels a pending automatic restart and wakes those who wait for it. Returns whether there was one.
    pub(crate) fn cancel_restart(&self, id: &str) -> bool {
        // The state does not change. Its channel is only used to wake `await_restart`.
        let cancel = |entry: &mut Entry| entry.state.send_if_modified(|_| entry.restart.pending.take().is_some());
        self.with_entry(id, cancel).unwrap_or(false)
    }

    /// Changes a record and returns the result. A new name must have been reserved.
    fn change_record(&self, id: &str, change: impl FnOnce(&mut ContainerRecord)) -> Option<ContainerView> {
        let Maps { entries, names } = &mut *self.maps();
        let entry = entries.get_mut(id)?;
        names.remove(&entry.record.name);
        change(Arc::make_mut(&mut entry.record));
        names.insert(entry.record.name.clone(), id.to_owned());
        Some(entry.view())
    }

    /// Sets the state if `is_allowed` accepts the current one.
    pub(crate) fn transition(&self, id: &str, is_allowed: impl FnOnce(&RunState) -> bool, next: RunState) {
        self.with_entry(id, |entry| {
            let may_change = is_allowed(&entry.state.borrow());
            if may_change {
                entry.set_state(next);
            }
        });
    }

    /// Removes a container, frees its name and wakes its watchers.
    pub(crate) fn remove(&self, id: &str) -> Option<Arc<ContainerRecord>> {
        let mut maps = self.maps();
        let entry = maps.entries.remove(id)?;
        maps.names.remove(&entry.record.name);
        entry.state.send_modify(|state| {
            *state = RunState::Removed {
                exit_code: state.exit_code(),
            }
        });
        Some(entry.record)
    }

    pub(crate) fn get(&self, id: &str) -> Option<ContainerView> {
        self.maps().entries.get(id).map(Entry::view)
    }

    pub(crate) fn all(&self) -> Vec<ContainerView> {
        self.maps().entries.values().map(Entry::view).collect()
    }

    /// Returns the running containers with their meters, in order of ID. Creates the meters that are missing.
    pub(crate) fn meters(&self) -> Vec<(ContainerView, SharedMeter)> {
        let mut maps = self.maps();
        let running = maps
            .entries
            .values_mut()
            .filter(|entry| entry.state.borrow().is_running());
        running
            .map(|entry| (entry.view(), Arc::clone(entry.meter.get_or_insert_default())))
            .collect()
    }

    pub(crate) fn drop_meters(&self) {
        let meters: Vec<_> = self
            .maps()
            .entries
            .values_mut()
            .filter_map(|entry| entry.meter.take())
            .collect();
        // Closes their files after the lock is released.
        drop(meters);
    }

    /// Finds a container by ID, name or unique ID prefix, or else by its host name: see [`find_by_hostname`].
    pub(crate) fn find(&self, reference: &str) -> Result<ContainerView, ContainerError> {
        let text = reference.strip_prefix('/').unwrap_or(reference);
        let Maps { entries, names } = &*self.maps();
        if let Some(entry) = entries.get(text) {
            return Ok(entry.view());
        }
        if let Some(id) = names.get(text)
            && let Some(entry) = entries.get(id)
        {
            return Ok(entry.view());
        }
        let mut matches = entries
            .range(text.to_owned()..)
            .take_while(|(id, _)| id.starts_with(text) && !text.is_empty());
        match (matches.next(), matches.next()) {
            (Some((_, entry)), None) => Ok(entry.view()),
            (Some(_), Some(_)) => Err(ContainerError::Ambiguous(text.to_owned())),
            (None, _) => {
                find_by_hostname(entries.values(), text).ok_or_else(|| ContainerError::NotFound(text.to_owned()))
            }
        }
    }

    pub(crate) fn watch(&self, id: &str) -> Result<watch::Receiver<RunState>, ContainerError> {
        let state = self.maps().entries.get(id).map(|entry| entry.state.subscribe());
        state.ok_or_else(|| ContainerError::NotFound(id.to_owned()))
    }

    pub(crate) fn stored(&self, id: &str) -> Option<Arc<StoredSpec>> {
        self.maps().entries.get(id)?.stored.clone()
    }

    /// The ID and stored spec of each container that has a process and uses `--link`.
    pub(crate) fn live_with_links(&self) -> Vec<(String, Arc<StoredSpec>)> {
        let mut linking = Vec::new();
        for (id, entry) in &self.maps().entries {
            if let Some(stored) = &entry.stored
                && !stored.spec.links.is_empty()
                && entry.state.borrow().has_process()
            {
                linking.push((id.clone(), Arc::clone(stored)));
            }
        }
        linking
    }

    /// The PID of a running container that has joined the network of container `id`.
    pub(crate) fn process_in_network_of(&self, id: &str) -> Option<i32> {
        for entry in self.maps().entries.values() {
            if let Some(stored) = &entry.stored
                && stored.spec.network_container() == Some(id)
                && let RunState::Running { pid, .. } = *entry.state.borrow()
            {
                return Some(pid);
            }
        }
        None
    }

    pub(crate) fn set_stored(&self, id: &str, stored: StoredSpec) {
        if let Some(entry) = self.maps().entries.get_mut(id) {
            entry.stored = Some(Arc::new(stored));
        }
    }

    /// Returns the container's lock. For an unknown container it returns a new lock, because there is nothing to
    /// protect.
    fn lock_of(&self, id: &str) -> Arc<tokio::sync::Mutex<()>> {
        self.maps()
            .entries
            .get(id)
            .map(|entry| Arc::clone(&entry.lock))
            .unwrap_or_default()
    }

    /// Returns all containers, newest first.
    pub(crate) fn list(&self) -> Vec<ContainerView> {
        let mut all = self.all();
        all.sort_by_key(|view| std::cmp::Reverse(view.record.created_at));
        all
    }

    /// Like [`Self::find`], but if the reference names an unreadable container, the error says so.
    pub(crate) fn inspect(&self, reference: &str) -> Result<ContainerView, ContainerError> {
        self.find(reference).map_err(|error| self.unreadable.explain(error))
    }

    pub(crate) fn resolve(&self, reference: &str) -> Result<String, ContainerError> {
        Ok(self.inspect(reference)?.record.id.clone())
    }

    pub(crate) fn spec(&self, id: &str) -> Option<ContainerSpec> {
        self.stored(id).map(|stored| stored.spec.clone())
    }

    /// Whether a container without an owner was started, and has not been stopped on request since.
    fn should_run(&self, id: &str) -> bool {
        self.stored(id).is_some_and(|stored| stored.should_run)
    }

    pub(crate) fn has_process(&self, id: &str) -> bool {
        self.get(id).is_some_and(|view| view.state.has_process())
    }

    pub(crate) fn may_run(&self, id: &str) -> bool {
        self.should_run(id) || self.has_process(id)
    }

    /// The ID, key and state of each container that has an owner, including unreadable ones that an owner has claimed.
    pub(crate) fn owned(&self) -> Vec<(String, ContainerKey, RunState)> {
        let readable = self.all().into_iter().filter(|view| view.record.owner == Owner::Client);
        let readable = readable.map(|view| (view.record.id.clone(), view.record.key, view.state));
        readable.chain(self.unreadable.claimed()).collect()
    }

    /// Whether a container that has not finished mounts `directory` or a path below it.
    pub(crate) fn uses_directory(&self, directory: &Path) -> bool {
        let mut unfinished = self.all().into_iter().filter(|view| !view.state.is_finished());
        unfinished.any(|view| {
            view.record
                .mounts
                .iter()
                .any(|mount| mount.source.starts_with(directory))
        })
    }

    /// Takes the container's lock. At startup it first waits until the network endpoints are restored, because the
    /// restore would remove an endpoint that the caller creates in the meantime.
    pub(crate) async fn lock(&self, id: &str) -> OwnedMutexGuard<()> {
        self.await_restored().await;
        self.lock_of(id).lock_owned().await
    }

    /// Lets [`Self::lock`] proceed.
    pub(crate) fn set_restored(&self) {
        self.restored.send_replace(true);
    }

    pub(crate) async fn await_restored(&self) {
        drop(self.restored.subscribe().wait_for(|restored| *restored).await);
    }

    /// Waits until the container's recorded state satisfies `reached`. The state follows the keeper's events, which
    /// another thread handles, so it can lag behind the keeper's reply to a request.
    pub(crate) async fn await_state(&self, id: &str, limit: Duration, reached: fn(&RunState) -> bool) {
        let Ok(mut state) = self.watch(id) else { return };
        if tokio::time::timeout(limit, state.wait_for(reached)).await.is_err() {
            tracing::warn!(
                container = id,
                ?limit,
                "timed out waiting for the container's state to change"
            );
        }
    }

    /// Returns when the container has no pending restart.
    pub(crate) async fn await_restart(&self, id: &str) {
        let Ok(mut state) = self.watch(id) else { return };
        while self.pending_restart(id).is_some() {
            let is_removed = state.changed().await.is_err();
            if is_removed {
                return;
            }
        }
    }

    /// Returns the last exit, if the restart policy is about to start the container again.
    pub(crate) fn pending_restart(&self, id: &str) -> Option<ExitInfo> {
        self.with_restart(id, |restart| restart.pending.clone())?
    }

    /// Changes and saves the record.
    pub(crate) fn update_record(
        &self,
        id: &str,
        change: impl FnOnce(&mut ContainerRecord),
    ) -> Result<(), ContainerError> {
        let view = self
            .change_record(id, change)
            .ok_or_else(|| ContainerError::NotFound(id.to_owned()))?;
        self.roots.dir(id).save(&view)
    }

    pub(crate) fn save_exit(&self, id: &str, exit: &ExitInfo) {
        if let Err(error) = self.roots.dir(id).save_exit(exit) {
            tracing::warn!(container = %id, error = &error as &dyn std::error::Error, "failed to save the exit status");
        }
    }

    /// Changes and saves the stored spec, if the container has one. The caller must hold the container's lock.
    pub(crate) async fn update_stored(
        self: &Arc<Self>,
        id: &str,
        change: impl FnOnce(&mut StoredSpec),
    ) -> Result<(), ContainerError> {
        let Some(mut stored) = self.stored(id).map(Arc::unwrap_or_clone) else {
            return Ok(());
        };
        change(&mut stored);
        let id = id.to_owned();
        self.threads
            .run(self, move |this| {
                this.roots.dir(&id).save_spec(&stored)?;
                this.set_stored(&id, stored);
                Ok(())
            })
            .await
    }

    pub(crate) async fn set_should_run(self: &Arc<Self>, id: &str, should_run: bool) -> Result<(), ContainerError> {
        if self.should_run(id) == should_run {
            return Ok(());
        }
        self.update_stored(id, |stored| stored.should_run = should_run).await
    }

    pub(crate) fn publish(&self, id: &str, action: &str, attributes: BTreeMap<String, String>) {
        if let Some(view) = self.get(id) {
            self.publish_for(&view.record, action, attributes);
        }
    }

    pub(crate) fn publish_for(&self, record: &ContainerRecord, action: &str, mut attributes: BTreeMap<String, String>) {
        attributes.extend(record.config.labels.clone());
        attributes.insert("image".to_owned(), record.image.clone());
        attributes.insert("name".to_owned(), record.name.clone());
        self.events.publish(LocalEvent {
            time: now(),
            kind: LocalEventKind::Container,
            action: action.to_owned(),
            id: record.id.clone(),
            attributes,
        });
    }

    fn maps(&self) -> MutexGuard<'_, Maps> {
        self.maps.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Entry {
    fn set_state(&mut self, state: RunState) {
        self.paused = false;
        self.meter = None;
        self.state.send_replace(state);
    }

    /// The policy for the next exit.
    fn restart_policy(&self) -> RestartPolicy {
        self.stored
            .as_ref()
            .map_or(RestartPolicy::No, |stored| stored.restart_policy())
    }

    fn view(&self) -> ContainerView {
        ContainerView {
            record: Arc::clone(&self.record),
            state: self.state.borrow().clone(),
            paused: self.paused,
            removing: self.removing,
            restarting: self.restart.restarting().cloned(),
            restart_count: self.restart.count,
        }
    }
}

impl NameReservation<'_> {
    /// Keeps the name reserved until another reservation for the same container is dropped.
    pub(crate) fn keep(self) {
        std::mem::forget(self);
    }
}

impl Drop for NameReservation<'_> {
    fn drop(&mut self) {
        let Maps { entries, names } = &mut *self.containers.maps();
        let holder = names.get(self.name).and_then(|id| entries.get(id));
        let is_name_in_use = holder.is_some_and(|entry| entry.record.name == self.name);
        if !is_name_in_use {
            names.remove(self.name);
        }
    }
}

/// Finds the newest container whose host name is `text`, among the tasks with the label [`COMPOSE_CONTAINER`].
///
/// Programs inspect their own container by their host name, which is normally its short ID. In a task with that label,
/// the host name looks like a short ID but need not be the current container's, so a search by prefix fails.
fn find_by_hostname<'a>(entries: impl Iterator<Item = &'a Entry>, text: &str) -> Option<ContainerView> {
    if text.len() != SHORT_ID || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return None;
    }
    let has_hostname = |view: &ContainerView| {
        let record = &view.record;
        record.hostname == text && record.owner == Owner::Client && record.config.labels.contains_key(COMPOSE_CONTAINER)
    };
    // A container that joins another's network has its host name too.
    let owns_network = |view: &ContainerView| !view.record.network.mode.starts_with("container:");
    entries
        .map(Entry::view)
        .filter(has_hostname)
        .filter(owns_network)
        .max_by_key(|view| view.record.created_at)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn empty() -> Containers {
        let roots = Roots {
            data: "/data".into(),
            exec: "/exec".into(),
        };
        Containers::new(roots, LocalEvents::default(), Threads::new())
    }

    #[test]
    fn a_name_has_one_holder_from_reservation_to_removal() {
        let table = empty();
        let reservation = table.reserve_name("web", "a").unwrap();
        table.reserve_name("web", "b").unwrap_err();
        table.find("web").unwrap_err();
        drop(reservation);

        let reservation = table.reserve_name("web", "b").unwrap();
        table.insert(ContainerRecord::example("b", "web"), RunState::Lost, None);
        drop(reservation);
        table.reserve_name("web", "a").unwrap_err();

        table.change_record("b", |record| record.name = "db".into());
        assert_eq!(table.find("db").unwrap().record.id, "b");
        table.reserve_name("web", "a").unwrap();
        table.remove("b");
        table.reserve_name("db", "a").unwrap();
    }

    #[test]
    fn a_meter_is_kept_until_the_run_ends_or_sampling_stops() {
        let table = empty();
        let running = RunState::Running {
            pid: 1,
            started_at: Default::default(),
        };
        let ends: [&dyn Fn(); 4] = [
            &|| table.transition("a", |_| true, RunState::Lost),
            &|| table.insert(ContainerRecord::example("a", "web"), RunState::Lost, None),
            &|| drop(table.remove("a")),
            &|| table.drop_meters(),
        ];
        for end in ends {
            table.insert(ContainerRecord::example("a", "web"), running.clone(), None);
            let meter = Arc::downgrade(&table.meters()[0].1);
            assert!(Arc::ptr_eq(&meter.upgrade().unwrap(), &table.meters()[0].1));
            end();
            assert!(meter.upgrade().is_none());
        }
    }

    #[test]
    fn replacing_a_record_frees_its_old_name() {
        let table = empty();
        table.insert(ContainerRecord::example("a", "old"), RunState::Lost, None);
        table.insert(ContainerRecord::example("a", "new"), RunState::Lost, None);
        assert_eq!(table.find("new").unwrap().record.id, "a");
        table.reserve_name("old", "b").unwrap();
    }
}
