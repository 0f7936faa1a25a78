//! A dedicated thread for traffic between managers. A heartbeat queued behind the traffic of a thousand workers would
//! arrive late and cost the leader its leadership.

use std::io;

use tokio::runtime::{Builder, Handle, Runtime};

use crate::priority;

/// Runs tasks until it is dropped.
#[derive(Debug)]
pub(crate) struct PeerRuntime(Option<Runtime>);

impl PeerRuntime {
    /// The thread calls `on_idle` when it runs out of work.
    pub(crate) fn start(on_idle: fn()) -> io::Result<Self> {
        let mut builder = Builder::new_multi_thread();
        builder
            .worker_threads(1)
            .thread_name("shoal-peers")
            .on_thread_start(priority::raise)
            .on_thread_park(on_idle);
        let runtime = builder.enable_all().build()?;
        Ok(Self(Some(runtime)))
    }

    /// Returns the runtime's handle. Tasks on it must not compute for long or block on disk I/O.
    pub(crate) fn handle(&self) -> Handle {
        // The runtime is `None` only during drop.
        self.0
            .as_ref()
            .map_or_else(Handle::current, |runtime| runtime.handle().clone())
    }
}

impl Drop for PeerRuntime {
    fn drop(&mut self) {
        // Do not block, so that this can be dropped from an async task.
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}
