//! The scaler through a day of noisy load.

use std::f64::consts::TAU;
use std::time::Duration;

use shoal_manager_core::traffic::scaler::{Load, Scaler};
use shoal_proto::model::{AutoscaleSettings, Timestamp};

use crate::rng::SimRng;

const DAY: u32 = 86_400;
const SETTINGS: AutoscaleSettings = AutoscaleSettings {
    min: 2,
    max: 50,
    cpu: None,
    requests: Some(50.0),
    idle: None,
};

/// Returns the replicas after each change. The load varies by up to 20% from second to second.
fn day(seed: u64, mean: impl Fn(f64) -> f64) -> Vec<u64> {
    let mut rng = SimRng::new(seed);
    let mut replicas = SETTINGS.min;
    let mut scaler = Scaler::new(replicas, Timestamp(0));
    let mut changes = Vec::new();
    for second in 0..DAY {
        let mean = mean(f64::from(second) / f64::from(DAY));
        let load = Load {
            requests: mean * rng.number(800..1200) as f64 / 1000.0,
            ..Load::default()
        };
        if let Some((next, _)) = scaler.decide(
            &SETTINGS,
            replicas,
            &load,
            Timestamp(0) + Duration::from_secs(second.into()),
        ) {
            replicas = next;
            changes.push(next);
        }
        assert!(
            second < 60 || mean / (replicas as f64) < 60.0,
            "{replicas} tasks for {mean} at {second} s"
        );
    }
    changes
}

#[test]
fn the_count_rises_once_and_falls_once_in_a_day() {
    for seed in 0..20 {
        let changes = day(seed, |time| 550.0 - 450.0 * (time * TAU).cos());
        let turns = changes
            .windows(3)
            .filter(|window| (window[0] < window[1]) != (window[1] < window[2]))
            .count();
        assert_eq!((turns, changes.last()), (1, Some(&3)), "{changes:?}");
    }
}

#[test]
fn a_steady_load_never_shrinks_the_service() {
    for mean in (90..1000).step_by(35) {
        let changes = day(mean, |_| mean as f64);
        assert!(changes.is_sorted(), "{mean}: {changes:?}");
    }
}
