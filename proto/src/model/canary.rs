//! Canary releases: a service's new spec runs in extra slots, while the others keep the previous spec.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use shoal_syntax::label::{self, CANARY, LabelError, PROMOTE_AFTER, ROLLBACK_AFTER};

use super::{Labels, Version};

/// How long a canary is compared with the stable version before it is promoted or rolled back without a verdict. By
/// default, there is no limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CanaryDeadlines {
    /// Promotes the canary after this time, but only while there is no sign that it is worse.
    pub promote_after: Option<Duration>,
    pub rollback_after: Option<Duration>,
}

impl CanaryDeadlines {
    /// Reads the deadlines from a service's labels.
    pub fn from_labels(labels: &Labels) -> Result<Self, LabelError> {
        let promote_after = label::duration(labels, PROMOTE_AFTER)?;
        let rollback_after = label::duration(labels, ROLLBACK_AFTER)?;
        Ok(Self {
            promote_after,
            rollback_after,
        })
    }

    /// Returns the key of a deadline label that is set, preferring that of `promote_after`.
    #[must_use]
    pub fn label(labels: &Labels) -> Option<&'static str> {
        [PROMOTE_AFTER, ROLLBACK_AFTER]
            .into_iter()
            .find(|key| labels.contains_key(*key))
    }
}

/// A canary that has not been promoted or rolled back yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Canary {
    /// The version of the write that began the comparison. Counts of another comparison are ignored.
    pub id: Version,
    pub share: Share,
    pub stage: CanaryStage,
    /// The extra slots that run the new spec. They do not count as replicas. The set never shrinks, because a task
    /// whose slot had left the set would count as stable, and get the stable version's traffic.
    pub slots: BTreeSet<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CanaryStage {
    /// The canary gets no share of the requests until all its tasks run.
    Starting,
    Ready,
    /// There has been too little traffic for a verdict. The comparison continues.
    Inconclusive,
}

impl CanaryStage {
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Ready => "ready",
            Self::Inconclusive => "inconclusive",
        }
    }
}

/// A share of the requests, in hundredths of a percent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Share(pub u32);

impl Share {
    pub const NONE: Self = Self(0);
    pub const ALL: Self = Self(10_000);

    /// Returns `None` if the service has no canary label.
    pub fn from_labels(labels: &Labels) -> Result<Option<Self>, LabelError> {
        label::trimmed(labels, CANARY, |text| {
            let percent: f64 = text.strip_suffix('%')?.trim_end().parse().ok()?;
            let is_in_range = percent == 0.0 || (0.01..=99.0).contains(&percent);
            is_in_range.then_some(Self((percent * 100.0).round() as u32))
        })
    }

    #[must_use]
    pub fn percent(self) -> f64 {
        f64::from(self.0) / 100.0
    }
}

impl fmt::Display for Share {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}%", self.percent())
    }
}
