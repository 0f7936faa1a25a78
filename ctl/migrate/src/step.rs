//! Decides the next step of a group's move between Docker and Shoal, in either direction. Does no I/O. A *group* is a
//! set of services and standalone containers, its *members*, that must move together.
//!
//! A move to Shoal passes through the phases `Docker`, `Preparing`, `Stopping`, `Starting` and `Shoal`. A move back
//! passes through `Returning` and `Restoring` to `Docker`. The *goal* is the system in which the group is to serve.
//!
//! Only the phase is stored. Every other step can be repeated, so a new run continues from the phase and from what both
//! systems show. The group never starts on stale data: it is started in a system only after a final copy to that
//! system, or if it has not run in the other system in the meantime.

use std::fmt;

use serde::{Deserialize, Serialize};

/// One of the two orchestrators.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum System {
    Docker,
    Shoal,
}

impl System {
    pub(crate) fn other(self) -> Self {
        match self {
            Self::Docker => Self::Shoal,
            Self::Shoal => Self::Docker,
        }
    }
}

impl fmt::Display for System {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, out)
    }
}

/// Where a group is. Shoal has the newest data in `Starting`, `Shoal` and `Returning`, and Docker in the others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Phase {
    /// The group serves in Docker.
    #[default]
    Docker,
    /// Shoal's standalone containers are created while Docker still serves. A group without any skips this phase.
    Preparing,
    /// Docker stops, and the last changes are copied.
    Stopping,
    /// Shoal's services are created, and its containers are started.
    Starting,
    /// The group serves in Shoal.
    Shoal,
    /// Shoal stops, and the last changes are copied back.
    Returning,
    /// Shoal's members are removed, and Docker starts.
    Restoring,
}

impl Phase {
    /// Returns whether the group serves in one of the systems, with no move in progress.
    pub(crate) fn is_settled(self) -> bool {
        matches!(self, Self::Docker | Self::Shoal)
    }

    pub(crate) fn may_be_down(self) -> bool {
        !self.is_settled() && self != Self::Preparing
    }
}

/// What one system shows of a group.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Side {
    pub(crate) has_members: bool,
    /// A member is a service, or a container that has run. [`Step::Prepare`] leaves neither.
    pub(crate) has_used_members: bool,
    /// The system may start a member, now or after a reboot.
    pub(crate) is_enabled: bool,
    /// A member runs, or something else that mounts one of the volumes.
    pub(crate) is_busy: bool,
    /// A service that was stopped still has a task.
    pub(crate) is_stopping: bool,
    /// As many tasks and containers are ready as before the move.
    pub(crate) is_ready: bool,
    /// A *stranger* mounts one of the group's volumes. That is a container that belongs to no member.
    pub(crate) has_stranger: bool,
}

/// What both systems show of a group at one moment.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Seen {
    pub(crate) docker: Side,
    pub(crate) shoal: Side,
    /// The group has standalone containers.
    pub(crate) has_containers: bool,
    /// Someone has changed a member in Docker.
    pub(crate) is_changed: bool,
    /// Docker no longer has a member, as after `docker system prune`, so the group cannot go back.
    pub(crate) is_removed: bool,
}

/// One action on a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Stores the phase.
    Enter(Phase),
    /// Copies the volumes from this system, while it serves.
    CopyLive(System),
    /// Creates Shoal's containers, and copies their writable layers while Docker serves.
    Prepare,
    /// Copies the last changes from this system, after it has stopped.
    CopyFinal(System),
    Stop(System),
    AwaitStop(System),
    Start(System),
    AwaitReady(System),
    RemoveFromShoal,
    Refuse(Conflict),
    Done,
}

/// Why a move must not go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Conflict {
    /// Someone has changed a member in Docker since the plan was made.
    Changed,
    /// Docker no longer has a member that is to go back.
    Removed,
    /// Shoal has a service or a container with a member's name.
    NameTaken,
    /// In this system, a container that belongs to no member mounts one of the volumes.
    Stranger(System),
    /// Someone has started the group in Docker, although Shoal has newer data.
    RunsInDocker,
}

