//! Decides from a route's probes whether it works after a release. Time passes in the prober's ticks.

use shoal_proto::model::{ProbeFault, ProbeFinding, RevisionId};

use crate::limits::{RELEASE_PROBE_PASSES, RELEASE_PROBE_PASSES_MAX, RELEASE_PROBE_PATIENCE_TICKS};

/// The probes of one route since a release began to wait for them.
#[derive(Debug)]
pub(crate) struct ReleaseProbes {
    pub(crate) release: RevisionId,
    /// The last tick at which the route had passed, or else the first.
    passed_at: u64,
    /// The probes in a row that have passed.
    passes: u32,
    failure: Option<ProbeFinding>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Progress {
    Passed,
    Undecided,
    Failed,
}

impl ReleaseProbes {
    pub(crate) fn new(release: RevisionId, now: u64) -> Self {
        Self {
            release,
            passed_at: now,
            passes: 0,
            failure: None,
        }
    }

    pub(crate) fn add(&mut self, outcome: Option<&ProbeFinding>, now: u64) {
        // A slow site still works.
        let failure = outcome.filter(|finding| finding.fault != ProbeFault::Slow);
        if let Some(finding) = failure {
            self.passes = 0;
            if now - self.passed_at >= RELEASE_PROBE_PATIENCE_TICKS {
                self.failure = Some(finding.clone());
            }
            return;
        }
        self.passes = self.passes.saturating_add(1);
        if self.passes >= RELEASE_PROBE_PASSES {
            self.passed_at = now;
            self.failure = None;
        }
    }

    /// The probes ask the route's `tasks` in turn, and each must have passed.
    pub(crate) fn progress(&self, tasks: usize) -> Progress {
        let tasks = u32::try_from(tasks).unwrap_or(u32::MAX);
        if self.failure.is_some() {
            Progress::Failed
        } else if self.passes >= tasks.clamp(RELEASE_PROBE_PASSES, RELEASE_PROBE_PASSES_MAX) {
            Progress::Passed
        } else {
            Progress::Undecided
        }
    }

    pub(crate) fn failure(&self) -> Option<&ProbeFinding> {
        self.failure.as_ref()
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::Id;

    use super::*;

    /// Each letter is the outcome of one tick's probe: a pass, a slow answer or an error.
    fn progress_after(outcomes: &str, tasks: usize) -> Progress {
        let mut probes = ReleaseProbes::new(RevisionId::from_random(1), 0);
        for (now, letter) in (1..).zip(outcomes.chars()) {
            let fault = match letter {
                'S' => Some(ProbeFault::Slow),
                'E' => Some(ProbeFault::Status(500)),
                _ => None,
            };
            let finding = fault.map(|fault| ProbeFinding {
                url: String::new(),
                task: String::new(),
                fault,
                is_late: false,
            });
            probes.add(finding.as_ref(), now);
        }
        probes.progress(tasks)
    }

    #[test]
    fn a_route_fails_if_it_does_not_pass_three_times_in_a_row_for_30_seconds() {
        for (outcomes, expected) in [
            ("PP", Progress::Undecided),
            ("PSP", Progress::Passed),
            ("EEEEEEEEEEEEEE", Progress::Undecided),
            ("EEEEEEEEEEEEEEE", Progress::Failed),
            ("EEEEEEEEEEEEEEPPP", Progress::Passed),
            ("PEPEPEPEPEPEPEPE", Progress::Failed),
            ("PPPPPPPPPPPPPPEEEE", Progress::Undecided),
        ] {
            assert_eq!(progress_after(outcomes, 1), expected, "{outcomes}");
        }
    }

    #[test]
    fn each_of_up_to_ten_tasks_must_pass() {
        assert_eq!(progress_after("PPPPP", 6), Progress::Undecided);
        assert_eq!(progress_after("PPPPPP", 6), Progress::Passed);
        assert_eq!(progress_after("PPPPPPPPPP", 100), Progress::Passed);
    }
}
