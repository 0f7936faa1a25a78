//! Keeps two containers with the same script from starting their servers at the same moment.
//!
//! A server creates its memory segment, syncs its lock file, and only then marks the segment as PostgreSQL's. Another
//! server that looks in between takes the segment for a stranger's, and starts too. Two servers that start together are
//! likely to meet there, because the file system completes their earlier syncs at once.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::command::is_server;
use super::processes::ipc_namespace;
use crate::containers::Containers;
use crate::events::now;
use crate::limits::{POSTGRES_START_GAP, POSTGRES_START_POLL_INTERVAL};
use crate::{ContainerView, RunState};

#[derive(Debug)]
pub(crate) struct StartGap {
    containers: Arc<Containers>,
    /// The scripts whose containers are being started, and so do not count as running yet.
    starting: Mutex<Vec<Script>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Script {
    command: Vec<String>,
    /// Containers have the same IPC namespace if they could serve the same data.
    namespace: PathBuf,
}

/// Holds back the other containers with the script until it is dropped.
#[derive(Debug)]
pub(crate) struct ScriptStart<'a> {
    gap: &'a StartGap,
    script: Script,
}

impl Drop for ScriptStart<'_> {
    fn drop(&mut self) {
        self.gap.starting().retain(|script| *script != self.script);
    }
}

impl StartGap {
    pub(crate) fn new(containers: Arc<Containers>) -> Self {
        Self {
            containers,
            starting: Mutex::default(),
        }
    }

    /// Waits until every other container with the same script has run for [`POSTGRES_START_GAP`], or has exited. The
    /// container must have its process. The caller keeps the result until it runs, or its start has failed.
    pub(crate) async fn wait(&self, id: &str) -> Option<ScriptStart<'_>> {
        let view = self.containers.inspect(id).ok()?;
        // A second container whose command is the server itself has been refused.
        if !view.record.options.may_run_postgres || is_server(&view.record.config) {
            return None;
        }
        let RunState::Created { pid } = view.state else {
            return None;
        };
        let script = Script {
            command: view.record.command.clone(),
            namespace: ipc_namespace(pid)?,
        };
        while !self.try_to_begin(&script) {
            tokio::time::sleep(POSTGRES_START_POLL_INTERVAL).await;
        }
        Some(ScriptStart { gap: self, script })
    }

    fn try_to_begin(&self, script: &Script) -> bool {
        let mut starting = self.starting();
        let views = self.containers.all();
        if starting.contains(script) || views.iter().any(|view| has_just_started(view, script)) {
            return false;
        }
        starting.push(script.clone());
        true
    }

    fn starting(&self) -> MutexGuard<'_, Vec<Script>> {
        self.starting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn has_just_started(view: &ContainerView, script: &Script) -> bool {
    let RunState::Running { pid, started_at } = view.state else {
        return false;
    };
    let is_recent = (started_at..started_at + POSTGRES_START_GAP).contains(&now());
    is_recent && view.record.command == script.command && ipc_namespace(pid).as_ref() == Some(&script.namespace)
}
