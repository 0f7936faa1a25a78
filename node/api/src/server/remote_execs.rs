//! Remembers the node of each exec that was created through this manager, because later requests name only the exec.

use std::collections::VecDeque;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::RemoteNode;
use crate::limits::REMOTE_EXECS_MAX;

/// An exec on another node.
#[derive(Debug)]
pub(super) struct RemoteExec {
    id: String,
    pub(super) container: String,
    pub(super) node: Arc<dyn RemoteNode>,
    /// The connection to the node was lost during the exec's output. Inspect then reports a failure: the process may
    /// still be running, and clients would take its missing exit code for 0.
    pub(super) is_lost: AtomicBool,
}

/// The most recent execs, oldest first.
#[derive(Clone, Default)]
pub(super) struct RemoteExecs(Arc<Mutex<VecDeque<Arc<RemoteExec>>>>);

impl RemoteExecs {
    /// Remembers an exec. At the limit, forgets the oldest exec that no request is using, or else the oldest of all.
    pub(super) fn insert(&self, id: String, container: String, node: Arc<dyn RemoteNode>) {
        let mut execs = self.lock();
        if execs.len() >= REMOTE_EXECS_MAX {
            let unused = execs.iter().position(|exec| Arc::strong_count(exec) == 1);
            execs.remove(unused.unwrap_or(0));
        }
        execs.push_back(Arc::new(RemoteExec {
            id,
            container,
            node,
            is_lost: AtomicBool::new(false),
        }));
    }

    pub(super) fn get(&self, id: &str) -> Option<Arc<RemoteExec>> {
        self.lock().iter().rfind(|exec| exec.id == id).cloned()
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<Arc<RemoteExec>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ApiError, UpgradedConnection};

    #[derive(Debug)]
    struct Unreachable;

    #[shoal_boxed_async::boxed_async]
    impl RemoteNode for Unreachable {
        fn name(&self) -> &'static str {
            "node"
        }

        async fn connect(&self) -> Result<Box<dyn UpgradedConnection>, ApiError> {
            Err(ApiError::unavailable("unreachable"))
        }
    }

    #[test]
    fn the_oldest_unused_exec_is_forgotten() {
        let execs = RemoteExecs::default();
        execs.insert("attached".to_owned(), String::new(), Arc::new(Unreachable));
        let _attached = execs.get("attached").unwrap();
        for number in 0..REMOTE_EXECS_MAX {
            execs.insert(number.to_string(), String::new(), Arc::new(Unreachable));
        }
        assert_eq!(execs.lock().len(), REMOTE_EXECS_MAX);
        assert_eq!(
            ["attached", "0", "1"].map(|id| execs.get(id).is_some()),
            [true, false, true]
        );
    }
}
