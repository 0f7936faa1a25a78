//! Warns of visitors' requests that have failed while a successful release was watched.
//!
//! The managers judge a release by its tasks and probes, which do not see an error on another page. The errors may be
//! older than the release, so they do not change the exit code.

use std::collections::{BTreeMap, BTreeSet};

use shoal_api::types::{AccessLogEntry, AccessLogRequest, AccessLogSelection, ProxyNode, Revision, Timestamp};
use shoal_client::Client;
use shoal_console::escape;
use shoal_console::streams::note;
use tokio::time::timeout;

use super::members::stack_services;
use crate::limits::{FAILED_REQUESTS_MIN, FAILED_REQUESTS_READ, FAILED_REQUESTS_TIMEOUT};

/// `since` is when all of the release's tasks were ready. Nothing is printed if the access log cannot be read.
pub(super) async fn warn(client: &Client, revision: &Revision, since: Timestamp) {
    let changed: BTreeSet<String> = revision.services.iter().map(|service| service.name.clone()).collect();
    warn_of(client, changed.clone(), since).await;
    // A change of a backend breaks the requests to the web server in front of it. These are read separately, because
    // an unchanged service's many errors would displace the others.
    if let Ok(Ok(services)) = timeout(FAILED_REQUESTS_TIMEOUT, stack_services(client, &revision.stack)).await {
        let names = services.into_iter().map(|service| service.spec.name);
        warn_of(client, names.filter(|name| !changed.contains(name)).collect(), since).await;
    }
}

async fn warn_of(client: &Client, services: BTreeSet<String>, since: Timestamp) {
    if services.is_empty() {
        return;
    }
    let request = AccessLogRequest {
        tail: Some(FAILED_REQUESTS_READ),
        selection: AccessLogSelection {
            since: Some(since),
            status: BTreeSet::from(["5xx".to_owned()]),
            services: Some(services),
            ..AccessLogSelection::default()
        },
        ..AccessLogRequest::default()
    };
    let call = client.post("/shoal/routes/logs", "read the access log").json(&request);
    let Ok(Ok(nodes)) = timeout(FAILED_REQUESTS_TIMEOUT, call.fetch::<Vec<ProxyNode>>()).await else {
        return;
    };
    // An older manager ignores the selection.
    let logs = nodes
        .iter()
        .filter_map(|node| node.log.as_ref())
        .filter(|log| log.selected);
    for warning in warnings(logs.flat_map(|log| &log.entries)) {
        note(&escape::line(&warning));
    }
}

fn warnings<'a>(failed: impl Iterator<Item = &'a AccessLogEntry>) -> Vec<String> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    // Without a task, the proxy has answered by itself, as with a maintenance page.
    for entry in failed.filter(|entry| !entry.task.is_empty()) {
        *counts.entry(&entry.service).or_default() += 1;
    }
    counts.retain(|_, count| *count >= FAILED_REQUESTS_MIN);
    let describe = |(service, count)| {
        format!(
            "WARNING: at least {count} requests to {service} have failed since the release was ready: see `shoal route \
             logs --status 5xx {service}`"
        )
    };
    counts.into_iter().map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_repeated_errors_of_a_service_s_tasks_give_a_warning() {
        let entry = |service: &str, task: &str| AccessLogEntry {
            service: service.to_owned(),
            task: task.to_owned(),
            ..AccessLogEntry::default()
        };
        let mut failed = vec![entry("web", "web.1"); 3];
        failed.extend(vec![entry("paused", ""); 3]);
        failed.push(entry("api", "api.1"));
        let warnings = warnings(failed.iter());
        assert_eq!(warnings.len(), 1, "{warnings:?}");
        assert!(warnings[0].contains("3 requests to web"), "{warnings:?}");
    }
}
