//! Throttles the reconciliation of large services in favour of API requests.
//!
//! A service that is expensive to reconcile runs at full speed while there are no requests. While requests arrive, it
//! takes small steps and pauses after each for several times as long as the step took. No request waits long behind it,
//! its share of the managers is bounded, and it is never starved.

use std::collections::BTreeMap;

use shoal_proto::model::{ServiceId, Timestamp};

use crate::limits::{
    HEAVY_WORK, PLAN_STEPS, PLAN_STEPS_THROTTLED, STEP_WORK, THROTTLE_PAUSE_MAX, THROTTLE_PAUSE_PER_WORK,
    THROTTLE_WINDOW,
};

/// The services that were recently expensive to reconcile.
#[derive(Debug, Default)]
pub(super) struct Throttle {
    heavy: BTreeMap<ServiceId, HeavyService>,
}

#[derive(Debug, Default)]
struct HeavyService {
    /// The end of the pause that the service's last step has earned. It applies only while the service is throttled.
    paused_until: Timestamp,
    /// Until when the latest API request throttles the service.
    throttled_until: Timestamp,
}

impl Throttle {
    /// Records the work that reconciling a service took.
    pub(super) fn record_work(&mut self, service: ServiceId, work: usize, now: Timestamp) {
        if work >= HEAVY_WORK {
            let pause = THROTTLE_PAUSE_PER_WORK
                .saturating_mul(u32::try_from(work).unwrap_or(u32::MAX))
                .min(THROTTLE_PAUSE_MAX);
            self.heavy.entry(service).or_default().paused_until = now + pause;
        }
    }

    /// Throttles all heavy services because an API request has arrived, and forgets those that have been cheap since.
    pub(super) fn on_request(&mut self, now: Timestamp) {
        self.heavy.retain(|_, heavy| now < heavy.paused_until + THROTTLE_WINDOW);
        for heavy in self.heavy.values_mut() {
            heavy.throttled_until = now + THROTTLE_WINDOW;
        }
    }

    /// Returns until when the service must not be reconciled.
    pub(super) fn paused_until(&self, service: ServiceId, now: Timestamp) -> Option<Timestamp> {
        let heavy = self.heavy.get(&service)?;
        let end = heavy.paused_until.min(heavy.throttled_until);
        if now < end { Some(end) } else { None }
    }

    /// Returns how many tasks one reconcile may create or remove. The limit grows with `slots`, because a step much
    /// cheaper than scanning the slots would save little.
    pub(super) fn step_limit(&self, service: ServiceId, slots: usize, now: Timestamp) -> usize {
        let is_throttled = self
            .heavy
            .get(&service)
            .is_some_and(|heavy| now < heavy.throttled_until);
        if is_throttled {
            (slots / STEP_WORK).clamp(PLAN_STEPS_THROTTLED, PLAN_STEPS)
        } else {
            PLAN_STEPS
        }
    }
}
