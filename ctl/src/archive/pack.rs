//! Writes local files as a tar archive, and streams it to the daemon while it is being written.
//!
//! Invariant: after an error the archive gets no end marker and the request is broken off, so the daemon cannot take
//! part of an archive for all of it.

use std::fs::{self, File, Metadata};
use std::io::{self, BufWriter, ErrorKind, Read, Write};
use std::mem::ManuallyDrop;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures_util::{Stream, TryStreamExt, stream};
use http_body_util::{BodyExt, StreamBody};
use hyper::Response;
use hyper::body::{Frame, Incoming};
use shoal_client::Call;
use shoal_client::limits::UPLOAD_CHUNK_BYTES;
use shoal_console::error::Error;
use shoal_spawn::spawn_blocking;
use shoal_syntax::dockerignore::Matcher;
use tar::{Builder, Header};
use tokio::sync::mpsc;

use crate::limits::UPLOAD_CHUNKS_MAX;

/// Sends a request whose body `write` produces on another thread.
pub(crate) async fn upload(
    call: Call<'_>,
    write: impl FnOnce(&mut dyn Write) -> Result<(), Error> + Send + 'static,
) -> Result<Response<Incoming>, Error> {
    let (error_sender, mut write_errors) = mpsc::channel(1);
    let chunks = produce(write).map_ok(Frame::data).map_err(move |error| {
        drop(error_sender.try_send(error));
        io::Error::from(ErrorKind::Interrupted)
    });
    let body = BodyExt::boxed(StreamBody::new(chunks));
    let response = call
        .header("content-type", "application/x-tar")
        .stream(body)
        .response()
        .await;
    // If `write` has failed, return its error. The request's own error then only says that the body was broken off.
    match write_errors.try_recv() {
        Ok(error) => Err(error),
        Err(_) => response,
    }
}

/// Runs `write` on another thread, and returns the bytes that it writes as a stream. If `write` fails, the stream
/// includes its error.
pub(crate) fn produce(
    write: impl FnOnce(&mut dyn Write) -> Result<(), Error> + Send + 'static,
) -> impl Stream<Item = Result<Bytes, Error>> {
    let (sender, mut chunks) = mpsc::channel(UPLOAD_CHUNKS_MAX);
    spawn_blocking(move || {
        let mut out = BufWriter::with_capacity(UPLOAD_CHUNK_BYTES, ChunkWriter(sender.clone()));
        if let Err(error) = write(&mut out) {
            // The send fails only if the stream has been dropped. Its consumer then has an error of its own to report.
            drop(sender.blocking_send(Err(error)));
        }
    });
    stream::poll_fn(move |context| chunks.poll_recv(context))
}

/// Sends each write to a channel as one chunk, and blocks while the channel is full.
struct ChunkWriter(mpsc::Sender<Result<Bytes, Error>>);

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0
            .blocking_send(Ok(Bytes::copy_from_slice(bytes)))
            .map_err(|_| ErrorKind::BrokenPipe)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A tar archive that is being written. A `Builder` writes the end marker when it is dropped, so it is never dropped:
/// only [`Self::finish`] ends the archive.
pub(crate) struct Packer<'a>(ManuallyDrop<Builder<&'a mut dyn Write>>);

impl<'a> Packer<'a> {
    pub(crate) fn new(out: &'a mut dyn Write) -> Self {
        Self(ManuallyDrop::new(Builder::new(out)))
    }

    /// Adds `root` and everything below it under `name`, without following symlinks. The name `.` adds only a
    /// directory's contents. `ignored` is matched against the names in the archive.
    pub(crate) fn add_tree(&mut self, root: &Path, name: &Path, ignored: &Matcher) -> Result<(), Error> {
        let name = name.strip_prefix(".").unwrap_or(name);
        let mut pending: Vec<(PathBuf, PathBuf)> = vec![(root.to_owned(), name.to_owned())];
        while let Some((path, name)) = pending.pop() {
            let entry_name = name.to_string_lossy();
            let failed = Error::file("read", &path);
            // A root with the name `.` gets no entry of its own, and cannot be excluded.
            let has_entry = !entry_name.is_empty();
            let is_excluded = has_entry && ignored.excludes(&entry_name);
            // An excluded directory is still visited if a `!pattern` may include something below it.
            if is_excluded && !ignored.has_exceptions_below(&entry_name) {
                continue;
            }
            let metadata = path.symlink_metadata().map_err(failed)?;
            if has_entry && !is_excluded {
                self.add(&path, &name, &metadata).map_err(failed)?;
            }
            if metadata.is_dir() {
                let entries = fs::read_dir(&path)
                    .map_err(failed)?
                    .map(|entry| entry.map(|entry| entry.file_name()));
                let mut children = entries.collect::<io::Result<Vec<_>>>().map_err(failed)?;
                children.sort();
                // `pending` is a stack, so push in reverse to visit the children in sorted order.
                pending.extend(children.iter().rev().map(|child| (path.join(child), name.join(child))));
            }
        }
        Ok(())
    }

    /// Adds a regular file from memory.
    pub(crate) fn add_bytes(&mut self, name: &str, content: &[u8]) -> Result<(), Error> {
        let mut header = Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(0o644);
        header.set_uid(0);
        header.set_gid(0);
        self.0
            .append_data(&mut header, name, content)
            .map_err(Error::file("send", Path::new(name)))
    }

    pub(crate) fn finish(mut self) -> Result<(), Error> {
        self.0.finish().map_err(|source| Error::Local {
            action: "send the archive".into(),
            source,
        })
    }

    /// Adds the entry for one file of any type. For a directory, this does not add its contents.
    fn add(&mut self, path: &Path, name: &Path, metadata: &Metadata) -> io::Result<()> {
        let mut header = Header::new_gnu();
        header.set_metadata(metadata);
        header.set_mode(metadata.mode() & 0o7777);
        let kind = metadata.file_type();
        if kind.is_file() {
            // The header announces the size, so read exactly that many bytes even if the file changes meanwhile.
            let mut content = File::open(path)?.take(metadata.len());
            self.0.append_data(&mut header, name, &mut content)?;
            return if content.limit() == 0 {
                Ok(())
            } else {
                Err(io::Error::other("it shrank while it was read"))
            };
        }
        if kind.is_socket() {
            // Tar has no entry type for sockets.
            return Ok(());
        }
        if kind.is_symlink() {
            let target = fs::read_link(path)?;
            // A target that is too long for the header needs the extra entry that `append_link` writes.
            if header.set_link_name_literal(target.as_os_str().as_bytes()).is_err() {
                return self.0.append_link(&mut header, name, target);
            }
        }
        let device = metadata.rdev() as rustix::fs::Dev;
        header.set_device_major(rustix::fs::major(device))?;
        header.set_device_minor(rustix::fs::minor(device))?;
        self.0.append_data(&mut header, name, io::empty())
    }
}
