//! This node's data jobs: when each begins, is cancelled or is retried, and what the leader is told.
//!
//! The leader assigns a data job for work on volumes, such as a backup, a restore or the update of a standby copy.
//!
//! A job begins only once a quorum has confirmed the session's leader, because a deposed one may assign work that is
//! obsolete. It continues without a session, so a change of leader does not interrupt a backup.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use shoal_proto::model::{
    DataJobAssignment, DataJobId, DataJobReport, DataJobReports, DataJobSuccess, MoveProgress, Timestamp,
};

use crate::retry::Retry;
use crate::{Action, CoreLimits};

/// What the shell tells the core about a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DataJobInput {
    Progress(MoveProgress),
    /// Answers each [`Action::BeginDataJob`], also after a cancellation.
    Done(Result<DataJobSuccess, String>),
}

/// The data jobs that this node has been assigned, or is still cancelling.
#[derive(Debug, Clone, Default)]
pub(crate) struct DataJobs {
    jobs: BTreeMap<DataJobId, Job>,
    /// What the leader has been told in this session.
    reported: DataJobReports,
}

#[derive(Debug, Clone, Default)]
struct Job {
    /// `None` once the leader has withdrawn the job.
    assignment: Option<Arc<DataJobAssignment>>,
    state: State,
    /// The rules of retention that the running job is going to apply.
    retention: Vec<String>,
    retry: Retry,
    report: DataJobReport,
}

impl Job {
    /// Any change counts. The old rules may remove what the new ones keep, and the new ones may be a mistake that the
    /// user can still correct before the next backup.
    fn has_outdated_retention(&self, assignment: &DataJobAssignment) -> bool {
        !self.retention.is_empty() && self.retention != retention_of(assignment)
    }
}

fn retention_of(assignment: &DataJobAssignment) -> &[String] {
    match &assignment.repository {
        Some(repository) => &repository.keep,
        None => &[],
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum State {
    #[default]
    Waiting,
    Running,
    Cancelled,
    Finished,
}

impl DataJobs {
    /// Applies the jobs of an assignment diff, in which `None` withdraws a job.
    pub(crate) fn assign(&mut self, is_full: bool, jobs: BTreeMap<DataJobId, Option<Arc<DataJobAssignment>>>) {
        if is_full {
            self.reported.clear();
            for job in self.jobs.values_mut() {
                job.assignment = None;
            }
        }
        for (id, assignment) in jobs {
            self.jobs.entry(id).or_default().assignment = assignment;
        }
    }

    /// Records a job's progress or result.
    pub(crate) fn handle(&mut self, id: DataJobId, input: DataJobInput, now: Timestamp, limits: &CoreLimits) {
        let Some(job) = self.jobs.get_mut(&id) else { return };
        match input {
            DataJobInput::Progress(progress) => job.report.progress = progress,
            // The result of a cancelled run is discarded. If the leader has assigned the job again, it starts anew.
            DataJobInput::Done(_) if job.state == State::Cancelled => job.state = State::Waiting,
            DataJobInput::Done(result) => {
                // If the job is part of an activity, such as a backup, the leader decides what follows a failure. Any
                // other job carries out a decision that has already been made, so it is retried until it succeeds.
                let must_succeed = job
                    .assignment
                    .as_ref()
                    .is_some_and(|assigned| assigned.job.work.activity().is_none());
                if result.is_err() && must_succeed {
                    job.state = State::Waiting;
                    job.retry.failed(now, limits);
                } else {
                    job.state = State::Finished;
                }
                job.report.result = Some(result);
            }
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.jobs.is_empty()
    }

    /// Begins, cancels and reports jobs. The assignments must be those of a confirmed leader.
    pub(crate) fn step(&mut self, now: Timestamp) -> Vec<Action> {
        self.jobs
            .retain(|_, job| job.assignment.is_some() || matches!(job.state, State::Running | State::Cancelled));
        let mut actions = Vec::new();
        for (id, job) in &mut self.jobs {
            match &job.assignment {
                None if job.state == State::Running => {
                    job.state = State::Cancelled;
                    // Cancellations come before the jobs that begin in the same step.
                    actions.insert(0, Action::CancelDataJob(*id));
                }
                Some(assignment) if job.state == State::Waiting && job.retry.wait(now).is_none() => {
                    job.state = State::Running;
                    job.retention = retention_of(assignment).to_vec();
                    actions.push(Action::BeginDataJob(Arc::clone(assignment)));
                }
                Some(assignment) if job.state == State::Running && job.has_outdated_retention(assignment) => {
                    job.retention.clear();
                    actions.push(Action::SkipRetention(*id));
                }
                None | Some(_) => {}
            }
        }
        let assigned = self.jobs.iter().filter(|(_, job)| job.assignment.is_some());
        let reports: DataJobReports = assigned.map(|(id, job)| (*id, job.report.clone())).collect();
        if !reports.is_empty() && reports != self.reported {
            self.reported.clone_from(&reports);
            actions.push(Action::ReportDataJobs(reports));
        }
        actions
    }

    /// Returns when a failed job is next retried.
    pub(crate) fn wake(&self, now: Timestamp) -> Option<Timestamp> {
        self.jobs.values().filter_map(|job| job.retry.wait(now)).min()
    }
}
