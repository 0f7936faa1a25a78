//! Remembers the result of this node's last registry lookup for each service with `shoal.watch-image`. The image watch
//! uses it to decide when the next lookup is due, and the metrics report its failures.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use shoal_proto::model::{Service, ServiceId, Version};

/// The last lookup of each service's image. Clones share the same state.
#[derive(Debug, Clone, Default)]
pub(crate) struct ImageChecks(Arc<Mutex<BTreeMap<ServiceId, Check>>>);

#[derive(Debug)]
struct Check {
    /// The version of the service that was looked up. A later version is looked up again at once, because it may have
    /// other registry credentials.
    version: Version,
    at: Instant,
    interval: Duration,
    failure: Option<String>,
}

impl ImageChecks {
    /// Records a lookup that has just ended. Also forgets the services that are no longer checked.
    pub(crate) fn record(&self, service: &Service, interval: Duration, failure: Option<String>) {
        let mut checks = self.lock();
        checks.retain(|_, check| {
            let overdue = check.at.elapsed().saturating_sub(check.interval);
            overdue < crate::limits::IMAGE_CHECK_RETENTION
        });
        checks.insert(
            service.id,
            Check {
                version: service.meta.version,
                at: Instant::now(),
                interval,
                failure,
            },
        );
    }

    /// Returns whether this version of the service was looked up within its interval.
    pub(crate) fn is_current(&self, service: &Service) -> bool {
        self.lock()
            .get(&service.id)
            .is_some_and(|check| check.version == service.meta.version && check.at.elapsed() < check.interval)
    }

    pub(crate) fn failure(&self, service: ServiceId) -> Option<String> {
        self.lock().get(&service)?.failure.clone()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<ServiceId, Check>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
