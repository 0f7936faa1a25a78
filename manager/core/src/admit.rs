//! What may enter the store: every rule about requests, in one place.
//!
//! A check collects all that is wrong before it answers. Messages name the field, the value and the remedy; where people
//! and tools know swarm mode's words, they begin with these.

mod cluster;
mod control_characters;
mod image_watch;
mod name;
mod network;
mod node;
mod payload;
mod payload_references;
mod ports;
mod service;
mod subnets;
mod task;
mod templates;
mod volume;

pub(crate) use cluster::check_cluster;
pub use control_characters::check_node_description;
pub use image_watch::{WATCH_IMAGE, watch_interval};
pub(crate) use network::{check_network_removal, is_encrypted, place_network};
pub(crate) use node::{check_node_removal, check_node_update, check_only_tasks};
pub(crate) use payload::{
    PayloadChange, VERSION_OF, check_payload, check_payload_change, check_payload_removal, check_payload_size,
    is_payload_outlived,
};
pub(crate) use service::{check_service, check_service_change};
pub(crate) use subnets::wished_mtu;
pub(crate) use volume::{check_volume, check_volume_removal};

use serde::Serialize;
use shoal_proto::codec;
use shoal_proto::model::{ControlError, ControlErrorKind};

use crate::limits::{PROBLEM_BYTES, PROBLEMS_TOLD, SPEC_BYTES};

/// All that is wrong with a request.
#[derive(Debug, Default)]
struct Problems(Vec<String>);

impl Problems {
    fn add(&mut self, problem: impl Into<String>) {
        self.0.push(problem.into());
    }

    fn add_if(&mut self, wrong: bool, problem: impl FnOnce() -> String) {
        if wrong {
            self.0.push(problem());
        }
    }

    /// What one entry of the log can't hold beside others is too large, whatever it is.
    fn check_size(&mut self, what: &str, spec: &impl Serialize, remedy: &str) {
        let bytes = codec::encode(spec).map_or(usize::MAX, |bytes| bytes.len());
        self.add_if(bytes > SPEC_BYTES, || {
            format!("the {what}'s spec is too large: {bytes} bytes, at most {SPEC_BYTES}; {remedy}")
        });
    }

    fn into_result(self) -> Result<(), ControlError> {
        if self.0.is_empty() {
            return Ok(());
        }
        let untold = self.0.len().saturating_sub(PROBLEMS_TOLD);
        let mut told: Vec<String> = self.0.into_iter().take(PROBLEMS_TOLD).map(brief).collect();
        if untold > 0 {
            told.push(format!("and {untold} more"));
        }
        Err(ControlError::new(ControlErrorKind::Invalid, told.join("; ")))
    }
}

/// A text without its middle when it is too long: that is a value that it repeats. The field stands before it, the remedy
/// behind.
pub(crate) fn brief(text: String) -> String {
    if text.len() <= PROBLEM_BYTES {
        return text;
    }
    let (head, tail) =
        (text.floor_char_boundary(PROBLEM_BYTES / 2), text.ceil_char_boundary(text.len() - PROBLEM_BYTES / 2));
    format!("{}[...]{}", &text[..head], &text[tail..])
}
