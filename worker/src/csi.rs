//! Cluster volumes: what this host asks of plugins of the Container Storage Interface.
//!
//! `plugins` speaks to them, `mounter` has them mount what the managers say and unmount the rest. Leaves to the managers
//! which volume is where, and to whoever runs the host that plugins run.

mod mounter;
mod plugins;

pub(crate) use mounter::{ClusterVolumes, Mounter, VOLUMES_FOLDER};
pub use plugins::CsiPlugins;
