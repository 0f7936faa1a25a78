//! Selects the entries that a source of `COPY`, `ADD` or a bind mount refers to, and computes their digest.
//!
//! The same code serves build contexts and the file systems of stages, through [`Tree`].

use std::collections::HashSet;
use std::io::{self, Read};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::MetadataExt;

use sha2::{Digest as _, Sha256};
use shoal_image::archive::{Entry, EntryKind, Root};
use shoal_syntax::dockerignore::Matcher;
use shoal_syntax::wildcard::{Pattern, has_wildcards};

use crate::error::{BuildError, ErrorKind};
use crate::limits::{BUFFER_BYTES, SYMLINKS_MAX};
use crate::paths::{join, rooted, split};

/// A directory tree. Paths are relative, and no component but the last is a symlink. Every method may block.
pub(crate) trait Tree: Send + Sync {
    /// Does not follow a symlink.
    fn entry(&self, path: &[u8]) -> io::Result<Entry>;
    /// Returns the sorted names in a directory.
    fn names(&self, directory: &[u8]) -> io::Result<Vec<Vec<u8>>>;
    fn open(&self, path: &[u8]) -> io::Result<Box<dyn Read + Send + '_>>;
    /// Returns the SHA-256 of a regular file.
    fn digest(&self, path: &[u8]) -> io::Result<[u8; 32]>;
    /// Returns the device and inode numbers of a regular file, if it has several hard links.
    fn inode(&self, path: &[u8]) -> io::Result<Option<(u64, u64)>>;
}

/// Which entries to select.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize)]
pub(crate) struct Query {
    /// A relative path, which may have wildcards.
    pub(crate) path: String,
    /// For `--parents`: only what matches this pattern inside `path`, with the directories that lead to it.
    pub(crate) include: Option<String>,
    /// Patterns in the syntax of `.dockerignore`, relative to each match of `path`.
    pub(crate) excludes: Vec<String>,
}

/// One match of a [`Query`].
#[derive(Debug)]
pub(crate) struct Selection {
    /// The last component of the match, before symlinks are followed.
    pub(crate) name: Vec<u8>,
    /// What the match resolves to, with its path in the tree.
    pub(crate) top: Entry,
    /// The contents of a directory, parents first, with paths relative to it.
    pub(crate) contents: Vec<Entry>,
}

/// Returns the matches of a query. Fails if the path before the first wildcard does not exist, or a match is a dangling
/// symlink. A wildcard may match nothing.
pub(crate) fn select(tree: &dyn Tree, query: &Query) -> Result<Vec<Selection>, BuildError> {
    let excludes = Matcher::new(&query.excludes)?;
    let include = query.include.as_deref().map(Pattern::for_paths).transpose()?;
    let mut selections = Vec::new();
    for path in expand_wildcards(tree, &query.path)? {
        let (_, name) = split(&path);
        let name = name.to_vec();
        let is_excluded = excludes.excludes(&String::from_utf8_lossy(&name));
        let top = match resolve(tree, &path)? {
            Some(top) => top,
            None if is_excluded => continue,
            None => return Err(missing(&String::from_utf8_lossy(&path))),
        };
        if top.kind == EntryKind::Directory {
            let contents = walk(tree, &top.path, &excludes, include.as_ref())?;
            selections.push(Selection { name, top, contents });
        } else if !is_excluded {
            selections.push(Selection {
                name,
                top,
                contents: Vec::new(),
            });
        }
    }
    // With `--parents`, the loop has checked only `query.path`. A literal path below it must exist too.
    let full = query.full_path();
    if !has_wildcards(&full) && resolve(tree, full.as_bytes())?.is_none() {
        return Err(missing(&full));
    }
    Ok(selections)
}

impl Query {
    /// Selects one path, in which wildcard characters are literal.
    pub(crate) fn literal(path: &str) -> Self {
        Self {
            path: path.replace('[', "[[]").replace('*', "[*]").replace('?', "[?]"),
            ..Self::default()
        }
    }

    /// Returns `path` joined with `include`.
    pub(crate) fn full_path(&self) -> String {
        let full = join(
            self.path.as_bytes(),
            self.include.as_deref().unwrap_or_default().as_bytes(),
        );
        String::from_utf8_lossy(&full).into_owned()
    }
}

