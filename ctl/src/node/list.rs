//! `shoal node ls`: lists the swarm's nodes, and says why any of them is disconnected.

use shoal_api::types::{Node, NodeAvailability, NodeState, Reachability, SystemInfo, TlsInfo};
use shoal_client::Client;
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::order::natural;
use shoal_console::streams::{note, print_formatted};

use crate::flags::ListFlags;
use crate::output::{Listing, Row, Style};

pub(crate) async fn list(flags: ListFlags, client: &Client) -> Result<u8, Error> {
    let call = client.get("/nodes", "list the nodes").filters(&flags.filters());
    let nodes: Vec<Node> = call.fetch().await?;
    let info: SystemInfo = client.get("/info", "find this node").fetch().await?;
    let swarm_tls = info.swarm.cluster.map(|cluster| cluster.tls_info).unwrap_or_default();
    let style = flags.style();
    let disconnected = nodes.iter().filter(|node| node.status.state == NodeState::Disconnected);
    let reasons: Vec<String> = disconnected
        .map(|node| format!("{} is disconnected: {}", node.description.hostname, node.status.message))
        .collect();
    print_formatted(&listing(nodes, &info.swarm.node_id, &swarm_tls, &style).render(&style)?)?;
    if matches!(style, Style::Table) {
        for reason in &reasons {
            note(reason);
        }
    }
    for warning in info.warnings.as_deref().unwrap_or_default() {
        note(warning);
    }
    Ok(EXIT_SUCCESS)
}

fn listing(mut nodes: Vec<Node>, own_id: &str, swarm_tls: &TlsInfo, style: &Style) -> Listing {
    nodes.sort_by(|left, right| natural(&left.description.hostname, &right.description.hostname));
    Listing {
        table: vec![
            ("ID", "ID"),
            ("Hostname", "HOSTNAME"),
            ("Status", "STATUS"),
            ("Availability", "AVAILABILITY"),
            ("ManagerStatus", "MANAGER STATUS"),
            ("EngineVersion", "ENGINE VERSION"),
        ],
        extra_columns: vec![
            ("Self", ""),
            ("TLSStatus", "TLS STATUS"),
            ("FormatVersion", "FORMAT VERSION"),
        ],
        identifier: "ID",
        rows: nodes
            .iter()
            .map(|node| row(node, node.id == own_id, swarm_tls, style))
            .collect(),
    }
}

fn row(node: &Node, is_self: bool, swarm_tls: &TlsInfo, style: &Style) -> Row {
    let mark = match style {
        Style::Table if is_self => " *",
        Style::Table => "  ",
        _ => "",
    };
    let row = Row::default()
        .with("ID", format!("{}{mark}", node.id))
        .with_flag("Self", is_self)
        .with("Hostname", &node.description.hostname)
        .with("Status", state(node.status.state))
        .with("Availability", availability(node.spec.availability))
        .with("ManagerStatus", manager(node))
        .with("EngineVersion", &node.description.engine.engine_version)
        .with("TLSStatus", tls_status(&node.description.tls_info, swarm_tls));
    match style {
        // Docker has no `FormatVersion`. It is added only if a template names it, so that `--format json` and `{{json
        // .}}` keep Docker's keys.
        Style::Template(template) | Style::TableTemplate(template) if template.contains("FormatVersion") => {
            // A daemon of format version 1 does not report the field, so zero stands for 1.
            row.with(
                "FormatVersion",
                node.description.engine.format_version.max(1).to_string(),
            )
        }
        _ => row,
    }
}

/// Returns a node's TLS status, which says whether its certificate is from the swarm's current root CA.
fn tls_status(tls: &TlsInfo, swarm_tls: &TlsInfo) -> &'static str {
    let unknown = TlsInfo::default();
    if *tls == unknown || *swarm_tls == unknown {
        "Unknown"
    } else if tls == swarm_tls {
        "Ready"
    } else {
        "Needs Rotation"
    }
}

/// A node's state as lists show it.
pub(super) fn state(state: NodeState) -> &'static str {
    match state {
        NodeState::Unknown => "Unknown",
        NodeState::Down => "Down",
        NodeState::Ready => "Ready",
        NodeState::Disconnected => "Disconnected",
    }
}

/// A node's availability as lists show it.
pub(super) fn availability(availability: NodeAvailability) -> &'static str {
    match availability {
        NodeAvailability::Active => "Active",
        NodeAvailability::Pause => "Pause",
        NodeAvailability::Drain => "Drain",
    }
}

/// Returns a node's manager status, which is empty for workers.
pub(super) fn manager(node: &Node) -> &'static str {
    match &node.manager_status {
        None => "",
        Some(status) if status.leader => "Leader",
        Some(status) => match status.reachability {
            Reachability::Unknown => "Unknown",
            Reachability::Unreachable => "Unreachable",
            Reachability::Reachable => "Reachable",
        },
    }
}

#[cfg(test)]
mod tests {
    use shoal_api::types::ManagerStatus;

    use super::*;

    fn nodes() -> Vec<Node> {
        ["host10", "host2"]
            .into_iter()
            .zip(["bbbbbbbbbbbbbbbbbbbbbbbbb", "aaaaaaaaaaaaaaaaaaaaaaaaa"])
            .map(|(host, id)| {
                let mut node = Node {
                    id: id.into(),
                    ..Node::default()
                };
                node.description.hostname = host.into();
                node.description.engine.engine_version = "0.1.0".into();
                node.status.state = NodeState::Ready;
                if host == "host2" {
                    node.description.engine.format_version = 2;
                    node.manager_status = Some(ManagerStatus {
                        leader: true,
                        ..ManagerStatus::default()
                    });
                }
                node
            })
            .collect()
    }

    #[test]
    fn the_table_has_dockers_layout() {
        let render = |style| listing(nodes(), "aaaaaaaaaaaaaaaaaaaaaaaaa", &TlsInfo::default(), style).render(style);
        insta::assert_snapshot!(render(&Style::Table).unwrap(), @r"
        ID                            HOSTNAME   STATUS    AVAILABILITY   MANAGER STATUS   ENGINE VERSION
        aaaaaaaaaaaaaaaaaaaaaaaaa *   host2      Ready     Active         Leader           0.1.0
        bbbbbbbbbbbbbbbbbbbbbbbbb     host10     Ready     Active                          0.1.0
        ");
        assert_eq!(
            render(&Style::Quiet).unwrap(),
            "aaaaaaaaaaaaaaaaaaaaaaaaa\nbbbbbbbbbbbbbbbbbbbbbbbbb\n"
        );
    }

    #[test]
    fn the_format_version_is_shown_only_on_request() {
        let render = |format| {
            let style = Style::new(Some(format), false);
            listing(nodes(), "", &TlsInfo::default(), &style)
                .render(&style)
                .unwrap()
        };
        assert_eq!(render("{{.Hostname}} {{.FormatVersion}}"), "host2 2\nhost10 1\n");
        assert!(!render("json").contains("FormatVersion"));
    }
}
