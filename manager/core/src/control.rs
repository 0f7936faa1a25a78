//! Handles control API requests. Reads use the committed state; writes go to the leader's pending state.

mod conflict_diff;
mod delete_retry;
mod lookup;
mod moves;
mod networks;
mod objects;
mod read;
mod releases;
mod secrets;
mod services;
mod users;
mod volume_records;
mod volumes;
mod write;

pub use delete_retry::{removal_reply, removal_target_exists};
pub(crate) use lookup::{
    find_move, find_network, find_node, find_secret_or_config, find_service, find_task, find_task_in_slot,
};
pub(crate) use moves::find_slot;
pub(crate) use read::{Reader, is_read, status};
pub(crate) use releases::admit::preview_release;
pub(crate) use releases::advance::advance_release;
pub(crate) use releases::one_off::job_spec;
pub(crate) use services::only_scales_or_restarts;
pub(crate) use write::write;
