//! Performs the steps of one group until it serves in one system. A step that fails turns the group around, once.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures_util::future::try_join;
use shoal_client::limits::STABLE_FOR;
use shoal_client::task_logs::print_task_tail;
use shoal_console::error::Error;
use shoal_console::limits::TRANSIENT_ERROR_TIMEOUT;
use shoal_console::streams::{note, print_line};
use shoal_fs::chain;
use shoal_hosts::runner;

use super::members::Members;
use super::volumes::{self, Copier};
use super::{Originals, containers, services};
use crate::fleet::Fleet;
use crate::limits::{CUTOVER_POLL_INTERVAL, CUTOVER_STOP_TIMEOUT};
use crate::state::Record;
use crate::step::{self, Conflict, Phase, Seen, Step, System};

pub(super) struct Driver<'a> {
    fleet: &'a Fleet,
    /// `None` in a revert.
    originals: Option<Originals<'a>>,
    record: Record,
    /// The stored record may differ, as after a write whose response was lost. No step is taken until it is written again.
    is_unsaved: bool,
    /// How long the members may take to become ready.
    timeout: Duration,
    copier: Copier,
    last: Option<Step>,
    /// The step that was announced last, and when.
    current: Option<(Step, Instant)>,
    /// When each of Shoal's tasks and containers was first seen ready.
    ready_since: BTreeMap<String, Instant>,
}

/// Both systems' members at one moment, and what keeps each side from being ready.
struct View {
    members: [Members; 2],
    unready: [Option<String>; 2],
}

impl<'a> Driver<'a> {
    pub(super) fn new(fleet: &'a Fleet, originals: Option<Originals<'a>>, record: Record, timeout: Duration) -> Self {
        Self {
            fleet,
            originals,
            record,
            is_unsaved: false,
            timeout,
            copier: Copier::default(),
            last: None,
            current: None,
            ready_since: BTreeMap::new(),
        }
    }

    pub(super) async fn run(mut self, goal: System) -> Result<(), Error> {
        let name = self.record.group.name.clone();
        let mut outcome = self.reach(goal).await;
        if let Err(error) = &outcome
            && let Some(other) = step::fallback(self.record.phase, goal)
        {
            note(&format!("{name}: {}; going back to {other}", chain(error)));
            if other == System::Docker {
                self.record.failure = chain(error);
                self.is_unsaved = true;
            }
            if let Err(second) = self.reach(other).await {
                outcome = Error::all(outcome.err().into_iter().chain([second]).collect());
            }
        }
        let Record { phase, failure, .. } = &self.record;
        if !matches!(phase, Phase::Docker | Phase::Shoal) {
            note(&format!(
                "WARNING: group {name} may be down. To continue, run the same command again."
            ));
        }
        if outcome.is_ok() && !failure.is_empty() {
            return Err(Error::Task {
                message: format!("group {name} went back to Docker: {failure}"),
                hint: "correct that, and run the command again".to_owned(),
            });
        }
        outcome
    }

    /// Outlasts an election or the restart of a daemon. Each attempt decides from a new view.
    async fn reach(&mut self, goal: System) -> Result<(), Error> {
        self.last = None;
        let mut failing_since = None;
        while self.last != Some(Step::Done) {
            match self.advance(goal).await {
                Ok(()) => failing_since = None,
                Err(error) => {
                    let since = *failing_since.get_or_insert_with(Instant::now);
                    if !error.is_transient() || since.elapsed() > TRANSIENT_ERROR_TIMEOUT {
                        return Err(error);
                    }
                    runner::follow()?.pause().await?;
                }
            }
        }
        Ok(())
    }

    async fn advance(&mut self, goal: System) -> Result<(), Error> {
        if self.is_unsaved {
            self.record.store(self.fleet).await?;
            self.is_unsaved = false;
        }
        let view = self.view().await?;
        let [docker, shoal] = [0, 1].map(|side| view.members[side].side(view.unready[side].is_none()));
        let is_changed = view.members[0].changed(&self.record).is_some();
        let is_removed = view.members[0].removed(&self.record.group).is_some();
        let seen = Seen {
            docker,
            shoal,
            is_changed,
            is_removed,
        };
        let step = step::next(self.record.phase, goal, self.last, &seen);
        if self.current.is_none_or(|(current, _)| current != step) {
            self.current = Some((step, Instant::now()));
            // A closed output must not leave the group down.
            let _ignored = describe(step, goal).map(|text| print_line(&format!("{}: {text}", self.record.group.name)));
        }
        self.perform(step, &view).await?;
        self.last = Some(step);
        Ok(())
    }

    async fn view(&mut self) -> Result<View, Error> {
        let read = |system| Members::read(self.fleet, system, &self.record.group);
        let (docker, shoal) = try_join(read(System::Docker), read(System::Shoal)).await?;
        let ready_since = &mut self.ready_since;
        let mut is_stable = |id: String| ready_since.entry(id).or_insert_with(Instant::now).elapsed() >= STABLE_FOR;
        let unready = [
            docker.unready(&self.record, &mut |_| true),
            shoal.unready(&self.record, &mut is_stable),
        ];
        Ok(View {
            members: [docker, shoal],
            unready,
        })
    }

