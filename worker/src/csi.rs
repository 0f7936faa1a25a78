//! Cluster volumes, provided by Container Storage Interface (CSI) plugins.
//!
//! `plugins` is the gRPC client. `mounter` mounts the volumes assigned to this node and unmounts all others, and
//! `directories` holds their mount points and records. `node_plugins` collects what the node reports about all of its
//! plugins. The managers decide volume placement. A plugin is either managed, or run by the operator.

mod directories;
mod mounter;
mod node_plugins;
mod plugins;

pub(crate) use mounter::{ClusterVolumes, Mounter};
pub(crate) use node_plugins::NodePlugins;
pub use plugins::CsiPlugins;
