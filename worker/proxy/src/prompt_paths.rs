//! Remembers which paths of a route answer scripts promptly, to distinguish a request that hangs from a long poll. It
//! keeps only hashes.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::{Duration, Instant};

use hyper::Method;

use crate::limits::{ABANDONED_AFTER, ABANDONED_IN_A_ROW, PAGE_KEPT_FOR, PROMPT_PATHS_MAX};

/// The hash of a method and a URL without its query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PathId(u64);

impl PathId {
    pub(crate) fn new(method: &Method, url: &str) -> Self {
        let mut hasher = DefaultHasher::new();
        (method, url).hash(&mut hasher);
        Self(hasher.finish())
    }

    fn slot(self) -> u64 {
        self.0 % PROMPT_PATHS_MAX
    }
}

/// A direct-mapped cache. A path that is requested repeatedly keeps its slot, so paths with IDs do not displace it.
#[derive(Debug, Default)]
pub(crate) struct PromptPaths {
    slots: BTreeMap<u64, Path>,
}

#[derive(Debug)]
struct Path {
    id: PathId,
    /// No other path takes the slot before this time.
    kept_until: Instant,
    /// The path counts as a long poll until this time, because it has answered slowly.
    slow_until: Instant,
    /// The requests that were abandoned since the last answer.
    abandoned: u32,
}

impl PromptPaths {
    /// Records that a task has answered after `time`.
    pub(crate) fn add_answer(&mut self, id: PathId, time: Duration, now: Instant) {
        let new = || Path {
            id,
            kept_until: now,
            slow_until: now,
            abandoned: 0,
        };
        let is_known = self.slots.get(&id.slot()).is_some_and(|path| path.id == id);
        let path = self.slots.entry(id.slot()).or_insert_with(new);
        if is_known {
            path.kept_until = now + PAGE_KEPT_FOR;
        } else if now >= path.kept_until {
            *path = new();
        } else {
            return;
        }
        path.abandoned = 0;
        if time >= ABANDONED_AFTER {
            path.slow_until = now + PAGE_KEPT_FOR;
        }
    }

    /// Records that a client has given up waiting, and returns whether that shows that the path hangs.
    pub(crate) fn add_abandoned(&mut self, id: PathId, now: Instant) -> bool {
        let Some(path) = self.slots.get_mut(&id.slot()).filter(|path| path.id == id) else {
            return false;
        };
        path.kept_until = now + PAGE_KEPT_FOR;
        path.abandoned = path.abandoned.saturating_add(1);
        path.abandoned >= ABANDONED_IN_A_ROW && now >= path.slow_until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PROMPTLY: Duration = Duration::from_millis(20);

    fn post(path: &str) -> PathId {
        PathId::new(&Method::POST, &format!("https://shop.test{path}"))
    }

    fn abandon_thrice(paths: &mut PromptPaths, id: PathId, now: Instant) -> [bool; 3] {
        [(); 3].map(|()| paths.add_abandoned(id, now))
    }

    #[test]
    fn a_path_hangs_once_it_has_stopped_answering() {
        let now = Instant::now();
        let mut paths = PromptPaths::default();
        let order = post("/order");
        assert_eq!(abandon_thrice(&mut paths, order, now), [false; 3], "it is unknown");
        for _ in 0..2 {
            paths.add_answer(order, PROMPTLY, now);
            assert_eq!(abandon_thrice(&mut paths, order, now), [false, false, true]);
        }
    }

    #[test]
    fn a_long_poll_does_not_hang_although_events_end_some_polls_at_once() {
        let now = Instant::now();
        let mut paths = PromptPaths::default();
        let poll = post("/poll");
        paths.add_answer(poll, Duration::from_secs(25), now);
        paths.add_answer(poll, PROMPTLY, now);
        assert_eq!(abandon_thrice(&mut paths, poll, now), [false; 3]);
    }

    #[test]
    fn paths_with_ids_do_not_displace_a_popular_one() {
        let now = Instant::now();
        let mut paths = PromptPaths::default();
        let order = post("/order");
        paths.add_answer(order, PROMPTLY, now);
        paths.add_answer(order, PROMPTLY, now);
        for item in 0..10 * PROMPT_PATHS_MAX {
            paths.add_answer(post(&format!("/items/{item}")), PROMPTLY, now);
        }
        assert_eq!(abandon_thrice(&mut paths, order, now), [false, false, true]);
        assert!(paths.slots.len() as u64 <= PROMPT_PATHS_MAX);
    }
}
