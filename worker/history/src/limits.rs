//! The bounds of the history and the thresholds of the health report, each with its reason.

use std::time::Duration;

/// Seconds between samples, as in the Prometheus configuration of deploy/monitoring.
pub const SAMPLE_SECONDS: u64 = 15;

/// The length of the frames in one set of files.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Resolution {
    pub(crate) frame_seconds: u64,
    pub(crate) frames_per_file: u64,
}

/// The resolutions, finest first. Their complete files cover 3.5 hours, 42 hours and 7 days.
pub(crate) const RESOLUTIONS: [Resolution; 3] = [
    Resolution {
        frame_seconds: SAMPLE_SECONDS,
        frames_per_file: 120,
    },
    Resolution {
        frame_seconds: 60,
        frames_per_file: 360,
    },
    Resolution {
        frame_seconds: 600,
        frames_per_file: 144,
    },
];
/// The complete files of each resolution. One more is being written.
pub(crate) const OLD_FILES: u64 = 7;
/// A file is rotated early if it would exceed this size, so all files together take at most 960 MB. That is enough for
/// 1,500 busy series.
pub(crate) const FILE_BYTES_MAX: u64 = 40_000_000;
/// The steps of a grid, in seconds. Each is a multiple of the resolutions below it.
pub(crate) const STEPS: [u64; 13] = [
    15, 30, 60, 120, 300, 600, 1200, 1800, 3600, 7200, 21_600, 43_200, 86_400,
];
/// The steps into which a range is divided: about as many as a chart can show.
pub const POINTS_MAX: u64 = 360;

/// The entries of each list in a report. The leader holds the reports of all nodes in memory.
pub(crate) const REPORT_ENTRIES_MAX: usize = 100;
/// How long a kill stays in the report. A saved report that is older says nothing about the present.
pub(crate) const REPORT_AGE_MAX: Duration = Duration::from_mins(30);
/// A reported percentage stays until the true one differs by this much, so that a steady state sends nothing.
pub(crate) const PERCENT_DRIFT: u8 = 10;

/// A condition begins above `start` percent and ends below `end` percent, summed over the latest `samples`.
#[derive(Debug)]
pub(crate) struct Threshold {
    pub(crate) start: u8,
    pub(crate) end: u8,
    pub(crate) samples: usize,
    /// The condition does not begin while the sum of the parts, such as the number of errors, is below this.
    pub(crate) part_min: u64,
}

/// The start percentages of this threshold and the next two are those of deploy/monitoring/alerts.yml.
pub(crate) const MEMORY: Threshold = Threshold {
    start: 90,
    end: 85,
    samples: 1,
    part_min: 0,
};
pub(crate) const THROTTLING: Threshold = Threshold {
    start: 25,
    end: 20,
    samples: 20,
    part_min: 50,
};
/// The window is shorter than the time for which the leader waits before it alerts. A single burst of errors on a quiet
/// route therefore leaves the window before anyone is alerted.
pub(crate) const ROUTE_ERRORS: Threshold = Threshold {
    start: 5,
    end: 3,
    samples: 12,
    part_min: 3,
};
/// A rate limit that refuses a few requests does its job. The window is that of [`ROUTE_ERRORS`], for the same reason.
pub(crate) const RATE_LIMITED: Threshold = Threshold {
    start: 50,
    end: 30,
    samples: ROUTE_ERRORS.samples,
    part_min: 10,
};
/// It takes more requests than [`ROUTE_ERRORS`], because a visitor may return to a page that was deleted on purpose.
pub(crate) const LOST_PAGES: Threshold = Threshold {
    part_min: 10,
    ..ROUTE_ERRORS
};

/// A route is down if most requests have failed from one sample to another that is this many later, which is at least a
/// minute.
pub(crate) const OUTAGE_SAMPLES: usize = 5;
/// The last of those must be among this many latest samples. That minute is shorter than the leader's delay.
pub(crate) const OUTAGE_RECENT_SAMPLES: usize = 4;
/// The share of their requests that must have failed. If every second one fails, the route must not seem to go down and
/// come back by chance.
pub(crate) const OUTAGE_PERCENT: f64 = 60.0;
/// An outage is over after this many samples with requests and no failure, which is half a minute on a busy route.
pub(crate) const RECOVERY_SAMPLES: usize = 2;
/// Lesser failures are over once this many would have occurred at their rate. Chance gives such a gap less than once in
/// a hundred times.
pub(crate) const MISSING_FAILURES_MIN: f64 = 5.0;
/// Failures that have returned this often come in bursts, and then count for the whole window. A release and its rollback
/// may each cause one.
pub(crate) const EARLY_RECOVERIES_MAX: usize = 2;

/// A disk's trend has a point every five minutes. It covers six hours, and means nothing before half an hour.
pub(crate) const SAMPLES_PER_TREND_POINT: u64 = 20;
pub(crate) const TREND_POINTS: std::ops::RangeInclusive<usize> = 7..=72;
/// A disk is filling if less than this share is free, and the trend uses that up within [`FILLING_DISK_HOURS`].
pub(crate) const FILLING_DISK_FREE_SHARE: f64 = 0.25;
pub(crate) const FILLING_DISK_HOURS: f64 = 24.0;
/// A disk is low on space below both this share and [`LOW_DISK_FREE_BYTES`]: twice the thresholds of a full disk.
pub(crate) const LOW_DISK_FREE_SHARE: f64 = 0.1;
pub(crate) const LOW_DISK_FREE_BYTES: f64 = (20u64 << 30) as f64;
/// A disk stays in the report until it is above those thresholds by this factor, so that it does not flap.
pub(crate) const DISK_MARGIN: f64 = 1.2;
/// The reported usage of a disk stays until the true one differs by this many percentage points.
pub(crate) const DISK_PERCENT_DRIFT: u8 = 2;