    async fn perform(&mut self, step: Step, view: &View) -> Result<(), Error> {
        let fleet = self.fleet;
        let members = |system: System| &view.members[system as usize];
        match step {
            Step::Enter(phase) => self.enter(phase).await,
            Step::CopyLive(from) => {
                if from == System::Shoal {
                    services::warn_of_updates(members(from));
                }
                services::locate(fleet, members(from), &mut self.record.group).await?;
                self.copy(from, false).await
            }
            Step::CopyFinal(from) => self.copy(from, true).await,
            Step::Stop(system) => {
                // Only the tasks show where the data is, and Docker deletes them.
                services::locate(fleet, members(system), &mut self.record.group).await?;
                self.record.store(fleet).await?;
                services::stop(fleet, members(system)).await?;
                containers::stop(fleet, members(system)).await
            }
            Step::AwaitStop(system) => {
                let name = members(system).busy().unwrap_or_default();
                self.wait(
                    CUTOVER_STOP_TIMEOUT,
                    format!("{name} has not stopped in {system}"),
                    "stop it by hand",
                )
                .await
            }
            Step::Start(system) => {
                match system {
                    System::Docker => services::start_in_docker(fleet, members(system), &self.record.group).await?,
                    System::Shoal => {
                        services::start_in_shoal(fleet, members(system), &self.record.group, self.originals).await?;
                        containers::create(fleet, members(system), &self.record.group, self.originals).await?;
                    }
                }
                containers::start(fleet, system, &self.record, self.timeout).await
            }
            Step::AwaitReady(system) => {
                let problem = view.unready[system as usize].as_deref().unwrap_or_default();
                let hint = "correct that, or allow more time with --timeout";
                let outcome = self
                    .wait(self.timeout, format!("not ready in {system}: {problem}"), hint)
                    .await;
                if outcome.is_err() && system == System::Shoal {
                    for (service, task) in members(system).failed_tasks() {
                        print_task_tail(fleet.shoal()?, service, task).await;
                    }
                }
                outcome
            }
            Step::RemoveFromShoal => members(System::Shoal).remove(fleet).await,
            Step::Refuse(conflict) => Err(self.refusal(conflict, view)),
            Step::Done => Ok(()),
        }
    }

    async fn enter(&mut self, phase: Phase) -> Result<(), Error> {
        if phase == Phase::Returning {
            volumes::check_unwritten(self.fleet, &self.record).await?;
        }
        let mut record = Record {
            phase,
            ..self.record.clone()
        };
        if self.record.phase == Phase::Stopping && phase == Phase::Starting {
            record.copied_at = self.copier.copied_at();
        }
        if phase == Phase::Shoal || phase == Phase::Stopping {
            record.failure.clear();
            record.is_reverted = false;
        }
        self.is_unsaved = true;
        record.store(self.fleet).await?;
        self.is_unsaved = false;
        self.record = record;
        // The other system is about to write, so what the copier remembers is out of date.
        if !matches!(phase, Phase::Stopping | Phase::Returning) {
            self.copier = Copier::default();
        }
        Ok(())
    }

    async fn copy(&mut self, from: System, is_final: bool) -> Result<(), Error> {
        if from == System::Docker {
            return self.copier.copy(self.fleet, from, &self.record.group, is_final).await;
        }
        volumes::check_unwritten(self.fleet, &self.record).await?;
        // The copy changes the times of Docker's files, so writes by other programs cannot be detected until it ends.
        self.record.copied_at.clear();
        self.record.store(self.fleet).await?;
        self.copier.copy(self.fleet, from, &self.record.group, is_final).await?;
        self.record.copied_at = self.copier.copied_at();
        self.record.store(self.fleet).await
    }

    async fn wait(&self, limit: Duration, message: String, hint: &str) -> Result<(), Error> {
        if self.current.is_some_and(|(_, since)| since.elapsed() > limit) {
            return Err(Error::Task {
                message,
                hint: hint.to_owned(),
            });
        }
        runner::follow()?.pause_for(CUTOVER_POLL_INTERVAL).await
    }

    fn refusal(&self, conflict: Conflict, view: &View) -> Error {
        let [docker, shoal] = &view.members;
        let (name, problem, hint) = match conflict {
            Conflict::Changed => (
                docker.changed(&self.record),
                "was changed in Docker during the move",
                "stop whatever deploys or scales there, and run the command again",
            ),
            Conflict::Removed => (
                docker.removed(&self.record.group),
                "was removed from Docker, so the group cannot go back",
                "keep it in Shoal",
            ),
            Conflict::NameTaken => (shoal.any(), "already exists in Shoal", "remove it there"),
            Conflict::Stranger(System::Docker) => (
                docker.stranger.clone(),
                "mounts one of the group's volumes in Docker",
                "remove it there",
            ),
            Conflict::Stranger(System::Shoal) => (
                shoal.stranger.clone(),
                "mounts one of the group's volumes in Shoal",
                "stop it there",
            ),
            Conflict::RunsInDocker => (
                docker.enabled().or_else(|| docker.busy()),
                "was started in Docker, on data that is older than Shoal's",
                "undo that with `docker service rollback`, or with `docker update --restart no` and `docker stop`",
            ),
        };
        let message = format!(
            "group {}: {} {problem}",
            self.record.group.name,
            name.unwrap_or_default()
        );
        Error::Task {
            message,
            hint: hint.to_owned(),
        }
    }
}

fn describe(step: Step, goal: System) -> Option<String> {
    Some(match step {
        Step::CopyLive(from) => format!("copying the volumes to {}", from.other()),
        Step::CopyFinal(from) => format!("copying the last changes to {}", from.other()),
        Step::Stop(system) => format!("stopping in {system}"),
        Step::AwaitStop(system) => format!("waiting until it has stopped in {system}"),
        Step::Start(system) => format!("starting in {system}"),
        Step::AwaitReady(system) => format!("waiting until it is ready in {system}"),
        Step::RemoveFromShoal => "removing it from Shoal".to_owned(),
        Step::Done => format!("serves in {goal}"),
        Step::Enter(_) | Step::Refuse(_) => return None,
    })
}
