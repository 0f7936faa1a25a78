//! The driver's side of worker sessions: one bounded queue per session.
//!
//! A full queue means that the worker is not reading. The session is closed, so that it cannot block others.

use std::collections::BTreeMap;

use shoal_manager_core::{CloseReason, SessionId};
use shoal_proto::model::NodeId;
use tokio::sync::mpsc;

use super::mailbox::{SessionEvent, SwarmInfo};
use crate::limits::SESSION_QUEUE;

#[derive(Debug, Default)]
pub(super) struct Sessions(BTreeMap<SessionId, Session>);

#[derive(Debug)]
struct Session {
    node: NodeId,
    events: mpsc::Sender<SessionEvent>,
    last_sent: Option<SwarmInfo>,
}

/// The ordered queue of events that a session sends to its worker.
#[derive(Debug)]
pub(crate) struct SessionEvents {
    queue: mpsc::Receiver<SessionEvent>,
    /// An event that was dequeued but not yet returned.
    next: Option<SessionEvent>,
}

impl SessionEvents {
    pub(crate) fn channel() -> (mpsc::Sender<SessionEvent>, Self) {
        let (sender, queue) = mpsc::channel(SESSION_QUEUE);
        (sender, Self { queue, next: None })
    }

    /// Waits for an event. Returns `None` if the driver has dropped the session. Consecutive assignment diffs are
    /// merged to reduce the number of frames. Cancel safe.
    pub(crate) async fn recv(&mut self) -> Option<SessionEvent> {
        let mut event = match self.next.take() {
            Some(event) => event,
            None => self.queue.recv().await?,
        };
        // Merge the diffs that follow. The first event that cannot be merged is kept for the next call.
        if let SessionEvent::Assign(diff) = &mut event {
            while self.next.is_none()
                && let Ok(next) = self.queue.try_recv()
            {
                match next {
                    // Diffs with secrets or configs may already fill a frame, so they are not merged.
                    SessionEvent::Assign(next) if next.secrets_and_configs.is_empty() => diff.extend(*next),
                    next => self.next = Some(next),
                }
            }
        }
        Some(event)
    }
}

/// The session is closed, because its worker stopped reading or disconnected.
#[derive(Debug)]
pub(super) struct SessionGone;

impl Sessions {
    pub(super) fn open(&mut self, session: SessionId, node: NodeId, events: mpsc::Sender<SessionEvent>) {
        self.0.insert(
            session,
            Session {
                node,
                events,
                last_sent: None,
            },
        );
    }

    /// Queues an event. If the queue is full or closed, drops the session, which ends its stream.
    pub(super) fn send(&mut self, session: SessionId, event: SessionEvent) -> Result<(), SessionGone> {
        let Some(open) = self.0.get(&session) else {
            return Err(SessionGone);
        };
        let Err(error) = open.events.try_send(event) else {
            return Ok(());
        };
        if let mpsc::error::TrySendError::Full(_) = error {
            tracing::warn!(node = %open.node, "closed the session of a node that is not reading its stream");
        }
        self.0.remove(&session);
        Err(SessionGone)
    }

    /// Queues a best-effort event and returns whether it was accepted. A full queue does not close the session.
    pub(super) fn offer(&self, node: NodeId, event: &SessionEvent) -> bool {
        let mut is_accepted = false;
        for session in self.0.values().filter(|session| session.node == node) {
            // Reserve half of the queue for events that must not be lost.
            let has_room = session.events.capacity() > session.events.max_capacity() / 2;
            if has_room {
                is_accepted |= session.events.try_send(event.clone()).is_ok();
            }
        }
        is_accepted
    }

    pub(super) fn close(&mut self, session: SessionId, reason: CloseReason) {
        if let Some(open) = self.0.remove(&session) {
            // If the queue is full, the session closes without receiving the reason.
            let _ = open.events.try_send(SessionEvent::Close(reason));
        }
    }

    pub(super) fn forget(&mut self, session: SessionId) {
        self.0.remove(&session);
    }

