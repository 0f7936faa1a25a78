//! Names and describes the *copies*: the volumes that stand in for a project's paths in the swarm.
//!
//! A stack normally has one copy, whose root stands for the project's directory, and which has only the mounted paths.
//! A path gets a volume of its own if it is outside that directory, or if its services cannot run where the other
//! services do. Shoal versions before format version 17 gave every path its own volume, and those *old* volumes stay in
//! use.
//!
//! A *local path* is a path of the checkout, and an *inner path* is its place in the volume. The volume's *record* says
//! which files were last sent to it.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use shoal_api::types::Mount;
use shoal_syntax::label::FILL_FROM;

use crate::directory::{Directory, name_for, normalize, overlap};
use crate::facts::{CopyOnNode, SwarmFacts};
use crate::sent_record::SentRecord;
use crate::spec::{mounts, target_path, targets, volume_label};

/// The name of a mounted file or directory in its image or volume. It is not stored as the root, because the root could
/// not have its mode and owner.
pub const TOP: &str = "files";

/// What follows the stack's name in the name of a copy's volume.
const INFIX: &str = "_files-";

/// The length of the digest with which [`name_for`] ends a name.
const DIGEST_DIGITS: usize = 10;

/// A volume that stands for a local path, and for the paths below it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CopyVolume {
    /// The local path that the volume stands for.
    pub root: PathBuf,
    pub name: String,
    layout: Layout,
}

/// Where in the volume its local root is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Layout {
    /// The root is at [`TOP`], beside the record.
    Recorded,
    /// From before format version 17: a file, at [`TOP`].
    OldFile,
    /// From before format version 17: a directory, which is the volume's root.
    OldDirectory,
}

/// Returns the stack that a volume with this name would be a copy for.
#[must_use]
pub fn stack_of_copy(volume: &str) -> Option<&str> {
    split_name(volume).map(|(stack, _)| stack)
}

/// Splits the name of a current or an old copy, `STACK_WORDS-DIGEST`, into the stack and the words.
pub(crate) fn split_name(volume: &str) -> Option<(&str, &str)> {
    let (rest, digest) = volume.rsplit_once('-')?;
    let is_digest = digest.len() == DIGEST_DIGITS && digest.bytes().all(|byte| byte.is_ascii_hexdigit());
    if is_digest { rest.rsplit_once('_') } else { None }
}

impl CopyVolume {
    /// Returns the volume that this version of Shoal makes for a local path.
    pub(crate) fn new(directory: &Directory, root: &Path) -> Self {
        let prefix = format!("{}{INFIX}", directory.stack);
        let name = name_for(&prefix, &directory.relative(root).to_string_lossy(), "copy");
        Self {
            root: root.to_owned(),
            name,
            layout: Layout::Recorded,
        }
    }

    /// Returns the three volumes that may stand for this root: the old one for a file, the old one for a directory, and
    /// the current one. The texts "file volume" and "volume" enter the digests in the old names, so they must not
    /// change.
    pub(crate) fn named_after(directory: &Directory, root: &Path) -> [Self; 3] {
        let old = |kind, layout| Self {
            root: root.to_owned(),
            name: directory.name(root, kind),
            layout,
        };
        [
            old("file volume", Layout::OldFile),
            old("volume", Layout::OldDirectory),
            Self::new(directory, root),
        ]
    }

    /// Returns the volume with this name, if it stands for one of the `roots`.
    pub(crate) fn with_name(
        directory: &Directory,
        name: &str,
        roots: impl IntoIterator<Item = impl AsRef<Path>>,
    ) -> Option<Self> {
        let mut candidates = roots
            .into_iter()
            .flat_map(|root| Self::named_after(directory, root.as_ref()));
        candidates.find(|copy| copy.name == name)
    }

    /// Returns the path in the volume for a local path at or below the root.
    #[must_use]
    pub fn inner_path(&self, local: &Path) -> PathBuf {
        let mut inner = match self.layout {
            Layout::OldDirectory => PathBuf::new(),
            Layout::Recorded | Layout::OldFile => PathBuf::from(TOP),
        };
        inner.extend(local.strip_prefix(&self.root).unwrap_or(local));
        inner
    }

    /// Returns [`Self::inner_path`] as text, the form in which records and requests name a path.
    #[must_use]
    pub fn key(&self, local: &Path) -> String {
        self.inner_path(local).display().to_string()
    }

    /// Returns the local path for a path in the volume.
    #[must_use]
    pub fn local_path(&self, inner: &str) -> PathBuf {
        let inner = Path::new(inner);
        let below_root = inner.strip_prefix(self.inner_path(&self.root)).unwrap_or(inner);
        normalize(&self.root.join(below_root))
    }

