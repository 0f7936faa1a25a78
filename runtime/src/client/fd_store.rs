//! Keeps duplicates of the file descriptors that would otherwise close when the keeper exits. Without them, a container
//! with a terminal would get a hangup and one that reads stdin would see EOF. They are passed to the next keeper.

use std::collections::HashMap;
use std::os::fd::OwnedFd;
use std::sync::{Mutex, PoisonError};

use crate::spec::ContainerId;
use crate::state::Event;
use crate::wire::{StoredFd, StoredFdKind};

/// Stored descriptors by container. The lock is never held while waiting.
#[derive(Debug, Default)]
pub(super) struct FdStore {
    held: Mutex<HashMap<(ContainerId, StoredFdKind), OwnedFd>>,
}

impl FdStore {
    pub(super) fn insert(&self, stored: StoredFd, descriptor: OwnedFd) {
        self.held.lock().unwrap_or_else(PoisonError::into_inner).insert((stored.id, stored.what), descriptor);
    }

    /// Releases a container's descriptors when it exits.
    pub(super) fn handle_event(&self, event: &Event) {
        if let Event::Exited { id, .. } = event {
            self.release(id, StoredFdKind::Terminal);
            self.release(id, StoredFdKind::Stdin);
        }
    }

    pub(super) fn release(&self, id: &ContainerId, what: StoredFdKind) {
        self.held.lock().unwrap_or_else(PoisonError::into_inner).remove(&(id.clone(), what));
    }

    /// Returns duplicates of the terminal masters, for a new keeper.
    pub(super) fn terminals(&self) -> Vec<(ContainerId, OwnedFd)> {
        let held = self.held.lock().unwrap_or_else(PoisonError::into_inner);
        held.iter()
            .filter(|((_, what), _)| *what == StoredFdKind::Terminal)
            .filter_map(|((id, _), descriptor)| Some((id.clone(), descriptor.try_clone().ok()?)))
            .collect()
    }
}
