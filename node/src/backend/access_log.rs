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
    /// A host or a service, or empty.
    name: &'a str,
    selection: &'a AccessLogSelection,
    subnet: Option<Cidr>,
}

impl<'a> Selector<'a> {
    pub(super) fn new(name: &'a str, selection: &'a AccessLogSelection) -> Result<Self, ApiError> {
        let invalid = |what, value: &str, fix| ApiError::invalid_parameter(format!("invalid {what} {value:?}: {fix}"));
        let is_status = |text: &str| {
            matches!(
                text.as_bytes(),
                [b'1'..=b'9', b'0'..=b'9', b'0'..=b'9'] | [b'1'..=b'9', b'x', b'x']
            )
        };
        if let Some(status) = selection.status.iter().find(|status| !is_status(status)) {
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
        let subnet = client
            .parse()
            .map(|address: IpAddr| Cidr::host(address))
            .or_else(|_| client.parse())
            .ok();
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

    pub(super) fn matches(&self, entry: &AccessLogEntry) -> bool {
        let AccessLogSelection {
            since,
            until,
            status,
            path,
            services,
            client: _,
        } = self.selection;
        let address = entry.url.split_once("://").map_or("", |(_, address)| address);
        let (host, requested) = address.split_at(address.find('/').unwrap_or(address.len()));
        let has_status = |text: &String| match text.strip_suffix("xx") {
            Some(class) => class.parse() == Ok(entry.status / 100),
            None => text.parse() == Ok(entry.status),
        };
        since.is_none_or(|since| entry.time >= since)
            && until.is_none_or(|until| entry.time <= until)
            && (status.is_empty() || status.iter().any(has_status))
            && requested.starts_with(path)
            && self
                .subnet
                .is_none_or(|subnet| entry.client.parse().is_ok_and(|client| subnet.contains(client)))
            && services
                .as_ref()
                .is_none_or(|services| services.contains(&entry.service))
            && (["", &entry.service, host].contains(&self.name)
                || Route::wildcard_of(host).is_some_and(|wildcard| wildcard == self.name))
    }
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
    let mut surplus = 0;
    let mut visit = |entry, lost| {
        let entry = convert::access_log_entry(entry);
        // The log is in the order of the responses.
        let end = entry.time.unix_nanos() + i128::from(entry.microseconds) * 1000;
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
        surplus < ACCESS_LOG_SURPLUS_MAX && since.is_none_or(|since| end >= since.unix_nanos())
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

/// The filter must need no escapes.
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
    if !caller.rights.has(Right::Logs, None) {
        let specs = tables.routed_services().map(|(service, _)| &service.spec);
        let names = specs
            .filter(|spec| caller.rights.has(Right::Logs, spec.stack()))
            .map(|spec| spec.name.clone());
        let wanted = selection.services.take();
        selection.services = Some(
            names
                .filter(|name| wanted.as_ref().is_none_or(|it| it.contains(name)))
                .collect(),
        );
    }
}

/// A request that is older than its service went to an earlier one of that name, which may have been another stack's.
pub(super) fn may_see(entry: &AccessLogEntry, tables: &Tables, caller: &Caller) -> bool {
    caller.rights.has(Right::Logs, None)
        || tables.service_named(&entry.service).is_some_and(|service| {
            caller.rights.has(Right::Logs, service.spec.stack())
                && convert::timestamp(service.meta.created_at) <= entry.time
        })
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
