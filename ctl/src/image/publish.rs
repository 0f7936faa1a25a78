//! `shoal tag`, `shoal push` and `shoal save`: name an image and send it elsewhere.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};

use clap::Args;
use hyper::body::Incoming;
use shoal_client::images::split;
use shoal_client::progress::follow_progress;
use shoal_client::stream::next_chunk;
use shoal_client::{Client, registry_auth};
use shoal_console::error::{EXIT_INTERRUPTED, EXIT_SUCCESS, Error};
use shoal_console::screen::Screen;
use shoal_console::streams::{is_terminal, print_bytes, print_line};
use shoal_fs::{AtomicFile, Durability};
use shoal_syntax::reference::{Parts, is_reference};
use tokio::signal::unix::{SignalKind, signal};

#[derive(Args, Debug)]
pub(crate) struct TagArgs {
    /// Name or ID
    #[arg(value_name = "SOURCE_IMAGE[:TAG]")]
    source: String,
    /// The new name
    #[arg(value_name = "TARGET_IMAGE[:TAG]")]
    target: String,
}

#[derive(Args, Debug)]
pub(crate) struct PushArgs {
    /// Push all tags of an image to the repository
    #[arg(short, long)]
    all_tags: bool,
    /// Suppress verbose output
    #[arg(short, long)]
    quiet: bool,
    /// Image to push
    #[arg(value_name = "NAME[:TAG]")]
    image: String,
}

#[derive(Args, Debug)]
pub(crate) struct SaveArgs {
    /// Write to a file, instead of STDOUT
    #[arg(short, long, value_name = "string")]
    output: Option<PathBuf>,
    /// Names or IDs
    #[arg(required = true, value_name = "IMAGE")]
    images: Vec<String>,
}

pub(super) async fn tag(args: TagArgs, client: &Client) -> Result<u8, Error> {
    let (name, tag) = name_and_tag(&args.target)?;
    let call = client.post(format!("/images/{}/tag", args.source), "tag the image");
    call.query("repo", name)
        .query("tag", tag)
        .done()
        .await
        .map(|()| EXIT_SUCCESS)
}

pub(super) async fn push(args: PushArgs, client: &Client) -> Result<u8, Error> {
    let (name, tag) = name_and_tag(&args.image)?;
    match Parts::split(&args.image).tag {
        Some(_) if args.all_tags => return Err(Error::usage("tag can't be used with --all-tags/-a", "omit the tag")),
        None if !args.all_tags && !args.quiet => print_line(&format!("Using default tag: {tag}"))?,
        _ => {}
    }
    send(client, &args.image, args.all_tags, args.quiet).await?;
    if args.quiet {
        let pushed = if args.all_tags { name } else { format!("{name}:{tag}") };
        print_line(&pushed)?;
    }
    Ok(EXIT_SUCCESS)
}

/// Pushes an image, and returns the digest of its manifest.
pub(crate) async fn send(client: &Client, image: &str, all_tags: bool, quiet: bool) -> Result<Option<String>, Error> {
    let (name, tag) = name_and_tag(image)?;
    let call = client
        .post(format!("/images/{name}/push"), PUSH)
        .query_if("tag", (!all_tags).then_some(&tag));
    let call = call.header(registry_auth::HEADER, registry_auth::for_image(client, image)?);
    let result = follow_progress(call, PUSH, Screen::new(quiet)).await?;
    Ok(result["Digest"].as_str().map(str::to_owned))
}

fn name_and_tag(image: &str) -> Result<(String, String), Error> {
    if !is_reference(image) || image.contains('@') {
        let hint = "write [REGISTRY/]NAME[:TAG], with a lower-case name and no digest";
        return Err(Error::usage(
            format!("{image:?} is not a valid repository/tag: invalid reference format"),
            hint,
        ));
    }
    Ok(split(image))
}

pub(super) async fn save(args: SaveArgs, client: &Client) -> Result<u8, Error> {
    if args.output.is_none() && is_terminal() {
        return Err(Error::usage(
            "cowardly refusing to save to a terminal",
            "use the -o flag or redirect",
        ));
    }
    let mut call = client.get("/images/get", SAVE);
    for image in &args.images {
        call = call.query("names", image);
    }
    let archive = call.response().await?.into_body();
    match &args.output {
        None => download(archive, print_bytes).await,
        // A device or a FIFO must not be replaced.
        Some(path) if path.metadata().is_ok_and(|metadata| !metadata.is_file()) => {
            let failed = Error::file("write", path);
            let mut file = File::create(path).map_err(failed)?;
            download(archive, |chunk| file.write_all(chunk).map_err(failed)).await
        }
        Some(path) => replace_file(archive, path).await,
    }
}

/// Writes the archive next to `path` and renames it, so that a failure or Ctrl-C leaves no partial archive.
async fn replace_file(archive: Incoming, path: &Path) -> Result<u8, Error> {
    let failed = Error::file("write", path);
    let target = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let temporary = target.with_file_name(format!(".shoal-save-{}", std::process::id()));
    let mut interrupt = signal(SignalKind::interrupt()).map_err(|source| Error::Signals { source })?;
    let mut file = AtomicFile::create(&temporary, &target, 0o600).map_err(failed)?;
    let write = async {
        download(archive, |chunk| file.write_all(chunk).map_err(failed)).await?;
        file.commit(Durability::ContentSynced)
            .map(|()| EXIT_SUCCESS)
            .map_err(failed)
    };
    let outcome = tokio::select! {
        outcome = write => outcome,
        _ = interrupt.recv() => Ok(EXIT_INTERRUPTED),
    };
    if !matches!(outcome, Ok(EXIT_SUCCESS)) {
        drop(fs::remove_file(&temporary));
    }
    outcome
}

async fn download(mut archive: Incoming, mut write: impl FnMut(&[u8]) -> Result<(), Error>) -> Result<u8, Error> {
    while let Some(chunk) = next_chunk(&mut archive, SAVE).await? {
        write(&chunk)?;
    }
    Ok(EXIT_SUCCESS)
}

const PUSH: &str = "push the image";
const SAVE: &str = "save the image";
