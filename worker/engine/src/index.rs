//! The in-memory index of containers: their records, states, locks and names.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::watch;

use crate::meter::SharedMeter;
use crate::restart_policy::RestartState;
use crate::stored::StoredSpec;
use crate::{ContainerError, ContainerRecord, ContainerView, RestartPolicy, RunState};

/// The mutex guards only the maps, and is never held across I/O.
#[derive(Debug, Default)]
pub(crate) struct Index(Mutex<Maps>);

#[derive(Debug, Default)]
struct Maps {
    entries: BTreeMap<String, Entry>,
    /// Container IDs by name, including reserved names.
    names: HashMap<String, String>,
}

#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) record: Arc<ContainerRecord>,
    pub(crate) state: watch::Sender<RunState>,
    pub(crate) stored: Option<Arc<StoredSpec>>,
    pub(crate) paused: bool,
    pub(crate) removing: bool,
    pub(crate) restart: RestartState,
    lock: Arc<tokio::sync::Mutex<()>>,
    /// Set if the current run has been sampled.
    meter: Option<SharedMeter>,
}

/// Keeps other containers from taking a name. Dropping it frees the name, unless the container has it by then.
#[derive(Debug)]
pub(crate) struct NameReservation<'a> {
    index: &'a Index,
    name: &'a str,
}

impl Index {
    pub(crate) fn reserve_name<'a>(&'a self, name: &'a str, id: &str) -> Result<NameReservation<'a>, ContainerError> {
        let holder = self.maps().names.entry(name.to_owned()).or_insert_with(|| id.to_owned()).clone();
        if holder != id {
            return Err(ContainerError::NameTaken { name: name.to_owned(), holder });
        }
        Ok(NameReservation { index: self, name })
    }

