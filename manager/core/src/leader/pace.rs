//! Large services give way to requests.
//!
//! A service that took long to look at goes on at once while nobody asks for anything. Once somebody does, it rests for
//! several times as long as that look took: so it has a bounded share of the managers, and is never starved.

use std::collections::BTreeMap;

use shoal_proto::model::{ServiceId, Timestamp};

use crate::limits::{HEAVY_WORK, REST_A_WORK, REST_MAX};

/// The services whose last look was a heavy one.
#[derive(Debug, Default)]
pub(super) struct Pace {
    rests: BTreeMap<ServiceId, Rest>,
}

#[derive(Debug)]
struct Rest {
    until: Timestamp,
    /// A request has come since the look.
    is_owed: bool,
}

impl Pace {
    /// A service was looked at, for so much work.
    pub(super) fn looked(&mut self, service: ServiceId, work: usize, now: Timestamp) {
        if work >= HEAVY_WORK {
            let length = REST_A_WORK.saturating_mul(u32::try_from(work).unwrap_or(u32::MAX)).min(REST_MAX);
            self.rests.insert(service, Rest { until: now + length, is_owed: false });
        }
    }

    /// A request has come.
    pub(super) fn asked(&mut self, now: Timestamp) {
        self.rests.retain(|_, rest| now < rest.until);
        self.rests.values_mut().for_each(|rest| rest.is_owed = true);
    }

    /// Until when a service is not to be looked at.
    pub(super) fn rests_until(&self, service: ServiceId, now: Timestamp) -> Option<Timestamp> {
        self.rests.get(&service).filter(|rest| rest.is_owed && now < rest.until).map(|rest| rest.until)
    }
}
