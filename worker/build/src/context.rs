//! A build context: an index of its entries, with the digest of each file, and a source for the files' content.
//!
//! Cache keys come from the index alone, so a fully cached build reads no content. Nothing is extracted to the host,
//! and symlinks are resolved in the index, so a context cannot refer to a file outside itself.

use std::collections::HashMap;
use std::fmt;
use std::io::{self, Read};
use std::time::SystemTime;

use shoal_image::archive::{Entry, EntryKind, clean_path};
use shoal_syntax::dockerignore::{self, Matcher};
use shoal_syntax::human::byte_size;
use shoal_syntax::text::decode_lossy;

use crate::error::{BuildError, ErrorKind};
use crate::limits::{CONTEXT_ENTRIES_MAX, DOCKERFILE_BYTES_MAX};
use crate::paths::{relative, split};
use crate::select::{Tree, resolve};

pub struct Context {
    /// By relative path. The root and the parent of every entry exist.
    nodes: HashMap<Vec<u8>, Node>,
    source: Box<dyn ContentSource>,
    /// Whether the input was a bare Dockerfile instead of an archive. That file is then used whatever name the request
    /// gives.
    pub(crate) is_dockerfile: bool,
    /// If the archive has two entries named `.dockerignore`, the first of them. See [`Self::restore_ignore_file`].
    first_ignore_file: Option<ContextEntry>,
}

#[derive(Debug, Clone)]
pub struct ContextEntry {
    /// The entry's metadata. A hard link must name an earlier entry, and becomes a copy of it. The owner is ignored.
    pub entry: Entry,
    /// Passed to [`ContentSource::open`].
    pub id: u64,
    /// The SHA-256 of a regular file's content.
    pub digest: [u8; 32],
}

/// Supplies the content of a context's regular files. It must not change while the context exists.
pub trait ContentSource: Send + Sync {
    /// May block. The builder reads at most the entry's size.
    fn open(&self, id: u64) -> io::Result<Box<dyn Read + Send + '_>>;
}

struct Node {
    item: ContextEntry,
    children: Vec<Vec<u8>>,
}

impl Context {
    /// Builds the index. A later entry replaces an earlier one with the same path, and missing parents are added.
    ///
    /// Fails if a path leaves the context or is below an entry that is not a directory.
    pub fn new(entries: Vec<ContextEntry>, source: Box<dyn ContentSource>) -> Result<Self, BuildError> {
        let mut context = Self {
            nodes: HashMap::with_capacity(entries.len() + 1),
            source,
            is_dockerfile: false,
            first_ignore_file: None,
        };
        context.nodes.insert(Vec::new(), Node::directory(&[]));
        entries.into_iter().try_for_each(|item| context.insert(item))?;
        for node in context.nodes.values_mut() {
            if node.item.entry.kind != EntryKind::Directory && !node.children.is_empty() {
                return Err(malformed(
                    &node.item.entry,
                    "it has entries below it, but is not a directory",
                ));
            }
            node.children.sort();
        }
        Ok(context)
    }

    /// Reads a regular file, following symlinks inside the context. Returns `None` if there is none. May block.
    pub fn read(&self, path: &str, bytes_max: u64) -> Result<Option<Vec<u8>>, BuildError> {
        let found = resolve(self, relative(path).as_bytes())?;
        let Some(entry) = found.filter(|entry| entry.kind == EntryKind::File) else {
            return Ok(None);
        };
        if entry.size > bytes_max {
            return Err(BuildError::invalid(format!(
                "{path} is larger than {}",
                byte_size(bytes_max)
            )));
        }
        let mut content = Vec::new();
        let read = self
            .open(&entry.path)
            .and_then(|mut file| file.read_to_end(&mut content));
        read.map_err(BuildError::io(format!("read {path}")))?;
        Ok(Some(content))
    }

    /// Returns the Dockerfile of a context that came as an archive. An empty name means `Dockerfile`. May block.
    ///
    /// Clients send the Dockerfile and `.dockerignore` even if the patterns in `.dockerignore` exclude them. In that
    /// case they are removed from the context here.
    pub fn take_dockerfile(&mut self, name: &str) -> Result<String, BuildError> {
        let name = self.dockerfile_path(name);
        let missing = || {
            BuildError::new(
                ErrorKind::NotFound,
                format!("Cannot locate specified Dockerfile: {name}"),
            )
        };
        let text = self.read(&name, DOCKERFILE_BYTES_MAX)?.ok_or_else(missing)?;
        let patterns = self.read(IGNORE_FILE, DOCKERFILE_BYTES_MAX)?.unwrap_or_default();
        let matcher = Matcher::new(&dockerignore::parse(&decode_lossy(&patterns)))?;
        for path in [&name, IGNORE_FILE].into_iter().filter(|path| matcher.excludes(path)) {
            let (parent, file_name) = split(path.as_bytes());
            if let Some(parent) = self.nodes.get_mut(parent) {
                parent.children.retain(|child| child != file_name);
            }
            self.nodes.remove(path.as_bytes());
        }
        Ok(decode_lossy(&text))
    }

