//! Updates container states from the events of the keeper, the process that starts and reaps all containers.
//!
//! If a container has an owner, such as the agent, its exit is reported to that owner. Other exits are queued for the
//! engine's supervisor. A container's mounts and endpoint are released before anyone learns of its exit.
//!
//! This runs on its own thread, because the keeper's client blocks. It never takes a container's lock. After missing
//! events, it catches up from the keeper's container list.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Weak};

use shoal_network::HostNetworks;
use shoal_proto::model::Timestamp;
use shoal_runtime::client::{Events, Keeper, Takeover};
use shoal_runtime::state::Event;
use shoal_spawn::boxed;
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use crate::base::Base;
use crate::containers::Containers;
use crate::exec::Execs;
use crate::gate::StartGate;
use crate::held::HeldSockets;
use crate::keeper::{exit_info, state_of};
use crate::limits::ENDPOINT_RELEASE_WAIT;
use crate::notifier::Notifier;
use crate::volumes::Mounts;
use crate::{ContainerError, ExitInfo, Notification, Owner, RunState};

/// Handles the keeper's events until the engine is dropped.
pub(crate) fn follow_keeper(follower: &Weak<KeeperEvents>, events: &Events) {
    if let Some(follower) = follower.upgrade() {
        follower.log_takeover();
        follower.log_unreadable_records();
    }
    let query_keeper_pid = |follower: &KeeperEvents| follower.keeper.info().ok().map(|info| info.pid);
    let mut known_pid = follower.upgrade().and_then(|follower| query_keeper_pid(&follower));
    while let Some(event) = events.next() {
        let Some(follower) = follower.upgrade() else { return };
        // `Lagged` means that events were lost, perhaps because the keeper was replaced. A keeper with another PID
        // holds no sockets, so they must be handed over again.
        let current_pid = if event == Event::Lagged {
            query_keeper_pid(&follower)
        } else {
            None
        };
        follower.handle_event(event);
        if current_pid.is_some() && current_pid != known_pid {
            known_pid = current_pid;
            follower.sockets.hold_all_sockets();
        }
    }
}

#[derive(Debug)]
pub(crate) struct KeeperEvents {
    /// Sends the IDs of exited containers to the supervisor.
    exits: mpsc::Sender<String>,
    containers: Arc<Containers>,
    keeper: Keeper,
    networks: HostNetworks,
    runtime: Handle,
    gate: Arc<StartGate>,
    notifier: Arc<Notifier>,
    execs: Arc<Execs>,
    mounts: Arc<Mounts>,
    sockets: Arc<HeldSockets>,
}

