//! The bounds and periods of canaries and autoscaling. docs/reference/limits.md states them.

use std::time::Duration;

/// Their slots are listed in the service, and one log entry promotes or removes them all.
pub(crate) const CANARY_TASKS_MAX: u64 = 1000;

/// A likelihood ratio ever reaches this value with a probability of at most 1% if the versions are equal.
pub(crate) const ALARM_RATIO: f64 = 100.0;

/// The bursts of errors that proxies report within this time may be the same one. They report a suspect canary at once.
pub(crate) const ERROR_BATCH_TIME: Duration = Duration::from_millis(50);

/// Until the canary has had this many successes, a burst that another proxy reports is taken to be the same one.
pub(crate) const BURST_SUCCESSES: u64 = 10;

/// A canary that fails this many requests and serves none is broken. It is more than a short burst.
pub(crate) const FAILURES_AT_START: u64 = 12;

/// Caches and just-in-time compilers make a new task slow at first.
pub(crate) const LATENCY_WARM_UP: Duration = Duration::from_secs(10);

/// Mean latencies are compared once both versions have this many successes, and at most once a second.
pub(crate) const LATENCY_BATCH: u64 = 30;

/// A canary must be this many times as bad, because with enough traffic any difference is significant.
pub(crate) const WORSE_FACTOR: f64 = 1.5;

/// It may also have this much more of its responses in the 4xx range, because one stale page or expired login causes many.
pub(crate) const CLIENT_ERROR_MARGIN: f64 = 0.05;

/// It may also be this many milliseconds slower, because it may be on a farther node.
pub(crate) const LATENCY_MARGIN_MS: f64 = 5.0;

/// The requests and the time after which a canary is promoted. 1% more errors would be ten by then.
pub(crate) const PROMOTE_AFTER: (u64, Duration) = (1000, Duration::from_secs(30));

/// The same while a likelihood ratio is above 1.
pub(crate) const PROMOTE_SUSPECT_AFTER: (u64, Duration) = (5000, Duration::from_secs(120));

/// When the user is told that there is too little traffic.
pub(crate) const INCONCLUSIVE_AFTER: Duration = Duration::from_secs(60);

/// How often the load is compared with the target. Nodes report it as often.
pub(crate) const SCALE_PERIOD: Duration = Duration::from_secs(1);

/// An older sample is missing.
pub(crate) const SAMPLE_AGE_MAX: Duration = Duration::from_secs(3);

/// The CPU that a task uses to start must not cause further starts.
pub(crate) const CPU_WARM_UP: Duration = Duration::from_secs(5);

/// The load relative to the target at which a service grows at once.
pub(crate) const SURGE_LOAD: f64 = 1.5;

/// The relative load at which it grows after `SCALE_UP_DELAY`.
pub(crate) const HIGH_LOAD: f64 = 1.1;
pub(crate) const SCALE_UP_DELAY: Duration = Duration::from_secs(3);

/// The highest relative load that shrinking may leave. The distance to `HIGH_LOAD` prevents oscillation.
pub(crate) const LOW_LOAD: f64 = 0.85;

/// A service keeps the replicas that it needed at any time within this window.
pub(crate) const SCALE_DOWN_WINDOW: Duration = Duration::from_secs(300);