    /// Returns the Dockerfile's path in the context. The default name may also be in lower case.
    fn dockerfile_path(&self, requested: &str) -> String {
        if self.is_dockerfile {
            return "Dockerfile".to_owned();
        }
        match requested {
            "" | "Dockerfile" if self.has("dockerfile") && !self.has("Dockerfile") => "dockerfile".to_owned(),
            "" => "Dockerfile".to_owned(),
            name => relative(name),
        }
    }

    /// Restores the user's `.dockerignore` after `shoal build` has appended one that lists the Dockerfile.
    pub fn restore_ignore_file(&mut self) {
        if let Some(first) = self.first_ignore_file.take()
            && let Some(node) = self.nodes.get_mut(IGNORE_FILE.as_bytes())
        {
            node.item = first;
        }
    }

    fn has(&self, path: &str) -> bool {
        self.nodes.contains_key(path.as_bytes())
    }

    fn insert(&mut self, mut item: ContextEntry) -> Result<(), BuildError> {
        let path = clean_path(&item.entry.path)?;
        if path.is_empty() {
            return Ok(());
        }
        if item.entry.kind == EntryKind::HardLink {
            let target = self
                .nodes
                .get(&clean_path(&item.entry.link)?)
                .map(|node| node.item.clone());
            item = target.ok_or_else(|| malformed(&item.entry, "it is a hard link to a missing entry"))?;
        }
        item.entry = Entry {
            path: path.clone(),
            uid: 0,
            gid: 0,
            ..item.entry
        };
        if let Some(known) = self.nodes.get_mut(&path) {
            let replaced = std::mem::replace(&mut known.item, item);
            if path == IGNORE_FILE.as_bytes() {
                self.first_ignore_file = Some(replaced);
            }
            return Ok(());
        }
        // List the entry in its parent, and create the missing ancestors up to the first one that exists.
        let (mut parent, mut name) = split(&path);
        loop {
            if let Some(node) = self.nodes.get_mut(parent) {
                node.children.push(name.to_vec());
                break;
            }
            self.nodes.insert(
                parent.to_vec(),
                Node {
                    children: vec![name.to_vec()],
                    ..Node::directory(parent)
                },
            );
            (parent, name) = split(parent);
        }
        self.nodes.insert(
            path,
            Node {
                item,
                children: Vec::new(),
            },
        );
        check_entry_count(self.nodes.len())
    }

    fn node(&self, path: &[u8]) -> io::Result<&Node> {
        self.nodes.get(path).ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

impl Tree for Context {
    fn entry(&self, path: &[u8]) -> io::Result<Entry> {
        Ok(self.node(path)?.item.entry.clone())
    }

    fn names(&self, directory: &[u8]) -> io::Result<Vec<Vec<u8>>> {
        Ok(self.node(directory)?.children.clone())
    }

    fn open(&self, path: &[u8]) -> io::Result<Box<dyn Read + Send + '_>> {
        let item = &self.node(path)?.item;
        Ok(Box::new(self.source.open(item.id)?.take(item.entry.size)))
    }

    fn digest(&self, path: &[u8]) -> io::Result<[u8; 32]> {
        Ok(self.node(path)?.item.digest)
    }

    fn inode(&self, _path: &[u8]) -> io::Result<Option<(u64, u64)>> {
        Ok(None)
    }
}

impl Node {
    fn directory(path: &[u8]) -> Self {
        let item = ContextEntry {
            entry: new_entry(EntryKind::Directory, path),
            id: 0,
            digest: [0; 32],
        };
        Self {
            item,
            children: Vec::new(),
        }
    }
}

impl fmt::Debug for Context {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Context")
            .field("entries", &self.nodes.len())
            .finish_non_exhaustive()
    }
}

/// Describes a file that the builder makes up. It is dated now, because some tools refuse a date before 1980.
pub(crate) fn new_entry(kind: EntryKind, path: impl Into<Vec<u8>>) -> Entry {
    let seconds = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    Entry {
        mtime: (seconds.cast_signed(), 0),
        ..Entry::new(kind, path)
    }
}

pub(crate) fn check_entry_count(count: usize) -> Result<(), BuildError> {
    if count <= CONTEXT_ENTRIES_MAX {
        return Ok(());
    }
    let message = format!("the build context has more than {CONTEXT_ENTRIES_MAX} entries: list some in .dockerignore");
    Err(BuildError::invalid(message))
}

fn malformed(entry: &Entry, reason: &str) -> BuildError {
    BuildError::invalid(format!(
        "invalid build context entry {:?}: {reason}",
        entry.display_path()
    ))
}

const IGNORE_FILE: &str = ".dockerignore";
