//! The autoscaling labels of a service, and the number of replicas that the leader has chosen.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use shoal_syntax::duration;

use super::{Labels, NodeId};

pub const AUTOSCALE: &str = "shoal.autoscale";

const IDLE_DEFAULT: Duration = Duration::from_secs(300);

/// The target of a service that can sleep and names none.
const REQUESTS_DEFAULT: f64 = 50.0;

/// It is kept outside the spec, so that a deploy does not reset it and a change does not conflict with a client's update.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scale {
    pub replicas: u64,
    pub reason: String,
    /// Where a task ran when the service last went to sleep. That node has the image.
    pub last_node: Option<NodeId>,
    /// That task's slot, which has the data.
    pub last_slot: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct AutoscaleSettings {
    pub min: u64,
    pub max: u64,
    /// Cores per task.
    pub cpu: Option<f64>,
    /// Concurrent requests per task.
    pub requests: Option<f64>,
    /// Set if the minimum is 0.
    pub idle: Option<Duration>,
}

impl AutoscaleSettings {
    /// Returns `None` if the service has no range.
    pub fn from_labels(labels: &Labels) -> Result<Option<Self>, String> {
        let range = |text: &str| {
            let (min, max) = text.split_once('-')?;
            let min: u64 = min.trim().parse().ok()?;
            let max: u64 = max.trim().parse().ok()?;
            (min <= max && max > 0).then_some((min, max))
        };
        let Some((min, max)) = parse(labels, "", range, "the minimum and a maximum of at least 1, such as 2-20")?
        else {
            return Ok(None);
        };
        let target = |text: &str| text.parse().ok().filter(|number| (0.001..=1e6).contains(number));
        let time = |text: &str| duration::parse_with_days(text).ok().filter(|time| time.as_secs() > 0);
        let mut settings = Self {
            min,
            max,
            cpu: parse(labels, ".cpu", target, "the cores per task, such as 0.5")?,
            requests: parse(labels, ".requests", target, "the concurrent requests per task, such as 50")?,
            idle: parse(labels, ".idle", time, "a duration of at least 1s, such as 10m")?,
        };
        settings.idle = (min == 0).then_some(settings.idle.unwrap_or(IDLE_DEFAULT));
        if settings.cpu.is_none() && settings.requests.is_none() && min < max {
            if min > 0 {
                return Err(format!(
                    "label {AUTOSCALE}={min}-{max} needs a target: add {AUTOSCALE}.cpu or {AUTOSCALE}.requests"
                ));
            }
            settings.requests = Some(REQUESTS_DEFAULT);
        }
        Ok(Some(settings))
    }

    #[must_use]
    pub fn needs_proxy(&self) -> bool {
        self.requests.is_some() || self.idle.is_some()
    }
}

fn parse<T>(
    labels: &Labels,
    suffix: &str,
    read: impl Fn(&str) -> Option<T>,
    expected: &str,
) -> Result<Option<T>, String> {
    let key = [AUTOSCALE, suffix].concat();
    let Some(value) = labels.get(&key) else { return Ok(None) };
    read(value.trim()).map(Some).ok_or_else(|| format!("label {key}: invalid value {value:?}: use {expected}"))
}
