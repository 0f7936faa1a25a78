//! Decides which periodic verifications are full ones, and which are quick.
//!
//! A full verification takes time in proportion to the containers. A host with many therefore runs one only in two
//! cases: after the kernel has reported a change, and after a number of quick verifications. The second case covers
//! eBPF maps and other state whose changes the kernel does not report.

use crate::NetworkError;
use crate::error::kernel;
use crate::limits::ENDPOINTS_PER_SKIPPED_VERIFICATION;
use crate::netlink::ChangeMonitor;

/// Which checks a verification includes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Depth {
    /// Only forwarding, the firewall and IPsec policies, which are quick to read.
    Quick,
    Full,
}

/// The kernel's change notifications, and the countdown to the next full verification.
#[derive(Debug)]
pub(super) struct VerifySchedule {
    changes: ChangeMonitor,
    /// The quick verifications that may still precede the next full one.
    skips_left: usize,
}

impl VerifySchedule {
    pub(super) fn open() -> std::io::Result<Self> {
        Ok(Self {
            changes: ChangeMonitor::open()?,
            skips_left: 0,
        })
    }

    /// Returns the depth of the periodic verification that is due, on a host with this many endpoints.
    pub(super) fn next_depth(&mut self, endpoints: usize) -> Depth {
        let has_changed = self.changes.take_changed();
        if has_changed || self.skips_left == 0 {
            self.skips_left = endpoints / ENDPOINTS_PER_SKIPPED_VERIFICATION;
            return Depth::Full;
        }
        self.skips_left -= 1;
        Depth::Quick
    }

    pub(super) fn make_next_full(&mut self) {
        self.skips_left = 0;
    }

    /// Stops counting changes to tc filters, until [`VerifySchedule::watch_filters`] is called. A full verification
    /// replaces Shoal's own filters in order to check them, and that must not trigger the next full verification.
    pub(super) fn ignore_filters(&mut self) -> Result<(), NetworkError> {
        self.changes
            .watch_filters(false)
            .map_err(kernel("unsubscribe from tc changes"))
    }

    pub(super) fn watch_filters(&mut self) -> Result<(), NetworkError> {
        self.changes
            .watch_filters(true)
            .map_err(kernel("subscribe to tc changes"))
    }
}

#[cfg(test)]
mod tests {
    use nix::sched::{CloneFlags, unshare};

    use super::Depth::{Full, Quick};
    use super::*;
    use crate::netlink::{RouteChannel, on_temporary_thread};
    use crate::plan::Step;

    #[test]
    fn a_host_with_many_endpoints_skips_full_verifications_until_something_changes() {
        let opened = on_temporary_thread(|| {
            unshare(CloneFlags::CLONE_NEWNET)?;
            Ok((VerifySchedule::open()?, RouteChannel::open(0)?))
        });
        let (mut schedule, mut routes) = opened.unwrap();
        let many = 2 * ENDPOINTS_PER_SKIPPED_VERIFICATION;
        assert_eq!([1; 2].map(|few| schedule.next_depth(few)), [Full, Full]);
        assert_eq!(
            [many; 4].map(|many| schedule.next_depth(many)),
            [Full, Quick, Quick, Full]
        );
        routes.queue(&Step::LinkUp { name: "lo".to_owned() }, 0, None).unwrap();
        routes.flush().unwrap();
        assert_eq!(schedule.next_depth(many), Full);
    }
}
