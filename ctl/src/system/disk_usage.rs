//! `shoal system df`: the disk space that images, containers, volumes and the build cache use, with Docker's
//! formulas, and the space that logs use.

use clap::Args;
use shoal_api::types::{DiskUsage, Volume};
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
        // Scripts expect Docker's four rows.
        usage.logs = None;
    }
    if args.verbose {
        print(&details(&usage, OffsetDateTime::now_utc()))?;
    } else {
        print_formatted(&summary(&usage).render(&Style::new(args.format.as_deref(), false))?)?;
    }
    Ok(EXIT_SUCCESS)
}

fn summary(usage: &DiskUsage) -> Listing {
    // Each item is whether it is in use, and the bytes that only it occupies.
    let images = usage
        .images
        .iter()
        .flatten()
        .map(|it| (it.containers > 0, it.size - it.shared_size.max(0)));
    let is_active = |state: &str| matches!(state, "running" | "paused" | "restarting");
    let containers = usage
        .containers
        .iter()
        .flatten()
        .map(|it| (is_active(&it.state), it.size_rw));
    let volumes = usage
        .volumes
        .iter()
        .flatten()
        .map(links_and_size)
        .map(|(links, size)| (links > 0, size.max(0)));
    let cache = usage
        .build_cache
        .iter()
        .flatten()
        .map(|it| (it.in_use, if it.shared { 0 } else { it.size }));
    let mut rows = vec![
        summary_row("Images", &images.collect::<Vec<_>>(), Some(usage.layers_size)),
        summary_row("Containers", &containers.collect::<Vec<_>>(), None),
        summary_row("Local Volumes", &volumes.collect::<Vec<_>>(), None),
        summary_row(BUILD_CACHE, &cache.collect::<Vec<_>>(), None),
    ];
    if let Some(logs) = &usage.logs {
        rows.push(summary_row(
            "Logs",
            &logs.iter().map(|it| (it.active, it.size)).collect::<Vec<_>>(),
            None,
        ));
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

fn summary_row(kind: &str, items: &[(bool, i64)], total: Option<i64>) -> Row {
    let total = total.unwrap_or_else(|| items.iter().map(|(_, size)| size).sum());
    let active = || items.iter().filter(|(is_active, _)| *is_active);
    let free = total - active().map(|(_, size)| size).sum::<i64>();
    let share = if total > 0 && kind != BUILD_CACHE {
        format!(" ({}%)", free.saturating_mul(100) / total)
    } else {
        String::new()
    };
    Row::default()
        .with("Type", kind)
        .with("TotalCount", items.len().to_string())
        .with("Active", active().count().to_string())
        .with("Size", size(total))
        .with("Reclaimable", size(free) + &share)
}

fn details(usage: &DiskUsage, now: OffsetDateTime) -> String {
    let ago = |seconds| format!("{} ago", human::age_unix(seconds, now));
    let images = usage.images.iter().flatten().map(|it| {
        let (name, tag) = it
            .repo_tags
            .first()
            .and_then(|name| name.rsplit_once(':'))
            .unwrap_or(("<none>", "<none>"));
        let [total, shared, unique] = [it.size, it.shared_size, it.size - it.shared_size.max(0)].map(size);
        [
            name.into(),
            tag.into(),
            human::short_id(&it.id).into(),
            ago(it.created),
            total,
            shared,
            unique,
            it.containers.to_string(),
        ]
    });
    let containers = usage.containers.iter().flatten().map(|it| {
        let command = format!("\"{}\"", human::ellipsis(&it.command, 20));
        let volumes = it
            .mounts
            .iter()
            .filter(|mount| mount.driver == "local")
            .count()
            .to_string();
        let name = it
            .names
            .first()
            .map_or("", |name| name.trim_start_matches('/'))
            .to_owned();
        [
            human::short_id(&it.id).into(),
            it.image.clone(),
            command,
            volumes,
            size(it.size_rw),
            ago(it.created),
            it.status.clone(),
            name,
        ]
    });
    let volumes = usage.volumes.iter().flatten().map(|it| {
        let (links, bytes) = links_and_size(it);
        [it.name.clone(), links.to_string(), size(bytes)]
    });
    let cache = usage.build_cache.iter().flatten().map(|it| {
        let [created, used] =
            [it.created_at, it.last_used_at.unwrap_or(it.created_at)].map(|time| ago(time.0.unix_timestamp()));
        [
            human::short_id(&it.id).into(),
            it.kind.clone(),
            size(it.size),
            created,
            used,
            it.usage_count.to_string(),
            it.shared.to_string(),
        ]
    });
    let cache_bytes = usage
        .build_cache
        .iter()
        .flatten()
        .filter(|it| !it.shared)
        .map(|it| it.size)
        .sum();
    let mut sections = vec![
        section("Images space usage:", IMAGE_HEADERS, images),
        section("Containers space usage:", CONTAINER_HEADERS, containers),
        section("Local Volumes space usage:", ["VOLUME NAME", "LINKS", "SIZE"], volumes),
        section(
            &format!("Build cache usage: {}", size(cache_bytes)),
            CACHE_HEADERS,
            cache,
        ),
    ];
    if let Some(logs) = &usage.logs {
        let rows = logs.iter().map(|it| {
            let name = if it.container_id.is_empty() {
                "(removed tasks)"
            } else {
                &it.name
            };
            [human::short_id(&it.container_id).into(), name.into(), size(it.size)]
        });
        sections.push(section("Logs space usage:", ["CONTAINER ID", "NAME", "SIZE"], rows));
    }
    sections.join("\n")
}

fn section<const N: usize>(title: &str, headers: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    let rows: Vec<Vec<String>> = std::iter::once(headers.map(str::to_owned))
        .chain(rows)
        .map(Vec::from)
        .collect();
    format!("{title}\n\n{}", aligned(&rows))
}

fn links_and_size(volume: &Volume) -> (i64, i64) {
    volume
        .usage_data
        .as_ref()
        .map_or((0, -1), |usage| (usage.ref_count, usage.size))
}

/// A negative size is unknown.
fn size(bytes: i64) -> String {
    if bytes < 0 {
        "N/A".to_owned()
    } else {
        human::size(bytes, 4)
    }
}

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
