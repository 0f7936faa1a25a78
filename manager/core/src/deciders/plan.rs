//! What deciders answer: steps, complete and printable. Whoever performs them chooses nothing.

use std::fmt;

use shoal_proto::model::{
    Cidr, Endpoint, GuestId, GuestPlace, NetworkAttachment, NodeId, NodeState, Publication, ServiceId, TaskId,
    TaskState, Timestamp, Timetable, UpdateStatus, Version, VolumeId,
};

use crate::limits::PLAN_STEPS;
use crate::store::Slot;

/// Steps, in order, and when to look again.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Plan {
    /// To be done now.
    pub steps: Vec<Step>,
    /// When time alone makes a difference; `None`: it does not.
    pub wake: Option<Timestamp>,
}

/// One step.
#[derive(Debug, Clone, PartialEq)]
pub enum Step {
    /// A task comes to be, from the service's present spec.
    Create {
        /// Whose.
        service: ServiceId,
        /// Where in the service.
        slot: Slot,
        /// Of which execution, in a job.
        run: Option<Version>,
        /// What is wanted of it.
        desired: TaskState,
    },
    /// More is wanted of a task.
    Desire {
        /// Which.
        task: TaskId,
        /// What.
        state: TaskState,
    },
    /// The managers decide a task's observed state.
    Observe {
        /// Which.
        task: TaskId,
        /// What.
        state: TaskState,
        /// For people.
        message: &'static str,
    },
    /// A task can't go on for now.
    Explain {
        /// Which.
        task: TaskId,
        /// Why; empty: it can.
        error: String,
    },
    /// A task has what it needs of the swarm, and waits for a node.
    Admit {
        /// Which.
        task: TaskId,
        /// Its addresses.
        attachments: Vec<NetworkAttachment>,
    },
    /// A task has a node.
    Place {
        /// Which.
        task: TaskId,
        /// Where.
        node: NodeId,
        /// For people.
        message: &'static str,
    },
    /// A task goes from the store.
    Forget {
        /// Which.
        task: TaskId,
    },
    /// A service's ports are chosen.
    Publish {
        /// Which.
        service: ServiceId,
        /// The wish that was served, and all numbers.
        endpoint: Box<Endpoint>,
    },
    /// An update gets on.
    Progress {
        /// Of which service.
        service: ServiceId,
        /// How far.
        status: UpdateStatus,
    },
    /// A service goes back to its previous spec.
    RollBack {
        /// Which.
        service: ServiceId,
        /// How the update stands then.
        status: UpdateStatus,
    },
    /// Runs of a scheduled job begin, end or are left out.
    Schedule {
        /// Of which service.
        service: ServiceId,
        /// All of them as they are now. A run without a number begins: it becomes the service's last execution.
        timetable: Box<Timetable>,
    },
    /// A node gets its address on the ingress network, or gives it back.
    Address {
        /// Which.
        node: NodeId,
        /// With the network's prefix; `None`: it has none any more.
        address: Option<Cidr>,
    },
    /// What comes of a guest's wish for an address.
    Seat {
        /// Where it is.
        node: NodeId,
        /// Which.
        guest: GuestId,
        /// The address, or why there is none.
        place: GuestPlace,
    },
    /// The guests of a node are given up.
    Dismiss {
        /// Whose.
        node: NodeId,
    },
    /// Say of a node what is wrong with it; nothing when it is empty.
    Remark {
        /// Of.
        node: NodeId,
        /// For its status.
        message: String,
    },
    /// The managers believe something else of a node.
    Believe {
        /// Which.
        node: NodeId,
        /// What.
        state: NodeState,
        /// Why.
        message: &'static str,
    },
    /// The swarm's next root takes over.
    Succeed {
        /// Its fingerprint.
        root: String,
    },
    /// A task has a cluster volume no more.
    Release {
        /// Which.
        volume: VolumeId,
        /// Who had it.
        task: TaskId,
    },
    /// A cluster volume is on its way to a node, or back.
    Attach {
        /// Which.
        volume: VolumeId,
        /// Where.
        node: NodeId,
        /// How far.
        publication: Box<Publication>,
    },
}

