//! `shoal swarm backup` and `shoal swarm restore`: save the swarm's state to a file and restore it.
//!
//! The passphrase is read from standard input or from a file. It is never an argument, because other users on the host
//! could read that.

use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use futures_util::TryStreamExt;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use shoal_api::types::{BackupRequest, BackupSummary};
use shoal_client::Client;
use shoal_client::stream::next_chunk;
use shoal_console::error::Error;
use shoal_console::human::{self, size};
use shoal_console::input::{read_bounded, read_hidden};
use shoal_console::limits::KEY_BYTES_MAX;
use shoal_console::streams::{note, print, print_bytes, print_line};
use shoal_fs::{AtomicFile, Durability};
use tokio_util::io::ReaderStream;

use crate::failure::CommandError;
use crate::output::decode_for_display;

#[derive(Args, Debug)]
pub(crate) struct BackupArgs {
    /// Where to write the backup, or "-" for STDOUT
    #[arg(short, long, value_name = "FILE", default_value = "shoal-swarm.backup")]
    output: PathBuf,
    /// Read the encryption passphrase from a file, instead of STDIN
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
    /// Write keys, tokens and secrets without encryption
    #[arg(long, conflicts_with = "passphrase_file")]
    unencrypted: bool,
}

#[derive(Args, Debug)]
pub(crate) struct RestoreArgs {
    #[command(flatten)]
    pub(super) flags: RestoreFlags,
    /// Backup file
    #[arg(value_name = "FILE")]
    pub(super) file: PathBuf,
}

/// The flags of `swarm restore` and of `backup restore --swarm`.
#[derive(Args, Debug, Default, PartialEq)]
pub(crate) struct RestoreFlags {
    /// Advertised address (format: "<ip|interface>[:port]")
    #[arg(long, value_name = "string", default_value = "", hide_default_value = true)]
    advertise_addr: String,
    /// Address or interface to use for data path traffic (format: "<ip|interface>")
    #[arg(long, value_name = "string", default_value = "", hide_default_value = true)]
    data_path_addr: String,
    /// Verify the backup and count its objects without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Read the passphrase from a file, instead of STDIN
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
    /// The backup was written with --unencrypted
    #[arg(long, conflicts_with = "passphrase_file")]
    unencrypted: bool,
}

pub(crate) async fn backup(args: BackupArgs, client: &Client) -> Result<(), Error> {
    let passphrase = passphrase(args.unencrypted, args.passphrase_file.as_deref())?;
    save_backup(client, args.output, passphrase).await
}

/// Writes a backup, which an empty passphrase leaves unencrypted.
pub(crate) async fn save_backup(client: &Client, path: PathBuf, passphrase: String) -> Result<(), Error> {
    let request = BackupRequest { unencrypted: passphrase.is_empty(), passphrase };
    let response = client.post("/shoal/swarm/backup", BACKUP).json(&request).response().await?;
    let mut body = response.into_body();
    let mut output = Output::open(path)?;
    let mut progress = Progress::new();
    while let Some(chunk) = next_chunk(&mut body, BACKUP).await? {
        output.write(&chunk)?;
        progress.add(chunk.len());
    }
    let size = size(i64::try_from(progress.bytes).unwrap_or(i64::MAX), 3);
    output.finish(&size)?;
    if request.unencrypted {
        note("WARNING: the backup contains the swarm's keys, tokens and secrets unencrypted: protect it accordingly");
    }
    Ok(())
}

/// Restores the swarm from the backup at `path`.
pub(crate) async fn restore(path: &Path, args: &RestoreFlags, client: &Client) -> Result<(), Error> {
    let passphrase = passphrase(args.unencrypted, args.passphrase_file.as_deref())?;
    let failed = |source| Error::ReadFile { path: path.to_owned(), source };
    let file = tokio::fs::File::open(path).await.map_err(failed)?;
    let body = BodyExt::boxed(StreamBody::new(ReaderStream::new(file).map_ok(Frame::data)));
    let call = client
        .post("/shoal/swarm/restore", RESTORE)
        .query("dry-run", if args.dry_run { "1" } else { "0" })
        .query("advertise-addr", &args.advertise_addr)
        .query("data-path-addr", &args.data_path_addr)
        .header("content-type", "application/octet-stream")
        .header("x-shoal-passphrase", STANDARD.encode(passphrase));
    let summary: BackupSummary = decode_for_display(call.stream(body).fetch().await?, "restore the swarm")?;
    print(&(summary_text(&summary) + "\n"))?;
    if args.dry_run {
        return print_line("The backup is valid. Nothing was changed.");
    }
    print(&format!(
        "Swarm restored: current node ({}) is now its only manager. Services are being rescheduled. Existing nodes reconnect\n\
         automatically if this node has the address of one of their managers; otherwise they must leave and join again.\n",
        summary.node_id
    ))
}

