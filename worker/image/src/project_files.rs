//! Makes one-layer images from the files of a stack's project, and deletes those that nothing uses.
//!
//! The configuration has only the stack's name and the digest of the archive, so every manager derives the same ID without
//! seeing the files. The sender chooses no name or setting. An archive is checked before it is unpacked, so that it cannot
//! take much more space than its own size.

use std::collections::BTreeMap;
use std::io::{BufReader, Read};

use shoal_syntax::human::byte_size;
use shoal_syntax::project_files::{BYTES_MAX, ENTRIES_MAX, REPOSITORY};
use tokio::io::{AsyncRead, AsyncReadExt as _};

use super::{
    archive::{Compression, EntryKind, TarReader, create::split, entry::display_path, layer::WHITEOUT},
    config::PullOrigin,
    digest::Digest,
    error::ImageError,
    index::{Image, Snapshot},
    install::{self, Blob, ImageSource, Installer, StagedImage},
    limits,
    record::{ConfigDocument, ImageRecord},
    reference::Reference,
    removal::Pruned,
    store::{ImageStore, Inner},
};

/// The image label that names the stack.
const OWNER_LABEL: &str = "shoal-project-files";

/// Identifies the files of one stack.
#[derive(Debug, Clone)]
pub struct ProjectFiles {
    pub stack: String,
    /// The digest of their uncompressed tar archive.
    pub archive: Digest,
}

impl ProjectFiles {
    /// Returns the pinned reference of their image.
    #[must_use]
    pub fn reference(&self) -> String {
        format!("{REPOSITORY}@{}", Digest::sha256(self.config().as_bytes()))
    }

    /// Returns the image configuration. Any change of this text changes the image IDs, and so restarts every service
    /// that has project files.
    fn config(&self) -> String {
        let stack = serde_json::Value::from(self.stack.as_str());
        let rootfs = format!(r#"{{"type":"layers","diff_ids":["{}"]}}"#, self.archive);
        format!(
            r#"{{"architecture":"","os":"linux","config":{{"Labels":{{"{OWNER_LABEL}":{stack}}}}},"rootfs":{rootfs}}}"#
        )
    }
}

impl ImageRecord {
    /// Returns the stack whose project files this image has.
    #[must_use]
    pub fn project_stack(&self) -> Option<&String> {
        self.config.labels.get(OWNER_LABEL)
    }
}

impl ImageStore {
    /// Creates the image of project files from their archive, or renews its grace period. `keep` names the images that
    /// the swarm needs on this host. Dropping the future cancels it.
    ///
    /// # Errors
    /// Fails if the archive is malformed, too large or has another digest, the stack has too many unused files here, or a
    /// disk operation fails.
    pub async fn add_project_files(
        &self,
        files: ProjectFiles,
        archive: impl AsyncRead + Unpin + Send + 'static,
        keep: Vec<String>,
    ) -> Result<(), ImageError> {
        self.run_job(move |installer| async move {
            // Uploads of one stack take turns, so that together they cannot exceed its limit. The table of layer locks
            // serves for this too, with a hash of the stack's name as the key.
            let lock_key = Digest::sha256(files.stack.as_bytes());
            let _turn = installer.store.inner.layer_locks.acquire(&lock_key).await;
            check_unused_size(&installer.store.snapshot(), &files.stack, &keep)?;
            // One byte beyond the limit is read, so that `install` can tell that the archive is too large.
            let tar = installer.receive(archive.take(BYTES_MAX + 1)).await?;
            install(&installer, &files, tar).await
        })
        .await
    }

