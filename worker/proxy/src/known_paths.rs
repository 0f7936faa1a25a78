//! Remembers how the paths of a route answer, to distinguish a request that hangs from a long poll, and a fault from
//! a client's mistake. It keeps only hashes of the paths.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use hyper::{Method, StatusCode};

use crate::acceptance::{Acceptance, Audience};
use crate::limits::{ABANDONED_AFTER, ABANDONED_IN_A_ROW, KNOWN_PATHS_MAX, PAGE_KEPT_FOR, SILENCE_BEFORE_REQUEST};

/// The hash of a method, and of a URL without its query or a section of pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PathId(u64);

impl PathId {
    pub(crate) fn new(method: &Method, url: &str) -> Self {
        let mut hasher = DefaultHasher::new();
        (method, url).hash(&mut hasher);
        Self(hasher.finish())
    }

    fn slot(self) -> u64 {
        self.0 % KNOWN_PATHS_MAX
    }
}

/// A direct-mapped cache. A path that is requested repeatedly keeps its slot, so paths with IDs do not displace it.
#[derive(Debug, Default)]
pub(crate) struct KnownPaths {
    slots: BTreeMap<u64, Path>,
}

#[derive(Debug)]
struct Path {
    id: PathId,
    /// No other path takes the slot before this time.
    kept_until: Instant,
    answered_at: Instant,
    prompt_answers: u64,
    slow_answers: u64,
    /// The requests that began well after the last answer, and were abandoned.
    abandoned: u32,
    acceptance: Acceptance,
}

impl Path {
    fn new(id: PathId, now: Instant) -> Self {
        Self {
            id,
            kept_until: now,
            answered_at: now,
            prompt_answers: 0,
            slow_answers: 0,
            abandoned: 0,
            acceptance: Acceptance::new(now),
        }
    }
}

impl KnownPaths {
    /// Returns the entry of a path that is requested now, or `None` if another path keeps its slot.
    fn claim(&mut self, id: PathId, now: Instant) -> Option<&mut Path> {
        let is_known = self.slots.get(&id.slot()).is_some_and(|path| path.id == id);
        let path = self.slots.entry(id.slot()).or_insert_with(|| Path::new(id, now));
        if is_known {
            path.kept_until = now + PAGE_KEPT_FOR;
        } else if now >= path.kept_until {
            *path = Path::new(id, now);
        } else {
            return None;
        }
        Some(path)
    }

    /// Records the status of a task's answer, and returns whether the path refuses everyone. It follows
    /// [`Self::add_answer`].
    pub(crate) fn add_status(
        &mut self,
        id: PathId,
        status: StatusCode,
        client: IpAddr,
        audience: Audience,
        now: Instant,
    ) -> bool {
        let path = self.slots.get_mut(&id.slot()).filter(|path| path.id == id);
        path.is_some_and(|path| path.acceptance.observe(status, client, audience, now))
    }

    /// Records that a task has answered after `time`.
    pub(crate) fn add_answer(&mut self, id: PathId, time: Duration, now: Instant) {
        let Some(path) = self.claim(id, now) else { return };
        path.answered_at = now;
        path.abandoned = 0;
        if time < ABANDONED_AFTER {
            path.prompt_answers += 1;
        } else {
            path.slow_answers += 1;
        }
    }

    /// Records that the client of a request from `start` has given up, and returns whether the path hangs.
    pub(crate) fn add_abandoned(&mut self, id: PathId, start: Instant) -> bool {
        let Some(path) = self.slots.get_mut(&id.slot()).filter(|path| path.id == id) else {
            return false;
        };
        // A long poll begins as soon as its handshake or the previous poll has been answered.
        if start <= path.answered_at + SILENCE_BEFORE_REQUEST {
            return false;
        }
        path.kept_until = start + PAGE_KEPT_FOR;
        path.abandoned = path.abandoned.saturating_add(1);
        // Without a handshake, it differs only in its many slow answers.
        let is_usually_prompt = path.prompt_answers > path.slow_answers;
        is_usually_prompt && path.abandoned >= ABANDONED_IN_A_ROW
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A payment takes this long.
    const PROMPTLY: Duration = Duration::from_secs(2);
    const SLOWLY: Duration = Duration::from_secs(25);
    const MINUTE: Duration = Duration::from_mins(1);

    fn post(path: &str) -> PathId {
        PathId::new(&Method::POST, &format!("https://shop.test{path}"))
    }

    fn abandon_thrice(paths: &mut KnownPaths, id: PathId, start: Instant) -> [bool; 3] {
        [(); 3].map(|()| paths.add_abandoned(id, start))
    }

    #[test]
    fn a_path_hangs_once_it_has_stopped_answering() {
        let now = Instant::now();
        let mut paths = KnownPaths::default();
        let order = post("/order");
        assert_eq!(abandon_thrice(&mut paths, order, now), [false; 3], "it is unknown");
        for time in [PROMPTLY, PROMPTLY, SLOWLY] {
            paths.add_answer(order, time, now);
            assert_eq!(abandon_thrice(&mut paths, order, now + MINUTE), [false, false, true]);
        }
    }

    #[test]
    fn the_polls_that_follow_a_handshake_do_not_hang() {
        let now = Instant::now();
        let mut paths = KnownPaths::default();
        let poll = post("/socket.io/");
        paths.add_answer(poll, PROMPTLY, now);
        assert_eq!(abandon_thrice(&mut paths, poll, now + PROMPTLY), [false; 3]);
    }

    #[test]
    fn a_long_poll_does_not_hang_although_events_end_some_polls_at_once() {
        let now = Instant::now();
        let mut paths = KnownPaths::default();
        let poll = post("/poll");
        paths.add_answer(poll, SLOWLY, now);
        paths.add_answer(poll, PROMPTLY, now);
        assert_eq!(abandon_thrice(&mut paths, poll, now + MINUTE), [false; 3]);
    }

    #[test]
    fn paths_with_ids_do_not_displace_a_popular_one() {
        let now = Instant::now();
        let mut paths = KnownPaths::default();
        let order = post("/order");
        paths.add_answer(order, PROMPTLY, now);
        paths.add_answer(order, PROMPTLY, now);
        for item in 0..10 * KNOWN_PATHS_MAX {
            paths.add_answer(post(&format!("/items/{item}")), PROMPTLY, now);
        }
        assert_eq!(abandon_thrice(&mut paths, order, now + MINUTE), [false, false, true]);
        assert!(paths.slots.len() as u64 <= KNOWN_PATHS_MAX);
    }
}
