//! De-duplicates rejection log messages, so that a caller that retries forever does not flood the log.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};

use crate::limits::REJECTIONS_REMEMBERED;

/// The (caller, reason) pairs that have already been logged.
#[derive(Debug, Default)]
pub(crate) struct RejectionLog(Mutex<BTreeSet<(IpAddr, String)>>);

impl RejectionLog {
    /// Logs a rejection as a warning the first time, and at debug level after that.
    pub(super) fn log(&self, remote: IpAddr, reason: &str, what: &'static str) {
        if self.is_first(remote, reason) {
            tracing::warn!(%remote, reason, "{what}");
        } else {
            tracing::debug!(%remote, reason, "{what} again");
        }
    }

    fn is_first(&self, remote: IpAddr, reason: &str) -> bool {
        let mut seen = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if seen.len() >= REJECTIONS_REMEMBERED {
            seen.clear();
        }
        seen.insert((remote, reason.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_each_rejection_once() {
        let rejections = RejectionLog::default();
        let remote = IpAddr::from([192, 0, 2, 1]);
        assert!(rejections.is_first(remote, "why"));
        assert!(!rejections.is_first(remote, "why"));
        assert!(rejections.is_first(remote, "another"));
    }
}
