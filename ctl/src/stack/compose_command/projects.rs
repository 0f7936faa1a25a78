//! `shoal compose ls`: the stacks, with the states of their containers.

use std::collections::BTreeMap;

use clap::Args;
use serde_json::{Value, json};
use shoal_api::types::Service;
use shoal_client::Client;
use shoal_compose::STACK_LABEL;
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::streams::{print_formatted, print_line};
use shoal_console::table::aligned;

use crate::stack::containers::{Snapshot, State};

#[derive(Args, Debug)]
pub(super) struct ProjectsArgs {
    /// Also show the containers that are stopped, and the projects that have only those
    #[arg(short, long)]
    all: bool,
    /// Show only the projects whose names contain a text: "name=TEXT", with ^ or $ for the start or the end
    #[arg(long, value_name = "filter", value_parser = name_filter)]
    filter: Vec<String>,
    /// Format output ("table", "json")
    #[arg(long, value_name = "string", default_value = "table", value_parser = ["table", "json"])]
    format: String,
    /// Only display the names
    #[arg(short, long)]
    quiet: bool,
}

fn name_filter(text: &str) -> Result<String, &'static str> {
    let pattern = text.strip_prefix("name=").ok_or("the only filter is name=TEXT")?;
    let literal = pattern.trim_start_matches('^').trim_end_matches('$');
    if literal
        .chars()
        .all(|character| character.is_ascii_alphanumeric() || matches!(character, '-' | '_'))
    {
        Ok(pattern.to_owned())
    } else {
        Err("of regular expressions, only ^ and $ are supported")
    }
}

/// Returns whether the name contains the pattern, in which `^` and `$` stand for the name's start and end.
fn matches_pattern(name: &str, pattern: &str) -> bool {
    // With the anchors written around the name, a plain search for the pattern honours them.
    format!("^{name}$").contains(pattern)
}

pub(super) async fn list(args: ProjectsArgs, client: &Client) -> Result<u8, Error> {
    let all: Vec<Service> = client.get("/services", "list the services").fetch().await?;
    let mut stacks: BTreeMap<String, Vec<Service>> = BTreeMap::new();
    for service in all {
        if let Some(stack) = service.spec.labels.get(STACK_LABEL) {
            stacks.entry(stack.clone()).or_default().push(service);
        }
    }
    if !args.filter.is_empty() {
        stacks.retain(|name, _| args.filter.iter().any(|pattern| matches_pattern(name, pattern)));
    }
    let mut projects = Vec::new();
    for (name, services) in stacks {
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        for container in Snapshot::fetch(client, &name).await?.containers(&services) {
            if args.all || !matches!(container.state, State::Created | State::Exited) {
                *counts.entry(container.state.name()).or_default() += 1;
            }
        }
        if !counts.is_empty() {
            let states: Vec<String> = counts
                .iter()
                .map(|(state, count)| format!("{state}({count})"))
                .collect();
            projects.push((name, states.join(", ")));
        }
    }
    if args.quiet {
        for (name, _) in &projects {
            print_line(name)?;
        }
    } else if args.format == "json" {
        // `ConfigFiles` is empty, because the swarm does not know the files that a release came from.
        let objects = projects
            .iter()
            .map(|(name, status)| json!({"Name": name, "Status": status, "ConfigFiles": ""}));
        print_line(&objects.collect::<Value>().to_string())?;
    } else {
        let mut rows = vec![vec!["NAME".to_owned(), "STATUS".to_owned()]];
        rows.extend(projects.into_iter().map(|(name, status)| vec![name, status]));
        print_formatted(&aligned(&rows))?;
    }
    Ok(EXIT_SUCCESS)
}
