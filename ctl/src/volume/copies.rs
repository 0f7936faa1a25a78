//! `shoal volume ls --swarm`: prints one row for each copy of a volume.
//!
//! A *copy* is a local volume of a given name on one node. It has a row if its node lists it, or if the managers have a
//! record of it. A record's *user* is the service slot whose tasks have mounted the copy.

use shoal_api::types::{NodeVolume, NodeVolumes, SwarmVolumes, VolumeRecord};
use shoal_client::Client;
use shoal_console::error::Error;
use shoal_console::human;
use shoal_console::order::natural;
use shoal_console::streams::{note, print_formatted};

use crate::flags::ListFlags;
use crate::output::{Listing, Row, Style};

const ACTION: &str = "list the swarm's volumes";

pub(super) async fn list_copies(flags: &ListFlags, client: &Client) -> Result<(), Error> {
    let style = flags.style();
    let call = client
        .get("/shoal/volumes", ACTION)
        .query("records", "1")
        .filters(&flags.filters());
    let call = call.query_if("size", shows_sizes(&style).then_some("1"));
    let list: SwarmVolumes = call.fetch().await.map_err(Error::or_unsupported)?;
    if !list.records_error.is_empty() {
        note(&format!(
            "WARNING: the managers' volume records are not included: {}",
            list.records_error
        ));
    } else if !list.has_records {
        // An older daemon ignores the query's parameters, including the filters, so its list would be wrong.
        return Err(Error::Unsupported { action: ACTION });
    }
    let mut copies = Vec::new();
    for node in &list.nodes {
        if !node.error.is_empty() {
            note(&format!(
                "WARNING: the list is incomplete for {}: {}",
                node.hostname, node.error
            ));
        }
        copies.extend(node.volumes.iter().map(|volume| (volume, node)));
    }
    copies.sort_by(|(left, left_node), (right, right_node)| {
        natural(&left.name, &right.name).then_with(|| natural(&left_node.hostname, &right_node.hostname))
    });
    let listing = Listing {
        table: vec![
            ("Name", "VOLUME NAME"),
            ("Node", "NODE"),
            ("Size", "SIZE"),
            ("Users", "USED BY"),
            ("Current", "CURRENT"),
            ("Status", "STATUS"),
            ("AtRisk", "LOST WITH ITS NODE"),
        ],
        extra_columns: vec![("NodeID", "NODE ID"), ("Driver", "DRIVER"), ("Labels", "LABELS")],
        identifier: "Name",
        rows: copies.iter().map(|(volume, node)| row(volume, node, &style)).collect(),
    };
    print_formatted(&listing.render(&style)?)
}

/// Returns whether the output has sizes. They are requested only then, because a node measures a volume by walking over
/// all of its files.
fn shows_sizes(style: &Style) -> bool {
    match style {
        Style::Table | Style::Json => true,
        Style::TableTemplate(template) | Style::Template(template) => {
            template.contains("Size") || template.contains("AtRisk") || template.contains("json")
        }
        Style::Quiet => false,
    }
}

fn row(volume: &NodeVolume, node: &NodeVolumes, style: &Style) -> Row {
    let size = volume
        .size
        .map(|bytes| human::size(i64::try_from(bytes).unwrap_or(i64::MAX), 4));
    let labels: Vec<String> = volume
        .labels
        .iter()
        .map(|(key, value)| format!("{key}={value}"))
        .collect();
    Row::default()
        .with("Name", &volume.name)
        .with("Node", &node.hostname)
        .with("NodeID", &node.node_id)
        .with("Size", size.unwrap_or_else(|| "N/A".to_owned()))
        .with("Users", users(volume).join(", "))
        .with("Current", current(&volume.records))
        .with("Status", status(volume, style).join(", "))
        .with("AtRisk", at_risk(volume))
        .with("Driver", &volume.driver)
        .with("Labels", labels.join(","))
}

/// Returns the slots that have used the copy, or else its containers.
fn users(volume: &NodeVolume) -> Vec<String> {
    let slots: Vec<String> = volume
        .records
        .iter()
        .map(|record| record.user.clone())
        .filter(|user| !user.is_empty())
        .collect();
    if slots.is_empty() {
        volume.containers.clone()
    } else {
        slots
    }
}

/// Returns what would be lost with the copy's node, as the managers' records say. A volume that only standalone
/// containers use has no record, and Shoal makes no copies of it, so all of it would be lost. That is shown only if the
/// node has measured the volume.
fn at_risk(volume: &NodeVolume) -> &str {
    let recorded = volume
        .records
        .iter()
        .map(|record| record.at_risk.as_str())
        .find(|text| !text.is_empty());
    match recorded {
        Some(text) => text,
        None if volume.size.is_some() => "everything",
        None => "",
    }
}

/// Returns the CURRENT column: whether this is the copy that a slot uses now. It is unknown if no record names a slot.
fn current(records: &[VolumeRecord]) -> &'static str {
    if records.is_empty() {
        "N/A"
    } else if records.iter().any(|record| record.current) {
        "yes"
    } else if records.iter().all(|record| record.user.is_empty()) {
        "unknown"
    } else {
        "no"
    }
}

fn status(volume: &NodeVolume, style: &Style) -> Vec<&'static str> {
    let records = &volume.records;
    let mut status = Vec::new();
    if records.iter().any(|record| record.missing) {
        status.push("data missing");
    } else if records.iter().any(|record| !record.problem.is_empty()) {
        status.push("left behind");
    }
    if volume.containers.is_empty() && !records.iter().any(|record| record.in_use) {
        status.push("unused");
        // Scripts compare the whole value in JSON and templates.
        if matches!(style, Style::Table) {
            status.extend(kept_as(&volume.name));
        }
    } else if matches!(style, Style::Table) && is_dropped_by_service(records) {
        status.push("no service mounts it");
    }
    if records.iter().any(|record| record.node_removed) {
        status.push("node removed");
    } else if volume.unlisted {
        status.push("not listed by node");
    }
    status
}

/// Returns whether services have used the copy, but none does now. The containers of their earlier tasks may remain.
fn is_dropped_by_service(records: &[VolumeRecord]) -> bool {
    records.iter().any(|record| !record.user.is_empty()) && !records.iter().any(|record| record.in_use)
}

/// Describes a copy that a restore or a failover has kept. Only its name marks it, as it does for a prune.
fn kept_as(name: &str) -> Option<&'static str> {
    if name.contains(".set-aside-") {
        Some("set aside")
    } else if name.contains(".standby-") {
        Some("old standby copy")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_table_names_a_kept_copy() {
        for (name, in_table) in [
            ("data.standby-1", "unused, old standby copy"),
            ("data.set-aside-1", "unused, set aside"),
            ("standby-data", "unused"),
        ] {
            let volume = NodeVolume {
                name: name.to_owned(),
                ..NodeVolume::default()
            };
            assert_eq!(status(&volume, &Style::Table).join(", "), in_table);
            assert_eq!(status(&volume, &Style::Json), ["unused"]);
        }
    }

    #[test]
    fn the_table_marks_a_volume_that_its_service_has_dropped() {
        for (in_use, in_table) in [(true, ""), (false, "no service mounts it")] {
            let volume = NodeVolume {
                containers: vec!["db.1.stopped".to_owned()],
                records: vec![VolumeRecord {
                    user: "db.1".to_owned(),
                    in_use,
                    ..VolumeRecord::default()
                }],
                ..NodeVolume::default()
            };
            assert_eq!(status(&volume, &Style::Table).join(", "), in_table);
            assert!(status(&volume, &Style::Json).is_empty());
        }
    }
}
