//! How a program in the kernel wakes the daemon: by a ring buffer whose content means nothing.

use std::{fmt, io};

use aya::maps::{MapData, RingBuf};
use tokio::io::unix::AsyncFd;

/// The daemon's end.
pub(crate) struct Bell(AsyncFd<RingBuf<MapData>>);

impl Bell {
    /// Has the runtime of the calling thread listen.
    pub(super) fn watch(ring: RingBuf<MapData>) -> io::Result<Self> {
        #[expect(deprecated, reason = "what replaces it is unsafe; the ring owns its descriptor and never changes it")]
        AsyncFd::new(ring).map(Self)
    }

    /// Returns when it has rung since the last time. May be cancelled.
    pub(crate) async fn rung(&mut self) -> io::Result<()> {
        let mut ready = self.0.readable_mut().await?;
        while ready.get_inner_mut().next().is_some() {}
        ready.clear_ready();
        Ok(())
    }
}

impl fmt::Debug for Bell {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Bell").finish_non_exhaustive()
    }
}