/// Hashes everything about the selected entries except their modification times.
pub(crate) fn digest(tree: &dyn Tree, selections: &[Selection]) -> Result<[u8; 32], BuildError> {
    let mut hasher = Sha256::new();
    for Selection { name, top, contents } in selections {
        hash_field(&mut hasher, &contents.len().to_le_bytes());
        hash_field(&mut hasher, name);
        hash_entry(&mut hasher, tree, top, &top.path)?;
        for entry in contents {
            hash_field(&mut hasher, &entry.path);
            hash_entry(&mut hasher, tree, entry, &join(&top.path, &entry.path))?;
        }
    }
    Ok(hasher.finalize().into())
}

/// Hashes the metadata and the content of the entry that is at `path` in the tree.
fn hash_entry(hasher: &mut Sha256, tree: &dyn Tree, entry: &Entry, path: &[u8]) -> Result<(), BuildError> {
    hash_field(hasher, &entry.link);
    let (major, minor) = entry.device;
    let numbers = [entry.kind as u32, entry.mode, entry.uid, entry.gid, major, minor];
    hash_field(hasher, numbers.map(u32::to_le_bytes).as_flattened());
    hash_field(hasher, &entry.xattrs.len().to_le_bytes());
    for (name, value) in &entry.xattrs {
        hash_field(hasher, name);
        hash_field(hasher, value);
    }
    if entry.kind == EntryKind::File {
        hash_field(hasher, &tree.digest(path).map_err(unreadable(path))?);
    }
    Ok(())
}

/// Hashes a field's length before the field, so that different lists of fields never give the same bytes.
fn hash_field(hasher: &mut Sha256, bytes: &[u8]) {
    hasher.update((bytes.len() as u64).to_le_bytes());
    hasher.update(bytes);
}

/// Follows the symlinks in a path as if the tree were the root directory. The entry has the resolved path.
pub(crate) fn resolve(tree: &dyn Tree, path: &[u8]) -> Result<Option<Entry>, BuildError> {
    let components = |path: &[u8]| {
        path.rsplit(|byte| *byte == b'/')
            .map(<[u8]>::to_vec)
            .collect::<Vec<_>>()
    };
    // A stack of the components that are left to resolve, with the next one on top.
    let mut pending = components(path);
    let mut resolved = Vec::new();
    let mut links = 0;
    while let Some(name) = pending.pop() {
        let next = match name.as_slice() {
            b"" | b"." => continue,
            b".." => parent_of(&resolved).to_vec(),
            name => join(&resolved, name),
        };
        let Some(entry) = lookup(tree, &next)? else {
            return Ok(None);
        };
        if entry.kind != EntryKind::Symlink {
            resolved = next;
            continue;
        }
        links += 1;
        if links > SYMLINKS_MAX {
            return Err(BuildError::invalid(format!(
                "{}: too many levels of symbolic links",
                rooted(path).display()
            )));
        }
        if entry.link.starts_with(b"/") {
            resolved.clear();
        }
        pending.extend(components(&entry.link));
    }
    Ok(lookup(tree, &resolved)?.map(|entry| Entry {
        path: resolved,
        ..entry
    }))
}

fn parent_of(path: &[u8]) -> &[u8] {
    let (parent, _) = split(path);
    parent
}

fn lookup(tree: &dyn Tree, path: &[u8]) -> Result<Option<Entry>, BuildError> {
    match tree.entry(path) {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(None),
        // A socket, which is not copied.
        Err(error) if error.raw_os_error() == Some(rustix::io::Errno::NXIO.raw_os_error()) => Ok(None),
        entry => entry.map(Some).map_err(unreadable(path)),
    }
}

fn missing(path: &str) -> BuildError {
    BuildError::new(ErrorKind::NotFound, format!("stat {path}: file does not exist"))
}

/// Splits a path before its first component with a wildcard. Returns `None` if it has none.
pub(crate) fn split_at_wildcard(path: &str) -> Option<(&str, &str)> {
    let literal = path
        .split_inclusive('/')
        .take_while(|component| !has_wildcards(component));
    let (directory, pattern) = path.split_at(literal.map(str::len).sum());
    (!pattern.is_empty()).then(|| (directory.trim_end_matches('/'), pattern))
}

