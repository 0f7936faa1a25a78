//! Writes selected files into a root file system, with the destination rules of `COPY` and `ADD`. Everything blocks.
//!
//! The kernel resolves every destination inside the root, so a symlink in an image cannot redirect a write to the host.

use std::collections::HashMap;
use std::io::{self, BufReader, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use shoal_image::archive::{Entry, EntryKind, ExtractOptions, Extractor, Root, TarReader, decoder};
use tokio_util::sync::CancellationToken;

use crate::context::new_entry;
use crate::error::BuildError;
use crate::limits::BUFFER_BYTES;
use crate::paths::{join, rooted};
use crate::plan::Chmod;
use crate::select::{Selection, Tree, unreadable};

pub(super) struct Writer<'a> {
    pub(super) root: &'a Root,
    /// The user and group ID that every entry gets, as do the directories that are created for them.
    pub(super) owner: Option<(u32, u32)>,
    pub(super) chmod: Option<&'a Chmod>,
    /// Lets a copied file replace a directory, and the reverse.
    pub(super) replaces: bool,
    pub(super) cancel: &'a CancellationToken,
}

/// The state of one call of [`Writer::copy`].
struct CopyState<'a> {
    tree: &'a dyn Tree,
    extractor: Extractor<'a>,
    /// For each source inode with several hard links, the first path that was written. The other names become links to
    /// it.
    first_paths: HashMap<(u64, u64), Vec<u8>>,
}

impl<'a> Writer<'a> {
    pub(super) fn new(root: &'a Root, cancel: &'a CancellationToken) -> Self {
        Self {
            root,
            owner: None,
            chmod: None,
            replaces: false,
            cancel,
        }
    }

    /// Copies a selection to `destination`. For a directory, it copies the contents. A file goes into `destination` if
    /// that is an existing directory or `into_directory` is set, and is otherwise written under that name.
    pub(super) fn copy(
        &self,
        tree: &dyn Tree,
        selection: &Selection,
        destination: &str,
        into_directory: bool,
    ) -> Result<(), BuildError> {
        let Selection { name, top, contents } = selection;
        let mut target = self.resolve(destination)?;
        let options = ExtractOptions {
            no_overwrite_dir_non_dir: !self.replaces,
            ..self.options()
        };
        let mut state = CopyState {
            tree,
            extractor: Extractor::new(self.root, Path::new("/"), options),
            first_paths: HashMap::new(),
        };
        if top.kind != EntryKind::Directory {
            if into_directory || self.is_directory(&target) {
                target = join(&target, name);
            }
            self.write_entry(&mut state, top, &top.path, target)?;
        } else {
            // Only the contents are copied: the destination never gets the source's owner or mode.
            match self.root.stat(&rooted(&target)) {
                Ok(existing) if existing.kind == EntryKind::Directory => {}
                Ok(_) => {
                    return Err(BuildError::invalid(format!(
                        "cannot copy to non-directory: {destination}"
                    )));
                }
                // The destination is missing. An octal `--chmod` applies to it too, so it is written as an entry.
                Err(_) if matches!(self.chmod, Some(Chmod::Octal(_))) => {
                    let directory = new_entry(EntryKind::Directory, "");
                    self.write_entry(&mut state, &directory, &top.path, target.clone())?;
                }
                Err(_) => self.create_directories(destination)?,
            }
            for entry in contents {
                let path = join(&target, &entry.path);
                if !self.is_link_to_directory(entry, &path) {
                    self.write_entry(&mut state, entry, &join(&top.path, &entry.path), path)?;
                }
            }
        }
        Ok(state.extractor.finish()?)
    }

    /// Writes the entry that is at `source` in the tree to `path` in the root.
    fn write_entry(
        &self,
        state: &mut CopyState<'_>,
        entry: &Entry,
        source: &[u8],
        path: Vec<u8>,
    ) -> Result<(), BuildError> {
        self.check_cancelled()?;
        let mut entry = Entry { path, ..entry.clone() };
        if let Some(chmod) = self.chmod
            && entry.kind != EntryKind::Symlink
        {
            entry.mode = chmod.apply(entry.mode, entry.kind == EntryKind::Directory);
        }
        if entry.kind != EntryKind::File {
            return Ok(state.extractor.add(&entry, io::empty())?);
        }
        if let Some(inode) = state.tree.inode(source).map_err(unreadable(source))? {
            if let Some(first_path) = state.first_paths.get(&inode) {
                let link = Entry {
                    kind: EntryKind::HardLink,
                    link: first_path.clone(),
                    size: 0,
                    ..entry
                };
                return Ok(state.extractor.add(&link, io::empty())?);
            }
            state.first_paths.insert(inode, entry.path.clone());
        }
        let content = state.tree.open(source).map_err(unreadable(source))?;
        Ok(state.extractor.add(&entry, content)?)
    }

