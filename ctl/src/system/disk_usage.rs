//! `shoal system df`: the disk space that images, containers, volumes and the build cache use, with Docker's
//! formulas, and the space that logs use.

use clap::Args;
use shoal_api::types::{BuildCacheRecord, ContainerSummary, DiskUsage, ImageSummary, LogUsage, Volume};
use shoal_client::Client;
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::human;
use shoal_console::streams::{print, print_formatted};
use shoal_console::table::aligned;
use time::OffsetDateTime;

use crate::output::{Listing, Row, Style};

#[derive(Args, Debug)]
pub(crate) struct DiskUsageArgs {
    /// Format the summary: 'table', 'table TEMPLATE', 'json' or a Go template
    #[arg(long, value_name = "string")]
    format: Option<String>,
    /// Show detailed information on space usage
    #[arg(short, long)]
    verbose: bool,
}

pub(super) async fn disk_usage(args: DiskUsageArgs, client: &Client) -> Result<u8, Error> {
    if args.verbose && args.format.is_some() {
        return Err(Error::usage(
            "--format applies only to the summary",
            "omit --verbose, or use the Docker CLI",
        ));
    }
    let mut usage: DiskUsage = client.get("/system/df", "measure the disk usage").fetch().await?;
    if args.format.is_some() {
        // Scripts expect Docker's four rows, so leave out Shoal's row for logs.
        usage.logs = None;
    }
    if args.verbose {
        print(&details(&usage, OffsetDateTime::now_utc()))?;
    } else {
        print_formatted(&summary(&usage).render(&Style::new(args.format.as_deref(), false))?)?;
    }
    Ok(EXIT_SUCCESS)
}

/// The objects of one kind, and the bytes that they occupy.
#[derive(Default)]
struct Totals {
    count: usize,
    active: usize,
    bytes: i64,
    active_bytes: i64,
}

impl Totals {
    /// `bytes` are those that only this object occupies.
    fn add(&mut self, bytes: i64, is_active: bool) {
        self.count += 1;
        self.bytes += bytes;
        if is_active {
            self.active += 1;
            self.active_bytes += bytes;
        }
    }

    fn row(&self, kind: &str) -> Row {
        let free = self.bytes - self.active_bytes;
        // As in Docker, the row of the build cache has no percentage.
        let share = if self.bytes > 0 && kind != BUILD_CACHE {
            format!(" ({}%)", free.saturating_mul(100) / self.bytes)
        } else {
            String::new()
        };
        Row::default()
            .with("Type", kind)
            .with("TotalCount", self.count.to_string())
            .with("Active", self.active.to_string())
            .with("Size", size(self.bytes))
            .with("Reclaimable", size(free) + &share)
    }
}

fn summary(usage: &DiskUsage) -> Listing {
    let mut images = Totals::default();
    for image in usage.images.iter().flatten() {
        images.add(unique_size(image), image.containers > 0);
    }
    // The sum so far has only the layers that belong to one image. The daemon's total also counts each shared layer,
    // once.
    images.bytes = usage.layers_size;
    let mut containers = Totals::default();
    for container in usage.containers.iter().flatten() {
        let is_active = matches!(container.state.as_str(), "running" | "paused" | "restarting");
        containers.add(container.size_rw, is_active);
    }
    let mut volumes = Totals::default();
    for volume in usage.volumes.iter().flatten() {
        let (links, bytes) = links_and_size(volume);
        volumes.add(bytes.max(0), links > 0);
    }
    let mut rows = vec![
        images.row("Images"),
        containers.row("Containers"),
        volumes.row("Local Volumes"),
        cache_totals(usage).row(BUILD_CACHE),
    ];
    if let Some(logs) = &usage.logs {
        let mut totals = Totals::default();
        for log in logs {
            totals.add(log.size, log.active);
        }
        rows.push(totals.row("Logs"));
    }
    let table = vec![
        ("Type", "TYPE"),
        ("TotalCount", "TOTAL"),
        ("Active", "ACTIVE"),
        ("Size", "SIZE"),
        ("Reclaimable", "RECLAIMABLE"),
    ];
    Listing {
        table,
        extra_columns: Vec::new(),
        identifier: "Type",
        rows,
    }
}

fn cache_totals(usage: &DiskUsage) -> Totals {
    let mut totals = Totals::default();
    for record in usage.build_cache.iter().flatten() {
        let own_bytes = if record.shared { 0 } else { record.size };
        totals.add(own_bytes, record.in_use);
    }
    totals
}

/// Returns the bytes of the layers that no other image has.
fn unique_size(image: &ImageSummary) -> i64 {
    image.size - image.shared_size.max(0)
}

