//! Cluster volumes, provided by Container Storage Interface (CSI) plugins.
//!
//! `plugins` is the gRPC client. `mounter` mounts the volumes assigned to this node and unmounts all others. The
//! managers decide volume placement, and the operator runs the plugins.

mod mounter;
mod plugins;

pub(crate) use mounter::{ClusterVolumes, Mounter, VOLUMES_DIRECTORY};
pub use plugins::CsiPlugins;
