//! Reads a project's files, and sends them to the manager as a tar archive that becomes an image.
//!
//! A symlink is sent as a link. Only the mounted path itself is resolved, as a bind mount would, and only within the project.

use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use http_body_util::BodyExt;
use hyper::Method;
use rustix::fs::Access;
use sha2::{Digest, Sha256};
use shoal_api::types::ProjectFiles;
use shoal_collections::IndirectSort;
use shoal_syntax::hex;
use shoal_syntax::human::byte_size;
use shoal_syntax::project_files::{BYTES_MAX, ENTRIES_MAX};
use tar::{Builder, EntryType, Header};

use super::directory::Directory;
use super::paths::{Disk, Found};
use crate::archive::upload;
use crate::error::Error;
use crate::limits::PROJECT_FILE_HEAD_BYTES;
use crate::output::console::note;
use crate::transport::Client;

/// The name of a mounted file or directory in its image. An image's root could not have the directory's mode and owner.
pub(super) const TOP: &str = "files";

const BLOCK_BYTES: u64 = 512;

pub(super) struct LocalDisk<'a>(pub(super) &'a Directory);

impl Disk for LocalDisk<'_> {
    fn find(&self, path: &Path) -> Found {
        let is_hidden =
            |entry: io::Result<fs::DirEntry>| entry.is_ok_and(|it| it.file_name().as_bytes().starts_with(b"."));
        match fs::metadata(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Found::Nothing,
            Ok(found) if found.is_file() && is_text(path) => Found::TextFile,
            Ok(found) if found.is_file() => Found::OtherFile,
            Ok(_) if fs::read_dir(path).is_ok_and(|mut entries| entries.all(is_hidden)) => Found::EmptyDirectory,
            Ok(_) | Err(_) => Found::Other,
        }
    }

    fn obstacle(&self, path: &Path, left_out: &[PathBuf]) -> Option<String> {
        Tree::scan(self.0, path, left_out).err()
    }
}

fn is_text(path: &Path) -> bool {
    let mut head = Vec::new();
    let read = File::open(path).and_then(|file| file.take(PROJECT_FILE_HEAD_BYTES).read_to_end(&mut head));
    read.is_ok_and(|length| length > 0) && head.iter().all(|byte| *byte >= b' ' || b"\t\n\r\x0c\x1b".contains(byte))
}

/// The files at and below a path. A missing path is an empty directory.
pub(super) struct Tree {
    root: PathBuf,
    /// Sorted, so each directory comes before its entries.
    entries: Vec<(PathBuf, Metadata)>,
    /// Sockets, pipes and devices.
    skipped: Vec<PathBuf>,
}

/// How a tree is written.
#[derive(Clone, Copy)]
pub(super) struct Layout {
    /// The name of the tree's root.
    pub(super) top: &'static str,
    /// Otherwise, the archive depends only on names, contents, modes and owners.
    pub(super) keeps_times: bool,
}

