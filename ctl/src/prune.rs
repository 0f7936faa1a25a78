//! The prune commands for containers, images and the build cache, and `shoal system prune`, which combines them.

use clap::Args;
use serde::Deserialize;
use shoal_api::types::ImageDeleteItem;
use shoal_client::Client;
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::human;
use shoal_console::streams::{confirmed, print_line};

use crate::flags::pair::{Filter, to_filters};
use crate::flags::quantity::Bytes;

#[derive(Args, Debug)]
pub(crate) struct PruneFlags {
    /// Provide filter values (e.g. "until=24h")
    #[arg(long, value_name = "filter")]
    filter: Vec<Filter>,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    force: bool,
}

#[derive(Args, Debug)]
pub(crate) struct ImagePruneArgs {
    /// Remove all unused images, not just dangling ones
    #[arg(short, long)]
    all: bool,
    #[command(flatten)]
    flags: PruneFlags,
}

#[derive(Args, Debug)]
pub(crate) struct BuilderPruneArgs {
    /// Remove all unused build cache, not just dangling entries
    #[arg(short, long)]
    all: bool,
    #[command(flatten)]
    flags: PruneFlags,
    /// Amount of disk space to keep for cache
    #[arg(long, visible_alias = "reserved-space", value_name = "bytes")]
    keep_storage: Option<Bytes>,
}

#[derive(Args, Debug)]
pub(crate) struct SystemPruneArgs {
    /// Remove all unused images and build cache, not just dangling ones
    #[arg(short, long)]
    all: bool,
    #[command(flatten)]
    flags: PruneFlags,
    /// Prune anonymous volumes
    #[arg(long)]
    volumes: bool,
}

pub(crate) async fn containers(flags: PruneFlags, client: &Client) -> Result<u8, Error> {
    prune(&[Target::Containers], &flags, client).await
}

pub(crate) async fn images(args: ImagePruneArgs, client: &Client) -> Result<u8, Error> {
    prune(&[Target::Images { all: args.all }], &args.flags, client).await
}

pub(crate) async fn build_cache(args: BuilderPruneArgs, client: &Client) -> Result<u8, Error> {
    prune(
        &[Target::BuildCache {
            all: args.all,
            keep: args.keep_storage,
        }],
        &args.flags,
        client,
    )
    .await
}

pub(crate) async fn system(args: SystemPruneArgs, client: &Client) -> Result<u8, Error> {
    let filters = to_filters(&args.flags.filter);
    if args.volumes && filters.contains_key("until") {
        let hint = "run `shoal volume prune` separately";
        return Err(Error::usage(
            r#"The "until" filter is not supported with "--volumes""#,
            hint,
        ));
    }
    // Containers go first, because a stopped container keeps its networks, volumes and image in use.
    let mut targets = vec![Target::Containers, Target::Networks];
    if args.volumes {
        targets.push(Target::Volumes);
    }
    targets.push(Target::Images { all: args.all });
    targets.push(Target::BuildCache {
        all: args.all,
        keep: None,
    });
    prune(&targets, &args.flags, client).await
}

async fn prune(targets: &[Target], flags: &PruneFlags, client: &Client) -> Result<u8, Error> {
    let descriptions: Vec<&str> = targets.iter().map(|target| target.description()).collect();
    let mut warning = match descriptions[..] {
        [only] => format!("WARNING! This will remove {only}."),
        _ => format!("WARNING! This will remove:\n- {}", descriptions.join("\n- ")),
    };
    if !flags.filter.is_empty() {
        warning += "\nOnly items that match the filters are removed.";
    }
    if !flags.force && !confirmed(&warning)? {
        return Ok(EXIT_SUCCESS);
    }
    let mut reclaimed_bytes = 0_i64;
    for target in targets {
        reclaimed_bytes = reclaimed_bytes.saturating_add(target.prune(&flags.filter, client).await?);
    }
    print_line(&format!("Total reclaimed space: {}", human::size(reclaimed_bytes, 4))).map(|()| EXIT_SUCCESS)
}

#[derive(Clone, Copy)]
enum Target {
    Containers,
    Networks,
    Volumes,
    Images { all: bool },
    BuildCache { all: bool, keep: Option<Bytes> },
}

/// The response of any prune endpoint.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Pruned {
    containers_deleted: Vec<String>,
    networks_deleted: Vec<String>,
    volumes_deleted: Vec<String>,
    images_deleted: Vec<ImageDeleteItem>,
    caches_deleted: Vec<String>,
    space_reclaimed: i64,
}

impl Target {
    fn description(self) -> &'static str {
        match self {
            Self::Containers => "all stopped containers",
            Self::Networks => "all networks not used by at least one container",
            Self::Volumes => "all anonymous volumes not used by at least one container",
            Self::Images { all: true } => "all images without at least one container associated to them",
            Self::Images { all: false } => "all dangling images",
            Self::BuildCache { all: true, .. } => "all build cache",
            Self::BuildCache { all: false, .. } => "all dangling build cache",
        }
    }

    /// Prints what was removed, and returns its size in bytes.
    async fn prune(self, filters: &[Filter], client: &Client) -> Result<i64, Error> {
        let mut filters = to_filters(filters);
        let (call, heading) = match self {
            Self::Containers => (client.post("/containers/prune", "prune the containers"), "Containers"),
            Self::Networks => (client.post("/networks/prune", "prune the networks"), "Networks"),
            Self::Volumes => (client.post("/volumes/prune", "prune the volumes"), "Volumes"),
            Self::Images { all } => {
                filters
                    .entry("dangling".to_owned())
                    .or_default()
                    .insert((!all).to_string(), true);
                (client.post("/images/prune", "prune the images"), "Images")
            }
            Self::BuildCache { all, keep } => {
                let call = client
                    .post("/build/prune", "prune the build cache")
                    .query_if("all", all.then_some("1"));
                (
                    call.query_if("keep-storage", keep.map(|bytes| bytes.0.to_string())),
                    "build cache objects",
                )
            }
        };
        let pruned: Pruned = call.filters(&filters).fetch().await?;
        let mut lines = [
            pruned.containers_deleted,
            pruned.networks_deleted,
            pruned.volumes_deleted,
            pruned.caches_deleted,
        ]
        .concat();
        lines.extend(pruned.images_deleted.iter().map(|item| match item.untagged.as_str() {
            "" => format!("deleted: {}", item.deleted),
            untagged => format!("untagged: {untagged}"),
        }));
        if !lines.is_empty() {
            print_line(&format!("Deleted {heading}:"))?;
            lines.iter().try_for_each(|line| print_line(line))?;
            print_line("")?;
        }
        Ok(pruned.space_reclaimed)
    }
}
