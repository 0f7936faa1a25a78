//! A problem of the swarm, and its stored record.
//!
//! docs/internals/problems.md describes how problems are found and announced.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{AlertChannelId, Meta, ProblemId, ProblemState, Rule, Severity, SubjectKind, Timestamp};

/// A condition that needs attention, or an event if its rule [is one](Rule::is_event). Its texts contain no log lines
/// and no environment values.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    pub rule: Rule,
    pub subject: ProblemSubject,
    pub severity: Severity,
    /// When the condition began.
    pub since: Timestamp,
    /// One line that names the subject.
    pub title: String,
    pub cause: String,
    /// Commands are in backticks.
    pub fix: String,
    /// The [key](Self::key) of the problem that causes this one. A reader or a channel that gets the causing problem
    /// sees this problem only as one of its affected subjects. Any other reader or channel gets this problem in full.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub caused_by: Option<String>,
}

impl Problem {
    /// Returns the identity, which is the same whenever this subject has this problem.
    #[must_use]
    pub fn key(&self) -> String {
        format!("{}:{}", self.rule, self.subject.id)
    }
}

/// The object that has a problem, such as a node or a service.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ProblemSubject {
    pub kind: SubjectKind,
    /// The object's ID, or a stable name if it has none.
    pub id: String,
    pub name: String,
    /// Decides who may see the problem. `None` needs a role for the whole swarm.
    pub stack: Option<String>,
    /// The name of the service that the subject is or belongs to. Empty if there is none.
    pub service: String,
}

/// One occurrence of a problem that has lasted for its rule's delay. It stays after its end, as history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProblemRecord {
    pub id: ProblemId,
    pub meta: Meta,
    pub problem: Problem,
    /// `None` while the problem lasts. An event has no duration, so its record has an end from the start.
    pub end: Option<ProblemEnd>,
    /// The last announcement that each channel has accepted. Comparing it with the problem's present state gives the
    /// messages that are due, so there is no queue.
    pub announced: BTreeMap<AlertChannelId, Announced>,
}

/// When and how a problem ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProblemEnd {
    /// When the condition cleared.
    pub at: Timestamp,
    /// The subject was removed instead of repaired.
    pub is_removed: bool,
}

/// The last announcement of a problem that a channel has accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Announced {
    Start(Severity),
    End,
}

/// A problem as one reader sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProblemView {
    pub problem: Problem,
    pub state: ProblemState,
    pub end: Option<ProblemEnd>,
    /// The subjects of the problems that this one causes.
    pub affected: Vec<ProblemSubject>,
    pub silenced_until: Option<Timestamp>,
}
