//! Reads a project's files, and sends them to the manager as a tar archive that becomes an image.
//!
//! A symlink is sent as a link. Only the mounted path itself is resolved, as a bind mount would, and only within the project.

use std::collections::BTreeMap;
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
use shoal_client::Client;
use shoal_console::error::Error;
use shoal_console::streams::note;
use shoal_plan::Directory;
use shoal_syntax::hex;
use shoal_syntax::human::byte_size;
use shoal_syntax::project_files::{BYTES_MAX, ENTRIES_MAX};
use tar::{Builder, EntryType, Header};

use crate::archive::upload;
use crate::limits::PROJECT_FILE_HEAD_BYTES;
use crate::staging::STAGING_PREFIX;

/// The size of a block in a tar archive. Headers take one block, and names and contents are padded to whole blocks.
const BLOCK_BYTES: u64 = 512;

/// The files at and below a path. A missing path is an empty directory.
pub(super) struct Tree {
    root: PathBuf,
    /// Sorted, so each directory comes before its entries.
    pub(super) entries: Vec<(PathBuf, Metadata)>,
    /// Sockets, pipes and devices.
    skipped: Vec<PathBuf>,
    /// The files that get another owner in an archive than they have here.
    pub(super) owners: BTreeMap<PathBuf, Owner>,
}

#[derive(Clone, Copy)]
pub(super) struct Owner {
    pub(super) uid: u32,
    pub(super) gid: u32,
}

/// Which modification times the files have in an archive.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Times {
    /// Each file keeps its modification time.
    Own,
    /// Each file's time is derived from its content, so the archive depends only on names, contents, modes and owners.
    FromContent,
}

impl Tree {
    /// Like [`Self::scan`], but also fails if the files do not fit into an image.
    pub(super) fn scan_for_image(directory: &Directory, root: &Path, left_out: &[PathBuf]) -> Result<Self, String> {
        let tree = Self::scan(directory, root, left_out)?;
        // A tar archive ends with two empty blocks.
        let mut bytes = 2 * BLOCK_BYTES;
        for (path, metadata) in &tree.entries {
            // In an image's layer, such a name marks a deleted file.
            let is_whiteout = path
                .file_name()
                .is_some_and(|name| name.as_bytes().starts_with(b".wh."));
            if is_whiteout && path != root {
                return Err(format!("an image cannot have the name of {}", path.display()));
            }
            // Assume the worst case: besides the entry's header, a long name needs a second header and blocks of its
            // own.
            bytes += 2 * BLOCK_BYTES + (path.as_os_str().len() as u64).next_multiple_of(BLOCK_BYTES);
            if metadata.is_file() {
                bytes += metadata.len().next_multiple_of(BLOCK_BYTES);
            }
        }
        if bytes > BYTES_MAX { Err(too_large()) } else { Ok(tree) }
    }

