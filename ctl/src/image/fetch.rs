//! `shoal pull` and `shoal load`, with progress output.

use std::io::IsTerminal;
use std::path::PathBuf;

use clap::Args;
use futures_util::TryStreamExt;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use shoal_client::images::{pull_image, split, with_tag};
use shoal_client::progress::show_progress;
use shoal_client::{Client, RequestBody};
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::input::stdin;
use shoal_console::screen::Screen;
use shoal_console::streams::{is_terminal, print_line};
use tokio::io::AsyncRead;
use tokio_util::io::ReaderStream;

use crate::failure::FlagError;

#[derive(Args, Debug)]
pub(crate) struct PullArgs {
    /// Set platform if server is multi-platform capable
    #[arg(long, value_name = "string")]
    platform: Option<String>,
    /// Suppress verbose output
    #[arg(short, long)]
    quiet: bool,
    /// Image to pull
    #[arg(value_name = "NAME[:TAG|@DIGEST]")]
    image: String,
}

#[derive(Args, Debug)]
pub(crate) struct LoadArgs {
    /// Read from tar archive file, instead of STDIN
    #[arg(short, long, value_name = "string")]
    input: Option<PathBuf>,
    /// Suppress the load output
    #[arg(short, long)]
    quiet: bool,
}

pub(crate) async fn pull(args: PullArgs, client: &Client) -> Result<u8, Error> {
    let (name, tag) = split(&args.image);
    let uses_default_tag = !args.image.contains('@') && with_tag(&args.image) != args.image;
    if uses_default_tag && !args.quiet {
        print_line(&format!("Using default tag: {tag}"))?;
    }
    pull_image(client, &args.image, args.platform.as_deref(), Screen::new(args.quiet)).await?;
    let is_digest = tag.contains(':');
    let separator = if is_digest { '@' } else { ':' };
    print_line(&format!("{name}{separator}{tag}"))?;
    Ok(EXIT_SUCCESS)
}

pub(crate) async fn load(args: LoadArgs, client: &Client) -> Result<u8, Error> {
    let body = match &args.input {
        Some(path) => {
            let failed = |source| Error::ReadFile {
                path: path.clone(),
                source,
            };
            streamed(tokio::fs::File::open(path).await.map_err(failed)?)
        }
        None if std::io::stdin().is_terminal() => return Err(FlagError::NoArchive.into()),
        None => streamed(stdin()?),
    };
    let call = client
        .post("/images/load", LOAD)
        .query("quiet", if args.quiet || !is_terminal() { "1" } else { "0" });
    // Even in quiet mode the daemon reports what it loaded, so show its output.
    show_progress(
        call.header("content-type", "application/x-tar").stream(body),
        LOAD,
        Screen::new(false),
    )
    .await?;
    Ok(EXIT_SUCCESS)
}

fn streamed(reader: impl AsyncRead + Send + Sync + 'static) -> RequestBody {
    BodyExt::boxed(StreamBody::new(ReaderStream::new(reader).map_ok(Frame::data)))
}

const LOAD: &str = "load the image";
