//! Divides the time range of a query into intervals. Every node gets the same grid, so that their results can be added
//! up interval by interval. Times are Unix seconds.

use crate::limits::{OLD_FILES, POINTS_MAX, RESOLUTIONS, Resolution, STEPS};

/// `count` intervals of `step` seconds. The first begins at a multiple of `step`, and contains `since`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Grid {
    pub since: u64,
    pub step: u64,
    pub count: usize,
}

impl Grid {
    /// Chooses the shortest step that divides the range into at most `points` intervals, and that is no shorter than
    /// the frames that nodes still keep for the time `since`. The range is first limited to the period that the history
    /// covers.
    #[must_use]
    pub fn covering(since: u64, until: u64, now: u64, points: u64) -> Self {
        let oldest_kept = |resolution: Resolution| {
            now.saturating_sub(resolution.frame_seconds * resolution.frames_per_file * OLD_FILES)
        };
        let [.., coarsest] = RESOLUTIONS;
        let since = since.max(oldest_kept(coarsest));
        let until = until.min(now);
        let finest = RESOLUTIONS
            .into_iter()
            .find(|resolution| oldest_kept(*resolution) <= since)
            .unwrap_or(coarsest);

        let range = until.saturating_sub(since);
        let fits = |step: &u64| *step >= finest.frame_seconds && range / step <= points.min(POINTS_MAX);
        let [.., longest_step] = STEPS;
        let step = STEPS.into_iter().find(fits).unwrap_or(longest_step);
        Self {
            since,
            step,
            count: until.div_ceil(step).saturating_sub(since / step) as usize,
        }
    }

    /// Returns whether [`Self::covering`] can have chosen this grid.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        // A range that is not aligned with the steps has a partial interval at each end, hence the two extra ones.
        STEPS.contains(&self.step) && self.count as u64 <= POINTS_MAX + 2
    }

    /// Returns the time at which the interval with this index begins.
    #[must_use]
    pub fn start_of(&self, index: usize) -> u64 {
        (self.since / self.step + index as u64) * self.step
    }

    /// Returns the interval of a frame, unless it lies outside the grid or ends before `since`.
    pub(crate) fn index_of(&self, start: u64, resolution: u64) -> Option<usize> {
        let index = (start / self.step).checked_sub(self.since / self.step)? as usize;
        let ends_after_since = start.saturating_add(resolution) > self.since;
        (index < self.count && ends_after_since).then_some(index)
    }
}
