//! The commands that describe containers, in runc's formats: `state`, `list` and `ps`.

use std::fmt::Display;
use std::fs;
use std::io::{self, ErrorKind, Write};
use std::process::Command;

use serde_json::{Value, json};

use crate::cgroup;
use crate::oci::arguments::{Format, Global};
use crate::oci::container::Container;
use crate::oci::error::{Context, Error, Result};
use crate::oci::exec::split_id;
use crate::oci::log::printable;
use crate::spec::ContainerId;

/// Prints a line. Unlike `println!`, it does not panic if the reader has gone.
pub(super) fn print(line: impl Display) -> Result<()> {
    io::stdout()
        .write_all(format!("{line}\n").as_bytes())
        .context("write to standard output")
}

pub(super) fn state(container: &Container) -> Result<()> {
    print(format_args!("{:#}", describe(container)))
}

/// The fields of a container's state that `list` shows as columns. Their names in uppercase are the headings.
const TABLE_FIELDS: [&str; 6] = ["id", "pid", "status", "bundle", "created", "owner"];

/// Returns a container's state as `state` prints it. `list` shows the same object, or some of its fields.
fn describe(container: &Container) -> Value {
    let record = &container.record;
    let mut state = json!({
        "ociVersion": record.oci_version,
        "id": container.id,
        "pid": container.pid(),
        "status": container.status().to_string(),
        "bundle": record.bundle.to_string_lossy(),
        "rootfs": record.rootfs.to_string_lossy(),
        "created": record.created,
        // No other user can create a container.
        "owner": "root",
    });
    if !record.annotations.is_empty() {
        state["annotations"] = json!(record.annotations);
    }
    state
}

pub(super) fn list(global: &Global, format: Format, quiet: bool) -> Result<()> {
    let mut states = Vec::new();
    for id in container_ids(global)? {
        match Container::open(&global.root, id) {
            Ok(container) => states.push(describe(&container)),
            Err(Error::NotFound) => {}
            Err(error) => global.warn(error),
        }
    }
    if quiet {
        return states.iter().try_for_each(|state| print(field_text(state, "id")));
    }
    match format {
        // runc prints `null` instead of an empty array.
        Format::Json if states.is_empty() => print(Value::Null),
        Format::Json => print(Value::Array(states)),
        Format::Table => {
            let mut rows = vec![TABLE_FIELDS.map(str::to_uppercase)];
            for state in &states {
                rows.push(TABLE_FIELDS.map(|field| field_text(state, field)));
            }
            print_table(&rows)
        }
    }
}

/// Returns one field of a state from [`describe`] as text for a terminal, without JSON's quotes.
fn field_text(state: &Value, field: &str) -> String {
    match &state[field] {
        Value::String(text) => printable(text),
        other => other.to_string(),
    }
}

/// Returns the IDs of the containers under the root, sorted.
fn container_ids(global: &Global) -> Result<Vec<ContainerId>> {
    let entries = match fs::read_dir(&global.root) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.context(format_args!("read {}", global.root.display()))?,
    };
    let mut ids: Vec<ContainerId> = entries
        .flatten()
        .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()))
        .filter_map(|entry| ContainerId::new(entry.file_name().to_str()?).ok())
        .collect();
    ids.sort();
    Ok(ids)
}

fn print_table<const N: usize>(rows: &[[String; N]]) -> Result<()> {
    const WIDTH_MIN: usize = 12;
    const PADDING: usize = 3;
    let mut widths = [WIDTH_MIN; N];
    for row in rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = (*width).max(cell.chars().count() + PADDING);
        }
    }
    for row in rows {
        let line: String = row
            .iter()
            .zip(widths)
            .map(|(cell, width)| format!("{cell:width$}"))
            .collect();
        print(line.trim_end())?;
    }
    Ok(())
}

/// Prints the host PIDs of the container's processes, or their lines in the output of ps(1).
pub(super) fn processes(global: &Global, format: Format, words: &[String]) -> Result<()> {
    let (id, options) = split_id(words)?;
    let pids = cgroup::all_pids(&Container::open(&global.root, id)?.record.cgroup);
    if format == Format::Json {
        return print(json!(pids));
    }
    let mut ps = Command::new("ps");
    if options.is_empty() {
        ps.arg("-ef");
    } else {
        ps.args(options);
    }
    let output = ps.output().context("run ps")?;
    if !output.status.success() {
        return Err(Error::refused(format!(
            "ps failed: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        )));
    }
    let text = String::from_utf8_lossy(&output.stdout);
    let header = text.lines().next().unwrap_or_default();
    let column = header.split_whitespace().position(|title| title == "PID");
    let column = column.ok_or(Error::refused(
        "couldn't find PID field in ps output: select a PID column",
    ))?;
    let pid_of = |line: &str| line.split_whitespace().nth(column)?.parse::<u32>().ok();
    print(printable(header))?;
    for line in text.lines() {
        if pid_of(line).is_some_and(|pid| pids.contains(&pid)) {
            print(printable(line))?;
        }
    }
    Ok(())
}