    /// Deletes the project files that have been here for the grace period, unless a container uses them or `keep` names
    /// them.
    ///
    /// # Errors
    /// Fails if a disk operation fails.
    pub async fn expire_project_files(&self, keep: Vec<String>) -> Result<(), ImageError> {
        let now = time::OffsetDateTime::now_utc().unix_timestamp();
        self.blocking(move |inner| inner.expire_project_files(&keep, now)).await
    }
}

impl Inner {
    fn expire_project_files(&self, keep: &[String], now: i64) -> Result<(), ImageError> {
        let snapshot = self.index.snapshot();
        for image in unused(&snapshot, keep) {
            if now - image.stored.last_tag_time >= limits::PROJECT_FILES_GRACE_SECONDS {
                self.delete_if_unused(&image.stored, "no release has its files", &mut Pruned::default())?;
            }
        }
        Ok(())
    }
}

/// Returns the project files that `keep` does not name, and that no user has tagged.
fn unused<'a>(snapshot: &'a Snapshot, keep: &[String]) -> Vec<&'a Image> {
    let mut images: Vec<&Image> = snapshot.images.values().map(AsRef::as_ref).collect();
    images.retain(|image| owner_of(image).is_some() && has_no_other_name(snapshot, image));
    if !images.is_empty() {
        let keep = snapshot.find_all(keep);
        images.retain(|image| !keep.contains(&image.stored.id));
    }
    images
}

/// Returns the stack whose project files the image has.
fn owner_of(image: &Image) -> Option<&str> {
    image.document.config.labels.get(OWNER_LABEL).map(String::as_str)
}

/// Returns whether the image has exactly one name, and that is in the repository of project files.
fn has_no_other_name(snapshot: &Snapshot, image: &Image) -> bool {
    snapshot
        .names_of(&image.stored.id)
        .map(Reference::name)
        .eq([REPOSITORY])
}

/// Fails if the stack's unused project files already take more space than they may.
fn check_unused_size(snapshot: &Snapshot, stack: &str, keep: &[String]) -> Result<(), ImageError> {
    let mut images = unused(snapshot, keep);
    images.retain(|image| owner_of(image) == Some(stack));
    let archives = images
        .iter()
        .flat_map(|image| &image.stored.layers)
        .filter_map(|layer| layer.blob.as_ref());
    let bytes: u64 = archives
        .map(|archive| archive.size.max(limits::PROJECT_UPLOAD_BYTES_MIN))
        .sum();
    if bytes > limits::UNUSED_PROJECT_BYTES_MAX {
        let limit = byte_size(limits::UNUSED_PROJECT_BYTES_MAX);
        return Err(ImageError::UnusedProjectFiles {
            stack: stack.to_owned(),
            limit,
        });
    }
    Ok(())
}

/// Checks a received archive, unpacks it as the only layer, and stores the image.
async fn install(installer: &Installer, files: &ProjectFiles, tar: Blob) -> Result<(), ImageError> {
    if tar.length > BYTES_MAX {
        return Err(ImageError::Archive(format!(
            "it exceeds the limit of {}: mount less",
            byte_size(BYTES_MAX)
        )));
    }
    let unchecked = tar.clone();
    let checked = installer.blocking(move |_| {
        if unchecked.compression()? != Compression::Plain {
            return Err(ImageError::Archive(
                "it is compressed: send a plain tar archive".to_owned(),
            ));
        }
        check_entries(BufReader::new(install::open(&unchecked)?)).map_err(ImageError::Archive)
    });
    checked.await?;
    let chain = installer.add_tar(&installer.store.empty_chain(), tar).await?;
    if chain.diff_ids() != [files.archive.clone()] {
        let expected = &files.archive;
        return Err(ImageError::Archive(format!(
            "its digest is not {expected}: send the files again if they changed"
        )));
    }
    let config = files.config().into_bytes();
    let staged = StagedImage {
        document: ConfigDocument::parse(&config)?,
        config,
        layers: chain.layers.to_vec(),
        manifests: Vec::new(),
        names: vec![Reference::parse(&files.reference())?],
        // The image is stored as if a user had pulled it. A pull renews the time of an existing image, which restarts
        // its grace period, and a user's image is not collected when the disk fills up.
        source: ImageSource::Registry(PullOrigin::User),
    };
    installer.finish(staged).await.map(drop)
}

