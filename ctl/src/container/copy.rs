//! `shoal cp`: copies files into or out of a container as a tar archive.
//!
//! [`placement`] decides where the copy goes, by the same rules in both directions.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use clap::Args;
use futures_util::TryStreamExt;
use http_body_util::BodyExt;
use hyper::{Method, Response};
use shoal_api::types::PathStat;
use shoal_client::header_text;
use shoal_client::stream::next_chunk;
use shoal_client::{Call, Client};
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::streams::print_bytes;
use shoal_spawn::spawn_blocking;
use shoal_syntax::dockerignore::Matcher;
use tokio_util::io::{StreamReader, SyncIoBridge};

use crate::archive::{Packer, extract, upload};

#[derive(Args, Debug)]
pub(crate) struct CopyArgs {
    #[command(flatten)]
    flags: CopyFlags,
    /// CONTAINER:PATH, a local path, or - for a tar archive on STDIN. End it with /. to copy a directory's contents
    #[arg(value_name = "SOURCE")]
    source: String,
    /// CONTAINER:PATH, a local path, or - for a tar archive on STDOUT
    #[arg(value_name = "DESTINATION")]
    destination: String,
}

/// The flags that `cp` shares with `service cp`.
#[derive(Args, Debug)]
pub(crate) struct CopyFlags {
    /// Archive mode (copy all uid/gid information)
    #[arg(short, long)]
    archive: bool,
    /// Always follow a symlink in SOURCE
    #[arg(short = 'L', long)]
    follow_link: bool,
    /// Accepted for compatibility; a copy prints no progress
    #[arg(short = 'q', long = "quiet")]
    _quiet: bool,
}

pub(super) async fn copy(args: CopyArgs, client: &Client) -> Result<u8, Error> {
    Transfer::parse(&args.source, &args.destination, "CONTAINER")?
        .run(&args.flags, client)
        .await
}

/// The two sides of a copy, and its direction.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Transfer<'a> {
    pub(crate) container: &'a str,
    pub(crate) container_path: &'a str,
    pub(crate) local_path: &'a str,
    /// Whether the container is the destination.
    pub(crate) is_upload: bool,
}

impl<'a> Transfer<'a> {
    /// `placeholder` names the part before the colon in errors, such as `CONTAINER`.
    pub(crate) fn parse(source: &'a str, destination: &'a str, placeholder: &str) -> Result<Self, Error> {
        let invalid = |message| {
            Err(Error::usage(
                message,
                format!("write one side as {placeholder}:PATH and the other as a local path"),
            ))
        };
        if source.is_empty() || destination.is_empty() {
            return invalid("a path cannot be empty");
        }
        match (in_container(source), in_container(destination)) {
            (Some((container, container_path)), None) => Ok(Self {
                container,
                container_path,
                local_path: destination,
                is_upload: false,
            }),
            (None, Some((container, container_path))) => Ok(Self {
                container,
                container_path,
                local_path: source,
                is_upload: true,
            }),
            (Some(_), Some(_)) => invalid("copying between containers is not supported"),
            (None, None) => invalid("must specify at least one container source"),
        }
    }

    pub(crate) async fn run(self, flags: &CopyFlags, client: &Client) -> Result<u8, Error> {
        let remote = Remote {
            client,
            container: self.container,
        };
        if self.is_upload {
            copy_in(flags, remote, self.local_path, self.container_path).await?;
        } else {
            copy_out(flags, remote, self.container_path, self.local_path).await?;
        }
        Ok(EXIT_SUCCESS)
    }
}

/// Splits `CONTAINER:PATH`. A local path with a colon must start with a slash or a dot.
fn in_container(argument: &str) -> Option<(&str, &str)> {
    if argument.starts_with(['/', '.']) {
        return None;
    }
    argument.split_once(':')
}

async fn copy_out(flags: &CopyFlags, remote: Remote<'_>, source: &str, local: &str) -> Result<(), Error> {
    let mut path = source.to_owned();
    if flags.follow_link
        && let Some(link) = remote.stat(source).await?.filter(PathStat::is_symlink)
    {
        path = link.link_target;
    }
    let response = remote.call(Method::GET, &path).response().await?;
    let kind = PathKind::new(stat_of(&response)?.is_dir());
    let mut body = response.into_body();
    if local == "-" {
        while let Some(chunk) = next_chunk(&mut body, COPY).await? {
            print_bytes(&chunk)?;
        }
        return Ok(());
    }
    let failed = Error::file("copy to", Path::new(local));
    let (destination, existing) = match fs::canonicalize(local) {
        Ok(path) if path.is_dir() || path.is_file() => {
            (path.to_string_lossy().into_owned(), Some(PathKind::new(path.is_dir())))
        }
        Ok(_) => return Err(failed(io::Error::other("it must be a directory or a regular file"))),
        Err(error) if error.kind() == ErrorKind::NotFound => (local.to_owned(), None),
        Err(error) => return Err(failed(error)),
    };
    let (directory, name) = placement(source, kind, &destination, existing)?;
    let directory = PathBuf::from(directory);
    let name = name.to_owned();
    let keep_owners = flags.archive;
    let archive = SyncIoBridge::new(StreamReader::new(body.into_data_stream().map_err(io::Error::other)));
    let extracted = spawn_blocking(move || extract(archive, &directory, &name, keep_owners));
    extracted.await.map_err(|error| failed(error.into()))?
}

