//! Notices when a path that has accepted its requests begins to refuse everyone, as after a change that invalidates all
//! sessions or CSRF tokens.
//!
//! Most refusals are a client's own fault. They count as failures only if the path was in steady use and rarely refused
//! anyone, and has since refused several clients without accepting any.

use std::net::IpAddr;
use std::time::Instant;

use hyper::StatusCode;

use crate::limits::{
    ACCEPTANCE_CREDIT_MAX, ACCEPTANCE_CREDIT_MIN, ACCEPTANCE_GAP_MAX, REFUSAL_COST, REFUSED_CLIENTS_MIN,
};

/// The statuses with which programs refuse a session, a token or a body. Laravel has 419 for a CSRF token.
const REFUSALS: [u16; 7] = [400, 401, 403, 413, 415, 419, 422];

/// How one path has answered.
#[derive(Debug)]
pub(crate) struct Acceptance {
    accepted_at: Instant,
    /// It rises with each accepted request, and falls with the refusals between those.
    credit: u32,
    /// The refusals since `accepted_at`, and their first few clients.
    refusals: u32,
    refused_clients: Vec<IpAddr>,
}

impl Acceptance {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            accepted_at: now,
            credit: 0,
            refusals: 0,
            refused_clients: Vec::new(),
        }
    }

    /// Records a task's answer, and returns whether it is a refusal that counts as a failure.
    pub(crate) fn observe(&mut self, status: StatusCode, client: IpAddr, now: Instant) -> bool {
        let is_accepted = status.is_success() || status.is_redirection();
        if !is_accepted && !REFUSALS.contains(&status.as_u16()) {
            return false;
        }
        // On a path that is rarely used, the lack of successes would say nothing.
        if self.refusals == 0 && now.duration_since(self.accepted_at) > ACCEPTANCE_GAP_MAX {
            self.credit = 0;
        }
        if is_accepted {
            self.add_success(now);
            return false;
        }
        self.refusals = self.refusals.saturating_add(1);
        if self.refused_clients.len() < REFUSED_CLIENTS_MIN && !self.refused_clients.contains(&client) {
            self.refused_clients.push(client);
        }
        self.credit >= ACCEPTANCE_CREDIT_MIN && self.refused_clients.len() == REFUSED_CLIENTS_MIN
    }

    fn add_success(&mut self, now: Instant) {
        let left = self.credit.saturating_sub(self.refusals.saturating_mul(REFUSAL_COST));
        self.credit = (left + 1).min(ACCEPTANCE_CREDIT_MAX);
        self.accepted_at = now;
        self.refusals = 0;
        self.refused_clients.clear();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Takes a request each `period`, and returns the number of failures. A dot is accepted, and a letter is a client
    /// that is refused.
    fn failures(requests: &str, period: Duration) -> usize {
        let mut now = Instant::now();
        let mut acceptance = Acceptance::new(now);
        let mut count = 0;
        for request in requests.bytes() {
            now += period;
            let status = if request == b'.' {
                StatusCode::SEE_OTHER
            } else {
                StatusCode::FORBIDDEN
            };
            if acceptance.observe(status, IpAddr::from([192, 0, 2, request]), now) {
                count += 1;
            }
        }
        count
    }

    #[test]
    fn refusals_count_only_when_a_working_path_refuses_everyone() {
        let period = Duration::from_secs(10);
        for (requests, expected, case) in [
            ("..........abcabc", 4, "everyone is refused"),
            ("..........abcabc.abc", 4, "a success ends that"),
            ("......a........b....abc", 1, "a few typing errors came before"),
            ("..........aaaaaaaaaaaa", 0, "the session of an open tab has expired"),
            ("..a..b..c..d..e..f..ghijkl", 0, "bots keep guessing passwords"),
            ("abcdefghijkl", 0, "the path has never worked"),
        ] {
            assert_eq!(failures(requests, period), expected, "{case}");
        }
    }

    #[test]
    fn a_path_that_is_rarely_used_is_not_judged() {
        assert_eq!(failures("....................abcabc", ACCEPTANCE_GAP_MAX * 2), 0);
    }
}
