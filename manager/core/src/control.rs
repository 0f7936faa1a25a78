//! Handles control API requests. Reads use the committed state; writes go to the leader's pending state.

mod delete_retry;
mod homes;
mod projects;
mod read;
mod route_pauses;
mod volume_records;
mod volumes;
mod write;

pub use delete_retry::{removal_reply, removal_target_exists};
pub(crate) use read::{Reader, is_read};
pub(crate) use write::write;
