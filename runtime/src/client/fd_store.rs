//! Keeps duplicates of the file descriptors that would otherwise close when the keeper exits. Without them, a container
//! with a terminal would get a hangup and one that reads stdin would see EOF. They are passed to the next keeper.

use std::collections::HashMap;
use std::os::fd::OwnedFd;
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::spec::ContainerId;
use crate::state::Event;
use crate::wire::{StoredFd, StoredFdKind};

/// `None` marks a stdin that has been closed for the rest of the container's run.
type Held = HashMap<(ContainerId, StoredFdKind), Option<OwnedFd>>;

/// Stored descriptors by container. The lock is never held while waiting.
#[derive(Debug, Default)]
pub(super) struct FdStore {
    held: Mutex<Held>,
}

impl FdStore {
    fn lock(&self) -> MutexGuard<'_, Held> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn insert(&self, stored: StoredFd, descriptor: OwnedFd) {
        let key = (stored.id, stored.what);
        let mut held = self.lock();
        let is_closed = held.get(&key).is_some_and(Option::is_none);
        if !is_closed {
            held.insert(key, Some(descriptor));
        }
    }

    /// Releases a container's descriptors when it exits.
    pub(super) fn handle_event(&self, event: &Event) {
        if let Event::Exited { id, .. } = event {
            self.release(id, StoredFdKind::Terminal);
            self.release(id, StoredFdKind::Stdin);
        }
    }

    pub(super) fn release(&self, id: &ContainerId, what: StoredFdKind) {
        self.lock().remove(&(id.clone(), what));
    }

    /// Closes the duplicate of a container's stdin. The keeper sends duplicates asynchronously, so it may not have
    /// arrived yet. This leaves a marker, which makes `insert` close a late one.
    pub(super) fn close_stdin(&self, id: &ContainerId) {
        self.lock().insert((id.clone(), StoredFdKind::Stdin), None);
    }

    /// Returns duplicates of the terminal masters, for a new keeper.
    pub(super) fn terminals(&self) -> Vec<(ContainerId, OwnedFd)> {
        let mut terminals = Vec::new();
        for ((id, kind), descriptor) in self.lock().iter() {
            if *kind == StoredFdKind::Terminal
                && let Some(master) = descriptor
                && let Ok(duplicate) = master.try_clone()
            {
                terminals.push((id.clone(), duplicate));
            }
        }
        terminals
    }
}

#[cfg(test)]
mod tests {
    use std::io::{ErrorKind, Read};
    use std::os::unix::net::UnixStream;

    use super::*;

    #[test]
    fn a_closed_stdin_ends_even_if_its_duplicate_arrives_late() {
        for is_late in [false, true] {
            let store = FdStore::default();
            let id = ContainerId::for_plugin("cat").unwrap();
            let (mut reader, writer) = UnixStream::pair().unwrap();
            reader.set_nonblocking(true).unwrap();
            if is_late {
                store.close_stdin(&id);
            }
            store.insert(
                StoredFd {
                    id: id.clone(),
                    what: StoredFdKind::Stdin,
                },
                writer.into(),
            );
            if !is_late {
                assert_eq!(reader.read(&mut [0]).unwrap_err().kind(), ErrorKind::WouldBlock);
                store.close_stdin(&id);
            }
            assert_eq!(reader.read(&mut [0]).unwrap(), 0);
        }
    }
}