/// Returns the matching paths. As in Docker, no symlink is followed from the first wildcard on.
fn expand_wildcards(tree: &dyn Tree, path: &str) -> Result<Vec<Vec<u8>>, BuildError> {
    let Some((directory, pattern)) = split_at_wildcard(path) else {
        return Ok(vec![path.into()]);
    };
    let start = resolve(tree, directory.as_bytes())?.ok_or_else(|| missing(directory))?;
    let mut matches = vec![start];
    for component in pattern.split('/') {
        let pattern = Pattern::for_paths(component)?;
        let parents = std::mem::take(&mut matches);
        for parent in parents.iter().filter(|entry| entry.kind == EntryKind::Directory) {
            let names = tree.names(&parent.path).map_err(unreadable(&parent.path))?;
            for name in &names {
                if !pattern.matches(&String::from_utf8_lossy(name)) {
                    continue;
                }
                let path = join(&parent.path, name);
                if let Some(entry) = lookup(tree, &path)? {
                    matches.push(Entry { path, ..entry });
                }
            }
        }
    }
    Ok(matches.into_iter().map(|entry| entry.path).collect())
}

/// Returns the selected entries below the directory `top`, parents first, with paths relative to it.
fn walk(tree: &dyn Tree, top: &[u8], excludes: &Matcher, include: Option<&Pattern>) -> Result<Vec<Entry>, BuildError> {
    // A stack of the paths to visit. Children are pushed in reverse, so that they are visited in sorted order.
    let mut pending = reversed_children(tree, top, &[])?;
    let mut entries = Vec::new();
    // The directories that are not selected themselves, but may contain something that is. Those that are still in this
    // set at the end are dropped from the result.
    let mut unconfirmed = HashSet::new();
    while let Some(path) = pending.pop() {
        let Some(entry) = lookup(tree, &join(top, &path))? else {
            continue;
        };
        let text = String::from_utf8_lossy(&path);
        let is_included = include.is_none_or(|pattern| pattern.matches_path_or_parent(&text));
        let is_excluded = excludes.excludes(&text);
        let may_include_below = || is_included || include.is_some_and(|pattern| pattern.may_match_below(&text));
        let may_keep_below = || !is_excluded || excludes.has_exceptions_below(&text);
        let descends = entry.kind == EntryKind::Directory && may_include_below() && may_keep_below();
        if descends {
            pending.extend(reversed_children(tree, top, &path)?);
        }
        if is_included && !is_excluded {
            // The entry is selected, so the directories that lead to it are kept too.
            let mut parent = parent_of(&path);
            while unconfirmed.remove(parent) {
                parent = parent_of(parent);
            }
        } else if descends {
            unconfirmed.insert(path.clone());
        } else {
            continue;
        }
        entries.push(Entry { path, ..entry });
    }
    entries.retain(|entry| !unconfirmed.contains(&entry.path));
    Ok(entries)
}

/// Lists the directory `path` in reverse order. `path` and the results are relative to `top`.
fn reversed_children(tree: &dyn Tree, top: &[u8], path: &[u8]) -> Result<Vec<Vec<u8>>, BuildError> {
    let directory = join(top, path);
    let names = tree.names(&directory).map_err(unreadable(&directory))?;
    Ok(names.iter().rev().map(|name| join(path, name)).collect())
}

/// Returns a function for `map_err` that reports a failure to read `path`.
pub(crate) fn unreadable(path: &[u8]) -> impl FnOnce(io::Error) -> BuildError {
    move |error| BuildError::io(format!("read {}", rooted(path).display()))(error)
}

impl Tree for Root {
    fn entry(&self, path: &[u8]) -> io::Result<Entry> {
        self.lstat(&rooted(path))
    }

    fn names(&self, directory: &[u8]) -> io::Result<Vec<Vec<u8>>> {
        Ok(self
            .list(&rooted(directory))?
            .into_iter()
            .map(OsStringExt::into_vec)
            .collect())
    }

