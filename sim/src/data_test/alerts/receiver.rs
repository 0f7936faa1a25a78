//! The simulated webhook endpoint of every alert channel. It checks that the messages about a problem arrive in order,
//! and that a message is repeated only after a change of the leader.

use std::time::Duration;

use shoal_manager_core::alerts::{Message, SendError};
use shoal_proto::model::{Announced, Problem, ProblemId, Rule, Timestamp};

/// A message that has arrived. A webhook gets one when a problem starts, and one when it ends.
#[derive(Debug)]
pub(super) struct Received {
    pub(super) at: Timestamp,
    pub(super) channel: String,
    pub(super) problem: Problem,
    pub(super) affected: String,
    /// The ID of the message, which a repetition must keep.
    id: String,
    /// Identifies this occurrence of the problem.
    record: ProblemId,
    /// Whether the problem starts or ends. A start sorts before an end.
    news: Announced,
}

impl Received {
    pub(super) fn is_resolution(&self) -> bool {
        self.news == Announced::End
    }

    fn is_resolved_by(&self, later: &Self) -> bool {
        later.is_resolution() && later.channel == self.channel && later.record == self.record
    }
}

#[derive(Debug, Default)]
pub(super) struct Receiver {
    pub(super) is_down: bool,
    /// Without repetitions.
    pub(super) messages: Vec<Received>,
    pub(super) repetitions: usize,
    /// When a manager last became the leader or stopped being it.
    pub(super) leader_changed_at: Timestamp,
}

impl Receiver {
    /// Checks and stores a message. A repetition is only counted.
    pub(super) fn receive(&mut self, message: &Message, now: Timestamp) -> Result<(), SendError> {
        if self.is_down {
            return Err("connection refused".to_owned().into());
        }
        let ([item], &[(record, news)]) = (&message.items[..], &message.records[..]) else {
            panic!("expected one problem: {message:?}")
        };
        let channel = message.channel.spec.name.clone();
        // The test harness shows this if the test fails.
        println!(
            "{:?}: {channel} receives {} {}",
            now.since(Timestamp(0)),
            message.subject(),
            item.problem.cause
        );
        assert!(!item.problem.fix.is_empty(), "no fix: {message:?}");
        let earlier = || {
            self.messages
                .iter()
                .filter(|received| received.channel == channel && received.record == record)
        };
        if let Some(first) = earlier().find(|received| received.news == news) {
            assert_eq!(first.id, message.id, "a repetition has another ID");
            let has_new_leader = self.leader_changed_at + Duration::from_secs(1) >= first.at;
            assert!(has_new_leader, "repeated without a leader change: {first:?}");
            self.repetitions += 1;
            return Ok(());
        }
        assert!(
            self.messages.iter().all(|received| received.id != message.id),
            "other news has the same ID: {message:?}"
        );
        assert!(
            earlier().all(|received| received.news < news),
            "older news follows newer news: {message:?}"
        );
        if item.problem.rule != Rule::NoLeader {
            let is_other_occurrence =
                |open: &&Received| open.record != record && open.problem.key() == item.problem.key();
            assert!(
                !self.open(&channel).iter().any(is_other_occurrence),
                "the problem is already open: {message:?}"
            );
        }
        self.messages.push(Received {
            at: now,
            channel,
            problem: item.problem.clone(),
            affected: item.affected.clone(),
            id: message.id.clone(),
            record,
            news,
        });
        Ok(())
    }

    /// Returns the starts that no resolution has followed.
    pub(super) fn open(&self, channel: &str) -> Vec<&Received> {
        let mut open: Vec<&Received> = Vec::new();
        for message in self.messages.iter().filter(|received| received.channel == channel) {
            open.retain(|start| !start.is_resolved_by(message));
            if !message.is_resolution() {
                open.push(message);
            }
        }
        open
    }

    /// Returns `RULE SUBJECT` for each start, and `resolved SUBJECT` for each end.
    pub(super) fn transcript(&self, channel: &str) -> Vec<String> {
        let line = |received: &Received| match received.news {
            Announced::Start(_) => format!("{} {}", received.problem.rule, received.problem.subject.name),
            Announced::End => format!("resolved {}", received.problem.subject.name),
        };
        self.messages
            .iter()
            .filter(|received| received.channel == channel)
            .map(line)
            .collect()
    }
}
