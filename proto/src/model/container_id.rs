//! Container IDs. They are derived from a key, which for a task is its ID, so every node can compute them.

use std::fmt::Display;

use sha2::{Digest, Sha256};

use super::TaskId;

/// Length of a short container ID.
pub const SHORT_ID: usize = 12;

/// Returns the ID of the container with this `ContainerKey` or `TaskId`: 64 hexadecimal digits.
pub fn container_id(key: impl Display) -> String {
    shoal_syntax::hex::encode(Sha256::digest(format!("shoal container {key}")))
}

/// Returns the short ID of a task's container, which is also one of its DNS names.
pub fn short_container_id(task: TaskId) -> String {
    container_id(task)[..SHORT_ID].to_owned()
}