impl Tree {
    /// Lists the files without reading them. The error says why they cannot be sent.
    pub(super) fn scan(directory: &Directory, root: &Path, left_out: &[PathBuf]) -> Result<Self, String> {
        let unreadable = |path: &Path, error: io::Error| format!("{} is unreadable: {}", path.display(), error.kind());
        let mut tree = Self { root: root.into(), entries: Vec::new(), skipped: Vec::new() };
        let metadata = match fs::metadata(root) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(tree),
            other => other.map_err(|error| unreadable(root, error))?,
        };
        let resolve = |path: &Path| path.canonicalize().map_err(|error| unreadable(path, error));
        if !resolve(root)?.starts_with(resolve(directory.base_of(root))?) {
            return Err("a symlink leads out of the project".to_owned());
        }
        if !metadata.is_dir() && !metadata.is_file() {
            return Err("it is a socket, a pipe or a device".to_owned());
        }
        let mut pending = vec![(root.to_owned(), metadata)];
        let mut bytes = 2 * BLOCK_BYTES;
        while let Some((path, metadata)) = pending.pop() {
            let failed = |error| unreadable(&path, error);
            // A long name takes a header and blocks of its own.
            bytes += 2 * BLOCK_BYTES + (path.as_os_str().len() as u64).next_multiple_of(BLOCK_BYTES);
            if metadata.is_dir() {
                let mut children = Vec::new();
                for entry in fs::read_dir(&path).map_err(failed)?.take(ENTRIES_MAX + left_out.len()) {
                    let entry = entry.map_err(failed)?;
                    if entry.file_name().as_bytes().starts_with(b".wh.") {
                        return Err(format!("an image cannot have the name of {}", entry.path().display()));
                    }
                    if !left_out.contains(&entry.path()) {
                        children.push((entry.path(), entry.metadata().map_err(failed)?));
                    }
                }
                children.indirect_sort_by(|left, right| right.0.as_os_str().cmp(left.0.as_os_str()));
                pending.append(&mut children);
            } else if metadata.is_file() {
                rustix::fs::access(&path, Access::READ_OK).map_err(|error| failed(error.into()))?;
                bytes += metadata.len().next_multiple_of(BLOCK_BYTES);
            } else if !metadata.is_symlink() {
                tree.skipped.push(path);
                continue;
            }
            tree.entries.push((path, metadata));
            if bytes > BYTES_MAX || tree.entries.len() + pending.len() > ENTRIES_MAX {
                return Err(format!("it has more than {} or {ENTRIES_MAX} files", byte_size(BYTES_MAX)));
            }
        }
        Ok(tree)
    }

    /// Returns the pinned name of the tree's image. It uploads the tree if the swarm lacks it, except in a dry run.
    pub(super) async fn send(
        self,
        client: &Client,
        stack: &str,
        layout: Layout,
        is_dry_run: bool,
    ) -> Result<String, Error> {
        const SEND: &str = "send the project's files";
        if let Some(first) = self.skipped.first() {
            note(&format!("WARNING: sockets, pipes and devices are not sent, such as {}", first.display()));
        }
        let mut hasher = Hasher(Sha256::new());
        self.write(&mut hasher, layout)?;
        let path = format!("/shoal/stacks/{stack}/files/sha256:{}", hex::encode(hasher.0.finalize()));
        let files: ProjectFiles = client.get(&path, SEND).fetch().await?;
        if !files.present && !is_dry_run {
            let response = upload(client.call(Method::PUT, &path, SEND), move |out| self.write(out, layout)).await?;
            response.into_body().collect().await.map_err(|source| Error::Transport { action: SEND, source })?;
        }
        Ok(files.image)
    }

    fn write(&self, out: &mut dyn Write, layout: Layout) -> Result<(), Error> {
        let mut archive = Builder::new(out);
        let failed = Error::file("send", &self.root);
        if self.entries.is_empty() {
            let mut header = header(EntryType::Directory, 0o755, 0, 0);
            archive.append_data(&mut header, layout.top, io::empty()).map_err(failed)?;
        }
        for (path, metadata) in &self.entries {
            let mut name = PathBuf::from(layout.top);
            name.extend(path.strip_prefix(&self.root).unwrap_or(path));
            append(&mut archive, path, &name, metadata, layout).map_err(Error::file("send", path))?;
        }
        archive.finish().map_err(failed)
    }
}

fn header(kind: EntryType, mode: u32, uid: u32, gid: u32) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(mode & 0o7777);
    header.set_uid(uid.into());
    header.set_gid(gid.into());
    header.set_size(0);
    header.set_mtime(TIMES_FROM);
    header
}

/// The start of 1981. Zip archives cannot hold much earlier times.
const TIMES_FROM: u64 = 347_155_200;

fn append(
    archive: &mut Builder<&mut dyn Write>,
    path: &Path,
    name: &Path,
    metadata: &Metadata,
    layout: Layout,
) -> io::Result<()> {
    let mut header = header(EntryType::Directory, metadata.mode(), metadata.uid(), metadata.gid());
    if layout.keeps_times {
        header.set_mtime(metadata.mtime().try_into().unwrap_or_default());
    }
    if metadata.is_dir() {
        return archive.append_data(&mut header, name, io::empty());
    }
    if metadata.is_symlink() {
        header.set_entry_type(EntryType::Symlink);
        let target = fs::read_link(path)?;
        if header.set_link_name_literal(target.as_os_str().as_bytes()).is_err() {
            return archive.append_link(&mut header, name, target);
        }
        return archive.append_data(&mut header, name, io::empty());
    }
    header.set_entry_type(EntryType::Regular);
    header.set_size(metadata.len());
    let mut content = File::open(path)?.take(metadata.len());
    let mut head = vec![0; metadata.len().min(PROJECT_FILE_HEAD_BYTES) as usize];
    content.read_exact(&mut head)?;
    if !layout.keeps_times {
        // Web servers and interpreters take a file with the same time and size for unchanged.
        let mut checksum = flate2::Crc::new();
        checksum.update(&head);
        header.set_mtime(TIMES_FROM + u64::from(checksum.sum() >> 2));
    }
    archive.append_data(&mut header, name, head.as_slice().chain(&mut content))?;
    if content.limit() == 0 { Ok(()) } else { Err(io::Error::other("it shrank while it was read")) }
}

struct Hasher(Sha256);

impl Write for Hasher {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