    /// Extracts the selection into `destination` if it is a tar archive, which may be compressed. Returns whether it is.
    pub(super) fn unpack(&self, tree: &dyn Tree, selection: &Selection, destination: &str) -> Result<bool, BuildError> {
        let source = &selection.top.path;
        if selection.top.kind != EntryKind::File {
            return Ok(false);
        }
        let Ok(input) = decoder(tree.open(source).map_err(unreadable(source))?) else {
            return Ok(false);
        };
        let mut archive = TarReader::new(BufReader::with_capacity(BUFFER_BYTES, input));
        // Only reading the first header shows whether the file is a tar archive. Its error matters only if so.
        let first = archive.next_entry();
        if !archive.is_tar() {
            return Ok(false);
        }
        self.create_directories(destination)?;
        // With the destination as the root, no symlink leads out of it.
        let root = self.root.handle(Path::new(destination)).map(Root::from);
        let root = root.map_err(BuildError::io(format!("open {destination}")))?;
        let mut extractor = Extractor::new(&root, Path::new("/"), self.options());
        let malformed = |error: &dyn std::error::Error| {
            BuildError::invalid(format!(
                "failed to extract {}: {}",
                selection.top.display_path(),
                shoal_fs::chain(error)
            ))
        };
        let mut next = first.map_err(|error| malformed(&error))?;
        while let Some(entry) = next {
            self.check_cancelled()?;
            // Skip an empty entry without a name. It stands for the destination, which keeps its owner and mode.
            if entry.size > 0 || !matches!(entry.path.as_slice(), b"" | b".") {
                extractor
                    .add(&entry, archive.by_ref())
                    .map_err(|error| malformed(&error))?;
            }
            next = archive.next_entry().map_err(|error| malformed(&error))?;
        }
        extractor.finish()?;
        Ok(true)
    }

    pub(super) fn create_directories(&self, path: &str) -> Result<(), BuildError> {
        let created = self
            .root
            .create_directories(Path::new(path), self.owner.unwrap_or_default(), 0o755);
        created.map_err(BuildError::io(format!("create the directory {path}")))
    }

    /// Takes an absolute or relative path, and follows symlinks.
    pub(super) fn is_directory(&self, path: &[u8]) -> bool {
        self.root
            .stat(&rooted(path))
            .is_ok_and(|entry| entry.kind == EntryKind::Directory)
    }

    /// Returns whether `entry` is a directory and `path` is a symlink to a directory, as `/lib` often is. The caller
    /// then keeps the link, and writes the directory's contents through it.
    fn is_link_to_directory(&self, entry: &Entry, path: &[u8]) -> bool {
        entry.kind == EntryKind::Directory
            && self
                .root
                .lstat(&rooted(path))
                .is_ok_and(|existing| existing.kind == EntryKind::Symlink)
            && self.is_directory(path)
    }

    /// Returns the relative path without symlinks.
    fn resolve(&self, path: &str) -> Result<Vec<u8>, BuildError> {
        let resolved: PathBuf = self
            .root
            .resolve(Path::new(path))
            .map_err(BuildError::io(format!("resolve {path}")))?;
        Ok(resolved
            .strip_prefix("/")
            .unwrap_or(&resolved)
            .as_os_str()
            .as_bytes()
            .to_vec())
    }

    fn options(&self) -> ExtractOptions {
        ExtractOptions {
            owner: self.owner,
            ..ExtractOptions::default()
        }
    }