/// Formats the output of `--verbose`: a table for each kind of object.
fn details(usage: &DiskUsage, now: OffsetDateTime) -> String {
    let images = usage.images.iter().flatten().map(|image| image_row(image, now));
    let containers = usage
        .containers
        .iter()
        .flatten()
        .map(|container| container_row(container, now));
    let volumes = usage.volumes.iter().flatten().map(volume_row);
    let cache = usage.build_cache.iter().flatten().map(|record| cache_row(record, now));
    let cache_title = format!("Build cache usage: {}", size(cache_totals(usage).bytes));
    let mut sections = vec![
        section("Images space usage:", IMAGE_HEADERS, images),
        section("Containers space usage:", CONTAINER_HEADERS, containers),
        section("Local Volumes space usage:", ["VOLUME NAME", "LINKS", "SIZE"], volumes),
        section(&cache_title, CACHE_HEADERS, cache),
    ];
    if let Some(logs) = &usage.logs {
        let rows = logs.iter().map(log_row);
        sections.push(section("Logs space usage:", ["CONTAINER ID", "NAME", "SIZE"], rows));
    }
    sections.join("\n")
}

fn image_row(image: &ImageSummary, now: OffsetDateTime) -> [String; 8] {
    let first_tag = image.repo_tags.first().and_then(|name| name.rsplit_once(':'));
    let (name, tag) = first_tag.unwrap_or(("<none>", "<none>"));
    [
        name.into(),
        tag.into(),
        human::short_id(&image.id).into(),
        ago(image.created, now),
        size(image.size),
        size(image.shared_size),
        size(unique_size(image)),
        image.containers.to_string(),
    ]
}

fn container_row(container: &ContainerSummary, now: OffsetDateTime) -> [String; 8] {
    let command = format!("\"{}\"", human::ellipsis(&container.command, 20));
    let volumes = container.mounts.iter().filter(|mount| mount.driver == "local").count();
    let name = container.names.first().map_or("", |name| name.trim_start_matches('/'));
    [
        human::short_id(&container.id).into(),
        container.image.clone(),
        command,
        volumes.to_string(),
        size(container.size_rw),
        ago(container.created, now),
        container.status.clone(),
        name.to_owned(),
    ]
}

fn volume_row(volume: &Volume) -> [String; 3] {
    let (links, bytes) = links_and_size(volume);
    [volume.name.clone(), links.to_string(), size(bytes)]
}

fn cache_row(record: &BuildCacheRecord, now: OffsetDateTime) -> [String; 7] {
    let last_used_at = record.last_used_at.unwrap_or(record.created_at);
    [
        human::short_id(&record.id).into(),
        record.kind.clone(),
        size(record.size),
        ago(record.created_at.0.unix_timestamp(), now),
        ago(last_used_at.0.unix_timestamp(), now),
        record.usage_count.to_string(),
        record.shared.to_string(),
    ]
}

fn log_row(log: &LogUsage) -> [String; 3] {
    let name = if log.container_id.is_empty() {
        "(removed tasks)"
    } else {
        &log.name
    };
    [human::short_id(&log.container_id).into(), name.into(), size(log.size)]
}

fn ago(unix_seconds: i64, now: OffsetDateTime) -> String {
    format!("{} ago", human::age_unix(unix_seconds, now))
}

fn section<const N: usize>(title: &str, headers: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    let rows: Vec<Vec<String>> = std::iter::once(headers.map(str::to_owned))
        .chain(rows)
        .map(Vec::from)
        .collect();
    format!("{title}\n\n{}", aligned(&rows))
}

/// Returns the number of containers that use the volume, and its size in bytes, which is negative if unknown.
fn links_and_size(volume: &Volume) -> (i64, i64) {
    volume
        .usage_data
        .as_ref()
        .map_or((0, UNKNOWN_SIZE), |usage| (usage.ref_count, usage.size))
}

/// A negative size is unknown.
fn size(bytes: i64) -> String {
    if bytes < 0 {
        "N/A".to_owned()
    } else {
        human::size(bytes, 4)
    }
}

/// The API's value for a size that was not measured.
const UNKNOWN_SIZE: i64 = -1;
const BUILD_CACHE: &str = "Build Cache";
const IMAGE_HEADERS: [&str; 8] = [
    "REPOSITORY",
    "TAG",
    "IMAGE ID",
    "CREATED",
    "SIZE",
    "SHARED SIZE",
    "UNIQUE SIZE",
    "CONTAINERS",
];
const CONTAINER_HEADERS: [&str; 8] = [
    "CONTAINER ID",
    "IMAGE",
    "COMMAND",
    "LOCAL VOLUMES",
    "SIZE",
    "CREATED",
    "STATUS",
    "NAMES",
];
const CACHE_HEADERS: [&str; 7] = [
    "CACHE ID",
    "CACHE TYPE",
    "SIZE",
    "CREATED",
    "LAST USED",
    "USAGE",
    "SHARED",
];
