//! Watches a ratio, such as errors per request, for each of many subjects, and reports those above a threshold.
//!
//! A subject is a workload or a route. Its ratio is summed over a window of its latest samples. The threshold has
//! hysteresis, and a reported percentage follows only large changes, so that the report rarely changes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::take;

use crate::limits::{
    EARLY_RECOVERIES_MAX, MISSING_FAILURES_MIN, OUTAGE_PERCENT, OUTAGE_RECENT_SAMPLES, OUTAGE_SAMPLES, PERCENT_DRIFT,
    RECOVERY_SAMPLES, REPORT_ENTRIES_MAX, Threshold,
};

#[derive(Debug, Clone, Copy)]
pub(super) struct Ratio {
    part: u64,
    whole: u64,
}

impl Ratio {
    pub(super) fn new(part: u64, whole: u64) -> Self {
        Self { part, whole }
    }

    fn sum<'a>(samples: impl Iterator<Item = &'a Self> + Clone) -> Self {
        Self {
            part: samples.clone().map(|ratio| ratio.part).sum(),
            whole: samples.map(|ratio| ratio.whole).sum(),
        }
    }

    fn percent(self) -> f64 {
        if self.whole == 0 {
            0.0
        } else {
            100.0 * self.part as f64 / self.whole as f64
        }
    }
}

/// Returns the number of latest samples without a failure, if they are enough to show a recovery.
fn recovered_samples(window: &VecDeque<Ratio>, whole_min: u64) -> Option<usize> {
    let count = window.iter().take_while(|sample| sample.part == 0).count();
    let clean = window.range(..count).filter(|sample| sample.whole > 0);
    let clean_whole: u64 = clean.clone().map(|sample| sample.whole).sum();
    (clean.count() >= RECOVERY_SAMPLES && clean_whole >= whole_min).then_some(count)
}

/// Returns whether an outage precedes the `clean` latest samples. Scattered failures are none: they have gaps anyway.
fn follows_outage(window: &VecDeque<Ratio>, clean: usize, part_min: u64) -> bool {
    let mut failures = 0;
    for (index, sample) in window.range(clean..).enumerate() {
        if sample.part * 2 >= sample.whole {
            failures += sample.part;
        } else if index > 0 {
            // The repair fell into the first of these samples, so that one may have any ratio.
            break;
        }
    }
    failures >= part_min
}

/// Returns whether the `clean` latest samples are too many to be a chance gap between the failures before them.
fn have_failures_stopped(window: &VecDeque<Ratio>, clean: usize) -> bool {
    let Some(oldest) = window.iter().rposition(|sample| sample.part > 0) else {
        return false;
    };
    let failing = Ratio::sum(window.range(clean..=oldest));
    let since = Ratio::sum(window.range(..clean));
    let expected = since.whole as f64 * failing.percent() / 100.0;
    expected >= MISSING_FAILURES_MIN
}

/// Finds the subjects whose ratio exceeds a threshold.
#[derive(Debug)]
pub(super) struct RatioMonitor<Subject> {
    threshold: &'static Threshold,
    samples_seen: usize,
    /// The latest samples of each subject, newest first.
    windows: BTreeMap<Subject, VecDeque<Ratio>>,
    /// How often each subject has recovered early since it last had a whole window without failures.
    early_recoveries: BTreeMap<Subject, usize>,
    /// The percentages of the subjects that are above the threshold.
    reported: BTreeMap<Subject, u8>,
    /// The subjects that the previous daemon reported, until they recover or the first window has filled.
    inherited: BTreeSet<Subject>,
}

impl<Subject: Ord + Clone> RatioMonitor<Subject> {
    /// `reported` is the previous daemon's result.
    pub(super) fn new(threshold: &'static Threshold, reported: Vec<(Subject, u8)>) -> Self {
        Self {
            threshold,
            samples_seen: 0,
            windows: BTreeMap::new(),
            early_recoveries: BTreeMap::new(),
            inherited: reported.iter().map(|(subject, _)| subject.clone()).collect(),
            reported: reported.into_iter().collect(),
        }
    }

