//! Lets an eBPF program wake the daemon through a ring buffer. The records' contents are ignored.

use std::{fmt, io};

use aya::maps::{MapData, RingBuf};
use tokio::io::unix::AsyncFd;

/// The daemon's end of the ring buffer.
pub(crate) struct Notifier(AsyncFd<RingBuf<MapData>>);

impl Notifier {
    /// Registers the ring buffer with the calling thread's runtime.
    pub(super) fn watch(ring: RingBuf<MapData>) -> io::Result<Self> {
        #[expect(
            deprecated,
            reason = "the replacement is unsafe; the ring owns its descriptor and never changes it"
        )]
        AsyncFd::new(ring).map(Self)
    }

    /// Waits for a notification, or returns at once if one arrived since the last call. Cancel safe.
    pub(crate) async fn notified(&mut self) -> io::Result<()> {
        let mut ready = self.0.readable_mut().await?;
        // Discard the records, so that the buffer has room for later notifications.
        while ready.get_inner_mut().next().is_some() {}
        ready.clear_ready();
        Ok(())
    }
}

impl fmt::Debug for Notifier {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Notifier").finish_non_exhaustive()
    }
}
