//! The run history of a cron job. The schedule itself is in the service's labels.

use serde::{Deserialize, Serialize};

use super::{Timestamp, Version};

/// The runs of a cron job. Written atomically with each run's job iteration, so that no run starts twice.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CronState {
    /// Every run that was due up to this time has started or was skipped. Zero until a leader first evaluates the
    /// schedule.
    #[serde(rename = "settled")]
    pub processed_until: Timestamp,
    /// A user requested an immediate run.
    #[serde(rename = "asked")]
    pub run_requested: bool,
    /// Active runs and the most recently finished ones, oldest first.
    pub runs: Vec<JobRun>,
    /// The most recent run that was skipped.
    #[serde(rename = "left_out")]
    pub last_skipped: Option<SkippedRun>,
}

/// One run of a cron job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobRun {
    /// The job iteration, which the run's tasks also carry. Zero until the run is written to the store.
    pub iteration: Version,
    /// The scheduled time, or the time of the manual request.
    pub due: Timestamp,
    #[serde(rename = "began")]
    pub started_at: Timestamp,
    /// `None` while the run is active.
    pub end: Option<RunEnd>,
}

/// When and how a run finished.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunEnd {
    pub at: Timestamp,
    pub outcome: RunOutcome,
}

/// How a run ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RunOutcome {
    /// All tasks completed successfully.
    Complete,
    /// Some tasks failed, and the restart policy allowed no more attempts.
    Failed,
    /// The next run replaced it.
    Replaced,
}

/// A scheduled run that did not start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SkippedRun {
    /// The scheduled time.
    pub due: Timestamp,
    /// Human-readable explanation.
    pub reason: String,
}

/// The status of a cron schedule, for display.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CronStatus {
    /// When the next run is due, which may be in the past if it is waiting. `None` if there is no next run.
    pub next: Option<Timestamp>,
    /// Human-readable description of the next and last runs.
    pub message: String,
}