/// Checks that each entry creates exactly one file: no entry is a whiteout, repeats a path, or implies a parent
/// directory that has no entry. Also limits the number of entries.
fn check_entries(archive: impl Read) -> Result<(), String> {
    let mut reader = TarReader::new(archive);
    let mut kinds = BTreeMap::new();
    while let Some(entry) = reader.next_entry().map_err(|error| shoal_fs::chain(&error))? {
        let path = display_path(&entry.path);
        let Ok(mut parts) = split(&entry.path) else {
            return Err(format!("the path {path:?} is not valid"));
        };
        let key = parts.join(&b'/');
        let Some(name) = parts.pop() else { continue };
        if name.starts_with(WHITEOUT) {
            return Err(format!(
                "an image cannot have the file {path:?}, whose name starts with .wh.: rename it"
            ));
        }
        if !parts.is_empty() && kinds.get(&parts.join(&b'/')) != Some(&EntryKind::Directory) {
            return Err(format!("{path:?} comes before the entry of its directory"));
        }
        let is_repeated = kinds.insert(key, entry.kind).is_some();
        if is_repeated {
            return Err(format!("it has {path:?} twice"));
        }
        if kinds.len() > ENTRIES_MAX {
            return Err(format!("it has more than {ENTRIES_MAX} files: mount less"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use super::*;
    use crate::StoreConfig;

    /// A path that ends in a slash is a directory.
    fn archive(paths: &[&str]) -> Vec<u8> {
        let mut builder = tar::Builder::new(Vec::new());
        for path in paths {
            let mut header = tar::Header::new_gnu();
            header.set_entry_type(if path.ends_with('/') {
                tar::EntryType::Directory
            } else {
                tar::EntryType::Regular
            });
            header.set_size(0);
            header.set_mode(0o755);
            builder.append_data(&mut header, path, std::io::empty()).unwrap();
        }
        builder.into_inner().unwrap()
    }

    #[test]
    fn each_entry_must_create_one_file() {
        check_entries(&*archive(&["./", "a/", "a/b", "c"])).unwrap();
        for (paths, reason) in [
            (&["a/b"][..], "before the entry"),
            (&["a", "a/b"], "before the entry"),
            (&["a/", "a"], "twice"),
            (&[".wh.a"], "rename it"),
        ] {
            assert!(
                check_entries(&*archive(paths)).unwrap_err().contains(reason),
                "{paths:?}"
            );
        }
    }

    #[tokio::test]
    async fn files_have_the_announced_digest_and_expire_when_nothing_keeps_them() {
        let root = tempfile::tempdir().unwrap();
        let store = ImageStore::open(&StoreConfig {
            root: root.path().to_owned(),
            registries: Default::default(),
        })
        .unwrap();
        let bytes = archive(&["a/", "a/b"]);
        let files = ProjectFiles {
            stack: "shop".to_owned(),
            archive: Digest::sha256(&bytes),
        };
        let reference = files.reference();
        assert_ne!(
            reference,
            ProjectFiles {
                stack: "blog".to_owned(),
                ..files.clone()
            }
            .reference()
        );
        store
            .add_project_files(files.clone(), Cursor::new(archive(&["c"])), Vec::new())
            .await
            .unwrap_err();
        assert!(store.held().is_empty());

        store
            .add_project_files(files, Cursor::new(bytes), Vec::new())
            .await
            .unwrap();
        let image = store.inspect(&reference).unwrap();
        assert!(image.project_stack().unwrap() == "shop" && image.repo_tags.is_empty() && !store.held()[0].in_registry);
        let expiry = image.last_tag_time + limits::PROJECT_FILES_GRACE_SECONDS;
        store.inner.expire_project_files(&[], expiry - 1).unwrap();
        store
            .inner
            .expire_project_files(std::slice::from_ref(&reference), expiry)
            .unwrap();
        store.inspect(&reference).unwrap();
        store.inner.expire_project_files(&[], expiry).unwrap();
        store.inspect(&reference).unwrap_err();
    }
}
