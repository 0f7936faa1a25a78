//! Converts the availability of nodes and cluster volumes between API and model types.

use shoal_api::types;
use shoal_proto::model::Availability;

/// Converts an availability from its API form.
#[must_use]
pub fn availability(availability: types::NodeAvailability) -> Availability {
    match availability {
        types::NodeAvailability::Active => Availability::Active,
        types::NodeAvailability::Pause => Availability::Pause,
        types::NodeAvailability::Drain => Availability::Drain,
    }
}

pub(super) fn api_availability(availability: Availability) -> types::NodeAvailability {
    match availability {
        Availability::Active => types::NodeAvailability::Active,
        Availability::Pause => types::NodeAvailability::Pause,
        Availability::Drain => types::NodeAvailability::Drain,
    }
}