    /// Lists the files without reading them. The error says why they cannot be sent.
    pub(super) fn scan(directory: &Directory, root: &Path, left_out: &[PathBuf]) -> Result<Self, String> {
        let unreadable = |path: &Path, error: io::Error| format!("{} is unreadable: {}", path.display(), error.kind());
        let mut tree = Self {
            root: root.into(),
            entries: Vec::new(),
            skipped: Vec::new(),
            owners: BTreeMap::new(),
        };
        let metadata = match fs::metadata(root) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(tree),
            other => other.map_err(|error| unreadable(root, error))?,
        };
        let resolve = |path: &Path| path.canonicalize().map_err(|error| unreadable(path, error));
        let real_root = resolve(root)?;
        let real_base = resolve(directory.base_of(root))?;
        if !real_root.starts_with(real_base) {
            return Err("a symlink leads out of the project".to_owned());
        }
        if !metadata.is_dir() && !metadata.is_file() {
            return Err("it is a socket, a pipe or a device".to_owned());
        }
        let mut pending = vec![(root.to_owned(), metadata)];
        while let Some((path, metadata)) = pending.pop() {
            let failed = |error| unreadable(&path, error);
            if metadata.is_dir() {
                let mut children = list_children(&path, left_out).map_err(failed)?;
                // `pending` is a stack, so the descending order visits the children in ascending order.
                children.sort_by(|(left, _), (right, _)| right.as_os_str().cmp(left.as_os_str()));
                pending.append(&mut children);
            } else if metadata.is_file() {
                rustix::fs::access(&path, Access::READ_OK).map_err(|error| failed(error.into()))?;
            } else if !metadata.is_symlink() {
                tree.skipped.push(path);
                continue;
            }
            tree.entries.push((path, metadata));
            if tree.entries.len() + pending.len() > ENTRIES_MAX {
                return Err(too_large());
            }
        }
        Ok(tree)
    }

    pub(super) fn warn_of_skipped(&self) {
        if let Some(first) = self.skipped.first() {
            note(&format!(
                "WARNING: sockets, pipes and devices are not sent, such as {}",
                first.display()
            ));
        }
    }

    /// Adds the files to an archive, in which the tree's root has the name `root_name`.
    pub(super) fn append_to(&self, archive: &mut Archive<'_>, root_name: &Path, times: Times) -> Result<(), Error> {
        let root_name = if root_name.as_os_str().is_empty() {
            Path::new(".")
        } else {
            root_name
        };
        // A missing path is sent as an empty directory.
        if self.entries.is_empty() {
            append_directory(archive, root_name)?;
        }
        for (path, metadata) in &self.entries {
            let mut name = root_name.to_owned();
            name.extend(path.strip_prefix(&self.root).unwrap_or(path));
            let local_owner = Owner {
                uid: metadata.uid(),
                gid: metadata.gid(),
            };
            let owner = self.owners.get(path).copied().unwrap_or(local_owner);
            append(archive, path, &name, metadata, owner, times).map_err(Error::file("send", path))?;
        }
        Ok(())
    }
}

/// Lists a directory without the `left_out` paths and this client's staging directories. It stops reading a directory
/// that has too many entries to be sent.
fn list_children(directory: &Path, left_out: &[PathBuf]) -> io::Result<Vec<(PathBuf, Metadata)>> {
    let mut children = Vec::new();
    for entry in fs::read_dir(directory)?.take(ENTRIES_MAX + left_out.len()) {
        let entry = entry?;
        let is_staging = entry.file_name().to_string_lossy().starts_with(STAGING_PREFIX);
        if !is_staging && !left_out.contains(&entry.path()) {
            children.push((entry.path(), entry.metadata()?));
        }
    }
    Ok(children)
}

fn too_large() -> String {
    format!("it has more than {} or {ENTRIES_MAX} files", byte_size(BYTES_MAX))
}

pub(super) type Archive<'a> = Builder<&'a mut dyn Write>;

