//! The ID of a task's container. It is derived from the task ID, so every node can compute it.

use sha2::{Digest, Sha256};

use super::TaskId;

/// The id of a task's container.
pub fn container_id(task: TaskId) -> String {
    Sha256::digest(format!("shoal container {task}")).iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Its first digits, by which people and other containers name it.
pub fn short_container_id(task: TaskId) -> String {
    container_id(task)[..SHORT_ID].to_owned()
}

/// Length of a short container ID.
pub const SHORT_ID: usize = 12;
