//! `shoal pull` and `shoal load`, with progress output.

use std::io::IsTerminal;
use std::path::PathBuf;

use clap::Args;
use futures_util::TryStreamExt;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use shoal_client::{Client, RequestBody, registry_auth};
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::input::stdin;
use shoal_console::screen::Screen;
use shoal_console::streams::{is_terminal, print_line};
use shoal_syntax::reference::Parts;
use tokio::io::AsyncRead;
use tokio_util::io::ReaderStream;

use super::progress::show_progress;
use crate::failure::FlagError;
use crate::service::with_tag;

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
    if !args.quiet && !args.image.contains('@') && with_tag(&args.image) != args.image {
        print_line(&format!("Using default tag: {tag}"))?;
    }
    pull_image(client, &args.image, args.platform.as_deref(), Screen::new(args.quiet)).await?;
    let separator = if tag.contains(':') { '@' } else { ':' };
    print_line(&format!("{name}{separator}{tag}"))?;
    Ok(EXIT_SUCCESS)
}

/// Pulls one tag or digest with the stored credentials.
pub(crate) async fn pull_image(
    client: &Client,
    image: &str,
    platform: Option<&str>,
    screen: Screen,
) -> Result<(), Error> {
    let (name, tag) = split(image);
    let call = client.post("/images/create", PULL).query("fromImage", &name).query("tag", &tag);
    let call =
        call.query_if("platform", platform).header(registry_auth::HEADER, registry_auth::for_image(client, image)?);
    show_progress(call, PULL, screen).await
}

pub(crate) async fn load(args: LoadArgs, client: &Client) -> Result<u8, Error> {
    let body = match &args.input {
        Some(path) => {
            let failed = |source| Error::ReadFile { path: path.clone(), source };
            streamed(tokio::fs::File::open(path).await.map_err(failed)?)
        }
        None if std::io::stdin().is_terminal() => return Err(FlagError::NoArchive.into()),
        None => streamed(stdin()?),
    };
    let call = client.post("/images/load", LOAD).query("quiet", if args.quiet || !is_terminal() { "1" } else { "0" });
    // Even in quiet mode the daemon reports what it loaded, so show its output.
    show_progress(call.header("content-type", "application/x-tar").stream(body), LOAD, Screen::new(false)).await?;
    Ok(EXIT_SUCCESS)
}

fn streamed(reader: impl AsyncRead + Send + Sync + 'static) -> RequestBody {
    BodyExt::boxed(StreamBody::new(ReaderStream::new(reader).map_ok(Frame::data)))
}

/// Splits an image reference into the fully qualified name and the tag or digest to send to the daemon.
pub(super) fn split(image: &str) -> (String, String) {
    let (name, tag) = match image.split_once('@') {
        Some((name, digest)) => (name.to_owned(), digest.to_owned()),
        None => {
            let tagged = with_tag(image);
            let (name, tag) = tagged.rsplit_once(':').unwrap_or((&tagged, "latest"));
            (name.to_owned(), tag.to_owned())
        }
    };
    let name = match Parts::split(&name).registry {
        Some(_) => name,
        None if name.contains('/') => format!("docker.io/{name}"),
        None => format!("docker.io/library/{name}"),
    };
    (name, tag)
}

const PULL: &str = "pull the image";
const LOAD: &str = "load the image";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_are_fully_qualified() {
        let pair = |name: &str, tag: &str| (name.to_owned(), tag.to_owned());
        assert_eq!(split("alpine"), pair("docker.io/library/alpine", "latest"));
        assert_eq!(split("me/web:2"), pair("docker.io/me/web", "2"));
        assert_eq!(split("10.0.0.6:5000/web"), pair("10.0.0.6:5000/web", "latest"));
        assert_eq!(split("10.0.0.6:5000/web@sha256:ab"), pair("10.0.0.6:5000/web", "sha256:ab"));
    }
}
