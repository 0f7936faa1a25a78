//! Dates the failure of a route. Only a change before that time can be its cause.

use shoal_proto::model::{ProbeFault, Rule, Service, Timestamp};

use super::check::Check;
use super::rollbacks::last_release_at;
use crate::limits::ROUTE_DOWN_DELAY;

/// When a route's failure began.
pub(super) struct Start {
    pub(super) since: Timestamp,
    /// The earliest report of the present symptom, by which a change is blamed.
    pub(super) onset: Timestamp,
    /// The route had minor errors, and has gone down after a later release. The times are those of the outage.
    pub(super) is_renewed: bool,
}

impl Start {
    pub(super) fn of(
        check: &Check<'_>,
        service: &Service,
        url: &str,
        fault: Option<ProbeFault>,
        most_requests_fail: bool,
    ) -> Self {
        let since = failing_since(check, url, fault);
        let is_down = most_requests_fail || fault.is_some_and(|fault| fault != ProbeFault::Slow);
        let down_since = check.route_down_since.unwrap_or(check.now);
        // Any outage looks like minor errors at first.
        let had_minor_errors = down_since > since + ROUTE_DOWN_DELAY;
        let is_renewed = is_down
            && had_minor_errors
            && last_release_at(check.tables, service, check.now).is_some_and(|at| since < at && at <= down_since);
        if is_renewed {
            return Self {
                since: down_since,
                onset: down_since,
                is_renewed,
            };
        }
        Self {
            since,
            onset: first_reported(check, fault).min(since),
            is_renewed,
        }
    }
}

fn rule_of(fault: Option<ProbeFault>) -> Rule {
    if fault == Some(ProbeFault::Slow) {
        Rule::RouteSlow
    } else {
        Rule::RouteErrors
    }
}

/// Returns since when the nodes have reported this symptom, even if its problem is still pending.
pub(super) fn first_reported(check: &Check<'_>, fault: Option<ProbeFault>) -> Timestamp {
    match check.route_symptom {
        Some((rule, since)) if rule == rule_of(fault) => since,
        Some(_) | None => check.now,
    }
}

/// Returns the start of the route's recorded problem, or else of its pending one. Slowness that follows errors belongs
/// to their incident, but earlier slowness does not date errors.
pub(super) fn failing_since(check: &Check<'_>, url: &str, fault: Option<ProbeFault>) -> Timestamp {
    if let Some(at) = check.route_failed_anew_at {
        return at;
    }
    for rule in [rule_of(fault), Rule::RouteErrors] {
        if let Some(record) = check.tables.newest_problem_record(&format!("{rule}:{url}"))
            && record.end.is_none()
        {
            return record.problem.since;
        }
    }
    first_reported(check, fault)
}
