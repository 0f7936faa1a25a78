//! Records in a label when a service with Compose's life cycle got its image.
//!
//! A pull or a tag on the manager replaces that image only if it is later. The time of the service's last update cannot
//! stand in for this, because a stop changes that too.

use shoal_api::types::{ServiceSpec, Timestamp};

use crate::facts::SwarmFacts;
use crate::spec::container;

/// Its value is a Unix time in seconds, a space, and the pinned image.
const IMAGE_TIME_LABEL: &str = "shoal-image-time";

const NANOSECONDS_PER_SECOND: i128 = 1_000_000_000;

/// Labels a service whose image changes with the present time. Otherwise, it keeps the deployed label.
pub(crate) fn set_label(spec: &mut ServiceSpec, swarm: &SwarmFacts) {
    let label = match swarm.deployed(&spec.name) {
        Some(deployed) if image(deployed) == image(spec) => deployed.labels.get(IMAGE_TIME_LABEL).cloned(),
        Some(_) | None => Some(format!(
            "{} {}",
            swarm.now.unix_nanos() / NANOSECONDS_PER_SECOND,
            image(spec)
        )),
    };
    if let Some(label) = label {
        spec.labels.insert(IMAGE_TIME_LABEL.to_owned(), label);
    }
}

/// Returns when `shoal compose` gave the service its image. Returns `None` if another command has.
#[must_use]
pub fn image_deployed_at(spec: &ServiceSpec) -> Option<Timestamp> {
    let (seconds, labelled_image) = spec.labels.get(IMAGE_TIME_LABEL)?.split_once(' ')?;
    if labelled_image != image(spec) {
        return None;
    }
    let seconds: i64 = seconds.parse().ok()?;
    Timestamp::from_unix_nanos(i128::from(seconds) * NANOSECONDS_PER_SECOND)
}

fn image(spec: &ServiceSpec) -> &str {
    container(spec).map_or("", |container| &container.image)
}