/// Adds files to an archive, once for its digest and again for the upload.
type Append = dyn Fn(&mut Archive<'_>) -> Result<(), Error> + Send;

/// Adds a directory that is not in the checkout.
pub(super) fn append_directory(archive: &mut Archive<'_>, name: &Path) -> Result<(), Error> {
    let mut header = header(EntryType::Directory, 0o755, 0, 0);
    archive
        .append_data(&mut header, name, io::empty())
        .map_err(Error::file("send", name))
}

/// Adds a file that is not in the checkout.
pub(super) fn append_file(archive: &mut Archive<'_>, name: &str, content: &[u8]) -> Result<(), Error> {
    let mut header = header(EntryType::Regular, 0o644, 0, 0);
    header.set_size(content.len() as u64);
    archive
        .append_data(&mut header, name, content)
        .map_err(Error::file("send", Path::new(name)))
}

/// Returns the pinned name of the image with the files that `append` adds. It uploads them if the swarm lacks the image,
/// except in a dry run.
pub(super) async fn send_image(
    client: &Client,
    stack: &str,
    is_dry_run: bool,
    append: Box<Append>,
) -> Result<String, Error> {
    const SEND: &str = "send the project's files";
    let write = move |out: &mut dyn Write| {
        let mut archive = Builder::new(out);
        append(&mut archive)?;
        archive.finish().map_err(|source| Error::Local {
            action: SEND.to_owned(),
            source,
        })
    };
    let mut hasher = Hasher::default();
    write(&mut hasher)?;
    let path = format!("/shoal/stacks/{stack}/files/sha256:{}", hasher.finish());
    let files: ProjectFiles = client.get(&path, SEND).fetch().await?;
    if !files.present && !is_dry_run {
        let response = upload(client.call(Method::PUT, &path, SEND), write).await?;
        response
            .into_body()
            .collect()
            .await
            .map_err(|source| Error::Transport { action: SEND, source })?;
    }
    Ok(files.image)
}

fn header(kind: EntryType, mode: u32, uid: u32, gid: u32) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(mode & 0o7777);
    header.set_uid(uid.into());
    header.set_gid(gid.into());
    header.set_size(0);
    header.set_mtime(EARLIEST_MTIME_SECONDS);
    header
}

/// The earliest time that this module makes up for an entry: the start of 1981. A service may put the files into a Zip
/// archive, which cannot hold times before 1980.
const EARLIEST_MTIME_SECONDS: u64 = 347_155_200;

/// Adds the local file, directory or symlink at `path` to the archive as `name`.
fn append(
    archive: &mut Archive<'_>,
    path: &Path,
    name: &Path,
    metadata: &Metadata,
    owner: Owner,
    times: Times,
) -> io::Result<()> {
    let kind = if metadata.is_dir() {
        EntryType::Directory
    } else if metadata.is_symlink() {
        EntryType::Symlink
    } else {
        EntryType::Regular
    };
    let mut header = header(kind, metadata.mode(), owner.uid, owner.gid);
    if times == Times::Own {
        header.set_mtime(metadata.mtime().try_into().unwrap_or_default());
    }
    if metadata.is_dir() {
        return archive.append_data(&mut header, name, io::empty());
    }
    if metadata.is_symlink() {
        let target = fs::read_link(path)?;
        // A target that is too long for the header needs an entry of its own.
        if header.set_link_name_literal(target.as_os_str().as_bytes()).is_err() {
            return archive.append_link(&mut header, name, target);
        }
        return archive.append_data(&mut header, name, io::empty());
    }
    header.set_size(metadata.len());
    let mut content = File::open(path)?.take(metadata.len());
    let mut head = vec![0; metadata.len().min(PROJECT_FILE_HEAD_BYTES) as usize];
    content.read_exact(&mut head)?;
    if times == Times::FromContent {
        header.set_mtime(mtime_from_content(&head));
    }
    archive.append_data(&mut header, name, head.as_slice().chain(&mut content))?;
    let missing_bytes = content.limit();
    if missing_bytes == 0 {
        Ok(())
    } else {
        Err(io::Error::other("it shrank while it was read"))
    }
}

/// Derives a modification time from the start of a file. Web servers and interpreters assume that a file with the same
/// time and size is unchanged, so different contents need different times.
fn mtime_from_content(head: &[u8]) -> u64 {
    let mut checksum = flate2::Crc::new();
    checksum.update(head);
    // With only 30 bits, the time lies before 2016, and so never in the future.
    EARLIEST_MTIME_SECONDS + u64::from(checksum.sum() >> 2)
}

/// Computes the SHA-256 of what is written to it.
#[derive(Default)]
pub(super) struct Hasher(Sha256);

impl Hasher {
    /// Returns the digest in hexadecimal.
    pub(super) fn finish(self) -> String {
        hex::encode(self.0.finalize())
    }
}

impl Write for Hasher {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