fn summary_text(summary: &BackupSummary) -> String {
    let encryption = if summary.sealed { "encrypted" } else { "unencrypted" };
    format!(
        "Swarm:    {}\nCreated:  {}, by shoald {}, at index {}, {encryption}\nNodes:    {}\nServices: {}\nTasks:    {}\n\
         Networks: {}\nSecrets:  {}\nConfigs:  {}\n",
        summary.cluster_id,
        human::timestamp_unix(summary.created_at.0.unix_timestamp()),
        summary.engine_version,
        summary.index,
        summary.nodes,
        summary.services,
        summary.tasks,
        summary.networks,
        summary.secrets,
        summary.configs
    )
}

/// Reads the passphrase from the first line of the file or of standard input. It is empty for an unencrypted backup.
fn passphrase(unencrypted: bool, file: Option<&Path>) -> Result<String, Error> {
    if unencrypted {
        return Ok(String::new());
    }
    let text = match file {
        Some(path) => File::open(path)
            .and_then(|file| decode_passphrase(&read_bounded(file, KEY_BYTES_MAX)?))
            .map_err(|source| Error::ReadFile { path: path.to_owned(), source })?,
        None => read_hidden("Passphrase:")?,
    };
    let line = text.lines().next().unwrap_or_default();
    if line.is_empty() { Err(CommandError::NoPassphrase.into()) } else { Ok(line.to_owned()) }
}

/// A UTF-8 byte order mark stays, because existing backups are encrypted with it.
fn decode_passphrase(bytes: &[u8]) -> std::io::Result<String> {
    let Ok(text) = str::from_utf8(bytes) else {
        return shoal_syntax::text::decode(bytes).map_err(std::io::Error::other);
    };
    if text.starts_with('\u{feff}') {
        note("WARNING: the file starts with a byte order mark, which is part of the passphrase: keep this very file");
    }
    Ok(text.to_owned())
}

/// The destination of a backup.
enum Output {
    /// A regular file, which is written under a temporary name and renamed when complete.
    File {
        file: AtomicFile,
        path: PathBuf,
    },
    /// A pipe or a device, which is written in place.
    Stream {
        file: File,
        path: PathBuf,
    },
    Stdout,
}

impl Output {
    fn open(path: PathBuf) -> Result<Self, Error> {
        if path == Path::new("-") {
            return Ok(Self::Stdout);
        }
        let opened = if fs::metadata(&path).is_ok_and(|found| !found.is_file()) {
            OpenOptions::new().write(true).open(&path).map(|file| Self::Stream { file, path: path.clone() })
        } else {
            // Preserve a symlink by replacing its target.
            let dangling = |_| fs::read_link(&path).map(|target| path.with_file_name("").join(target));
            let path = fs::canonicalize(&path).or_else(dangling).unwrap_or_else(|_| path.clone());
            AtomicFile::create(&partial_path(&path), &path, 0o600).map(|file| Self::File { file, path })
        };
        opened.map_err(|source| Error::WriteFile { path, source })
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), Error> {
        let (written, path) = match self {
            Self::File { file, path } => (file.write_all(bytes), path),
            Self::Stream { file, path } => (file.write_all(bytes), path),
            Self::Stdout => return print_bytes(bytes),
        };
        written.map_err(|source| Error::WriteFile { path: path.clone(), source })
    }

    /// Finishes the output and reports its location and size. For a stream, the report goes to standard error.
    fn finish(self, size: &str) -> Result<(), Error> {
        let Self::File { file, path } = self else {
            note(size);
            return Ok(());
        };
        match file.commit(Durability::ContentSynced) {
            Ok(()) => print_line(&format!("{}: {size}", path.display())),
            Err(source) => Err(Error::WriteFile { path, source }),
        }
    }
}

fn partial_path(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".part");
    name.into()
}

/// Reports progress once per second, starting after the first second.
struct Progress {
    bytes: u64,
    last_report: Instant,
}

impl Progress {
    fn new() -> Self {
        Self { bytes: 0, last_report: Instant::now() }
    }

    fn add(&mut self, bytes: usize) {
        self.bytes += bytes as u64;
        if self.last_report.elapsed() >= Duration::from_secs(1) {
            self.last_report = Instant::now();
            note(&format!("{} ...", size(i64::try_from(self.bytes).unwrap_or(i64::MAX), 3)));
        }
    }
}

const BACKUP: &str = "back up the swarm";
const RESTORE: &str = "restore the swarm";

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn symlinks_and_devices_are_preserved() {
        let directory = tempfile::tempdir().unwrap();
        let [file, to_file, to_device] = ["file", "link", "null"].map(|name| directory.path().join(name));
        fs::write(&file, "old").unwrap();
        for (target, link) in [(file.as_path(), &to_file), (Path::new("/dev/null"), &to_device)] {
            symlink(target, link).unwrap();
            let mut output = Output::open(link.clone()).unwrap();
            assert_eq!(matches!(output, Output::Stream { .. }), *link == to_device);
            output.write(b"new").unwrap();
            output.finish("3B").unwrap();
            assert!(link.is_symlink());
        }
        assert_eq!(fs::read(&file).unwrap(), b"new");
    }
}
