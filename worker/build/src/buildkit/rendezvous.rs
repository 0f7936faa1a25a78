//! A table in which calls wait for each other. A client opens its session, starts its build and asks for progress
//! concurrently, so a call may name something that has not arrived yet.

use std::collections::HashMap;

use tokio::sync::watch;
use tonic::Status;

use super::limits::{RENDEZVOUS_ENTRIES_MAX, RENDEZVOUS_TIMEOUT};

#[derive(Clone, Debug)]
pub(super) struct Rendezvous<T> {
    /// What the entries are, for error messages.
    noun: &'static str,
    entries: watch::Sender<HashMap<String, T>>,
}

/// Removes its entry when it is dropped.
pub(super) struct Registration<'a, T> {
    table: &'a Rendezvous<T>,
    id: String,
}

impl<T: Clone> Rendezvous<T> {
    pub(super) fn new(noun: &'static str) -> Self {
        Self {
            noun,
            entries: watch::Sender::new(HashMap::new()),
        }
    }

    /// Adds an entry. Fails if the ID is in use or the table is full.
    pub(super) fn register(&self, id: String, value: T) -> Result<Registration<'_, T>, Status> {
        let noun = self.noun;
        let mut refusal = None;
        self.entries.send_if_modified(|entries| {
            if entries.contains_key(&id) {
                refusal = Some(Status::already_exists(format!("{noun} {id:?} exists already")));
            } else if entries.len() >= RENDEZVOUS_ENTRIES_MAX {
                let message = format!("more than {RENDEZVOUS_ENTRIES_MAX} {noun}s are open: run fewer builds at once");
                refusal = Some(Status::resource_exhausted(message));
            } else {
                entries.insert(id.clone(), value);
            }
            refusal.is_none()
        });
        match refusal {
            Some(refusal) => Err(refusal),
            None => Ok(Registration { table: self, id }),
        }
    }

    pub(super) fn get(&self, id: &str) -> Option<T> {
        self.entries.borrow().get(id).cloned()
    }

    /// Returns an entry, waiting a limited time for it to be added.
    pub(super) async fn find(&self, id: &str) -> Result<T, Status> {
        let mut entries = self.entries.subscribe();
        let added = entries.wait_for(|entries| entries.contains_key(id));
        let found = match tokio::time::timeout(RENDEZVOUS_TIMEOUT, added).await {
            Ok(Ok(entries)) => entries.get(id).cloned(),
            _ => None,
        };
        found.ok_or_else(|| Status::not_found(format!("no such {} {id:?}", self.noun)))
    }
}

impl<T> Drop for Registration<'_, T> {
    fn drop(&mut self) {
        self.table.entries.send_modify(|entries| drop(entries.remove(&self.id)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_entry_is_found_by_a_call_that_came_first() {
        let table = Rendezvous::new("build");
        let (found, registration) = tokio::join!(biased; table.find("a"), async { table.register("a".into(), 1) });
        assert_eq!(found.unwrap(), 1);

        assert!(table.register("a".into(), 2).is_err());
        assert_eq!(table.find("a").await.unwrap(), 1);
        drop(registration);
        assert!(table.register("a".into(), 2).is_ok());
    }
}