/// Returns the next step towards `goal`. `last` is the step that this run has just completed.
pub(crate) fn next(phase: Phase, goal: System, last: Option<Step>, seen: &Seen) -> Step {
    use System::{Docker, Shoal};
    if let Some(conflict) = conflict(phase, goal, seen) {
        return Step::Refuse(conflict);
    }
    let has_prepared_containers = seen.shoal.has_members && !seen.shoal.has_used_members;
    match (phase, goal) {
        // Towards Shoal.
        (Phase::Docker, Shoal) if seen.has_containers => {
            once_then_enter(Step::CopyLive(Docker), Phase::Preparing, last)
        }
        (Phase::Docker, Shoal) => once_then_enter(Step::CopyLive(Docker), Phase::Stopping, last),
        (Phase::Preparing, Shoal) => once_then_enter(Step::Prepare, Phase::Stopping, last),
        (Phase::Stopping, Shoal) => hand_over(Docker, seen.docker, Phase::Starting, last),
        (Phase::Starting, Shoal) => start_in_shoal(seen.shoal, last),
        (Phase::Shoal, Shoal) => Step::Done,
        (Phase::Returning, Shoal) => Step::Enter(Phase::Starting),

        // Towards Docker. `Restoring` is completed whatever the goal is, because Docker already has the newest data.
        (Phase::Shoal, Docker) => once_then_enter(Step::CopyLive(Shoal), Phase::Returning, last),
        (Phase::Starting, Docker) => Step::Enter(Phase::Returning),
        (Phase::Returning, Docker) => hand_over(Shoal, seen.shoal, Phase::Restoring, last),
        (Phase::Restoring, _) if seen.shoal.has_members => Step::RemoveFromShoal,
        (Phase::Restoring, _) => once_then_enter(Step::Start(Docker), Phase::Docker, last),
        (Phase::Preparing | Phase::Stopping, Docker) if has_prepared_containers => Step::RemoveFromShoal,
        (Phase::Preparing, Docker) => Step::Enter(Phase::Docker),
        // A new task must not share a volume with one that is still stopping.
        (Phase::Stopping, Docker) if seen.docker.is_stopping => Step::AwaitStop(Docker),
        (Phase::Stopping, Docker) => once_then_enter(Step::Start(Docker), Phase::Docker, last),
        (Phase::Docker, Docker) if seen.docker.is_ready => Step::Done,
        (Phase::Docker, Docker) => Step::AwaitReady(Docker),
    }
}

/// Returns what forbids any further step towards `goal`. A stranger matters wherever a copy is about to be made.
fn conflict(phase: Phase, goal: System, seen: &Seen) -> Option<Conflict> {
    use System::{Docker, Shoal};
    let runs_in_docker = seen.docker.is_enabled || seen.docker.is_busy;
    match (phase, goal) {
        (Phase::Docker | Phase::Preparing | Phase::Stopping, Shoal) if seen.is_changed => Some(Conflict::Changed),
        (Phase::Docker, Shoal) if seen.shoal.has_members => Some(Conflict::NameTaken),
        (Phase::Preparing | Phase::Stopping, Shoal) if seen.shoal.has_used_members => Some(Conflict::NameTaken),
        (Phase::Docker | Phase::Preparing | Phase::Stopping, Shoal) => stranger(seen),
        (Phase::Docker | Phase::Preparing | Phase::Stopping, Docker) | (Phase::Restoring, _) => None,

        // In the remaining phases, Shoal has the newest data.
        (Phase::Starting | Phase::Shoal | Phase::Returning, _) if runs_in_docker => {
            stranger(seen).or(Some(Conflict::RunsInDocker))
        }
        (Phase::Starting | Phase::Shoal | Phase::Returning, Docker) if seen.is_removed => Some(Conflict::Removed),
        (Phase::Shoal | Phase::Returning, Docker) => stranger(seen),
        // Removing a member from Docker also sets `is_changed`. That case is not refused, because the refusal would
        // send the group back to a Docker that no longer has the member.
        (Phase::Starting, Shoal) if seen.is_changed && !seen.is_removed => Some(Conflict::Changed),
        (Phase::Starting, _) | (Phase::Shoal | Phase::Returning, Shoal) => None,
    }
}

/// Returns the conflict for the first system in which a container outside the group mounts one of its volumes.
fn stranger(seen: &Seen) -> Option<Conflict> {
    if seen.docker.has_stranger {
        Some(Conflict::Stranger(System::Docker))
    } else if seen.shoal.has_stranger {
        Some(Conflict::Stranger(System::Shoal))
    } else {
        None
    }
}

/// Returns `step`, or enters `next_phase` if `step` is the one that this run has completed `last`.
fn once_then_enter(step: Step, next_phase: Phase, last: Option<Step>) -> Step {
    if last == Some(step) {
        Step::Enter(next_phase)
    } else {
        step
    }
}

/// Stops the group in the system that it leaves, copies the last changes, and enters `next_phase`.
fn hand_over(from: System, side: Side, next_phase: Phase, last: Option<Step>) -> Step {
    if side.is_enabled {
        Step::Stop(from)
    } else if side.is_busy {
        Step::AwaitStop(from)
    } else {
        once_then_enter(Step::CopyFinal(from), next_phase, last)
    }
}

/// Starts the group once in each run, and waits until it is ready.
fn start_in_shoal(shoal: Side, last: Option<Step>) -> Step {
    let is_started = matches!(last, Some(Step::Start(System::Shoal) | Step::AwaitReady(System::Shoal)));
    if !is_started {
        Step::Start(System::Shoal)
    } else if shoal.is_ready {
        Step::Enter(Phase::Shoal)
    } else {
        Step::AwaitReady(System::Shoal)
    }
}

/// Returns where a group goes when a step fails, or `None` if it stays where it is.
pub(crate) fn fallback(phase: Phase, goal: System) -> Option<System> {
    match (phase, goal) {
        (Phase::Preparing | Phase::Stopping | Phase::Starting, System::Shoal) => Some(System::Docker),
        (Phase::Returning, System::Docker) => Some(System::Shoal),
        (
            Phase::Docker
            | Phase::Preparing
            | Phase::Stopping
            | Phase::Starting
            | Phase::Shoal
            | Phase::Returning
            | Phase::Restoring,
            _,
        ) => None,
    }
}

#[cfg(test)]
mod tests;
