//! Explains a URL: the tasks that would get its request, or what is in the way. DNS is asked from the client's machine.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use hyper::Uri;
use serde::{Deserialize, Serialize};
use shoal_api::types::RouteList;
use shoal_client::Client;
use shoal_console::error::Error;
use shoal_console::escape;
use shoal_console::human::timestamp_unix;
use tokio::net::lookup_host;
use tokio::time::timeout;

use crate::limits::DNS_TIMEOUT;
use crate::route::problems;

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct UrlExplanation {
    #[serde(rename = "URL")]
    url: String,
    addresses: BTreeSet<IpAddr>,
    problems: Vec<String>,
    #[serde(flatten)]
    list: RouteList,
}

impl UrlExplanation {
    pub(super) async fn fetch(client: &Client, url: &str) -> Result<Self, Error> {
        let uri = url
            .parse::<Uri>()
            .ok()
            .filter(|uri| matches!(uri.scheme_str(), Some("http" | "https")) && uri.host() != Some(""));
        let uri = uri.ok_or_else(|| Error::usage(format!("invalid URL {url:?}"), "write https://HOST/PATH"))?;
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
        let mut explanation = Self {
            url: url.to_owned(),
            addresses: resolve(host).await,
            problems: Vec::from_iter(problems(&list)),
            list,
        };
        explanation.diagnose(&uri);
        Ok(explanation)
    }

    fn diagnose(&mut self, uri: &Uri) {
        let Self {
            addresses,
            problems,
            list,
            ..
        } = self;
        let host = uri.host().unwrap_or_default();
        let nodes: Vec<&str> = list.nodes.iter().map(|node| node.address.as_str()).collect();
        let examples = nodes[..nodes.len().min(5)].join(", ");
        if addresses.is_empty() {
            problems.push(format!(
                "DNS has no address for {host}: add records that lead to the nodes ({examples})"
            ));
        }
        for address in addresses
            .iter()
            .filter(|address| !address.is_loopback() && !nodes.contains(&address.to_string().as_str()))
        {
            problems.push(format!("DNS gives {address}, which no serving node has in the swarm ({examples}): change the record, unless that is a node's public address or a load balancer"));
        }
        let is_tls = uri.scheme_str() == Some("https");
        let (port, default) = if is_tls {
            (list.https_port, 443)
        } else {
            (list.http_port, 80)
        };
        if uri.port_u16().unwrap_or(default) != port {
            problems.push(format!(
                "the nodes listen on port {port}: put it in the URL, unless a load balancer translates it"
            ));
        }
        for route in &list.routes {
            if is_tls && route.certificate.is_none() {
                problems.push("the route has no TLS: use http://, or remove that from its label".to_owned());
            }
            if route
                .certificate
                .as_ref()
                .is_some_and(|certificate| certificate.state == "pending")
            {
                problems.push("the certificate is still being obtained".to_owned());
            }
            let target = |option: &str| route.options.get(option).filter(|target| *target != "off");
            let redirects = target("redirect-to").is_some() || target("redirect").is_some_and(|target| target != host);
            if route.ready_tasks == 0 && !route.asleep && !redirects {
                problems.push(format!("no task is ready: run `shoal explain {}`", route.service));
            }
        }
        for task in list.tasks.iter().filter(|task| !task.problem.is_empty()) {
            problems.push(format!(
                "task {}: {}: check that it listens on the route's port, on all addresses, and read `shoal service logs {}`",
                task.name, task.problem, task.id
            ));
        }
    }

    pub(super) fn text(&self) -> String {
        let mut lines = Vec::new();
        for route in &self.list.routes {
            lines.push((
                "Route",
                format!("{} to port {} of {}", route.url, route.port, route.service),
            ));
            lines.extend(
                route
                    .options
                    .iter()
                    .map(|(key, value)| ("Option", escape::line(&format!("{key}={value}")))),
            );
            if let Some(certificate) = &route.certificate {
                let expiry = certificate
                    .not_after
                    .map(|at| format!(", until {}", timestamp_unix(at.0.unix_timestamp())));
                lines.push((
                    "Certificate",
                    format!(
                        "{} ({}){}",
                        certificate.state,
                        certificate.source,
                        expiry.unwrap_or_default()
                    ),
                ));
            }
        }
        lines.extend(self.addresses.iter().map(|address| ("Address", address.to_string())));
        let serving = self.list.nodes.iter().filter(|node| node.error.is_empty()).count();
        lines.push(("Nodes", format!("{serving} of {} serving", self.list.nodes.len())));
        lines.extend(
            self.list
                .tasks
                .iter()
                .map(|task| ("Task", format!("{} on {}", task.name, task.hostname))),
        );
        lines.extend(self.problems.iter().map(|problem| ("Problem", problem.clone())));
        lines.iter().fold(format!("{}\n", self.url), |text, (label, value)| {
            text + &format!("  {:13}{value}\n", format!("{label}:"))
        })
    }
}

/// Browsers and curl resolve `.localhost` themselves.
async fn resolve(host: &str) -> BTreeSet<IpAddr> {
    if host.ends_with(".localhost") {
        return [Ipv4Addr::LOCALHOST.into()].into();
    }
    let found = timeout(DNS_TIMEOUT, lookup_host((host, 0))).await;
    found
        .into_iter()
        .flatten()
        .flatten()
        .map(|address| address.ip())
        .collect()
}
