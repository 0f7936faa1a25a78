//! Runs the autoscaler through a day of noisy load, and checks that the replica count does not oscillate.

use std::f64::consts::TAU;
use std::time::Duration;

use shoal_manager_core::traffic::scaler::{Load, Scaler};
use shoal_proto::model::{AutoscaleSettings, Timestamp};

use crate::rng::SimRng;

const SECONDS_PER_DAY: u32 = 86_400;
const SETTINGS: AutoscaleSettings = AutoscaleSettings {
    min: 2,
    max: 50,
    cpu: None,
    requests: Some(50.0),
    idle: None,
};

/// Simulates a day, and returns the replica count after each change. `mean_at` maps the time of day, from 0 to 1, to
/// the mean number of concurrent requests. Each second's load differs from that by up to 20%.
fn day(seed: u64, mean_at: impl Fn(f64) -> f64) -> Vec<u64> {
    let mut rng = SimRng::new(seed);
    let mut replicas = SETTINGS.min;
    let mut scaler = Scaler::new(replicas, Timestamp(0));
    let mut changes = Vec::new();
    for second in 0..SECONDS_PER_DAY {
        let mean = mean_at(f64::from(second) / f64::from(SECONDS_PER_DAY));
        let load = Load {
            requests: mean * rng.number(800..1200) as f64 / 1000.0,
            ..Load::default()
        };
        let now = Timestamp(0) + Duration::from_secs(second.into());
        if let Some((next, _)) = scaler.decide(&SETTINGS, replicas, &load, now) {
            replicas = next;
            changes.push(next);
        }
        // After the first minute, the load per task stays less than 20% above the target of 50.
        let requests_per_task = mean / replicas as f64;
        assert!(
            second < 60 || requests_per_task < 60.0,
            "{replicas} tasks for {mean} at {second} s"
        );
    }
    changes
}

#[test]
fn the_count_rises_once_and_falls_once_in_a_day() {
    for seed in 0..20 {
        let changes = day(seed, |time| 550.0 - 450.0 * (time * TAU).cos());
        let direction_changes = changes
            .windows(3)
            .filter(|window| (window[0] < window[1]) != (window[1] < window[2]))
            .count();
        assert_eq!(direction_changes, 1, "{changes:?}");
        assert_eq!(changes.last(), Some(&3), "{changes:?}");
    }
}

#[test]
fn a_steady_load_never_shrinks_the_service() {
    for mean in (90..1000).step_by(35) {
        let changes = day(mean, |_| mean as f64);
        assert!(changes.is_sorted(), "{mean}: {changes:?}");
    }
}