    fn open(&self, path: &[u8]) -> io::Result<Box<dyn Read + Send + '_>> {
        Ok(Box::new(self.open_file(&rooted(path))?))
    }

    fn digest(&self, path: &[u8]) -> io::Result<[u8; 32]> {
        let mut file = self.open_file(&rooted(path))?;
        let mut hasher = Sha256::new();
        let mut buffer = vec![0; BUFFER_BYTES];
        loop {
            match file.read(&mut buffer)? {
                0 => return Ok(hasher.finalize().into()),
                count => hasher.update(&buffer[..count]),
            }
        }
    }

    fn inode(&self, path: &[u8]) -> io::Result<Option<(u64, u64)>> {
        let metadata = self.open_file(&rooted(path))?.metadata()?;
        Ok((metadata.nlink() > 1).then(|| (metadata.dev(), metadata.ino())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spool::tests::context;

    const FILES: [&str; 7] = [
        "a.txt=a",
        "b.md=b",
        "src/x.rs=x",
        "src/sub/y.rs=y",
        "src/doc/z.md",
        "empty/",
        "link->src",
    ];

    /// Returns each selection as `name[contents]`.
    fn selected(path: &str, include: Option<&str>, excludes: &[&str]) -> Result<String, BuildError> {
        let excludes = excludes.iter().map(|text| (*text).to_owned()).collect();
        let query = Query {
            path: path.to_owned(),
            include: include.map(str::to_owned),
            excludes,
        };
        let describe = |selection: &Selection| {
            let contents: Vec<String> = selection.contents.iter().map(Entry::display_path).collect();
            format!("{}[{}]", String::from_utf8_lossy(&selection.name), contents.join(" "))
        };
        Ok(select(&context(&FILES).unwrap(), &query)?
            .iter()
            .map(describe)
            .collect())
    }

    #[test]
    fn wildcards_match_per_component_and_only_the_top_symlink_is_followed() {
        assert_eq!(selected("*.*", None, &[]).unwrap(), "a.txt[]b.md[]");
        assert_eq!(selected("*/*.rs", None, &[]).unwrap(), "x.rs[]");
        assert_eq!(selected("link/*.rs", None, &[]).unwrap(), "x.rs[]");
        assert_eq!(
            selected("link", None, &[]).unwrap(),
            "link[doc doc/z.md sub sub/y.rs x.rs]"
        );
        assert_eq!(selected("", None, &["src"]).unwrap(), "[a.txt b.md empty link]");
        assert_eq!(selected("*.none", None, &[]).unwrap(), "");
        assert_eq!(
            selected("src/none", None, &[]).unwrap_err().message,
            "stat src/none: file does not exist"
        );
    }

    #[test]
    fn a_literal_query_has_no_wildcards() {
        let files = context(&["[id]", "i", "a*?", "abc"]).unwrap();
        for name in ["[id]", "a*?"] {
            let found = select(&files, &Query::literal(name)).unwrap();
            assert_eq!(
                found
                    .iter()
                    .map(|selection| selection.name.as_slice())
                    .collect::<Vec<_>>(),
                [name.as_bytes()]
            );
        }
    }

    #[test]
    fn filters_keep_only_the_directories_that_lead_to_a_match() {
        assert_eq!(
            selected("", Some("**/*.rs"), &[]).unwrap(),
            "[src src/sub src/sub/y.rs src/x.rs]"
        );
        assert_eq!(selected("src", Some("doc"), &[]).unwrap(), "src[doc doc/z.md]");
        assert_eq!(selected("src", None, &["*", "!*/*.md"]).unwrap(), "src[doc doc/z.md]");
        assert_eq!(selected("*.*", None, &["*.md"]).unwrap(), "a.txt[]");
        assert_eq!(
            selected("src", Some("none"), &[]).unwrap_err().kind,
            ErrorKind::NotFound
        );
    }

    #[test]
    fn the_digest_covers_exactly_the_selected_names_and_content() {
        let digest_of = |files: &[&str]| {
            let context = context(files).unwrap();
            let query = Query {
                path: "d".to_owned(),
                ..Query::default()
            };
            digest(&context, &select(&context, &query).unwrap()).unwrap()
        };
        let original = digest_of(&["d/a=1", "d/b=2"]);
        assert_eq!(digest_of(&["other=3", "d/b=2", "d/a=1"]), original);
        for changed in [
            &["d/a=2", "d/b=1"][..],
            &["d/a=1", "d/c=2"],
            &["d/a=1", "d/b->2"],
            &["d/a=1", "d/b=2", "d/e/"],
        ] {
            assert_ne!(digest_of(changed), original, "{changed:?}");
        }
    }

    #[test]
    fn a_wildcard_needs_its_directory_and_the_targets_of_its_matches() {
        assert_eq!(
            selected("target/*.jar", None, &[]).unwrap_err().message,
            "stat target: file does not exist"
        );
        assert_eq!(selected("empty/*.jar", None, &[]).unwrap(), "");
        let files = context(&["lib.so->lib.so.2", "lib.so.1"]).unwrap();
        let error = select(
            &files,
            &Query {
                path: "lib.so*".to_owned(),
                ..Query::default()
            },
        )
        .unwrap_err();
        assert_eq!(error.message, "stat lib.so: file does not exist");
    }
}
