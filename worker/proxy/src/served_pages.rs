//! Remembers some of the pages that a host name has served, to distinguish a 404 for one of them from those that
//! scanners cause. It keeps only hashes.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Instant;

use hyper::{HeaderMap, Method, StatusCode};

use crate::limits::{PAGE_EXCUSED_FOR, PAGE_KEPT_FOR, PAGE_LOST_AFTER, SERVED_PAGES_MAX};

/// The hash of a URL and its query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PageId(u64);

impl PageId {
    pub(crate) fn new(host: &str, path: &str, query: Option<&str>) -> Self {
        let mut hasher = DefaultHasher::new();
        (host, path, query).hash(&mut hasher);
        Self(hasher.finish())
    }

    fn slot(self) -> u64 {
        self.0 % SERVED_PAGES_MAX
    }
}

/// Returns whether a browser asks for a script of the page's own origin. Scanners do not send these Fetch Metadata
/// headers, so its 404 counts even if the script has never been served.
pub(crate) fn is_own_script(headers: &HeaderMap) -> bool {
    let has = |name: &str, expected: &str| headers.get(name).is_some_and(|value| value == expected);
    has("sec-fetch-dest", "script") && has("sec-fetch-site", "same-origin")
}

/// A direct-mapped cache. A page keeps its slot while it is requested, so the popular pages stay.
#[derive(Debug, Default)]
pub(crate) struct ServedPages {
    slots: BTreeMap<u64, Page>,
}

#[derive(Debug)]
struct Page {
    id: PageId,
    requested_at: Instant,
    /// A 404 before this time does not count.
    lost_from: Instant,
    /// A 404 has counted since the page was last served.
    was_lost: bool,
}

impl ServedPages {
    /// Records a task's answer, and returns whether it shows that the page is lost.
    pub(crate) fn observe(&mut self, id: PageId, method: &Method, status: StatusCode, now: Instant) -> bool {
        let is_get = method == Method::GET;
        let is_served = is_get && (status.is_success() || status == StatusCode::NOT_MODIFIED);
        let Some(page) = self.slots.get_mut(&id.slot()).filter(|page| page.id == id) else {
            if is_served {
                self.remember(id, now);
            }
            return false;
        };
        if is_served {
            page.record_success(now);
        } else if is_get && status == StatusCode::NOT_FOUND {
            return page.record_absence(now);
        } else if method == Method::DELETE && status.is_success() {
            self.slots.remove(&id.slot());
        }
        false
    }

    fn remember(&mut self, id: PageId, now: Instant) {
        let is_in_use = |other: &Page| now < other.requested_at + PAGE_KEPT_FOR;
        if !self.slots.get(&id.slot()).is_some_and(is_in_use) {
            let page = Page {
                id,
                requested_at: now,
                lost_from: now + PAGE_LOST_AFTER,
                was_lost: false,
            };
            self.slots.insert(id.slot(), page);
        }
    }
}

impl Page {
    fn record_success(&mut self, now: Instant) {
        // A page that seemed lost and is served again may give 404 only to some visitors.
        let excuse = if self.was_lost {
            PAGE_EXCUSED_FOR
        } else {
            PAGE_LOST_AFTER
        };
        self.lost_from = self.lost_from.max(now + excuse);
        self.requested_at = now;
        self.was_lost = false;
    }

    /// Returns whether the 404 counts.
    fn record_absence(&mut self, now: Instant) -> bool {
        self.requested_at = now;
        self.was_lost = now >= self.lost_from;
        self.was_lost
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn only_a_script_of_the_same_origin_is_the_sites_own() {
        for (destination, site, expected) in [
            ("script", "same-origin", true),
            ("script", "cross-site", false),
            ("image", "same-origin", false),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert("sec-fetch-dest", destination.parse().unwrap());
            headers.insert("sec-fetch-site", site.parse().unwrap());
            assert_eq!(is_own_script(&headers), expected);
        }
        assert!(!is_own_script(&HeaderMap::new()));
    }

    #[test]
    fn only_a_page_that_nobody_gets_any_more_is_lost() {
        let start = Instant::now();
        let mut pages = ServedPages::default();
        let mut is_lost = |method: Method, query: &str, status: u16, second: u64| {
            let id = PageId::new("shop.test", "/item", Some(query));
            let status = StatusCode::from_u16(status).unwrap();
            pages.observe(id, &method, status, start + Duration::from_secs(second))
        };
        is_lost(Method::GET, "id=1", 200, 0);
        assert!(!is_lost(Method::GET, "id=1", 404, 5), "some visitors still get it");
        assert!(!is_lost(Method::GET, "id=2", 404, 100), "it has never worked");
        assert!(!is_lost(Method::GET, "id=1", 410, 100));
        assert!(is_lost(Method::GET, "id=1", 404, 100));

        for other in 0..10 * SERVED_PAGES_MAX {
            is_lost(Method::GET, &format!("page={other}"), 200, 110);
        }
        assert!(is_lost(Method::GET, "id=1", 404, 120), "others do not displace it");

        is_lost(Method::GET, "id=1", 304, 130);
        assert!(!is_lost(Method::GET, "id=1", 404, 200), "it may be private");
        assert!(is_lost(Method::GET, "id=1", 404, 500));

        is_lost(Method::DELETE, "id=1", 204, 510);
        assert!(!is_lost(Method::GET, "id=1", 404, 600), "it was deleted on purpose");
        assert!(pages.slots.len() as u64 <= SERVED_PAGES_MAX);
    }
}
