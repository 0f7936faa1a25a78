//! Measures the mean number of open requests of an autoscaled service. The mean is taken over a *window*, which ends at
//! the first sample after `GAUGE_WINDOW` has passed.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tokio::sync::{Notify, Semaphore};

use crate::limits::{GAUGE_WINDOW, WAKE_REQUESTS_MAX};
use crate::lock;

#[derive(Debug)]
pub(crate) struct Gauge {
    state: Mutex<State>,
    /// Asks the daemon to take a sample.
    urgent: Arc<Notify>,
    /// A request holds a permit while it waits for a task.
    pub(crate) waiting: Semaphore,
}

#[derive(Debug)]
struct State {
    open: u32,
    changed_at: Instant,
    window_start: Instant,
    /// The sum of the times for which each request was open within the window.
    total: Duration,
    /// The mean of the last complete window, in thousandths.
    mean: u64,
    /// A request was open within the window.
    is_active: bool,
    /// A request was open within the last complete window.
    was_active: bool,
}

impl State {
    /// Adds the time since the last change to the total.
    fn advance(&mut self) {
        let now = Instant::now();
        self.total += (now - self.changed_at) * self.open;
        self.changed_at = now;
    }
}

/// A request counts as open until this is dropped.
#[derive(Debug)]
pub(crate) struct Measured(Arc<Gauge>);

impl Gauge {
    pub(crate) fn new(urgent: &Arc<Notify>) -> Arc<Self> {
        let now = Instant::now();
        let state = State {
            open: 0,
            changed_at: now,
            window_start: now,
            total: Duration::ZERO,
            mean: 0,
            is_active: false,
            was_active: false,
        };
        Arc::new(Self {
            state: Mutex::new(state),
            urgent: Arc::clone(urgent),
            waiting: Semaphore::new(WAKE_REQUESTS_MAX),
        })
    }

    /// Counts a request as open. If the service can scale to zero, the first request after an idle window triggers a
    /// sample at once, so that the leader wakes the service or keeps it running.
    pub(crate) fn open(self: &Arc<Self>, can_sleep: bool) -> Measured {
        let mut state = lock(&self.state);
        if can_sleep && !state.is_active && !state.was_active {
            self.urgent.notify_one();
        }
        state.advance();
        state.open += 1;
        state.is_active = true;
        Measured(Arc::clone(self))
    }

    /// Returns the mean number of open requests, in thousandths, or `None` if the service was idle.
    pub(crate) fn sample(&self) -> Option<u64> {
        let mut state = lock(&self.state);
        state.advance();
        let window = state.changed_at - state.window_start;
        let is_active = state.is_active;
        if window >= GAUGE_WINDOW {
            state.mean = (state.total.div_duration_f64(window) * 1000.0) as u64;
            state.total = Duration::ZERO;
            state.window_start = state.changed_at;
            state.was_active = is_active;
            state.is_active = state.open > 0;
        }
        if is_active || state.was_active {
            Some(state.mean)
        } else {
            None
        }
    }
}

impl Drop for Measured {
    fn drop(&mut self) {
        let mut state = lock(&self.0.state);
        state.advance();
        state.open -= 1;
    }
}
