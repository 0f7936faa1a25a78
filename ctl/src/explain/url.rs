//! Explains a URL: shows the tasks that would get a request for it, and any problem that would keep the request from
//! them. The host name is resolved on the client's machine.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use hyper::Uri;
use serde::{Deserialize, Serialize};
use shoal_api::types::{Problem, RouteList};
use shoal_client::Client;
use shoal_client::floating::fetch_floating;
use shoal_console::error::Error;
use shoal_console::escape;
use shoal_console::human::timestamp_unix;
use shoal_syntax::problem::{Rule, SubjectKind};
use tokio::net::lookup_host;
use tokio::time::timeout;

use super::alerts;
use crate::limits::DNS_TIMEOUT;
use crate::route::problems;

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct UrlExplanation {
    #[serde(rename = "URL")]
    url: String,
    addresses: BTreeSet<IpAddr>,
    problems: Vec<String>,
    /// What `shoal status` reports about the routes. `None` if that could not be read.
    alerts: Option<Vec<Problem>>,
    #[serde(flatten)]
    list: RouteList,
}

impl UrlExplanation {
    pub(super) async fn fetch(client: &Client, url: &str) -> Result<Self, Error> {
        let Some(uri) = parse_http_url(url) else {
            return Err(Error::usage(format!("invalid URL {url:?}"), "write https://HOST/PATH"));
        };
        let host = uri.host().unwrap_or_default();
        let call = client
            .get("/shoal/routes", "explain the URL")
            .query("nodes", "1")
            .query("host", host)
            .query("path", uri.path());
        let list: RouteList = call.fetch().await.map_err(Error::or_unsupported)?;
        if list.routes.is_empty() {
            return Err(Error::usage(
                format!("no route matches {url}"),
                format!("give a service the label shoal.route={host}:PORT; `shoal route ls` lists the routes"),
            ));
        }
        let addresses = resolve(host).await;
        let mut problems = Vec::from_iter(problems(&list));
        // An older swarm has no floating addresses, and not every user may read them.
        let status = fetch_floating(client).await.unwrap_or_default();
        let floating: Vec<&str> = status.addresses.iter().map(|entry| entry.address.as_str()).collect();
        problems.extend(dns_problems(host, &addresses, &list, &floating));
        problems.extend(route_problems(&uri, &list));
        Ok(Self {
            url: url.to_owned(),
            addresses,
            problems,
            alerts: fetch_alerts(client, &list).await,
            list,
        })
    }

    pub(super) fn text(&self) -> String {
        let mut text = format!("{}\n", self.url);
        let mut line = |label: &str, value: &str| text += &format!("  {label:13}{value}\n");
        for route in &self.list.routes {
            line(
                "Route:",
                &format!("{} to port {} of {}", route.url, route.port, route.service),
            );
            for (key, value) in &route.options {
                line("Option:", &escape::line(&format!("{key}={value}")));
            }
            let has_probe = route.options.get("probe").is_some_and(|target| target != "off");
            if has_probe && (route.ready_tasks == 0 || route.pause.is_some()) {
                line("Probe:", "not sent while the route is paused or has no ready task");
            } else if has_probe && self.alerts.as_ref().is_some_and(Vec::is_empty) {
                line("Probe:", "no failure or slowness is reported");
            }
            if let Some(certificate) = &route.certificate {
                let expiry = match certificate.not_after {
                    Some(at) => format!(", until {}", timestamp_unix(at.0.unix_timestamp())),
                    None => String::new(),
                };
                line(
                    "Certificate:",
                    &format!("{} ({}){expiry}", certificate.state, certificate.source),
                );
            }
        }
        for address in &self.addresses {
            line("Address:", &address.to_string());
        }
        let serving = self.list.nodes.iter().filter(|node| node.error.is_empty()).count();
        line("Nodes:", &format!("{serving} of {} serving", self.list.nodes.len()));
        for task in &self.list.tasks {
            line("Task:", &format!("{} on {}", task.name, task.hostname));
        }
        for problem in &self.problems {
            line("Problem:", problem);
        }
        for alert in self.alerts.iter().flatten() {
            for (name, value) in alerts::lines(alert) {
                line(name, &value);
            }
        }
        text
    }
}

/// Returns the current problems of the routes and their services, or the problems that cause those. A failing probe is
/// one of them. An older swarm has no such list.
async fn fetch_alerts(client: &Client, list: &RouteList) -> Option<Vec<Problem>> {
    let mut found = crate::problems::fetch_active(client).await?;
    found.retain(|problem| concerns(problem, list));
    Some(found)
}

fn concerns(problem: &Problem, list: &RouteList) -> bool {
    // Without a leader, nothing finds the routes' own problems.
    if problem.rule == Rule::NoLeader {
        return true;
    }
    let mut subjects = problem.affected.iter().chain([&problem.subject]);
    subjects.any(|subject| {
        list.routes.iter().any(|route| {
            // The subject of a certificate's problem is its host.
            let is_route = subject.kind == SubjectKind::Route && [&route.url, &route.host].contains(&&subject.id);
            let is_service = subject.kind == SubjectKind::Service && subject.name == route.service;
            is_route || is_service
        })
    })
}

