//! Tests of the files, the grid and the recorder.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod files;
mod recorder;

use shoal_proto::model::{Id, ServiceId};

/// A multiple of every step.
const START: u64 = 20_000 * 86_400;

fn service(number: u128) -> ServiceId {
    ServiceId::from_random(number << 100)
}
