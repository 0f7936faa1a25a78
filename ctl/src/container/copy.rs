//! `shoal cp`: copies files into or out of a container as a tar archive.
//!
//! [`placement`] decides where the copy goes, by the same rules in both directions. The local path `-` stands for a tar
//! archive on standard input or output, which is passed through unchanged.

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

/// Copies `source` from the container to the local path `destination`.
async fn copy_out(flags: &CopyFlags, remote: Remote<'_>, source: &str, destination: &str) -> Result<(), Error> {
    // With `--follow-link`, the content is that of the link's target, but the copy is still named after `source`.
    let mut content_path = source.to_owned();
    if flags.follow_link
        && let Some(link) = remote.stat(source).await?.filter(PathStat::is_symlink)
    {
        content_path = link.link_target;
    }
    let response = remote.call(Method::GET, &content_path).response().await?;
    let source_kind = PathKind::new(stat_of(&response)?.is_dir());
    let mut body = response.into_body();
    if destination == "-" {
        while let Some(chunk) = next_chunk(&mut body, COPY).await? {
            print_bytes(&chunk)?;
        }
        return Ok(());
    }
    let failed = Error::file("copy to", Path::new(destination));
    let resolved = Destination::local(destination).map_err(failed)?;
    let Placement { directory, name } = placement(source, source_kind, &resolved.path, resolved.existing)?;
    let directory = PathBuf::from(directory);
    let name = name.to_owned();
    let keep_owners = flags.archive;
    let archive = SyncIoBridge::new(StreamReader::new(body.into_data_stream().map_err(io::Error::other)));
    let extracted = spawn_blocking(move || extract(archive, &directory, &name, keep_owners));
    extracted.await.map_err(|error| failed(error.into()))?
}

/// Copies the local path `source` to `destination` in the container.
async fn copy_in(flags: &CopyFlags, remote: Remote<'_>, source: &str, destination: &str) -> Result<(), Error> {
    if source == "-" {
        return upload(remote.extract_call(destination, flags), copy_stdin)
            .await
            .map(drop);
    }
    let source = LocalSource::resolve(source, flags).map_err(Error::file("copy", Path::new(source)))?;
    let resolved = Destination::in_container(&remote, destination).await?;
    let Placement { directory, name } = placement(&source.name_path, source.kind, &resolved.path, resolved.existing)?;
    let call = remote.extract_call(directory, flags);
    let name = PathBuf::from(name);
    let write_archive = move |out: &mut dyn io::Write| {
        let mut packer = Packer::new(out);
        packer.add_tree(&source.content_path, &name, &Matcher::default())?;
        packer.finish()
    };
    upload(call, write_archive).await.map(drop)
}

fn copy_stdin(out: &mut dyn io::Write) -> Result<(), Error> {
    match io::copy(&mut io::stdin(), out) {
        Ok(_) => Ok(()),
        Err(source) => Err(Error::Input { source }),
    }
}

/// The local file or directory that is copied into a container.
struct LocalSource {
    /// The path from which the content is read.
    content_path: PathBuf,
    /// The path whose last component names the copy.
    name_path: String,
    kind: PathKind,
}

impl LocalSource {
    /// With `--follow-link`, the content is that of the link's target, but the copy is still named after the link.
    ///
    /// A path that ends in `..` has no name to give to the copy. It is therefore always resolved, and the copy is named
    /// after the directory that it leads to.
    fn resolve(path: &str, flags: &CopyFlags) -> io::Result<Self> {
        let ends_in_parent = Path::new(path).ends_with("..");
        let content_path = if flags.follow_link || ends_in_parent {
            fs::canonicalize(path)?
        } else {
            PathBuf::from(path)
        };
        let name_path = if ends_in_parent {
            content_path.to_string_lossy().into_owned()
        } else {
            path.to_owned()
        };
        let kind = PathKind::new(content_path.symlink_metadata()?.is_dir());
        Ok(Self {
            content_path,
            name_path,
            kind,
        })
    }
}

/// The destination of a copy, after following a symlink.
struct Destination {
    path: String,
    /// What is at `path` now, or `None` if nothing is.
    existing: Option<PathKind>,
}