impl Plan {
    /// Has more decided; whether a task is placed by that.
    pub(crate) fn places(&mut self, decide: impl FnOnce(&mut Self)) -> bool {
        let known = self.steps.len();
        decide(self);
        self.steps[known..].iter().any(|step| matches!(step, Step::Place { .. }))
    }

    /// Nothing to do.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    /// Whether it holds as much as one plan may: what it was made for may need another.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.steps.len() >= PLAN_STEPS
    }

    /// Adds a step.
    pub fn push(&mut self, step: Step) {
        self.steps.push(step);
    }

    /// To be looked at again then, if not before.
    pub fn wake_at(&mut self, at: Timestamp) {
        self.wake = Some(self.wake.map_or(at, |wake| wake.min(at)));
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        for step in &self.steps {
            writeln!(out, "{step}")?;
        }
        if let Some(wake) = self.wake {
            writeln!(out, "wake at {}", Seconds(wake))?;
        }
        Ok(())
    }
}

/// A time as seconds, for print.
struct Seconds(Timestamp);

impl fmt::Display for Seconds {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}.{:03}", self.0.0 / 1_000_000_000, self.0.0 / 1_000_000 % 1000)
    }
}

impl fmt::Display for Step {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::Create { service, slot, desired, .. } => write!(out, "create {service}.{slot} desired={desired:?}"),
            Step::Desire { task, state } => write!(out, "desire {task} {state:?}"),
            Step::Observe { task, state, message } => write!(out, "observe {task} {state:?}: {message}"),
            Step::Explain { task, error } => write!(out, "explain {task}: {error}"),
            Step::Admit { task, attachments } => {
                write!(out, "admit {task}")?;
                attachments.iter().try_for_each(|held| write!(out, " {}", held.address))
            }
            Step::Place { task, node, message } => write!(out, "place {task} on {node}: {message}"),
            Step::Forget { task } => write!(out, "forget {task}"),
            Step::Publish { service, endpoint } => {
                write!(out, "publish {service}")?;
                endpoint.ports.iter().try_for_each(|port| {
                    write!(out, " {}->{}/{:?}/{:?}", port.published_port, port.target_port, port.protocol, port.mode)
                })?;
                endpoint.virtual_ips.iter().try_for_each(|held| write!(out, " vip {}", held.address))
            }
            Step::Progress { service, status } => {
                write!(out, "update {service} {:?}: {}", status.state, status.text())
            }
            Step::RollBack { service, status } => write!(out, "roll back {service}: {}", status.message),
            Step::Schedule { service, timetable } => {
                write!(out, "schedule {service}: settled {}", Seconds(timetable.settled))?;
                timetable.runs.iter().try_for_each(|run| match &run.end {
                    None if run.iteration == Version::default() => write!(out, "; begin {}", Seconds(run.due)),
                    None => write!(out, "; {} goes on", Seconds(run.due)),
                    Some(end) => write!(out, "; {} {:?}", Seconds(run.due), end.outcome),
                })?;
                let left_out = timetable.left_out.iter();
                left_out.into_iter().try_for_each(|it| write!(out, "; left out {}: {}", Seconds(it.due), it.reason))
            }
            Step::Address { node, address: Some(address) } => write!(out, "address {node} {address}"),
            Step::Address { node, address: None } => write!(out, "unaddress {node}"),
            Step::Seat { node, guest, place } => match place {
                GuestPlace::Given(address) => write!(out, "seat {guest} of {node} {address}"),
                GuestPlace::Refused(reason) => write!(out, "refuse {guest} of {node}: {reason}"),
                GuestPlace::Awaited => write!(out, "unseat {guest} of {node}"),
            },
            Step::Dismiss { node } => write!(out, "dismiss guests of {node}"),
            Step::Remark { node, message } => write!(out, "remark {node}: {message}"),
            Step::Release { volume, task } => write!(out, "release {volume} of {task}"),
            Step::Attach { volume, node, publication } => {
                write!(out, "attach {volume} on {node}: {:?}", publication.state)
            }
            Step::Succeed { root } => write!(out, "succeed {root}"),
            Step::Believe { node, state, message } => write!(out, "believe {node} {state:?}: {message}"),
        }
    }
}
