//! Selects requests from the proxies' access logs. Each node searches its own, and a manager collects the results.

use std::net::IpAddr;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use shoal_api::types::{AccessLog, AccessLogEntry, AccessLogSelection, NodeLogRequest};
use shoal_api::{ApiError, Caller};
use shoal_manager::Tables;
use shoal_proto::model::{Cidr, Route};
use shoal_syntax::access::Right;
use shoal_worker::ProxyHandle;

use crate::convert;
use crate::limits::{ACCESS_LOG_NODE_ENTRIES_MAX, ACCESS_LOG_SURPLUS_MAX};

/// A selection that has been validated.
pub(super) struct Selector<'a> {
    /// The name of a host or a service. If it is empty, every request matches.
    name: &'a str,
    selection: &'a AccessLogSelection,
    subnet: Option<Cidr>,
}

impl<'a> Selector<'a> {
    pub(super) fn new(name: &'a str, selection: &'a AccessLogSelection) -> Result<Self, ApiError> {
        let invalid = |what, value: &str, fix| ApiError::invalid_parameter(format!("invalid {what} {value:?}: {fix}"));
        if let Some(status) = selection.status.iter().find(|status| !is_status_pattern(status)) {
            return Err(invalid(
                "status",
                status,
                "write a code such as 404, or a class such as 5xx",
            ));
        }
        let AccessLogSelection { path, client, .. } = selection;
        if !path.is_empty() && (!path.starts_with('/') || path.contains('?')) {
            return Err(invalid(
                "path",
                path,
                "write the beginning of a path without a query, such as /api",
            ));
        }
        let subnet = match client.parse::<IpAddr>() {
            Ok(address) => Some(Cidr::host(address)),
            Err(_) => client.parse().ok(),
        };
        if subnet.is_none() && !client.is_empty() {
            return Err(invalid(
                "client",
                client,
                "write an address or a subnet, such as 192.0.2.0/24",
            ));
        }
        Ok(Self {
            name,
            selection,
            subnet,
        })
    }

    /// Returns whether the request meets every condition of the selection.
    pub(super) fn matches(&self, entry: &AccessLogEntry) -> bool {
        let address = entry.url.split_once("://").map_or("", |(_, address)| address);
        let (host, path) = address.split_at(address.find('/').unwrap_or(address.len()));
        self.matches_time(entry)
            && self.matches_status(entry)
            && path.starts_with(&self.selection.path)
            && self.matches_client(entry)
            && self.matches_service(entry)
            && self.matches_name(entry, host)
    }

    fn matches_time(&self, entry: &AccessLogEntry) -> bool {
        let AccessLogSelection { since, until, .. } = self.selection;
        since.is_none_or(|since| entry.time >= since) && until.is_none_or(|until| entry.time <= until)
    }

    fn matches_status(&self, entry: &AccessLogEntry) -> bool {
        let has_status = |text: &String| match text.strip_suffix("xx") {
            Some(class) => class.parse() == Ok(entry.status / 100),
            None => text.parse() == Ok(entry.status),
        };
        self.selection.status.is_empty() || self.selection.status.iter().any(has_status)
    }

    fn matches_client(&self, entry: &AccessLogEntry) -> bool {
        let Some(subnet) = self.subnet else { return true };
        entry.client.parse().is_ok_and(|client| subnet.contains(client))
    }

    fn matches_service(&self, entry: &AccessLogEntry) -> bool {
        let services = self.selection.services.as_ref();
        services.is_none_or(|services| services.contains(&entry.service))
    }

    fn matches_name(&self, entry: &AccessLogEntry, host: &str) -> bool {
        self.name.is_empty()
            || self.name == entry.service
            || self.name == host
            || Route::wildcard_of(host).is_some_and(|wildcard| wildcard == self.name)
    }
}

/// Returns whether the text is an HTTP status code such as `404`, or a class such as `5xx`.
fn is_status_pattern(text: &str) -> bool {
    matches!(
        text.as_bytes(),
        [b'1'..=b'9', b'0'..=b'9', b'0'..=b'9'] | [b'1'..=b'9', b'x', b'x']
    )
}

