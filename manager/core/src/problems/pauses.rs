//! Reports a probed site whose pause may have been forgotten. A pause is announced maintenance, so at first it is only listed.

use shoal_proto::model::{Rule, Severity};

use super::check::Check;
use crate::limits::PAUSE_EXPECTED;

/// Checks the host, which must already be the check's subject.
pub(super) fn check(check: &mut Check<'_>, host: &str) {
    let tables = check.tables;
    let is_probed = tables
        .host_services(host)
        .any(|(_, routes, _)| routes.probes().any(|(route, _)| route.host == host));
    if !is_probed || tables.host_pause(host).is_none() {
        return;
    }
    check.depends_on_time = true;
    let since = check.route_symptom.map_or(check.now, |(_, since)| since);
    let is_overdue = check.now.since(since) >= PAUSE_EXPECTED;
    let title = if is_overdue {
        format!("{host} has been paused for more than an hour")
    } else {
        format!("{host} is paused")
    };
    // A shell would expand a wildcard.
    let argument = if host.starts_with('*') {
        format!("'{host}'")
    } else {
        host.to_owned()
    };
    let fix = format!("If the work is done, run `shoal route resume {argument}`.");
    let cause = "Its visitors get the maintenance page, with status 503.";
    let finding = check.add(Rule::RouteErrors, &title, cause, &fix);
    finding.problem.severity = if is_overdue { Severity::Warning } else { Severity::Info };
}
