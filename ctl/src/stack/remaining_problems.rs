//! Names the services that still fail after a successful release.
//!
//! A release is not reverted for a service that it leaves unchanged and that was failing before. Its success must not
//! suggest that the whole stack works.

use std::collections::BTreeSet;

use shoal_api::types::ProblemSubject;
use shoal_client::Client;
use shoal_console::escape;
use shoal_console::streams::note;
use shoal_syntax::problem::{Rule, SubjectKind};

use crate::problems;

/// These rules can hold for a service whose tasks all run.
const RULES_OF_RUNNING_SERVICES: [Rule; 2] = [Rule::ReleaseFailed, Rule::MemoryNearLimit];

/// Warns of each problem of a service that is not among the `changed` ones, which the release has checked itself.
pub(super) async fn warn(client: &Client, stack: &str, changed: &BTreeSet<String>) {
    let is_unchanged_service = |subject: &&ProblemSubject| {
        subject.kind == SubjectKind::Service && subject.stack == stack && !changed.contains(&subject.name)
    };
    for problem in problems::fetch_active(client).await.unwrap_or_default() {
        // The release has just repaired a service that it changed, and the effects of that one need time to end.
        if RULES_OF_RUNNING_SERVICES.contains(&problem.rule) || changed.contains(&problem.subject.service) {
            continue;
        }
        // Sites are named only if nothing has changed. Otherwise the release may just have repaired their backend.
        if changed.is_empty() && problem.rule == Rule::RouteErrors && problem.subject.stack == stack {
            warn_of(&problem.subject.service, &problem.title);
        }
        let subjects = std::iter::once(&problem.subject).chain(&problem.affected);
        for ProblemSubject { name, .. } in subjects.filter(is_unchanged_service) {
            warn_of(name, &problem.title);
        }
    }
}

fn warn_of(service: &str, title: &str) {
    note(&escape::line(&format!(
        "WARNING: {service} is unchanged, but has a problem: {title}; see `shoal explain {service}`"
    )));
}
