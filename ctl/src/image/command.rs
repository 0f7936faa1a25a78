//! The subcommands of `shoal image` and `shoal builder`.

use clap::{Args, Subcommand};
use shoal_api::types::ImageDeleteItem;
use shoal_client::Client;
use shoal_console::error::{EXIT_SUCCESS, Error, try_each};
use shoal_console::streams::{print_formatted, print_line};

use super::build::{BuildArgs, build};
use super::fetch::{LoadArgs, PullArgs, load, pull};
use super::list::{ImageListArgs, list};
use super::publish::{PushArgs, SaveArgs, TagArgs, push, save, tag};
use crate::output::Inspection;
use crate::prune::{self, BuilderPruneArgs, ImagePruneArgs};

#[derive(Debug, Subcommand)]
pub(crate) enum ImageCommand {
    /// Display detailed information on one or more images
    Inspect(ImageInspectArgs),
    /// Load an image from a tar archive or STDIN
    Load(LoadArgs),
    /// List images
    #[command(name = "ls", visible_alias = "list")]
    List(ImageListArgs),
    /// Download an image from a registry
    Pull(PullArgs),
    /// Remove one or more images
    #[command(name = "rm", visible_alias = "remove")]
    Remove(ImageRemoveArgs),
    /// Remove unused images
    Prune(ImagePruneArgs),
    #[command(flatten)]
    Shortcut(ImageShortcut),
}

/// The subcommands that have the same name at the top level.
#[derive(Debug, Subcommand)]
pub(crate) enum ImageShortcut {
    /// Build an image from a Dockerfile
    Build(Box<BuildArgs>),
    /// Create a tag TARGET_IMAGE that refers to SOURCE_IMAGE
    Tag(TagArgs),
    /// Upload an image to a registry
    Push(PushArgs),
    /// Save one or more images to a tar archive (streamed to STDOUT by default)
    Save(SaveArgs),
}

#[derive(Debug, Subcommand)]
pub(crate) enum BuilderCommand {
    /// Build an image from a Dockerfile
    Build(Box<BuildArgs>),
    /// Remove build cache
    Prune(BuilderPruneArgs),
}

#[derive(Args, Debug)]
pub(crate) struct ImageInspectArgs {
    /// Format output: 'json' or a Go template
    #[arg(short, long, value_name = "string")]
    format: Option<String>,
    /// Names or IDs
    #[arg(required = true, value_name = "IMAGE")]
    images: Vec<String>,
}

#[derive(Args, Debug)]
pub(crate) struct ImageRemoveArgs {
    /// Force removal of the image
    #[arg(short, long)]
    force: bool,
    /// Do not delete untagged parents
    #[arg(long)]
    no_prune: bool,
    /// Names or IDs
    #[arg(required = true, value_name = "IMAGE")]
    images: Vec<String>,
}

impl ImageCommand {
    pub(crate) async fn run(self, client: &Client) -> Result<u8, Error> {
        match self {
            Self::Inspect(args) => inspect(args, client).await,
            Self::Load(args) => load(args, client).await,
            Self::List(args) => list(args, client).await,
            Self::Pull(args) => pull(args, client).await,
            Self::Remove(args) => remove(args, client).await,
            Self::Prune(args) => prune::images(args, client).await,
            Self::Shortcut(command) => command.run(client).await,
        }
    }
}

impl ImageShortcut {
    pub(crate) async fn run(self, client: &Client) -> Result<u8, Error> {
        match self {
            Self::Build(args) => build(*args, client).await,
            Self::Tag(args) => tag(args, client).await,
            Self::Push(args) => push(args, client).await,
            Self::Save(args) => save(args, client).await,
        }
    }
}

impl BuilderCommand {
    pub(crate) async fn run(self, client: &Client) -> Result<u8, Error> {
        match self {
            Self::Build(args) => build(*args, client).await,
            Self::Prune(args) => prune::build_cache(args, client).await,
        }
    }
}

async fn inspect(args: ImageInspectArgs, client: &Client) -> Result<u8, Error> {
    let inspection = Inspection::new(args.format.as_deref())?;
    let fetch = async |name: &str| {
        client
            .get(format!("/images/{name}/json"), "inspect the image")
            .fetch()
            .await
    };
    let (found, failures) = try_each(&args.images, fetch).await;
    print_formatted(&inspection.render(&found)?)?;
    Error::all(failures).map(|()| EXIT_SUCCESS)
}

async fn remove(args: ImageRemoveArgs, client: &Client) -> Result<u8, Error> {
    let mut failures = Vec::new();
    for image in &args.images {
        let mut call = client.delete(format!("/images/{image}"), "remove the image");
        if args.force {
            call = call.query("force", "1");
        }
        if args.no_prune {
            call = call.query("noprune", "1");
        }
        match call.fetch::<Vec<ImageDeleteItem>>().await {
            Ok(items) => items.iter().try_for_each(|item| match item.untagged.as_str() {
                "" => print_line(&format!("Deleted: {}", item.deleted)),
                untagged => print_line(&format!("Untagged: {untagged}")),
            })?,
            Err(error) => failures.push(error),
        }
    }
    Error::all(failures).map(|()| EXIT_SUCCESS)
}