    /// Sends the current swarm info to every session for which it has changed. Returns the sessions that were dropped
    /// as a result.
    pub(super) fn send_swarm_info(&mut self, info: impl Fn(NodeId) -> SwarmInfo) -> Vec<(SessionId, NodeId)> {
        let mut outdated = Vec::new();
        for (id, session) in &mut self.0 {
            let info = info(session.node);
            if session.last_sent.as_ref() != Some(&info) {
                session.last_sent = Some(info.clone());
                outdated.push((*id, session.node, info));
            }
        }
        let mut gone = Vec::new();
        for (id, node, info) in outdated {
            if self.send(id, SessionEvent::SwarmInfo(info)).is_err() {
                gone.push((id, node));
            }
        }
        gone
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_proto::model::{AssignmentDiff, Id, Revision, Role};
    use std::time::Duration;

    fn swarm_info(role: Role) -> SwarmInfo {
        SwarmInfo {
            managers: [].into(),
            role,
            root_pem: String::new(),
            issuer: String::new(),
            heartbeat: Duration::from_secs(1),
        }
    }

    #[tokio::test]
    async fn merges_consecutive_assignment_diffs() {
        let (events, mut queue) = SessionEvents::channel();
        let assign = |base| {
            let (base, result) = (Revision(base), Revision(base + 1));
            SessionEvent::Assign(Box::new(AssignmentDiff {
                base,
                result,
                ..AssignmentDiff::default()
            }))
        };
        for event in [assign(0), assign(1), SessionEvent::Renewed(7), assign(2)] {
            events.try_send(event).unwrap();
        }
        drop(events);
        let Some(SessionEvent::Assign(first)) = queue.recv().await else {
            panic!("expected a diff first")
        };
        assert_eq!((first.base, first.result), (Revision(0), Revision(2)));
        assert!(matches!(queue.recv().await, Some(SessionEvent::Renewed(7))));
        let Some(SessionEvent::Assign(last)) = queue.recv().await else {
            panic!("expected a diff last")
        };
        assert_eq!((last.base, last.result), (Revision(2), Revision(3)));
        assert!(queue.recv().await.is_none());
    }

    #[test]
    fn best_effort_event_never_closes_a_session() {
        let mut sessions = Sessions::default();
        let (events, mut queue) = mpsc::channel(2);
        sessions.open(SessionId(1), NodeId::from_random(1), events);
        let offer = SessionEvent::Close(CloseReason::HeartbeatTimeout);
        assert!(
            !sessions.offer(NodeId::from_random(2), &offer),
            "that node has no session"
        );
        assert!(sessions.offer(NodeId::from_random(1), &offer));
        assert!(
            !sessions.offer(NodeId::from_random(1), &offer),
            "the remaining capacity is reserved"
        );
        assert!(sessions.send_swarm_info(|_| swarm_info(Role::Worker)).is_empty());
        assert!(queue.try_recv().is_ok() && queue.try_recv().is_ok());
    }

    #[test]
    fn sends_swarm_info_once_and_drops_slow_readers() {
        let mut sessions = Sessions::default();
        let (events, mut queue) = mpsc::channel(1);
        sessions.open(SessionId(1), NodeId::from_random(1), events);
        assert!(sessions.send_swarm_info(|_| swarm_info(Role::Worker)).is_empty());
        assert!(sessions.send_swarm_info(|_| swarm_info(Role::Worker)).is_empty());
        assert!(matches!(queue.try_recv(), Ok(SessionEvent::SwarmInfo(_))));
        assert!(queue.try_recv().is_err());
        assert!(sessions.send_swarm_info(|_| swarm_info(Role::Manager)).is_empty());
        assert_eq!(
            sessions.send_swarm_info(|_| swarm_info(Role::Worker)),
            [(SessionId(1), NodeId::from_random(1))]
        );
        assert!(matches!(queue.try_recv(), Ok(SessionEvent::SwarmInfo(_))));
        assert!(matches!(queue.try_recv(), Err(mpsc::error::TryRecvError::Disconnected)));
    }
}