    /// Returns whether the volume can stand for `path`, which is a file now. Shoal versions before format version 17
    /// took a missing path for a directory and made it the volume's root, which cannot become a file.
    pub(crate) fn can_hold_file(&self, path: &Path) -> bool {
        self.layout != Layout::OldDirectory || self.root != path
    }

    /// Returns whether a client from before format version 17 has made the volume.
    pub(crate) fn is_old(&self) -> bool {
        self.layout != Layout::Recorded
    }

    /// Returns whether a node has the volume, or a deployed service mounts it.
    pub(crate) fn exists_in(&self, swarm: &SwarmFacts) -> bool {
        swarm.volumes.iter().any(|record| record.name == self.name) || self.deployed_mounts(swarm).next().is_some()
    }

    /// Returns the IDs of the nodes on which services use the volume.
    #[must_use]
    pub fn nodes<'a>(&self, swarm: &'a SwarmFacts) -> Vec<&'a str> {
        let records = swarm.volumes.iter().filter(|record| record.name == self.name);
        let in_use = records.filter(|record| record.current && !record.node_removed);
        let mut nodes: Vec<&str> = in_use.map(|record| record.node_id.as_str()).collect();
        nodes.sort_unstable();
        nodes.dedup();
        nodes
    }

    /// Returns what each node that was asked has of the volume.
    pub fn on_nodes<'a>(&self, swarm: &'a SwarmFacts) -> impl Iterator<Item = &'a CopyOnNode> {
        swarm.copies.iter().filter(|copy| copy.volume == self.name)
    }

    /// Returns the record of sent files from the first node that has one.
    pub(crate) fn record<'a>(&self, swarm: &'a SwarmFacts) -> Option<&'a SentRecord> {
        self.on_nodes(swarm).find_map(|copy| copy.record.as_ref())
    }

    /// Returns the deployed services' mounts of the volume.
    pub(crate) fn deployed_mounts<'a>(&self, swarm: &'a SwarmFacts) -> impl Iterator<Item = &'a Mount> {
        swarm
            .services
            .iter()
            .flat_map(|service| mounts(&service.spec))
            .filter(|mount| mount.source == self.name)
    }

    /// Returns whether a deployed service mounts exactly this local path from the volume.
    pub(crate) fn has_deployed_mount(&self, path: &Path, swarm: &SwarmFacts) -> bool {
        self.deployed_mounts(swarm)
            .any(|mount| self.mounted_path(mount) == path)
    }

    /// Returns the local path that a mount of this volume stands for.
    pub(crate) fn mounted_path(&self, mount: &Mount) -> PathBuf {
        self.local_path(mount.volume_options.as_ref().map_or("", |options| &options.subpath))
    }

    /// Returns the local paths over which a deployed service mounts something else, inside its mount of this volume.
    pub(crate) fn mount_points(&self, swarm: &SwarmFacts) -> BTreeSet<PathBuf> {
        let mut mount_points = BTreeSet::new();
        for service in &swarm.services {
            for outer in mounts(&service.spec).filter(|mount| mount.source == self.name) {
                for target in targets(&service.spec) {
                    if let Ok(below) = target.strip_prefix(target_path(outer))
                        && !below.as_os_str().is_empty()
                    {
                        mount_points.insert(self.mounted_path(outer).join(below));
                    }
                }
            }
        }
        mount_points
    }

    /// Returns the image from which the deployed services fill the volume if their node lacks it.
    pub(crate) fn fill_image<'a>(&self, swarm: &'a SwarmFacts) -> Option<&'a String> {
        self.deployed_mounts(swarm)
            .find_map(|mount| volume_label(mount, FILL_FROM))
    }

    /// Returns the local paths for which the volume has data that a service may have written.
    pub(crate) fn written_paths(&self, swarm: &SwarmFacts) -> Vec<PathBuf> {
        let writable = self.deployed_mounts(swarm).filter(|mount| !mount.read_only);
        let mut written: Vec<PathBuf> = writable.map(|mount| self.mounted_path(mount)).collect();
        match self.record(swarm) {
            Some(record) => {
                let paths = record.paths.iter().filter(|(_, path)| path.is_written);
                written.extend(paths.map(|(inner, _)| self.local_path(inner)));
            }
            // Without a record, nothing tells which parts of an existing volume have data, so all of it counts as
            // written.
            None if self.is_old() || self.on_nodes(swarm).next().is_some() => written.push(self.root.clone()),
            None => {}
        }
        written
    }

    /// Returns whether the volume has data that services may have written to the path, or to something below it.
    pub(crate) fn holds(&self, path: &Path, swarm: &SwarmFacts) -> bool {
        path.starts_with(&self.root) && self.written_paths(swarm).iter().any(|written| overlap(path, written))
    }
}