impl Destination {
    /// Looks up a local destination. Fails if it is a special file, such as a device.
    fn local(path: &str) -> io::Result<Self> {
        match fs::canonicalize(path) {
            Ok(resolved) if resolved.is_dir() || resolved.is_file() => Ok(Self {
                path: resolved.to_string_lossy().into_owned(),
                existing: Some(PathKind::new(resolved.is_dir())),
            }),
            Ok(_) => Err(io::Error::other("it must be a directory or a regular file")),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Self {
                path: path.to_owned(),
                existing: None,
            }),
            Err(error) => Err(error),
        }
    }

    /// Looks up a destination in the container. The daemon reports a symlink's final target, so one step is enough.
    async fn in_container(remote: &Remote<'_>, path: &str) -> Result<Self, Error> {
        let (path, stat) = match remote.stat(path).await? {
            Some(link) if link.is_symlink() => {
                let target_stat = remote.stat(&link.link_target).await?;
                (link.link_target, target_stat)
            }
            stat => (path.to_owned(), stat),
        };
        let existing = stat.map(|stat| PathKind::new(stat.is_dir()));
        Ok(Self { path, existing })
    }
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

/// A directory, and a name in it.
#[derive(Debug, PartialEq, Eq)]
struct Placement<'a> {
    directory: &'a str,
    /// `.` stands for the directory itself: the source's contents are merged into it.
    name: &'a str,
}

/// Returns where the copy goes. `kind` is what the source is, and `existing` is what the destination is, if it exists.
fn placement<'a>(
    source: &'a str,
    kind: PathKind,
    destination: &'a str,
    existing: Option<PathKind>,
) -> Result<Placement<'a>, Error> {
    let names_directory = destination.ends_with('/') || destination.ends_with("/.");
    match (kind, existing) {
        // Copying `/a/file` to the directory `/dir` creates `/dir/file`.
        (_, Some(PathKind::Directory)) => Ok(Placement {
            directory: destination,
            name: split(source).name,
        }),
        (PathKind::Directory, Some(PathKind::File)) => Err(Error::usage(
            format!("cannot copy directory {source} to the file {destination}"),
            "name a directory",
        )),
        (PathKind::File, None) if names_directory => Err(Error::usage(
            format!("no such directory: {destination}"),
            "create it first, or name a file",
        )),
        // Otherwise the destination names the copy: copying `/a/file` to `/other` creates or replaces `/other`.
        _ => Ok(split(destination.trim_end_matches("/."))),
    }
}

/// Splits a path into its directory and its last component, which is `.` if the path does not end in a name.
fn split(path: &str) -> Placement<'_> {
    let trimmed = path.trim_end_matches('/');
    let (directory, name) = match trimmed.rsplit_once('/') {
        // `/file`
        Some(("", name)) => ("/", name),
        // `dir/file`
        Some((directory, name)) => (directory, name),
        // `file`
        None => (".", trimmed),
    };
    match name {
        // `/` or `dir/..`
        "" | ".." => Placement {
            directory: path,
            name: ".",
        },
        _ => Placement { directory, name },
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

    /// Returns the request that extracts an uploaded archive in `directory`.
    fn extract_call(&self, directory: &str, flags: &CopyFlags) -> Call<'a> {
        self.call(Method::PUT, directory)
            .query("noOverwriteDirNonDir", "true")
            .query_if("copyUIDGID", flags.archive.then_some("true"))
    }

    /// Returns `None` if the path or the container does not exist. A response to `HEAD` has no message that tells the
    /// two apart, so reporting a missing container is left to the transfer that follows.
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

    fn at<'a>(directory: &'a str, name: &'a str) -> Placement<'a> {
        Placement { directory, name }
    }

    #[test]
    fn the_destination_follows_the_rules_of_cp() {
        assert_eq!(
            placement("/a/file", File, "/dir", Some(Directory)).unwrap(),
            at("/dir", "file")
        );
        assert_eq!(
            placement("/a/file", File, "/other", Some(File)).unwrap(),
            at("/", "other")
        );
        assert_eq!(placement("file", File, "new", None).unwrap(), at(".", "new"));
        assert_eq!(
            placement("a/", Directory, "dir", Some(Directory)).unwrap(),
            at("dir", "a")
        );
        assert_eq!(placement("a/.", Directory, "dir/new/", None).unwrap(), at("dir", "new"));
        for contents in ["a/.", ".", "/", "a/.."] {
            assert_eq!(
                placement(contents, Directory, "dir", Some(Directory)).unwrap(),
                at("dir", ".")
            );
        }
        assert!(placement("a", Directory, "file", Some(File)).is_err());
        assert!(placement("file", File, "new/", None).is_err());
    }
}
