//! What the tunnel's threads share: its fixed settings, the current sessions, and the request to stop.

use std::net::Ipv6Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwap;

use super::TunnelConfig;
use super::peers::SessionTable;

/// The state that the tunnel's threads share. [`TunnelConfig`] describes the first three fields.
#[derive(Debug)]
pub(super) struct TunnelContext {
    pub(super) address: Ipv6Addr,
    pub(super) vxlan_port: u16,
    pub(super) unfragmented_max: usize,
    table: ArcSwap<SessionTable>,
    stopping: AtomicBool,
}

impl TunnelContext {
    /// Starts without sessions.
    pub(super) fn new(config: &TunnelConfig) -> Self {
        Self {
            address: config.address,
            vxlan_port: config.vxlan_port,
            unfragmented_max: config.unfragmented_max,
            table: ArcSwap::from_pointee(SessionTable::numbered_from(rand::random())),
            stopping: AtomicBool::new(false),
        }
    }

    pub(super) fn table(&self) -> Arc<SessionTable> {
        self.table.load_full()
    }

    pub(super) fn set_table(&self, table: SessionTable) {
        self.table.store(Arc::new(table));
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }

    pub(super) fn stop(&self) {
        self.stopping.store(true, Ordering::Relaxed);
    }
}
