//! Remembers some of the pages that a route has served, so that a 404 for one of them can be told from those that
//! scanners cause. It keeps only hashes.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Instant;

use hyper::StatusCode;

use crate::limits::{PAGE_KEPT_FOR, PAGE_LOST_AFTER, SERVED_PAGES_MAX};

/// The hash of a URL and its query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PageId(u64);

impl PageId {
    pub(crate) fn new(host: &str, path: &str, query: Option<&str>) -> Self {
        let mut hasher = DefaultHasher::new();
        (host, path, query).hash(&mut hasher);
        Self(hasher.finish())
    }
}

/// A direct-mapped cache. A page keeps its slot while it is requested, so the popular pages stay.
#[derive(Debug, Default)]
pub(crate) struct ServedPages {
    slots: BTreeMap<u64, Page>,
}

#[derive(Debug)]
struct Page {
    id: PageId,
    served_at: Instant,
    requested_at: Instant,
}

impl ServedPages {
    /// Records a task's answer to a GET request, and returns whether it shows that the page is lost.
    pub(crate) fn observe(&mut self, id: PageId, status: StatusCode, now: Instant) -> bool {
        let slot = id.0 % SERVED_PAGES_MAX;
        if status.is_success() || status == StatusCode::NOT_MODIFIED {
            let is_taken = |page: &Page| page.id != id && now < page.requested_at + PAGE_KEPT_FOR;
            if !self.slots.get(&slot).is_some_and(is_taken) {
                let page = Page {
                    id,
                    served_at: now,
                    requested_at: now,
                };
                self.slots.insert(slot, page);
            }
            return false;
        }
        match self.slots.get_mut(&slot) {
            Some(page) if page.id == id && status == StatusCode::NOT_FOUND => {
                page.requested_at = now;
                now >= page.served_at + PAGE_LOST_AFTER
            }
            Some(_) | None => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn only_a_page_that_nobody_gets_any_more_is_lost() {
        let start = Instant::now();
        let mut pages = ServedPages::default();
        let mut is_lost = |query: &str, status: StatusCode, second: u64| {
            let id = PageId::new("shop.test", "/item", Some(query));
            pages.observe(id, status, start + Duration::from_secs(second))
        };
        assert!(!is_lost("id=1", StatusCode::OK, 0));
        assert!(!is_lost("id=2", StatusCode::NOT_FOUND, 100), "it has never worked");
        assert!(!is_lost("id=1", StatusCode::GONE, 100));
        assert!(is_lost("id=1", StatusCode::NOT_FOUND, 100));

        for other in 0..10 * SERVED_PAGES_MAX {
            is_lost(&format!("page={other}"), StatusCode::OK, 110);
        }
        assert!(is_lost("id=1", StatusCode::NOT_FOUND, 120), "others do not displace it");

        assert!(!is_lost("id=1", StatusCode::NOT_MODIFIED, 130));
        assert!(
            !is_lost("id=1", StatusCode::NOT_FOUND, 135),
            "some visitors still get it"
        );
        assert!(pages.slots.len() as u64 <= SERVED_PAGES_MAX);
    }
}
