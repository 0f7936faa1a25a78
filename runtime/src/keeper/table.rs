//! The table of the keeper's containers. Requests name a container by its ID. Events and timers name it by its serial
//! number, which is never reused, so they cannot reach a later container with the same ID.

use std::collections::HashMap;

use crate::failure::Failure;
use crate::keeper::base::Base;
use crate::keeper::container::Container;
use crate::keeper::poll::Serial;
use crate::keeper::unreadable::UnreadableRecords;
use crate::limits::CONTAINERS_MAX;
use crate::spec::ContainerId;
use crate::state::ContainerState;

#[derive(Debug, Default)]
pub(super) struct ContainerTable {
    by_serial: HashMap<Serial, Box<Container>>,
    serials: HashMap<ContainerId, Serial>,
    last_serial: Serial,
    unreadable: UnreadableRecords,
}

impl ContainerTable {
    pub(super) fn len(&self) -> usize {
        self.by_serial.len()
    }

    pub(super) fn has_had_container(&self) -> bool {
        self.last_serial > 0
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Container> {
        self.by_serial.values().map(Box::as_ref)
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Container> {
        self.by_serial.values_mut().map(Box::as_mut)
    }

    pub(super) fn get_mut(&mut self, serial: Serial) -> Option<&mut Container> {
        self.by_serial.get_mut(&serial).map(Box::as_mut)
    }

    /// Finds the container that a request names. Fails if there is none, or if its record is unreadable.
    pub(super) fn find(&self, id: &ContainerId) -> Result<&Container, Failure> {
        self.unreadable.check(id)?;
        let container = self.serials.get(id).and_then(|serial| self.by_serial.get(serial));
        container.map(Box::as_ref).ok_or_else(|| not_found(id))
    }

    /// Like [`Self::find`], with mutable access.
    pub(super) fn find_mut(&mut self, id: &ContainerId) -> Result<&mut Container, Failure> {
        self.unreadable.check(id)?;
        self.by_id_mut(id).ok_or_else(|| not_found(id))
    }

    /// Finds a container that has not exited. Any other counts as missing.
    pub(super) fn find_live(&mut self, id: &ContainerId) -> Result<&mut Container, Failure> {
        let live = self.by_id_mut(id).filter(|container| container.is_live());
        live.ok_or_else(|| not_found(id))
    }

    fn by_id_mut(&mut self, id: &ContainerId) -> Option<&mut Container> {
        let serial = *self.serials.get(id)?;
        self.get_mut(serial)
    }

    /// Returns the states of the containers that clients see.
    pub(super) fn list(&self, base: &Base) -> Vec<ContainerState> {
        self.iter()
            .filter(|container| container.is_listed())
            .map(|container| container.state(base))
            .chain(self.unreadable.running_containers(&base.host))
            .collect()
    }

    pub(super) fn unreadable(&self) -> &UnreadableRecords {
        &self.unreadable
    }

    pub(super) fn set_unreadable(&mut self, unreadable: UnreadableRecords) {
        self.unreadable = unreadable;
    }

    /// Fails if a new container cannot have this ID, or if the table is full.
    pub(super) fn admit(&mut self, id: &ContainerId) -> Result<(), Failure> {
        self.unreadable.check(id)?;
        // An unreadable record that was removed must not be confused with the new one at the same path.
        self.unreadable.forget(id);
        if self.serials.contains_key(id) {
            return Err(Failure::AlreadyExists { id: id.clone() });
        }
        if self.len() >= CONTAINERS_MAX {
            return Err(Failure::Full {
                what: "containers".to_owned(),
                held: self.len(),
            });
        }
        Ok(())
    }

    /// Assigns a serial number to a container that is about to be inserted.
    pub(super) fn register(&mut self, id: &ContainerId) -> Serial {
        self.last_serial += 1;
        self.serials.insert(id.clone(), self.last_serial);
        self.last_serial
    }

    /// Inserts a newly registered container, or puts back one that was taken out.
    pub(super) fn insert(&mut self, container: Box<Container>) {
        self.by_serial.insert(container.serial, container);
    }

    /// Takes a container out for the caller to insert again. Its ID stays registered.
    pub(super) fn take_out(&mut self, serial: Serial) -> Option<Box<Container>> {
        self.by_serial.remove(&serial)
    }

    /// Removes a container and frees its ID, if nothing is left to clean up or to report.
    pub(super) fn remove_if_finished(&mut self, serial: Serial) -> Option<Box<Container>> {
        if !self.by_serial.get(&serial)?.can_be_forgotten() {
            return None;
        }
        let container = self.by_serial.remove(&serial)?;
        self.serials.remove(&container.record.id);
        Some(container)
    }
}

fn not_found(id: &ContainerId) -> Failure {
    Failure::NotFound { id: id.clone() }
}
