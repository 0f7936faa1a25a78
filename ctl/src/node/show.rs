//! `shoal node inspect` and `shoal node ps`.

use std::collections::BTreeMap;
use std::fmt::{self, Write};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use serde_json::Value;
use shoal_api::types::{EngineDescription, Node, NodeRole, TlsInfo};
use shoal_client::nodes::resolve;
use shoal_client::{Client, Filters};
use shoal_console::error::{EXIT_SUCCESS, Error, try_each};
use shoal_console::human;
use shoal_console::streams::{print, print_formatted};

use super::list::{availability, manager, state};
use crate::output::{Inspection, decode_for_display};
use crate::service::{TaskListFlags, render_tasks};

#[derive(Args, Debug)]
pub(crate) struct InspectArgs {
    /// Format output: 'json' or a Go template
    #[arg(short, long, value_name = "string")]
    format: Option<String>,
    /// Print the information in a human friendly format
    #[arg(long)]
    pretty: bool,
    /// Names or IDs ("self" is the current node)
    #[arg(required = true, value_name = "self|NODE")]
    nodes: Vec<String>,
}

#[derive(Args, Debug)]
pub(crate) struct TasksArgs {
    #[command(flatten)]
    list: TaskListFlags,
    /// Names or IDs ("self" is the current node)
    #[arg(value_name = "NODE", default_value = "self")]
    nodes: Vec<String>,
}

pub(crate) async fn inspect(args: InspectArgs, client: &Client) -> Result<u8, Error> {
    let inspection = Inspection::new(args.format.as_deref())?;
    let (found, failures) = try_each(&args.nodes, async |name| fetch(client, name).await).await;
    if args.pretty {
        for node in found {
            let node = decode_for_display(node, "inspect the node")?;
            print(&(pretty(&node) + "\n"))?;
        }
    } else {
        print_formatted(&inspection.render_as::<Node>(&found)?)?;
    }
    Error::all(failures).map(|()| EXIT_SUCCESS)
}

pub(crate) async fn tasks(args: TasksArgs, client: &Client) -> Result<u8, Error> {
    let (found, failures) = try_each(&args.nodes, async |name| fetch(client, name).await).await;
    let ids: Vec<&str> = found.iter().filter_map(|node| node["ID"].as_str()).collect();
    if !ids.is_empty() {
        let wanted = ids.into_iter().map(|id| (id.to_owned(), true)).collect();
        let filters = Filters::from([("node".to_owned(), wanted)]);
        print_formatted(&render_tasks(client, &args.list, &filters).await?)?;
    }
    Error::all(failures).map(|()| EXIT_SUCCESS)
}

async fn fetch(client: &Client, name: &str) -> Result<Value, Error> {
    let id = resolve(client, name).await?;
    client.get(format!("/nodes/{id}"), "inspect the node").fetch().await
}

fn pretty(node: &Node) -> String {
    let mut text = String::new();
    // Writing into a string cannot fail.
    let _infallible = write_pretty(&mut text, node);
    text
}

