//! `shoal service endpoints`: shows which tasks receive new connections to a service, and their traffic counters.

use clap::Args;
use shoal_api::types::{Service, TaskEndpoint};
use shoal_client::Client;
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::human;
use shoal_console::order::natural;
use shoal_console::streams::print_formatted;

use crate::output::{Listing, Row, Style};

#[derive(Args, Debug)]
pub(crate) struct EndpointsArgs {
    /// Format output: 'table', 'json' or a Go template
    #[arg(long, value_name = "string")]
    format: Option<String>,
    /// Only display the addresses that receive new connections
    #[arg(short, long)]
    quiet: bool,
    /// The service's name or ID
    #[arg(value_name = "SERVICE")]
    service: String,
}

pub(crate) async fn endpoints(args: EndpointsArgs, client: &Client) -> Result<u8, Error> {
    let found = fetch(client, &args.service).await?;
    let style = Style::new(args.format.as_deref(), args.quiet);
    print_formatted(&listing(found, args.quiet).render(&style)?)?;
    Ok(EXIT_SUCCESS)
}

/// Returns the endpoints section of `service inspect --pretty`, which is empty for a service without networks or ports.
pub(super) async fn section(client: &Client, service: &Service) -> Result<String, Error> {
    if service.spec.task_template.networks.is_empty() && service.endpoint.ports.is_empty() {
        return Ok(String::new());
    }
    let table = listing(fetch(client, &service.id).await?, false).render(&Style::Table)?;
    let indented: String = table.lines().map(|line| format!(" {line}\n")).collect();
    Ok(format!("Endpoints:\n{indented}"))
}

async fn fetch(client: &Client, service: &str) -> Result<Vec<TaskEndpoint>, Error> {
    client
        .get(
            format!("/shoal/services/{service}/endpoints"),
            "list the endpoints of the service",
        )
        .fetch()
        .await
}

fn listing(mut endpoints: Vec<TaskEndpoint>, active_only: bool) -> Listing {
    endpoints.retain(|endpoint| !active_only || endpoint.state == "active");
    endpoints.sort_by(|left, right| natural(&left.name, &right.name));
    Listing {
        table: vec![
            ("Name", "NAME"),
            ("Node", "NODE"),
            ("State", "STATE"),
            ("Addresses", "ADDRESSES"),
            ("Connections", "CONNECTIONS"),
            ("Resets", "RESETS"),
            ("Received", "RECEIVED"),
            ("Sent", "SENT"),
        ],
        extra_columns: vec![("ID", "ID"), ("Opened", "OPENED"), ("ListensFor", "LISTENS FOR")],
        identifier: "Addresses",
        rows: endpoints.iter().map(row).collect(),
    }
}

/// Formats a traffic counter, or `-` if the endpoint has none.
fn count(value: Option<u64>) -> String {
    match value {
        Some(count) => count.to_string(),
        None => "-".to_owned(),
    }
}

/// Like [`count`], for a number of bytes.
fn size(value: Option<u64>) -> String {
    match value {
        Some(bytes) => human::size(i64::try_from(bytes).unwrap_or(i64::MAX), 3),
        None => "-".to_owned(),
    }
}

fn row(endpoint: &TaskEndpoint) -> Row {
    let traffic = endpoint.traffic.as_ref();
    let state = match endpoint.listens_for.as_str() {
        "" => endpoint.state.clone(),
        family => format!("{} ({family} only)", endpoint.state),
    };
    Row::default()
        .with("ID", &endpoint.task_id)
        .with("Name", &endpoint.name)
        .with("Node", &endpoint.hostname)
        .with("State", state)
        .with("ListensFor", &endpoint.listens_for)
        .with("Addresses", endpoint.addresses.join(" "))
        .with("Connections", count(traffic.map(|traffic| traffic.accepted)))
        .with("Opened", count(traffic.map(|traffic| traffic.opened)))
        .with("Resets", count(traffic.map(|traffic| traffic.resets)))
        .with("Received", size(traffic.map(|traffic| traffic.bytes_received)))
        .with("Sent", size(traffic.map(|traffic| traffic.bytes_sent)))
}

#[cfg(test)]
mod tests {
    use shoal_api::types::TaskTraffic;

    use super::*;

    #[test]
    fn missing_counters_are_not_shown_as_zero() {
        let endpoint = |name: &str, state: &str, traffic| TaskEndpoint {
            name: name.into(),
            hostname: "host1".into(),
            state: state.into(),
            addresses: vec!["10.255.0.5".into(), "10.0.1.3".into()],
            traffic,
            ..TaskEndpoint::default()
        };
        let counted = TaskTraffic {
            accepted: 12,
            opened: 1,
            resets: 0,
            bytes_received: 1_234_567,
            bytes_sent: 900,
        };
        let found = || {
            vec![
                endpoint("web.10", "draining", None),
                endpoint("web.2", "active", Some(counted.clone())),
            ]
        };
        let table = listing(found(), false).render(&Style::Table).unwrap();
        let expected = [
            "NAME      NODE      STATE      ADDRESSES             CONNECTIONS   RESETS    RECEIVED   SENT",
            "web.2     host1     active     10.255.0.5 10.0.1.3   12            0         1.23MB     900B",
            "web.10    host1     draining   10.255.0.5 10.0.1.3   -             -         -          -",
        ];
        assert_eq!(table.lines().map(str::trim_end).collect::<Vec<_>>(), expected);
        let ipv4_only = TaskEndpoint {
            listens_for: "IPv4".into(),
            ..endpoint("web.1", "active", None)
        };
        assert!(
            listing(vec![ipv4_only], true)
                .render(&Style::Table)
                .unwrap()
                .contains("active (IPv4 only)")
        );
        assert_eq!(
            listing(found(), true).render(&Style::Quiet).unwrap(),
            "10.255.0.5 10.0.1.3\n"
        );
    }
}