impl KeeperEvents {
    pub(crate) fn new(
        base: &Base,
        execs: Arc<Execs>,
        mounts: Arc<Mounts>,
        sockets: Arc<HeldSockets>,
        exits: mpsc::Sender<String>,
    ) -> Self {
        Self {
            exits,
            containers: base.containers.clone(),
            keeper: base.keeper.clone(),
            networks: base.networks.clone(),
            runtime: Handle::current(),
            gate: base.gate.clone(),
            notifier: base.notifier.clone(),
            execs,
            mounts,
            sockets,
        }
    }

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
                let pid = i32::try_from(pid).unwrap_or_default();
                let started_at = Timestamp(at.as_nanos());
                self.containers
                    .record_start(id.as_str(), RunState::Running { pid, started_at });
            }
            Event::Exited { id, status } => self.on_exited(id.as_str(), exit_info(&status)),
            Event::ExecExited { id, exec, termination } => {
                self.execs.on_exec_exited(id.as_str(), &exec, termination.code())
            }
            Event::OomKilled { id } => self.containers.publish(id.as_str(), "oom", BTreeMap::new()),
            Event::Lagged => self.catch_up(),
        }
    }

    fn on_exited(&self, id: &str, exit: ExitInfo) {
        let Some(view) = self.containers.get(id).filter(|view| !view.state.is_finished()) else {
            return;
        };
        self.containers.save_exit(id, &exit);
        self.execs.finish_execs(id);
        // Release the mounts before anyone learns of the exit and starts the container again.
        self.mounts.release_mounts(id);
        // Notify a supervising client before the state changes, so that it knows the exit status when its stop request
        // returns.
        if view.record.owner == Owner::Client {
            let exited = Notification::Exited {
                exit: exit.clone(),
                log: view.record.log.path.clone(),
            };
            self.notifier.notify(view.record.key, exited);
        } else if view.state.is_running() {
            self.release_endpoint(id);
        }
        let has_run = exit.started_at != Timestamp::default();
        let run_seconds = if has_run {
            exit.finished_at.since(exit.started_at).as_secs()
        } else {
            0
        };
        let attributes = BTreeMap::from([
            ("exitCode".to_owned(), exit.code.to_string()),
            ("execDuration".to_owned(), run_seconds.to_string()),
        ]);
        let was_started = has_run || view.state.is_running();
        let may_restart = || was_started && self.gate.check_not_shutting_down().is_ok();
        self.containers.record_exit(id, exit, attributes, may_restart);
        if view.record.owner != Owner::Client {
            // If the supervisor has stopped, the next daemon handles the exit.
            let _stopped = self.exits.blocking_send(id.to_owned());
        }
    }

    /// Closes a container's network endpoint, and waits a limited time for that. A failure is ignored, because the
    /// supervisor does this again under the container's lock and logs it.
    fn release_endpoint(&self, id: &str) {
        let (done, finished) = std::sync::mpsc::sync_channel(1);
        let networks = self.networks.clone();
        let id = id.to_owned();
        let release = self.runtime.spawn(boxed(
            async move { drop(done.send(networks.close_endpoint(&id).await)) },
        ));
        if finished.recv_timeout(ENDPOINT_RELEASE_WAIT).is_err() {
            release.abort();
        }
    }

    /// Recovers from lost events: compares the unfinished containers with the keeper's list, and records what has
    /// changed.
    fn catch_up(&self) {
        // Read before the keeper's list, which would otherwise lack the containers that are created in between.
        let unfinished: Vec<_> = self
            .containers
            .all()
            .into_iter()
            .filter(|view| !view.state.is_finished())
            .collect();
        let mut live: HashMap<_, _> = match self.keeper.list() {
            Ok(live) => live
                .into_iter()
                .map(|state| (state.id.as_str().to_owned(), state))
                .collect(),
            // Giving up is safe, because the next connection begins with another `Lagged` event.
            Err(error) => {
                tracing::warn!(error = &error as &dyn std::error::Error, "the keeper does not respond");
                return;
            }
        };
        self.log_unreadable_records();
        for view in unfinished {
            let id = view.record.id.as_str();
            let state_in_keeper = state_of(live.remove(id), None);
            match (state_in_keeper, view.state) {
                (running @ RunState::Running { .. }, _) => self.containers.record_start(id, running),
                (RunState::Exited(exit), _) => self.on_exited(id, exit),
                (RunState::Lost, RunState::Running { started_at, .. }) => {
                    let exit = ExitInfo::unobserved("the container exited while no keeper was running");
                    self.on_exited(id, ExitInfo { started_at, ..exit });
                }
                _ => {}
            }
        }
    }

    /// Notices when an unreadable container exits.
    fn observe_unreadable(&self, event: &Event) {
        let is_relevant = match event {
            Event::Exited { id, .. } => self.containers.unreadable().contains(id.as_str()),
            event => matches!(event, Event::Lagged),
        };
        if is_relevant && let Err(error) = self.refresh_unreadable() {
            tracing::warn!(
                error = &error as &dyn std::error::Error,
                "failed to get the state of unreadable containers"
            );
        }
    }

    /// Asks the keeper about the containers whose files cannot be parsed, and records the exits among them.
    pub(crate) fn refresh_unreadable(&self) -> Result<(), ContainerError> {
        let live = self.containers.unreadable().live();
        if live.is_empty() {
            return Ok(());
        }
        let states = self.keeper.list()?;
        for id in live {
            let in_keeper = states.iter().find(|state| state.id.as_str() == id).cloned();
            let exit = match state_of(in_keeper, None) {
                RunState::Exited(exit) => exit,
                RunState::Lost => ExitInfo::unobserved(""),
                _ => continue,
            };
            self.containers.unreadable().record_exit(&id, exit.clone(), |owner| {
                self.mounts.release_mounts(&id);
                if let Some(key) = owner {
                    self.notifier.notify(key, Notification::Exited { exit, log: None });
                }
            });
        }
        Ok(())
    }
}
