//! Follows the keeper's events: updates container states, notifies owners of exits and publishes engine events.
//!
//! This runs on its own thread, because the keeper's client blocks. It never takes a container's lock. After missing
//! events, it catches up from the keeper's container list.

use std::collections::{BTreeMap, HashMap};
use std::sync::Weak;
use std::sync::atomic::Ordering;

use shoal_proto::model::Timestamp;
use shoal_runtime::client::{Events, Takeover};
use shoal_runtime::signal::Signal;
use shoal_runtime::state::{ContainerState, ContainerStatus, Event, ExitStatus};

use crate::engine::Inner;
use crate::{ExitInfo, Notification, Owner, RestartPolicy, RunState};

/// Runs until the engine is dropped.
pub(crate) fn follow_keeper(engine: &Weak<Inner>, events: &Events) {
    if let Some(engine) = engine.upgrade() {
        engine.log_takeover();
        engine.log_unreadable_records();
    }
    let pid_of = |engine: &Inner| engine.keeper.info().ok().map(|info| info.pid);
    let mut keeper = engine.upgrade().and_then(|engine| pid_of(&engine));
    while let Some(event) = events.next() {
        let Some(engine) = engine.upgrade() else { return };
        let current = matches!(event, Event::Lagged).then(|| pid_of(&engine)).flatten();
        engine.handle_event(event);
        if current.is_some() && current != keeper {
            keeper = current;
            engine.hold_all_sockets();
        }
    }
}

impl Inner {
    fn log_takeover(&self) {
        match self.keeper.takeover() {
            Takeover::NotNeeded => {}
            Takeover::Done => tracing::info!("the installed shoal-runtime took over from the running keeper"),
            Takeover::Failed(reason) => tracing::warn!(
                ?reason,
                "the installed shoal-runtime could not take over; continuing with the previous keeper"
            ),
        }
    }

    fn log_unreadable_records(&self) {
        // If the keeper is unreachable, the next connection calls this again through `catch_up`.
        for record in self.keeper.unreadable_records().unwrap_or_default() {
            tracing::error!(
                path = %record.path.display(),
                reason = ?record.reason,
                "the keeper cannot read a container record; the container and its files are left untouched"
            );
        }
    }

    fn handle_event(&self, event: Event) {
        self.observe_unreadable(&event);
        match event {
            Event::Started { id, pid, at } => {
                let (pid, started_at) = (i32::try_from(pid).unwrap_or_default(), Timestamp(at.as_nanos()));
                self.on_started(id.as_str(), RunState::Running { pid, started_at });
            }
            Event::Exited { id, status } => self.on_exited(id.as_str(), exit_info(&status)),
            Event::ExecExited { id, exec, termination } => self.on_exec_exited(id.as_str(), &exec, termination.code()),
            Event::OomKilled { id } => self.publish(id.as_str(), "oom", BTreeMap::new()),
            Event::Lagged => self.catch_up(),
        }
    }

    /// Like `on_exited`, it publishes the event inside the change of state. A client that sees the event then finds the
    /// new state, and a request that waits for the state publishes its own event later.
    fn on_started(&self, id: &str, running: RunState) {
        self.index.with_entry(id, |entry| {
            if matches!(*entry.state.borrow(), RunState::Created { .. }) {
                self.publish_for(&entry.record, "start", BTreeMap::new());
                entry.restart.pending = None;
                entry.set_state(running);
            }
        });
    }

    fn on_exited(&self, id: &str, exit: ExitInfo) {
        let Some(view) = self.index.get(id).filter(|view| !view.state.is_finished()) else { return };
        self.save_exit(id, &exit);
        self.finish_execs(id);
        // Before anyone learns of the exit and starts the container again.
        self.release_mounts(id);
        // Before the state changes, so that the owner knows the exit status when its stop request returns.
        if view.record.owner == Owner::Client {
            self.notify(view.record.key, Notification::Exited(exit.clone()));
        }
        let has_run = exit.started_at != Timestamp::default();
        let duration = if has_run { exit.finished_at.since(exit.started_at).as_secs() } else { 0 };
        let attributes = [("exitCode", exit.code.to_string()), ("execDuration", duration.to_string())];
        self.index.with_entry(id, |entry| {
            self.publish_for(&entry.record, "die", attributes.map(|(key, value)| (key.to_owned(), value)).into());
            if !entry.state.borrow().is_finished() {
                let may_restart = (has_run || view.state.is_running()) && !self.shutting_down.load(Ordering::SeqCst);
                let policy = if may_restart { entry.restart_policy() } else { RestartPolicy::No };
                entry.restart.on_exit(policy, &exit);
                entry.set_state(RunState::Exited(exit));
            }
        });
        if view.record.owner != Owner::Client {
            // If the supervisor has stopped, the next daemon handles the exit.
            let _stopped = self.exits.blocking_send(id.to_owned());
        }
    }

    pub(crate) fn save_exit(&self, id: &str, exit: &ExitInfo) {
        if let Err(error) = self.roots.dir(id).save_exit(exit) {
            tracing::warn!(container = %id, error = &error as &dyn std::error::Error, "failed to save the exit status");
        }
    }

    fn catch_up(&self) {
        // Read before the keeper's list, which would otherwise lack the containers that are created in between.
        let unfinished: Vec<_> = self.index.all().into_iter().filter(|view| !view.state.is_finished()).collect();
        let mut live: HashMap<_, _> = match self.keeper.list() {
            Ok(live) => live.into_iter().map(|state| (state.id.as_str().to_owned(), state)).collect(),
            // The next connection begins with another `Lagged`.
            Err(error) => {
                tracing::warn!(error = &error as &dyn std::error::Error, "the keeper does not respond");
                return;
            }
        };
        self.log_unreadable_records();
        for view in unfinished {
            let id = view.record.id.as_str();
            match (state_of(live.remove(id), None), view.state) {
                (running @ RunState::Running { .. }, _) => self.on_started(id, running),
                (RunState::Exited(exit), _) => self.on_exited(id, exit),
                (RunState::Lost, RunState::Running { started_at, .. }) => {
                    let exit = ExitInfo::unobserved("the container exited while no keeper was running");
                    self.on_exited(id, ExitInfo { started_at, ..exit });
                }
                _ => {}
            }
        }
    }
}

/// A container's state according to the keeper or, if the keeper does not know it, to its saved exit status.
pub(crate) fn state_of(live: Option<ContainerState>, saved_exit: Option<&ExitInfo>) -> RunState {
    let Some(live) = live else { return saved_exit.cloned().map_or(RunState::Lost, RunState::Exited) };
    // A process that is just exiting has no PID.
    let pid = live.pid.and_then(|pid| i32::try_from(pid).ok()).unwrap_or_default();
    match live.status {
        ContainerStatus::Created => RunState::Created { pid },
        ContainerStatus::Running { started_at } => {
            RunState::Running { pid, started_at: Timestamp(started_at.as_nanos()) }
        }
        // The saved status also says why a start failed.
        ContainerStatus::Exited(status) => RunState::Exited(saved_exit.cloned().unwrap_or_else(|| exit_info(&status))),
    }
}

fn exit_info(status: &ExitStatus) -> ExitInfo {
    ExitInfo {
        code: status.code(),
        signal: status.signal().map(Signal::number),
        oom_killed: status.oom_killed,
        started_at: Timestamp(status.started_at.map_or(0, |at| at.as_nanos())),
        finished_at: Timestamp(status.finished_at.as_nanos()),
        error: String::new(),
    }
}
