//! Chooses the number of replicas of one service from its load.
//!
//! The load is a sum of samples, so a missing sample can only understate it. While a sample is missing, the scaler may
//! therefore add replicas, but never removes any.

use std::collections::VecDeque;

use shoal_proto::model::{AutoscaleSettings, Timestamp};

use crate::limits::{HIGH_LOAD, LOW_LOAD, SCALE_DOWN_WINDOW, SCALE_UP_DELAY, SURGE_LOAD};

/// The load of all tasks of a service.
#[derive(Debug, Clone, Default)]
pub struct Load {
    /// The number of concurrent requests.
    pub requests: f64,
    pub cores: f64,
    /// Every proxy has reported the requests until this time.
    pub reported_at: Timestamp,
    /// Why the service must not shrink now.
    pub obstacle: Option<String>,
    /// Why the service must keep its last task.
    pub sleep_obstacle: Option<String>,
}

impl Load {
    /// Returns how many tasks this load needs if each of them works exactly at its target.
    fn tasks(&self, settings: &AutoscaleSettings) -> f64 {
        let for_requests = settings.requests.map_or(0.0, |target| self.requests / target);
        let for_cpu = settings.cpu.map_or(0.0, |target| self.cores / target);
        for_requests.max(for_cpu)
    }

    /// Describes the load that the settings have a target for.
    pub(super) fn describe(&self, settings: &AutoscaleSettings) -> String {
        let requests = settings.requests.map(|target| {
            format!(
                "{:.1} concurrent requests at a target of {target} per task",
                self.requests
            )
        });
        let cores = settings
            .cpu
            .map(|target| format!("{:.2} cores at a target of {target} per task", self.cores));
        requests.into_iter().chain(cores).collect::<Vec<_>>().join(", and ")
    }
}

/// The recent load of one service that is awake.
#[derive(Debug)]
pub struct Scaler {
    /// The replicas that were needed within [`SCALE_DOWN_WINDOW`], oldest first. An entry is dropped once a later one
    /// is at least as high, so the first entry is the maximum of the window.
    needed: VecDeque<(Timestamp, u64)>,
    /// Since when the load per replica has been above [`HIGH_LOAD`].
    high_since: Option<Timestamp>,
    /// When the idle time began, after which the service sleeps.
    active_at: Timestamp,
}

impl Scaler {
    /// Starts without a history, so all replicas count as needed until `now`.
    #[must_use]
    pub fn new(replicas: u64, now: Timestamp) -> Self {
        Self {
            needed: [(now, replicas)].into(),
            high_since: None,
            active_at: now,
        }
    }

    /// Restarts the idle time after which the service sleeps.
    pub fn on_request(&mut self, now: Timestamp) {
        self.active_at = now;
    }

    /// Returns a new number of replicas and the reason, or `None` if the number stays. Zero puts the service to sleep.
    pub fn decide(
        &mut self,
        settings: &AutoscaleSettings,
        replicas: u64,
        load: &Load,
        now: Timestamp,
    ) -> Option<(u64, String)> {
        let within_range = |tasks: f64| (tasks.ceil() as u64).clamp(settings.min.max(1), settings.max);
        let tasks = load.tasks(settings);
        // Scaling down must leave some headroom, or the service would soon have to grow again.
        let mut needed = within_range(tasks / LOW_LOAD);
        if load.obstacle.is_some() {
            needed = needed.max(replicas);
            self.active_at = now;
        }
        let peak = self.record(needed, now);
        if let Some(idle) = settings.idle
            && load.sleep_obstacle.is_none()
            && load.reported_at.since(self.active_at) >= idle
        {
            return Some((0, format!("no request for {idle:?}")));
        }

        let load_per_replica = tasks / replicas as f64;
        self.high_since = if load_per_replica > HIGH_LOAD {
            self.high_since.or(Some(now))
        } else {
            None
        };
        let has_stayed_high = self.high_since.is_some_and(|since| now.since(since) >= SCALE_UP_DELAY);
        let is_overloaded = load_per_replica >= SURGE_LOAD || has_stayed_high;
        if is_overloaded && replicas < settings.max {
            self.high_since = None;
            return Some((within_range(tasks), load.describe(settings)));
        }
        let sufficient_replicas = peak.max(settings.min);
        if sufficient_replicas >= replicas {
            return None;
        }
        let minutes = SCALE_DOWN_WINDOW.as_secs() / 60;
        let reason = format!(
            "the load was lower for {minutes} minutes, and is now {}",
            load.describe(settings)
        );
        Some((sufficient_replicas, reason))
    }

    /// Records the replicas that are needed now, and returns the most that were needed within the window.
    fn record(&mut self, needed: u64, now: Timestamp) -> u64 {
        self.needed
            .retain(|(at, earlier)| *earlier > needed && now.since(*at) < SCALE_DOWN_WINDOW);
        self.needed.push_back((now, needed));
        let (_, peak) = self.needed[0];
        peak
    }
}