fn write_pretty(out: &mut String, node: &Node) -> fmt::Result {
    let description = &node.description;
    writeln!(out, "ID:\t\t\t{}", node.id)?;
    if !node.spec.name.is_empty() {
        writeln!(out, "Name:\t\t\t{}", node.spec.name)?;
    }
    if !node.spec.labels.is_empty() {
        writeln!(out, "Labels:")?;
    }
    for (key, value) in &node.spec.labels {
        writeln!(out, " - {key}={value}")?;
    }
    writeln!(out, "Hostname:              \t{}", description.hostname)?;
    writeln!(out, "Joined at:             \t{}", node.created_at)?;
    let role = match node.spec.role {
        NodeRole::Manager => "Manager",
        NodeRole::Worker => "Worker",
    };
    writeln!(out, "Role:                  \t{role}")?;
    writeln!(out, "Status:")?;
    writeln!(out, " State:\t\t\t{}", state(node.status.state))?;
    if !node.status.message.is_empty() {
        writeln!(out, " Message:\t\t{}", node.status.message)?;
    }
    if !node.status.short_of.is_empty() {
        writeln!(out, " Short Of:\t\t{}", node.status.short_of.join(", "))?;
    }
    writeln!(out, " Availability:         \t{}", availability(node.spec.availability))?;
    writeln!(out, " Address:\t\t{}", node.status.addr)?;
    if let Some(status) = &node.manager_status {
        writeln!(out, "Manager Status:")?;
        writeln!(out, " Address:\t\t{}", status.addr)?;
        writeln!(
            out,
            " Raft Status:\t\t{}",
            if status.leader { "Reachable" } else { manager(node) }
        )?;
        writeln!(out, " Leader:\t\t{}", if status.leader { "Yes" } else { "No" })?;
    }
    writeln!(out, "Platform:")?;
    writeln!(out, " Operating System:\t{}", description.platform.os)?;
    writeln!(out, " Architecture:\t\t{}", description.platform.architecture)?;
    writeln!(out, "Resources:")?;
    writeln!(out, " CPUs:\t\t\t{}", description.resources.nano_cpus / 1_000_000_000)?;
    writeln!(
        out,
        " Memory:\t\t{}",
        human::size_binary(description.resources.memory_bytes)
    )?;
    write_engine(out, &description.engine)?;
    write_tls(out, &description.tls_info)
}

fn write_engine(out: &mut String, engine: &EngineDescription) -> fmt::Result {
    let mut plugins: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for plugin in &engine.plugins {
        plugins.entry(&plugin.kind).or_default().push(&plugin.name);
    }
    if !plugins.is_empty() {
        writeln!(out, "Plugins:")?;
    }
    for (kind, names) in plugins {
        writeln!(out, " {kind}:\t\t{}", names.join(", "))?;
    }
    writeln!(out, "Engine Version:\t\t{}", engine.engine_version)?;
    if !engine.labels.is_empty() {
        writeln!(out, "Engine Labels:")?;
    }
    engine
        .labels
        .iter()
        .try_for_each(|(key, value)| writeln!(out, " - {key}={value}"))
}

fn write_tls(out: &mut String, tls: &TlsInfo) -> fmt::Result {
    if tls.trust_root.is_empty() {
        return Ok(());
    }
    // `decode_for_display` has escaped all newlines. Restore those of the certificate, which is meant to span lines.
    writeln!(out, "TLS Info:\n TrustRoot:\n{}", tls.trust_root.replace("\\n", "\n"))?;
    writeln!(out, " Issuer Subject:\t{}", STANDARD.encode(&tls.cert_issuer_subject.0))?;
    writeln!(
        out,
        " Issuer Public Key:\t{}",
        STANDARD.encode(&tls.cert_issuer_public_key.0)
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn prints_plugins_engine_labels_and_tls_info() {
        let node = json!({
            "ID": "n1", "Description": {
                "Engine": {
                    "EngineVersion": "1", "Labels": {"disk": "ssd"},
                    "Plugins": [
                        {"Type": "Volume", "Name": "local"}, {"Type": "Network", "Name": "overlay"},
                        {"Type": "Network", "Name": "bridge"}
                    ]
                },
                "TLSInfo": {"TrustRoot": "PEM\n", "CertIssuerSubject": "MBM=", "CertIssuerPublicKey": "MFk="}
            }
        });
        let text = pretty(&serde_json::from_value(node).unwrap());
        let (_, engine) = text.split_once("Plugins:\n").unwrap();
        assert_eq!(
            engine,
            " Network:\t\toverlay, bridge\n Volume:\t\tlocal\nEngine Version:\t\t1\nEngine Labels:\n - disk=ssd\n\
             TLS Info:\n TrustRoot:\nPEM\n\n Issuer Subject:\tMBM=\n Issuer Public Key:\tMFk=\n"
        );
    }
}
