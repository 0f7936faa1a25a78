//! Canary releases: a service's new spec runs in extra slots, while the others keep the previous spec.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Labels, Version};

pub const CANARY: &str = "shoal.canary";

/// A canary that has not been promoted or rolled back yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Canary {
    /// The version of the write that began the comparison. Counts of another comparison are ignored.
    pub id: Version,
    pub share: Share,
    pub stage: CanaryStage,
    /// They do not count as replicas. The set never shrinks, because the task of a dropped slot would get all kinds of traffic.
    pub slots: BTreeSet<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CanaryStage {
    /// It gets no share of the requests until all its tasks run.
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
    pub fn from_labels(labels: &Labels) -> Result<Option<Self>, String> {
        let Some(value) = labels.get(CANARY) else { return Ok(None) };
        match value.trim().strip_suffix('%').and_then(|number| number.trim_end().parse::<f64>().ok()) {
            Some(percent) if percent == 0.0 || (0.01..=99.0).contains(&percent) => {
                Ok(Some(Self((percent * 100.0).round() as u32)))
            }
            _ => Err(format!(
                "label {CANARY}: invalid value {value:?}: use a share from 0.01% to 99%, such as 10%, or 0% for blue-green"
            )),
        }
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
