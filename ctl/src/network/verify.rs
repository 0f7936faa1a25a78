//! `shoal network verify`: checks that every node routes connections as the managers intend.

use clap::Args;
use shoal_api::types::HostVerification;
use shoal_client::Client;
use shoal_console::error::{EXIT_FAILED, EXIT_SUCCESS, Error};
use shoal_console::order::natural;
use shoal_console::streams::print_formatted;

use crate::output::{Listing, Row, Style};

#[derive(Args, Debug)]
pub(crate) struct NetworkVerifyArgs {
    /// Format output: 'table', 'json' or a Go template
    #[arg(long, value_name = "string")]
    format: Option<String>,
    /// Only display the names of nodes that fail verification
    #[arg(short, long)]
    quiet: bool,
}

/// Returns exit code 1 if a node differs, failed or did not respond. Nodes that are down are ignored, because they
/// serve no traffic.
pub(super) async fn verify(args: NetworkVerifyArgs, client: &Client) -> Result<u8, Error> {
    let hosts: Vec<HostVerification> = client
        .get("/shoal/networks/verify", "verify the networks")
        .fetch()
        .await?;
    let all_ok = !hosts.iter().any(is_faulty);
    let style = Style::new(args.format.as_deref(), args.quiet);
    print_formatted(&listing(hosts, args.quiet).render(&style)?)?;
    Ok(if all_ok { EXIT_SUCCESS } else { EXIT_FAILED })
}

fn is_faulty(host: &HostVerification) -> bool {
    !matches!(host.state.as_str(), "ok" | "down")
}

fn listing(mut hosts: Vec<HostVerification>, faulty_only: bool) -> Listing {
    hosts.retain(|host| !faulty_only || is_faulty(host));
    hosts.sort_by(|left, right| natural(&left.hostname, &right.hostname));
    Listing {
        table: vec![("Hostname", "HOST"), ("State", "STATE"), ("Difference", "DIFFERENCE")],
        extra_columns: vec![("ID", "ID")],
        identifier: "Hostname",
        rows: hosts.iter().flat_map(rows).collect(),
    }
}

/// Returns one row per difference, or a single row if the node has none.
fn rows(host: &HostVerification) -> Vec<Row> {
    let row = |difference: &str| {
        Row::default()
            .with("ID", &host.node_id)
            .with("Hostname", &host.hostname)
            .with("State", &host.state)
            .with("Difference", difference)
    };
    match host.differences.as_slice() {
        [] => vec![row(state_note(&host.state))],
        differences => differences.iter().map(|difference| row(difference)).collect(),
    }
}

fn state_note(state: &str) -> &'static str {
    match state {
        "silent" => "did not respond in time: check that its daemon is running",
        "down" => "not compared",
        _ => "",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(name: &str, state: &str, differences: &[&str]) -> HostVerification {
        let differences = differences.iter().map(|line| (*line).to_owned()).collect();
        HostVerification {
            node_id: "n".into(),
            hostname: name.into(),
            state: state.into(),
            differences,
        }
    }

    #[test]
    fn prints_a_row_per_difference() {
        let hosts = || {
            vec![
                host("host2", "differs", &["one", "another"]),
                host("host1", "ok", &[]),
                host("host3", "silent", &[]),
                host("host4", "down", &[]),
            ]
        };
        let table = listing(hosts(), false).render(&Style::Table).unwrap();
        let expected = [
            "HOST      STATE     DIFFERENCE",
            "host1     ok",
            "host2     differs   one",
            "host2     differs   another",
            "host3     silent    did not respond in time: check that its daemon is running",
            "host4     down      not compared",
        ];
        assert_eq!(table.lines().map(str::trim_end).collect::<Vec<_>>(), expected);
        assert_eq!(
            listing(hosts(), true).render(&Style::Quiet).unwrap(),
            "host2\nhost2\nhost3\n"
        );
    }
}
