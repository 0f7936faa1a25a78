//! Cluster volumes, provided by Container Storage Interface (CSI) plugins.
//!
//! `plugins` is the gRPC client. `mounter` mounts the volumes assigned to this node and unmounts all others, and
//! `directories` holds their mount points and records. The managers decide volume placement, and the operator runs the
//! plugins.

mod directories;
mod mounter;
mod plugins;

pub(crate) use mounter::{ClusterVolumes, Mounter};
pub use plugins::CsiPlugins;