/// Returns `None` unless the text is an `http` or `https` URL with a host.
fn parse_http_url(url: &str) -> Option<Uri> {
    let uri: Uri = url.parse().ok()?;
    let is_http = matches!(uri.scheme_str(), Some("http" | "https"));
    let has_host = uri.host() != Some("");
    if is_http && has_host { Some(uri) } else { None }
}

/// Compares the host's addresses in DNS with the floating addresses, and with those of the nodes that serve routes.
fn dns_problems(host: &str, addresses: &BTreeSet<IpAddr>, list: &RouteList, floating: &[&str]) -> Vec<String> {
    const EXAMPLES_MAX: usize = 5;
    let nodes: Vec<&str> = list.nodes.iter().map(|node| node.address.as_str()).collect();
    let examples = nodes[..nodes.len().min(EXAMPLES_MAX)].join(", ");
    let target = if floating.is_empty() {
        format!("the nodes ({examples})")
    } else {
        format!("the floating addresses ({})", floating.join(", "))
    };
    let mut problems = Vec::new();
    if addresses.is_empty() {
        problems.push(format!(
            "DNS has no address for {host}: add records that lead to {target}"
        ));
    }
    for address in addresses {
        let text = address.to_string();
        let leads_to_node =
            address.is_loopback() || nodes.contains(&text.as_str()) || floating.contains(&text.as_str());
        if !leads_to_node {
            problems.push(format!(
                "DNS gives {address}, which no serving node has in the swarm: point the record at {target}, \
                 unless that is a node's public address or a load balancer"
            ));
        }
    }
    problems
}

/// Checks the URL's port and scheme against the matching routes, and whether a task can answer.
fn route_problems(uri: &Uri, list: &RouteList) -> Vec<String> {
    let host = uri.host().unwrap_or_default();
    let is_tls = uri.scheme_str() == Some("https");
    let port = if is_tls { list.https_port } else { list.http_port };
    let default_port = if is_tls { 443 } else { 80 };
    let mut problems = Vec::new();
    if uri.port_u16().unwrap_or(default_port) != port {
        problems.push(format!(
            "the nodes listen on port {port}: put it in the URL, unless a load balancer translates it"
        ));
    }
    for route in &list.routes {
        if is_tls && route.certificate.is_none() {
            problems.push("the route has no TLS: use http://, or remove that from its label".to_owned());
        }
        if let Some(certificate) = &route.certificate
            && certificate.state == "pending"
        {
            problems.push("the certificate is still being obtained".to_owned());
        }
        // A route needs no ready task if it is asleep, because a request wakes its service, or if it redirects this
        // host elsewhere.
        let redirect_target = |option: &str| route.options.get(option).filter(|target| *target != "off");
        let always_redirects = redirect_target("redirect-to").is_some();
        let redirects_to_other_host = redirect_target("redirect").is_some_and(|target| target != host);
        let needs_task = !route.asleep && !always_redirects && !redirects_to_other_host;
        if needs_task && route.ready_tasks == 0 {
            problems.push(format!("no task is ready: run `shoal explain {}`", route.service));
        }
    }
    for task in list.tasks.iter().filter(|task| !task.problem.is_empty()) {
        problems.push(format!(
            "task {}: {}: read `shoal service logs {}`; if visitors get 502, check that it listens on the route's \
             port, on all addresses",
            task.name, task.problem, task.id
        ));
    }
    problems
}

/// Returns the host's addresses, or none if the lookup fails. A name in `.localhost` is the loopback address without a
/// lookup, as it is for browsers and curl.
async fn resolve(host: &str) -> BTreeSet<IpAddr> {
    if host.ends_with(".localhost") {
        return [Ipv4Addr::LOCALHOST.into()].into();
    }
    let Ok(Ok(found)) = timeout(DNS_TIMEOUT, lookup_host((host, 0))).await else {
        return BTreeSet::new();
    };
    found.map(|address| address.ip()).collect()
}

#[cfg(test)]
mod tests {
    use shoal_api::types::{ProblemSubject, Route};

    use super::*;

    #[test]
    fn the_alerts_include_the_certificate_and_a_lost_quorum() {
        let list = RouteList {
            routes: vec![Route {
                host: "a.test".to_owned(),
                ..Route::default()
            }],
            ..RouteList::default()
        };
        let about = |rule, kind, id: &str| Problem {
            rule,
            subject: ProblemSubject {
                kind,
                id: id.to_owned(),
                ..ProblemSubject::default()
            },
            ..Problem::default()
        };
        let certificate = |host| about(Rule::RouteCertificateProblem, SubjectKind::Route, host);
        assert!(concerns(&certificate("a.test"), &list));
        assert!(!concerns(&certificate("b.test"), &list));
        assert!(concerns(&about(Rule::NoLeader, SubjectKind::Swarm, "swarm"), &list));
    }

    #[test]
    fn dns_should_lead_to_the_floating_address() {
        let check =
            |addresses: BTreeSet<IpAddr>| dns_problems("a.test", &addresses, &RouteList::default(), &["192.0.2.9"]);
        assert!(check(BTreeSet::new())[0].ends_with("the floating addresses (192.0.2.9)"));
        assert!(check(BTreeSet::from([IpAddr::from([192, 0, 2, 9])])).is_empty());
    }
}