    /// Adds a container. If it exists, only its record and state are replaced.
    pub(crate) fn insert(&self, record: ContainerRecord, state: RunState, stored: Option<StoredSpec>) {
        let (mut maps, record) = (self.maps(), Arc::new(record));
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
            let (id, state, stored) = (record.id.clone(), watch::Sender::new(state), stored.map(Arc::new));
            let lock = Arc::default();
            let entry = Entry { record, state, stored, paused: false, removing: false, restart, lock, meter: None };
            maps.entries.insert(id, entry);
        }
    }

    /// Reads or changes an entry atomically. `work` must not block or use the index.
    pub(crate) fn with_entry<T>(&self, id: &str, work: impl FnOnce(&mut Entry) -> T) -> Option<T> {
        self.maps().entries.get_mut(id).map(work)
    }

    /// Cancels a pending automatic restart and wakes those who wait for it. Returns whether there was one.
    pub(crate) fn cancel_restart(&self, id: &str) -> bool {
        let cancel = |entry: &mut Entry| entry.state.send_if_modified(|_| entry.restart.pending.take().is_some());
        self.with_entry(id, cancel).unwrap_or(false)
    }

    /// Changes a record and returns the result. A new name must have been reserved.
    pub(crate) fn update_record(&self, id: &str, change: impl FnOnce(&mut ContainerRecord)) -> Option<ContainerView> {
        let Maps { entries, names } = &mut *self.maps();
        let entry = entries.get_mut(id)?;
        names.remove(&entry.record.name);
        change(Arc::make_mut(&mut entry.record));
        names.insert(entry.record.name.clone(), id.to_owned());
        Some(entry.view())
    }

    /// Sets the state if `is_allowed` accepts the current one.
    pub(crate) fn transition(&self, id: &str, is_allowed: impl FnOnce(&RunState) -> bool, next: RunState) {
        let mut maps = self.maps();
        if let Some(entry) = maps.entries.get_mut(id).filter(|entry| is_allowed(&entry.state.borrow())) {
            entry.set_state(next);
        }
    }

    /// Removes a container, frees its name and wakes its watchers.
    pub(crate) fn remove(&self, id: &str) -> Option<Arc<ContainerRecord>> {
        let mut maps = self.maps();
        let entry = maps.entries.remove(id)?;
        maps.names.remove(&entry.record.name);
        entry.state.send_modify(|state| *state = RunState::Removed { exit_code: state.exit_code() });
        Some(entry.record)
    }

    pub(crate) fn get(&self, id: &str) -> Option<ContainerView> {
        self.maps().entries.get(id).map(Entry::view)
    }

    pub(crate) fn all(&self) -> Vec<ContainerView> {
        self.maps().entries.values().map(Entry::view).collect()
    }

    /// The running containers with their meters, by ID.
    pub(crate) fn meters(&self) -> Vec<(ContainerView, SharedMeter)> {
        let mut maps = self.maps();
        let running = maps.entries.values_mut().filter(|entry| entry.state.borrow().is_running());
        running.map(|entry| (entry.view(), Arc::clone(entry.meter.get_or_insert_default()))).collect()
    }

    pub(crate) fn drop_meters(&self) {
        let meters: Vec<_> = self.maps().entries.values_mut().filter_map(|entry| entry.meter.take()).collect();
        // Closes their files after the lock is released.
        drop(meters);
    }

    /// Finds a container by ID, name or unique ID prefix.
    pub(crate) fn find(&self, reference: &str) -> Result<ContainerView, ContainerError> {
        let text = reference.strip_prefix('/').unwrap_or(reference);
        let Maps { entries, names } = &*self.maps();
        if let Some(entry) = entries.get(text).or_else(|| entries.get(names.get(text)?)) {
            return Ok(entry.view());
        }
        let mut matches =
            entries.range(text.to_owned()..).take_while(|(id, _)| id.starts_with(text) && !text.is_empty());
        match (matches.next(), matches.next()) {
            (Some((_, entry)), None) => Ok(entry.view()),
            (Some(_), Some(_)) => Err(ContainerError::Ambiguous(text.to_owned())),
            (None, _) => Err(ContainerError::NotFound(text.to_owned())),
        }
    }

    pub(crate) fn watch(&self, id: &str) -> Option<watch::Receiver<RunState>> {
        self.maps().entries.get(id).map(|entry| entry.state.subscribe())
    }

    pub(crate) fn stored(&self, id: &str) -> Option<Arc<StoredSpec>> {
        self.maps().entries.get(id)?.stored.clone()
    }

    /// The containers that have a process and links, by ID.
    pub(crate) fn live_with_links(&self) -> Vec<(String, Arc<StoredSpec>)> {
        let linking = |(id, entry): (&String, &Entry)| {
            let stored = entry.stored.as_ref().filter(|stored| !stored.spec.links.is_empty())?;
            entry.state.borrow().has_process().then(|| (id.clone(), Arc::clone(stored)))
        };
        self.maps().entries.iter().filter_map(linking).collect()
    }

    pub(crate) fn set_stored(&self, id: &str, stored: StoredSpec) {
        if let Some(entry) = self.maps().entries.get_mut(id) {
            entry.stored = Some(Arc::new(stored));
        }
    }

    /// The container's lock. An unknown container gets a new one, because there is nothing left to protect.
    pub(crate) fn lock_of(&self, id: &str) -> Arc<tokio::sync::Mutex<()>> {
        self.maps().entries.get(id).map(|entry| Arc::clone(&entry.lock)).unwrap_or_default()
    }

    fn maps(&self) -> MutexGuard<'_, Maps> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Entry {
    pub(crate) fn set_state(&mut self, state: RunState) {
        self.paused = false;
        self.meter = None;
        self.state.send_replace(state);
    }

    /// The policy for the next exit.
    pub(crate) fn restart_policy(&self) -> RestartPolicy {
        self.stored.as_ref().map_or(RestartPolicy::No, |stored| stored.restart_policy())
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
        let Maps { entries, names } = &mut *self.index.maps();
        if names.get(self.name).and_then(|id| entries.get(id)).is_none_or(|entry| entry.record.name != self.name) {
            names.remove(self.name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_has_one_holder_from_reservation_to_removal() {
        let index = Index::default();
        let reservation = index.reserve_name("web", "a").unwrap();
        index.reserve_name("web", "b").unwrap_err();
        index.find("web").unwrap_err();
        drop(reservation);

        let reservation = index.reserve_name("web", "b").unwrap();
        index.insert(ContainerRecord::example("b", "web"), RunState::Lost, None);
        drop(reservation);
        index.reserve_name("web", "a").unwrap_err();

        index.update_record("b", |record| record.name = "db".into());
        assert_eq!(index.find("db").unwrap().record.id, "b");
        index.reserve_name("web", "a").unwrap();
        index.remove("b");
        index.reserve_name("db", "a").unwrap();
    }

    #[test]
    fn a_meter_is_kept_until_the_run_ends_or_sampling_stops() {
        let index = Index::default();
        let running = RunState::Running { pid: 1, started_at: Default::default() };
        let ends: [&dyn Fn(); 4] = [
            &|| index.transition("a", |_| true, RunState::Lost),
            &|| index.insert(ContainerRecord::example("a", "web"), RunState::Lost, None),
            &|| drop(index.remove("a")),
            &|| index.drop_meters(),
        ];
        for end in ends {
            index.insert(ContainerRecord::example("a", "web"), running.clone(), None);
            let meter = Arc::downgrade(&index.meters()[0].1);
            assert!(Arc::ptr_eq(&meter.upgrade().unwrap(), &index.meters()[0].1));
            end();
            assert!(meter.upgrade().is_none());
        }
    }

    #[test]
    fn replacing_a_record_frees_its_old_name() {
        let index = Index::default();
        index.insert(ContainerRecord::example("a", "old"), RunState::Lost, None);
        index.insert(ContainerRecord::example("a", "new"), RunState::Lost, None);
        assert_eq!(index.find("new").unwrap().record.id, "a");
        index.reserve_name("old", "b").unwrap();
    }
}