/// Searches this node's log from its end.
pub(super) async fn search(proxy: &ProxyHandle, request: NodeLogRequest) -> Result<AccessLog, ApiError> {
    let selector = Selector::new(&request.filter, &request.selection)?;
    let AccessLogSelection { since, until, .. } = request.selection;
    let tail = request.tail.min(ACCESS_LOG_NODE_ENTRIES_MAX);
    let mut log = AccessLog {
        selected: true,
        ..AccessLog::default()
    };
    // The matches that are older than the requested tail. They are only counted.
    let mut surplus = 0;
    // Visits one entry, and returns whether to go on to older ones. `lost` is the number of requests right after the
    // entry that the log has lost.
    let mut visit = |entry, lost| {
        let entry = convert::access_log_entry(entry);
        // `entry.time` is when the request began, but the log is sorted by when requests ended. The search can
        // therefore stop only at a request that ended before `since`.
        let end_nanos = entry.time.unix_nanos() + i128::from(entry.microseconds) * 1000;
        if until.is_none_or(|until| entry.time <= until) {
            log.missed += lost;
        }
        if selector.matches(&entry) {
            if log.entries.len() < tail {
                log.entries.push(entry);
            } else {
                surplus += 1;
            }
        }
        let older_entries_may_match = since.is_none_or(|since| end_nanos >= since.unix_nanos());
        surplus < ACCESS_LOG_SURPLUS_MAX && older_entries_may_match
    };
    let walk = proxy
        .walk_log(request.after, &mut visit)
        .await
        .map_err(ApiError::unavailable)?;
    log.entries.reverse();
    log.cursor = walk.cursor;
    log.missed += surplus + walk.dropped;
    Ok(log)
}

/// Returns the path with which a manager asks a node. `request.filter` must need no percent-encoding.
pub(super) fn node_path(request: &NodeLogRequest) -> String {
    let NodeLogRequest {
        filter,
        after,
        tail,
        selection,
    } = request;
    let selection = serde_json::to_string(selection).unwrap_or_default();
    let selection = utf8_percent_encode(&selection, NON_ALPHANUMERIC);
    format!("/shoal/node/access-log?filter={filter}&after={after}&tail={tail}&selection={selection}")
}

/// Limits the search to the caller's services. The number of matches would otherwise reveal the requests of others.
pub(super) fn restrict(selection: &mut AccessLogSelection, tables: &Tables, caller: &Caller) {
    if caller.rights.has(Right::Logs, None) {
        return;
    }
    let wanted = selection.services.take();
    let names = tables
        .routed_services()
        .map(|(service, _)| &service.spec)
        .filter(|spec| caller.rights.has(Right::Logs, spec.stack()))
        .filter(|spec| wanted.as_ref().is_none_or(|wanted| wanted.contains(&spec.name)))
        .map(|spec| spec.name.clone());
    selection.services = Some(names.collect());
}

/// Returns whether the caller may read this entry.
pub(super) fn may_see(entry: &AccessLogEntry, tables: &Tables, caller: &Caller) -> bool {
    if caller.rights.has(Right::Logs, None) {
        return true;
    }
    let Some(service) = tables.service_named(&entry.service) else {
        return false;
    };
    // An older request went to an earlier service of that name, which may have been another stack's.
    let went_to_this_service = convert::timestamp(service.meta.created_at) <= entry.time;
    caller.rights.has(Right::Logs, service.spec.stack()) && went_to_this_service
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn matches(name: &str, selection: Value) -> Result<bool, String> {
        let entry = json!({"Time": "2026-01-02T00:00:00Z", "Client": "192.0.2.7", "Status": 404, "Service": "web",
            "URL": "https://a.shop.test/api/cart"});
        let selection = serde_json::from_value(selection).unwrap();
        let selector = Selector::new(name, &selection).map_err(|error| error.to_string())?;
        Ok(selector.matches(&serde_json::from_value(entry).unwrap()))
    }

    #[test]
    fn a_request_must_meet_every_condition() {
        for (field, met, unmet) in [
            ("Since", json!("2026-01-02T00:00:00Z"), json!("2026-01-02T00:00:01Z")),
            ("Until", json!("2026-01-02T00:00:00Z"), json!("2026-01-01T23:59:59Z")),
            ("Status", json!(["200", "404"]), json!(["403"])),
            ("Status", json!(["4xx"]), json!(["5xx"])),
            ("Path", json!("/api"), json!("/cart")),
            ("Client", json!("192.0.2.7"), json!("192.0.2.70")),
            ("Client", json!("192.0.2.0/24"), json!("::/0")),
            ("Services", json!(["web"]), json!([])),
        ] {
            for name in ["", "web", "a.shop.test", "*.shop.test"] {
                assert_eq!(matches(name, json!({field: met})), Ok(true), "{name} {met}");
                assert_eq!(matches(name, json!({field: unmet})), Ok(false), "{name} {unmet}");
            }
            assert_eq!(matches("shop.test", json!({field: met})), Ok(false));
        }
    }

    #[test]
    fn a_condition_that_could_match_nothing_is_refused() {
        for selection in [
            json!({"Status": ["40"]}),
            json!({"Path": "api"}),
            json!({"Client": "host1"}),
        ] {
            assert!(matches("", selection).unwrap_err().starts_with("invalid "));
        }
    }
}
