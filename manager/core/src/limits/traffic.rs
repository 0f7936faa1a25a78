//! The bounds and periods of canaries and autoscaling. docs/reference/limits.md states them.
//!
//! A canary is compared with the stable version by sequential statistical tests. Each test keeps a *likelihood ratio*,
//! which grows with the evidence that the canary is worse.

use std::time::Duration;

/// The maximum tasks of a canary. Their slots are listed in the service, and one log entry promotes or removes them
/// all.
pub(crate) const CANARY_TASKS_MAX: u64 = 1000;

/// The likelihood ratio above which a canary is rolled back. If both versions are equally good, the probability of ever
/// reaching it is at most 1%.
pub(crate) const ALARM_RATIO: f64 = 100.0;

/// Errors that the proxies report within this time are judged as one batch, because they may be the same burst. The
/// time can be short, because proxies report a suspect canary at once.
pub(crate) const ERROR_BATCH_TIME: Duration = Duration::from_millis(50);

/// The successful requests that separate two bursts of errors. Until the canary has served this many, further errors
/// count as part of the same burst.
pub(crate) const BURST_SUCCESSES: u64 = 10;

/// A canary that fails this many requests and serves none is broken. It is more than a short burst.
pub(crate) const FAILURES_AT_START: u64 = 12;

/// How long a canary's latency is ignored, because caches and just-in-time compilers make a new task slow at first.
pub(crate) const LATENCY_WARM_UP: Duration = Duration::from_secs(10);

/// Mean latencies are compared once both versions have this many successes, and at most once a second.
pub(crate) const LATENCY_BATCH: u64 = 30;

/// The factor by which a canary must be worse than the stable version to fail. With enough traffic, even a harmless
/// difference would be statistically significant.
pub(crate) const WORSE_FACTOR: f64 = 1.5;

/// The additional share of 4xx responses that a canary may have, because one stale page or expired login causes many.
pub(crate) const CLIENT_ERROR_MARGIN: f64 = 0.05;

/// The additional latency that a canary may have, in milliseconds, because it may run on a farther node.
pub(crate) const LATENCY_MARGIN_MS: f64 = 5.0;

/// The successful requests and the time that a canary needs to be promoted. An error rate that is higher by 1% would
/// have caused ten more errors by then.
pub(crate) const PROMOTE_AFTER: (u64, Duration) = (1000, Duration::from_secs(30));

/// Replaces `PROMOTE_AFTER` for a suspect canary, which is one with a likelihood ratio above 1.
pub(crate) const PROMOTE_SUSPECT_AFTER: (u64, Duration) = (5000, Duration::from_secs(120));

/// The time after which the user is told that a canary gets too little traffic for a verdict.
pub(crate) const INCONCLUSIVE_AFTER: Duration = Duration::from_secs(60);

/// How often the load is compared with the target. Nodes report it as often.
pub(crate) const SCALE_PERIOD: Duration = Duration::from_secs(1);

/// The age at which a sample of the load is dropped.
pub(crate) const SAMPLE_AGE_MAX: Duration = Duration::from_secs(3);

/// How long a new task's CPU usage is ignored, so that the cost of starting does not cause further starts.
pub(crate) const CPU_WARM_UP: Duration = Duration::from_secs(5);

/// The load relative to the target at which a service grows at once.
pub(crate) const SURGE_LOAD: f64 = 1.5;

/// The load relative to the target at which a service grows after `SCALE_UP_DELAY`.
pub(crate) const HIGH_LOAD: f64 = 1.1;
pub(crate) const SCALE_UP_DELAY: Duration = Duration::from_secs(3);

/// The highest relative load that shrinking may leave. The distance to `HIGH_LOAD` prevents oscillation.
pub(crate) const LOW_LOAD: f64 = 0.85;

/// A service keeps the replicas that it needed at any time within this window.
pub(crate) const SCALE_DOWN_WINDOW: Duration = Duration::from_secs(300);
