//! Notices when a path that has accepted its requests begins to refuse everyone, as after a change that invalidates all
//! sessions or CSRF tokens.
//!
//! Most refusals are a client's own fault. They count as failures only if the path was in steady use and rarely refused
//! anyone, and has since refused many requests of several clients, without a pause and without accepting any.

use std::net::IpAddr;
use std::time::Instant;

use hyper::StatusCode;

use crate::limits::{
    ACCEPTANCE_CREDIT_MAX, ACCEPTANCE_CREDIT_MIN, ACCEPTANCE_GAP_MAX, PAGE_REFUSED_CLIENTS_MIN, PAGE_REFUSED_FOR,
    REFUSAL_COST, REFUSALS_MIN, REFUSED_CLIENTS_MIN,
};

/// The statuses with which programs refuse a session, a token, a path or a body. Laravel has 419 for a CSRF token.
const REFUSALS: [u16; 9] = [400, 401, 403, 404, 405, 413, 415, 419, 422];

/// Who asks for a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Audience {
    /// People load it as a page. Unlike a script in a forgotten tab, they soon stop if it is only they who are refused.
    Readers,
    /// Forms and scripts send their requests to it.
    Callers,
}

/// How one path has answered.
#[derive(Debug)]
pub(crate) struct Acceptance {
    answered_at: Instant,
    accepted_at: Instant,
    /// It rises with each accepted request, and falls with the refusals between those.
    credit: u32,
    /// The refusals since the last success, and their first few clients.
    refusals: u32,
    refused_clients: Vec<IpAddr>,
    /// The refusals have begun to count. Only a success ends that, so that a lull is not taken for a repair.
    is_failing: bool,
}

impl Acceptance {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            answered_at: now,
            accepted_at: now,
            credit: 0,
            refusals: 0,
            refused_clients: Vec::new(),
            is_failing: false,
        }
    }

    /// Records a task's answer, and returns whether it is a refusal that counts as a failure.
    pub(crate) fn observe(&mut self, status: StatusCode, client: IpAddr, audience: Audience, now: Instant) -> bool {
        let is_accepted = status.is_success() || status.is_redirection();
        if !is_accepted && !REFUSALS.contains(&status.as_u16()) {
            return false;
        }
        // A rarely used path can go without a success for a long time although it works.
        if now.duration_since(self.answered_at) > ACCEPTANCE_GAP_MAX && !self.is_failing {
            self.credit = 0;
        }
        self.answered_at = now;
        if is_accepted {
            self.add_success(now);
            return false;
        }
        self.refusals = self.refusals.saturating_add(1);
        if self.refused_clients.len() < REFUSED_CLIENTS_MIN && !self.refused_clients.contains(&client) {
            self.refused_clients.push(client);
        }
        self.is_failing = self.has_refused_many(status, audience, now) && self.credit >= ACCEPTANCE_CREDIT_MIN;
        self.is_failing
    }

    fn has_refused_many(&self, status: StatusCode, audience: Audience, now: Instant) -> bool {
        let is_lasting = now.duration_since(self.accepted_at) >= PAGE_REFUSED_FOR;
        let may_be_expired_session = status == StatusCode::UNAUTHORIZED;
        let clients_min = if audience == Audience::Readers && is_lasting && !may_be_expired_session {
            PAGE_REFUSED_CLIENTS_MIN
        } else {
            REFUSED_CLIENTS_MIN
        };
        self.refusals >= REFUSALS_MIN && self.refused_clients.len() >= clients_min
    }

    fn add_success(&mut self, now: Instant) {
        self.accepted_at = now;
        let left = self.credit.saturating_sub(self.refusals.saturating_mul(REFUSAL_COST));
        self.credit = (left + 1).min(ACCEPTANCE_CREDIT_MAX);
        self.refusals = 0;
        self.refused_clients.clear();
        self.is_failing = false;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Takes a request every 10 seconds, and returns the number of failures. A dot is accepted, a letter is a client that
    /// is refused, and a space is a long pause.
    fn failures(requests: &str, audience: Audience) -> usize {
        let mut now = Instant::now();
        let mut acceptance = Acceptance::new(now);
        let mut count = 0;
        for request in requests.bytes() {
            now += Duration::from_secs(10);
            let status = match request {
                b' ' => {
                    now += ACCEPTANCE_GAP_MAX;
                    continue;
                }
                b'.' => StatusCode::SEE_OTHER,
                _ => StatusCode::FORBIDDEN,
            };
            if acceptance.observe(status, IpAddr::from([192, 0, 2, request]), audience, now) {
                count += 1;
            }
        }
        count
    }

    #[test]
    fn refusals_count_only_when_a_working_path_refuses_everyone() {
        let working = ".".repeat(10);
        let everyone = "abcde".repeat(5);
        for (requests, expected, case) in [
            (format!("{working}{everyone}"), 6, "everyone is refused"),
            (format!("{working}{everyone}.{everyone}"), 6, "a success ends that"),
            (format!("{working}a{working}{everyone}"), 6, "one mistake came before"),
            (format!("{working}{everyone} ab"), 8, "a pause does not end it"),
            (format!("{working}abcdefgh"), 0, "a few passwords are wrong"),
            (working.clone() + &"abc".repeat(50), 0, "a few open tabs have expired"),
            ("..a..b..c".repeat(10) + &everyone, 0, "bots keep guessing passwords"),
            (format!("{working}a {everyone}"), 0, "the site has been quiet"),
            (". ".repeat(20) + "." + &everyone, 0, "the path is rarely used"),
            (everyone.clone(), 0, "the path has never worked"),
        ] {
            assert_eq!(failures(&requests, Audience::Callers), expected, "{case}");
        }
    }

    #[test]
    fn a_page_fails_with_fewer_clients() {
        let working = ".".repeat(10);
        assert_eq!(failures(&(working.clone() + &"abc".repeat(8)), Audience::Readers), 5);
        assert_eq!(failures(&(working + &"ab".repeat(50)), Audience::Readers), 0);
    }

    #[test]
    fn three_pages_that_reload_with_expired_sessions_are_no_failure() {
        let mut now = Instant::now();
        let mut page = Acceptance::new(now);
        for status in [StatusCode::OK, StatusCode::UNAUTHORIZED] {
            for client in [1, 2, 3].repeat(50) {
                now += Duration::from_secs(10);
                assert!(!page.observe(status, IpAddr::from([192, 0, 2, client]), Audience::Readers, now));
            }
        }
    }

    #[test]
    fn a_burst_from_three_blocked_crawlers_is_no_failure() {
        let now = Instant::now();
        let mut page = Acceptance::new(now);
        for status in [StatusCode::OK, StatusCode::FORBIDDEN] {
            for client in [1, 2, 3].repeat(50) {
                assert!(!page.observe(status, IpAddr::from([192, 0, 2, client]), Audience::Readers, now));
            }
        }
    }
}