    fn check_cancelled(&self) -> Result<(), BuildError> {
        if self.cancel.is_cancelled() {
            Err(BuildError::cancelled())
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{MetadataExt, symlink};

    use shoal_image::archive::TarWriter;

    use super::*;
    use crate::select::{Query, select};
    use crate::spool::tests::context;

    fn selection(tree: &dyn Tree, path: &str) -> Selection {
        select(
            tree,
            &Query {
                path: path.to_owned(),
                ..Query::default()
            },
        )
        .unwrap()
        .remove(0)
    }

    fn with_writer<T>(directory: &Path, owner: Option<(u32, u32)>, work: impl FnOnce(&Writer<'_>) -> T) -> T {
        work(&Writer {
            owner,
            ..Writer::new(&Root::open(directory).unwrap(), &CancellationToken::new())
        })
    }

    #[test]
    fn destinations_follow_dockers_rules_and_stay_inside_the_root() {
        let files = context(&["a=a", "dir/lib/b=b"]).unwrap();
        let outer = tempfile::tempdir().unwrap();
        let root = outer.path().join("root");
        fs::create_dir_all(root.join("usr/lib")).unwrap();
        symlink("/usr/lib", root.join("lib")).unwrap();
        symlink("..", root.join("up")).unwrap();
        with_writer(&root, Some((5, 6)), |writer| {
            for (source, destination, into_directory) in [
                ("a", "/new/file", false),
                ("a", "/usr", false),
                ("a", "/up/made", true),
                ("dir", "/", true),
                ("dir", "/copy", false),
            ] {
                writer
                    .copy(&files, &selection(&files, source), destination, into_directory)
                    .unwrap();
            }
            let error = writer
                .copy(&files, &selection(&files, "dir"), "/new/file", false)
                .unwrap_err();
            assert_eq!(error.message, "cannot copy to non-directory: /new/file");
        });
        for (path, content) in [
            ("new/file", "a"),
            ("usr/a", "a"),
            ("made/a", "a"),
            ("usr/lib/b", "b"),
            ("copy/lib/b", "b"),
        ] {
            assert_eq!(fs::read_to_string(root.join(path)).unwrap(), content, "{path}");
        }
        assert!(root.join("lib").is_symlink() && !outer.path().join("made").exists());
        assert_eq!(
            ["new", "new/file", "usr"].map(|path| fs::metadata(root.join(path)).unwrap().uid()),
            [5, 5, 0]
        );
    }

    #[test]
    fn hard_links_and_owners_of_a_stage_are_kept_and_only_archives_are_unpacked() {
        let source = tempfile::tempdir().unwrap();
        let root = tempfile::tempdir().unwrap();
        let mut archive = TarWriter::new(Vec::new());
        archive
            .append(
                &Entry {
                    size: 1,
                    uid: 3,
                    ..Entry::new(EntryKind::File, "inner")
                },
                &b"x"[..],
            )
            .unwrap();
        fs::write(source.path().join("a.tar"), archive.finish().unwrap()).unwrap();
        fs::write(source.path().join("plain"), "text ".repeat(200)).unwrap();
        fs::hard_link(source.path().join("plain"), source.path().join("same")).unwrap();
        std::os::unix::fs::chown(source.path().join("plain"), Some(9), None).unwrap();
        let tree = Root::open(source.path()).unwrap();
        with_writer(root.path(), None, |writer| {
            writer.copy(&tree, &selection(&tree, ""), "/all", false).unwrap();
            assert!(writer.unpack(&tree, &selection(&tree, "a.tar"), "/out").unwrap());
            assert!(!writer.unpack(&tree, &selection(&tree, "plain"), "/not").unwrap());
        });
        let [plain, same, inner] =
            ["all/plain", "all/same", "out/inner"].map(|path| fs::metadata(root.path().join(path)).unwrap());
        assert_eq!((plain.ino(), plain.uid(), inner.uid()), (same.ino(), 9, 3));
        assert!(!root.path().join("not").exists());
    }

    #[test]
    fn an_archive_that_cannot_be_extracted_is_not_copied_instead() {
        let source = tempfile::tempdir().unwrap();
        let root = tempfile::tempdir().unwrap();
        let mut archive = TarWriter::new(Vec::new());
        archive.append(&Entry::new(EntryKind::File, "c"), io::empty()).unwrap();
        let mut bytes = archive.finish().unwrap();
        // Makes the entry sparse. The name changes by as much as the type, so the checksum stays valid.
        (bytes[0], bytes[156]) = (b'c' - (b'S' - b'0'), b'S');
        fs::write(source.path().join("a.tar"), bytes).unwrap();
        let tree = Root::open(source.path()).unwrap();
        let result = with_writer(root.path(), None, |writer| {
            writer.unpack(&tree, &selection(&tree, "a.tar"), "/")
        });
        assert!(result.unwrap_err().message.contains("sparse files are not supported"));
    }

    #[test]
    fn an_archive_stays_below_its_destination_and_may_have_an_unnamed_entry() {
        let source = tempfile::tempdir().unwrap();
        let root = tempfile::tempdir().unwrap();
        let mut archive = TarWriter::new(Vec::new());
        let link = |name: &str, target: &str| Entry {
            link: target.into(),
            ..Entry::new(EntryKind::Symlink, name)
        };
        let file = |name: &str| Entry::new(EntryKind::File, name);
        for entry in [
            file(""),
            link("up", ".."),
            file("up/etc/a"),
            link("top", "/"),
            file("top/etc/b"),
        ] {
            archive.append(&entry, io::empty()).unwrap();
        }
        fs::write(source.path().join("a.tar"), archive.finish().unwrap()).unwrap();
        let tree = Root::open(source.path()).unwrap();
        with_writer(root.path(), None, |writer| {
            writer.unpack(&tree, &selection(&tree, "a.tar"), "/dir")
        })
        .unwrap();
        assert_eq!(
            ["dir/etc/a", "dir/etc/b", "etc"].map(|path| root.path().join(path).exists()),
            [true, true, false]
        );
    }
}
