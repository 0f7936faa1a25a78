//! Requests of the doors: reads from the committed tables, writes to the leader's draft.

mod edits;
mod lookup;
mod objects;
mod payloads;
mod read;
mod removal;
mod volumes;
mod write;

pub(crate) use lookup::{find_network, find_node, find_payload, find_service, find_task, find_task_in_slot};
pub(crate) use read::{Reader, is_read, status};
pub use removal::{has_to_remove, removed};
pub(crate) use write::write;
