//! Large services give way to requests.
//!
//! A service that took long to look at goes on at once while nobody asks for anything. While somebody does, it takes small
//! steps, and rests after each for several times as long as it took: so no request waits long behind it, it has a bounded
//! share of the managers, and is never starved.

use std::collections::BTreeMap;

use shoal_proto::model::{ServiceId, Timestamp};

use crate::limits::{GIVING_WAY, HEAVY_WORK, PLAN_STEPS, PLAN_STEPS_GIVING_WAY, REST_A_WORK, REST_MAX, STEP_WORK};

/// The services that had a heavy look lately.
#[derive(Debug, Default)]
pub(super) struct Pace {
    heavy: BTreeMap<ServiceId, Heavy>,
}

#[derive(Debug, Default)]
struct Heavy {
    rested_at: Timestamp,
    gives_way_until: Timestamp,
}

impl Pace {
    /// A service was looked at, for so much work.
    pub(super) fn looked(&mut self, service: ServiceId, work: usize, now: Timestamp) {
        if work >= HEAVY_WORK {
            let rest = REST_A_WORK.saturating_mul(u32::try_from(work).unwrap_or(u32::MAX)).min(REST_MAX);
            self.heavy.entry(service).or_default().rested_at = now + rest;
        }
    }

    /// A request has come.
    pub(super) fn asked(&mut self, now: Timestamp) {
        self.heavy.retain(|_, heavy| now < heavy.rested_at + GIVING_WAY);
        self.heavy.values_mut().for_each(|heavy| heavy.gives_way_until = now + GIVING_WAY);
    }

    /// Until when a service is not to be looked at.
    pub(super) fn rests_until(&self, service: ServiceId, now: Timestamp) -> Option<Timestamp> {
        let heavy = self.heavy.get(&service)?;
        Some(heavy.rested_at.min(heavy.gives_way_until)).filter(|end| now < *end)
    }

    /// How many tasks one look may make or take away. Less than looking at its `slots` costs would spare nobody much.
    pub(super) fn steps(&self, service: ServiceId, slots: usize, now: Timestamp) -> usize {
        let gives_way = self.heavy.get(&service).is_some_and(|heavy| now < heavy.gives_way_until);
        if gives_way { (slots / STEP_WORK).clamp(PLAN_STEPS_GIVING_WAY, PLAN_STEPS) } else { PLAN_STEPS }
    }
}
