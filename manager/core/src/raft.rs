//! The Raft wrapper: one member, its in-memory log and its messages.
//!
//! It owns terms, votes, the log and the membership, and treats entries as opaque. [`RaftNode::drain`] returns its
//! effects, which must be performed in order.

mod effect;
mod log;
mod membership;
mod message_validation;
mod node;
mod replay;
mod settings;
mod timeout;

pub(crate) use effect::{Committed, Effect};
pub(crate) use membership::{MembershipChange, Role};
pub(crate) use node::{RaftNode, RestoredNode};
pub(crate) use replay::Replay;