    /// Takes a sample of each subject, and returns the percentages to report. Subjects without a sample are forgotten.
    pub(super) fn observe(&mut self, samples: Vec<(Subject, Ratio)>) -> Vec<(Subject, u8)> {
        self.samples_seen += 1;
        let mut earlier_windows = take(&mut self.windows);
        let mut earlier_recoveries = take(&mut self.early_recoveries);
        let previously_reported = take(&mut self.reported);
        if self.is_warming_up() {
            // This keeps subjects without a sample too, such as a route that a new proxy has not yet served.
            self.reported.clone_from(&previously_reported);
        } else {
            self.inherited.clear();
        }
        for (subject, sample) in samples {
            let mut window = earlier_windows.remove(&subject).unwrap_or_default();
            window.truncate(self.threshold.samples - 1);
            window.push_front(sample);
            let mut previous = previously_reported.get(&subject).copied();
            let mut recoveries = earlier_recoveries.remove(&subject).unwrap_or(0);
            // Failures that are over would otherwise be reported until their samples leave the window.
            if recoveries < EARLY_RECOVERIES_MAX
                && let Some(clean) = recovered_samples(&window, self.threshold.part_min)
            {
                let was_inherited = self.inherited.remove(&subject);
                let is_over =
                    follows_outage(&window, clean, self.threshold.part_min) || have_failures_stopped(&window, clean);
                if was_inherited || is_over {
                    window.truncate(clean);
                    self.reported.remove(&subject);
                    previous = None;
                    recoveries += 1;
                }
            }
            let total = Ratio::sum(window.iter());
            let is_clean = total.part == 0 && window.len() == self.threshold.samples;
            if recoveries > 0 && !is_clean && total.whole > 0 {
                self.early_recoveries.insert(subject.clone(), recoveries);
            }
            if let Some(percent) = self.percent_to_report(total, previous) {
                self.reported.insert(subject.clone(), percent);
            }
            // A window with nothing in it, such as that of a route without requests, is not worth keeping.
            if total.whole > 0 {
                self.windows.insert(subject, window);
            }
        }
        self.reported
            .iter()
            .take(REPORT_ENTRIES_MAX)
            .map(|(subject, percent)| (subject.clone(), *percent))
            .collect()
    }

    /// Returns whether the subject's ratio has been well above a half for some time, and still is. Empty samples, as on
    /// a quiet route, say nothing.
    pub(super) fn has_outage(&self, subject: &Subject) -> bool {
        let Some(window) = self.windows.get(subject) else {
            return false;
        };
        let Some(newest) = window.iter().position(|sample| sample.whole > 0) else {
            return false;
        };
        let mut total = Ratio::new(0, 0);
        for (age, sample) in window.iter().enumerate().filter(|(_, sample)| sample.whole > 0) {
            if sample.part * 2 < sample.whole {
                break;
            }
            total.part += sample.part;
            total.whole += sample.whole;
            if age - newest >= OUTAGE_SAMPLES {
                return newest < OUTAGE_RECENT_SAMPLES && total.percent() >= OUTAGE_PERCENT;
            }
        }
        false
    }

    /// Returns whether the subject has had a failure so recently that it cannot have recovered.
    pub(super) fn is_ongoing(&self, subject: &Subject) -> bool {
        let samples = self.windows.get(subject).into_iter().flatten();
        samples.take(RECOVERY_SAMPLES).any(|sample| sample.part > 0)
    }

    /// Returns whether the monitor has seen too few samples to fill a window.
    fn is_warming_up(&self) -> bool {
        self.samples_seen < self.threshold.samples
    }

    /// Returns `None` if the subject is not to be reported. `previous` is its percentage in the last report.
    fn percent_to_report(&self, total: Ratio, previous: Option<u8>) -> Option<u8> {
        let exact = total.percent();
        let percent = exact.min(100.0).round() as u8;
        let exceeds_start = exact > f64::from(self.threshold.start) && total.part >= self.threshold.part_min;
        match previous {
            None if exceeds_start => Some(percent),
            None => None,
            Some(previous) if self.is_warming_up() => Some(previous),
            Some(_) if percent < self.threshold.end => None,
            Some(previous) if previous.abs_diff(percent) < PERCENT_DRIFT => Some(previous),
            Some(_) => Some(percent),
        }
    }
}
