//! Decides the next step of a group's move, in either direction. Does no I/O.
//!
//! Only the phase is stored. Every other step can be repeated, so a new run continues from the phase and from what both
//! systems show. A system is started only after a final copy to it, or if the other has not run since it last did.

use std::fmt;

use serde::{Deserialize, Serialize};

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

/// Shoal has the newest data in `Starting`, `Shoal` and `Returning`, and Docker in the others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Phase {
    #[default]
    Docker,
    /// Docker stops, and the last changes are copied.
    Stopping,
    Starting,
    Shoal,
    /// Shoal stops, and the last changes are copied back.
    Returning,
    /// Shoal's members are removed, and Docker starts.
    Restoring,
}

/// What one system shows of a group.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Side {
    pub(crate) has_members: bool,
    /// The system may start a member, now or after a reboot.
    pub(crate) is_enabled: bool,
    /// A member runs, or something else that mounts one of the volumes.
    pub(crate) is_busy: bool,
    /// A service that was stopped still has a task.
    pub(crate) is_stopping: bool,
    pub(crate) is_ready: bool,
    /// A container that is no member mounts one of the volumes.
    pub(crate) has_stranger: bool,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Seen {
    pub(crate) docker: Side,
    pub(crate) shoal: Side,
    /// Someone has changed a member in Docker.
    pub(crate) is_changed: bool,
    /// Docker no longer has a member, as after `docker system prune`, so the group cannot go back.
    pub(crate) is_removed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Stores the phase.
    Enter(Phase),
    /// Copies the volumes from this system, while it serves.
    CopyLive(System),
    CopyFinal(System),
    Stop(System),
    AwaitStop(System),
    Start(System),
    AwaitReady(System),
    RemoveFromShoal,
    Refuse(Conflict),
    Done,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Conflict {
    Changed,
    Removed,
    /// Shoal has a service or a container with a member's name.
    NameTaken,
    Stranger(System),
    /// Someone has started the group in Docker, although Shoal has newer data.
    RunsInDocker,
}

/// `last` is the step that this run has just completed.
pub(crate) fn next(phase: Phase, goal: System, last: Option<Step>, seen: &Seen) -> Step {
    use System::{Docker, Shoal};
    let Seen {
        docker,
        shoal,
        is_changed,
        is_removed,
    } = *seen;
    let stranger = [(Docker, docker), (Shoal, shoal)]
        .into_iter()
        .find(|(_, side)| side.has_stranger);
    let stranger = stranger.map(|(system, _)| Step::Refuse(Conflict::Stranger(system)));
    let then = |step: Step, phase: Phase| if last == Some(step) { Step::Enter(phase) } else { step };
    let hand_over = |system: System, side: Side, phase: Phase| match side {
        Side { is_enabled: true, .. } => Step::Stop(system),
        Side { is_busy: true, .. } => Step::AwaitStop(system),
        Side { .. } => then(Step::CopyFinal(system), phase),
    };
    match (phase, goal) {
        (Phase::Docker, Docker) if docker.is_ready => Step::Done,
        (Phase::Docker, Docker) => Step::AwaitReady(Docker),
        (Phase::Docker | Phase::Stopping, Shoal) if is_changed => Step::Refuse(Conflict::Changed),
        (Phase::Docker | Phase::Stopping, Shoal) if shoal.has_members => Step::Refuse(Conflict::NameTaken),
        (Phase::Docker, Shoal) => stranger.unwrap_or(then(Step::CopyLive(Docker), Phase::Stopping)),
        (Phase::Stopping, Shoal) => stranger.unwrap_or(hand_over(Docker, docker, Phase::Starting)),
        // A new task must not share a volume with one that is still stopping.
        (Phase::Stopping, Docker) if docker.is_stopping => Step::AwaitStop(Docker),
        (Phase::Stopping, Docker) => then(Step::Start(Docker), Phase::Docker),
        (Phase::Starting | Phase::Shoal | Phase::Returning, _) if docker.is_enabled || docker.is_busy => {
            stranger.unwrap_or(Step::Refuse(Conflict::RunsInDocker))
        }
        (Phase::Starting | Phase::Shoal | Phase::Returning, Docker) if is_removed => Step::Refuse(Conflict::Removed),
        (Phase::Starting, Docker) => Step::Enter(Phase::Returning),
        (Phase::Starting, Shoal) if is_changed && !is_removed => Step::Refuse(Conflict::Changed),
        (Phase::Starting, Shoal) => match last {
            Some(Step::Start(Shoal) | Step::AwaitReady(Shoal)) if shoal.is_ready => Step::Enter(Phase::Shoal),
            Some(Step::Start(Shoal) | Step::AwaitReady(Shoal)) => Step::AwaitReady(Shoal),
            Some(_) | None => Step::Start(Shoal),
        },
        (Phase::Shoal, Shoal) => Step::Done,
        (Phase::Shoal, Docker) => stranger.unwrap_or(then(Step::CopyLive(Shoal), Phase::Returning)),
        (Phase::Returning, Shoal) => Step::Enter(Phase::Starting),
        (Phase::Returning, Docker) => stranger.unwrap_or(hand_over(Shoal, shoal, Phase::Restoring)),
        (Phase::Restoring, _) if shoal.has_members => Step::RemoveFromShoal,
        (Phase::Restoring, _) => then(Step::Start(Docker), Phase::Docker),
    }
}

/// Returns where a group goes when a step fails, or `None` if it stays where it is.
pub(crate) fn fallback(phase: Phase, goal: System) -> Option<System> {
    match (phase, goal) {
        (Phase::Stopping | Phase::Starting, System::Shoal) => Some(System::Docker),
        (Phase::Returning, System::Docker) => Some(System::Shoal),
        (Phase::Docker | Phase::Stopping | Phase::Starting | Phase::Shoal | Phase::Returning | Phase::Restoring, _) => {
            None
        }
    }
}

#[cfg(test)]
mod tests;