async fn copy_in(flags: &CopyFlags, remote: Remote<'_>, local: &str, destination: &str) -> Result<(), Error> {
    let put = |directory: &str| {
        let call = remote
            .call(Method::PUT, directory)
            .query("noOverwriteDirNonDir", "true");
        call.query_if("copyUIDGID", flags.archive.then_some("true"))
    };
    if local == "-" {
        let send = |out: &mut dyn io::Write| {
            io::copy(&mut io::stdin(), out)
                .map(drop)
                .map_err(|source| Error::Input { source })
        };
        return upload(put(destination), send).await.map(drop);
    }
    let failed = Error::file("copy", Path::new(local));
    let mut source = PathBuf::from(local);
    if flags.follow_link || source.ends_with("..") {
        source = fs::canonicalize(&source).map_err(failed)?;
    }
    let kind = PathKind::new(source.symlink_metadata().map_err(failed)?.is_dir());
    let mut existing = remote.stat(destination).await?;
    let mut destination = destination.to_owned();
    if let Some(link) = existing.take_if(|stat| stat.is_symlink()) {
        existing = remote.stat(&link.link_target).await?;
        destination = link.link_target;
    }
    let named = if Path::new(local).ends_with("..") {
        source.to_string_lossy()
    } else {
        local.into()
    };
    let existing = existing.map(|stat| PathKind::new(stat.is_dir()));
    let (directory, name) = placement(&named, kind, &destination, existing)?;
    let call = put(directory);
    let name = PathBuf::from(name);
    let send = move |out: &mut dyn io::Write| {
        let mut packer = Packer::new(out);
        packer.add_tree(&source, &name, &Matcher::default())?;
        packer.finish()
    };
    upload(call, send).await.map(drop)
}

/// What a path names, as far as the rules of `cp` distinguish it.
#[derive(Clone, Copy, Debug)]
enum PathKind {
    Directory,
    File,
}

impl PathKind {
    fn new(is_dir: bool) -> Self {
        if is_dir { Self::Directory } else { Self::File }
    }
}

/// Returns the directory that receives the copy, and the copy's name in it. The name `.` merges the source's contents
/// into the directory. `existing` is `None` if the destination does not exist.
fn placement<'a>(
    source: &'a str,
    kind: PathKind,
    destination: &'a str,
    existing: Option<PathKind>,
) -> Result<(&'a str, &'a str), Error> {
    let names_directory = destination.ends_with('/') || destination.ends_with("/.");
    match (kind, existing) {
        (_, Some(PathKind::Directory)) => {
            let (_, name) = split(source);
            Ok((destination, name))
        }
        (PathKind::Directory, Some(PathKind::File)) => Err(Error::usage(
            format!("cannot copy directory {source} to the file {destination}"),
            "name a directory",
        )),
        (PathKind::File, None) if names_directory => Err(Error::usage(
            format!("no such directory: {destination}"),
            "create it first, or name a file",
        )),
        _ => Ok(split(destination.trim_end_matches("/."))),
    }
}

/// Splits a path into its directory and its last component, which is `.` if the path does not end in a name.
fn split(path: &str) -> (&str, &str) {
    let trimmed = path.trim_end_matches('/');
    match trimmed.rsplit_once('/').unwrap_or((".", trimmed)) {
        (_, "" | "..") => (path, "."),
        ("", name) => ("/", name),
        parts => parts,
    }
}

/// The archive endpoint of one container.
struct Remote<'a> {
    client: &'a Client,
    container: &'a str,
}

impl<'a> Remote<'a> {
    fn call(&self, method: Method, path: &str) -> Call<'a> {
        self.client
            .call(method, format!("/containers/{}/archive", self.container), COPY)
            .query("path", path)
    }

    /// Returns `None` if the path or the container does not exist. The transfer that follows says which.
    async fn stat(&self, path: &str) -> Result<Option<PathStat>, Error> {
        match self.call(Method::HEAD, path).response().await {
            Err(Error::Api { status: 404, .. }) => Ok(None),
            response => stat_of(&response?).map(Some),
        }
    }
}

fn stat_of<B>(response: &Response<B>) -> Result<PathStat, Error> {
    let stat = header_text(response, PathStat::HEADER)
        .as_deref()
        .and_then(PathStat::from_header);
    stat.ok_or_else(|| Error::InvalidResponse {
        action: COPY,
        source: "it does not describe the path".into(),
    })
}

const COPY: &str = "copy the container's files";

#[cfg(test)]
mod tests {
    use super::PathKind::{Directory, File};
    use super::*;

    #[test]
    fn the_destination_follows_the_rules_of_cp() {
        assert_eq!(
            placement("/a/file", File, "/dir", Some(Directory)).unwrap(),
            ("/dir", "file")
        );
        assert_eq!(
            placement("/a/file", File, "/other", Some(File)).unwrap(),
            ("/", "other")
        );
        assert_eq!(placement("file", File, "new", None).unwrap(), (".", "new"));
        assert_eq!(
            placement("a/", Directory, "dir", Some(Directory)).unwrap(),
            ("dir", "a")
        );
        assert_eq!(placement("a/.", Directory, "dir/new/", None).unwrap(), ("dir", "new"));
        for contents in ["a/.", ".", "/", "a/.."] {
            assert_eq!(
                placement(contents, Directory, "dir", Some(Directory)).unwrap(),
                ("dir", ".")
            );
        }
        assert!(placement("a", Directory, "file", Some(File)).is_err());
        assert!(placement("file", File, "new/", None).is_err());
    }
}
