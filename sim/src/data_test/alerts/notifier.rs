//! Simulates the task that sends a manager's alerts, `manager/src/alerts.rs`. The real [`Planner`] decides which
//! messages are due. It runs only when that task would wake up, so a missing wake-up loses a message here too.
//!
//! An *attempt* is the ID of a request to the manager.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_manager_core::alerts::{Message, Planner, SendError, Standing};
use shoal_manager_core::problems::without_leader;
use shoal_proto::model::{AlertRequest, ControlRequest, Timestamp};

use super::super::swarm::Observer;
use super::receiver::Receiver;
use crate::event::RequestBody;
use crate::host::{Requester, SimHost};
use crate::network::HostId;
use crate::world::World;

/// From the arrival of a message until its sender has the answer. A sender that fails in this time causes a repetition.
const ANSWER_TIME: Duration = Duration::from_millis(200);
const CONFIRMATION_RETRY: Duration = Duration::from_millis(100);

/// The notifier of one manager. It is replaced when that manager's daemon restarts.
#[derive(Debug)]
pub(super) struct Notifier {
    host: HostId,
    pub(super) generation: u64,
    planner: Planner,
    standing: Standing,
    /// When to plan next.
    wake: Option<Timestamp>,
    /// The attempt of the pending read by which a leader confirms its quorum.
    confirmation: Option<u64>,
    /// The planner's reports that have no response yet, by attempt.
    reports: BTreeMap<u64, AlertRequest>,
    /// The receiver's answers that are still on their way.
    answers: Vec<Answer>,
}

#[derive(Debug)]
struct Answer {
    arrives_at: Timestamp,
    message: Message,
    result: Result<(), SendError>,
}

impl Notifier {
    pub(super) fn new(host: &SimHost) -> Self {
        Self {
            host: host.id,
            generation: host.generation,
            planner: Planner::new(host.node, without_leader, None),
            standing: Standing::Follower,
            wake: Some(Timestamp(0)),
            confirmation: None,
            reports: BTreeMap::new(),
            answers: Vec::new(),
        }
    }

    /// Handles what has happened since the last poll, and plans if that is due. Each of `responses` is an attempt and
    /// whether it succeeded. They may include those of other notifiers.
    pub(super) fn poll(&mut self, world: &mut World<Observer>, receiver: &mut Receiver, responses: &[(u64, bool)]) {
        let now = world.now();
        let Some(standing) = standing_of(world, self.host) else {
            return;
        };
        if standing != self.standing {
            if standing == Standing::Leader || self.standing == Standing::Leader {
                receiver.leader_changed_at = now;
            }
            self.standing = standing;
            self.confirmation = None;
            self.wake = Some(now);
        }
        if world.scenario.alert_changes.remove(&self.host) {
            self.wake = Some(now);
        }
        for answer in self.answers.extract_if(.., |answer| answer.arrives_at <= now) {
            self.planner.sent(answer.message, answer.result, now);
            self.wake = Some(now);
        }
        for &(attempt, is_ok) in responses {
            if let Some(report) = self.reports.remove(&attempt) {
                if is_ok {
                    self.planner.stored(&report);
                }
                self.wake = Some(now);
            } else if self.confirmation == Some(attempt) {
                self.confirmation = None;
                self.wake = Some(now + CONFIRMATION_RETRY);
                if is_ok {
                    self.plan(world, receiver);
                }
            }
        }
        if self.confirmation.is_none() && self.wake.is_some_and(|at| at <= now) {
            if self.standing == Standing::Leader {
                self.confirmation = Some(self.submit(world, ControlRequest::GetCluster));
            } else {
                self.plan(world, receiver);
            }
        }
    }

    fn plan(&mut self, world: &mut World<Observer>, receiver: &mut Receiver) {
        let now = world.now();
        let tables = world.hosts[self.host.0].manager.as_ref().unwrap().plane.tables();
        let due = self.planner.plan(tables, &self.standing, now);
        self.wake = due.wake;
        for message in due.messages {
            let result = receiver.receive(&message, now);
            self.answers.push(Answer {
                arrives_at: now + ANSWER_TIME,
                message,
                result,
            });
        }
        for report in due.reports {
            let attempt = self.submit(
                world,
                ControlRequest::Alert {
                    request: Box::new(report.clone()),
                },
            );
            self.reports.insert(attempt, report);
        }
    }

    fn submit(&self, world: &mut World<Observer>, request: ControlRequest) -> u64 {
        let attempt = world.rng.bits();
        world.submit_request(
            Requester::Client { client: 1, attempt },
            self.host,
            RequestBody::Control(request),
        );
        attempt
    }
}

fn standing_of(world: &World<Observer>, host: HostId) -> Option<Standing> {
    let process = world.hosts[host.0].manager.as_ref()?;
    Some(if process.is_leader() {
        Standing::Leader
    } else if process.leader_elsewhere().is_some() {
        Standing::Follower
    } else {
        let others = world
            .hosts
            .iter()
            .filter(|other| other.id != host && other.manager.is_some());
        let reachable = others.filter(|other| world.network.connects(host, other.id));
        Standing::Leaderless(reachable.map(|other| other.node).collect())
    })
}
