//! The paths of a project, and the names of the objects that stand for them. A name depends only on the stack and on the
//! relative path, so every checkout finds the same objects. Changing how names are made would orphan data.

use shoal_compose::Stack;
use std::path::{Component, Path, PathBuf};

use sha2::{Digest, Sha256};
use shoal_api::types::{Mount, MountType, ServiceSpec};
use shoal_syntax::hex;

/// A project's directory on this machine.
#[derive(Debug)]
pub(super) struct Directory {
    pub(super) stack: String,
    /// Normalized.
    pub(super) path: PathBuf,
}

impl Directory {
    pub(super) fn of(stack: &Stack) -> Self {
        Self { stack: stack.name.clone(), path: normalize(&stack.directory) }
    }

    /// Returns the deepest directory that contains both the project and a normalized path.
    pub(super) fn base_of(&self, path: &Path) -> &Path {
        self.path.ancestors().find(|base| path.starts_with(base)).unwrap_or(&self.path)
    }

    /// Returns a normalized path as a file would write it: `./data` or `../shared`.
    pub(super) fn relative(&self, path: &Path) -> PathBuf {
        let base = self.base_of(path);
        let depth = base.components().count();
        let mut relative: PathBuf = self.path.components().skip(depth).map(|_| Component::ParentDir).collect();
        if base == self.path {
            relative.push(".");
        }
        relative.extend(path.components().skip(depth));
        relative
    }

    /// Names the volume that was filled from a file or a directory.
    pub(super) fn volume_name(&self, path: &Path, is_file: bool) -> String {
        self.name(path, if is_file { "file volume" } else { "volume" })
    }

    /// Names the config or secret that carries a file.
    pub(super) fn copy_name(&self, path: &Path, is_writable: bool) -> String {
        self.name(path, if is_writable { "writable file" } else { "file" })
    }

    fn name(&self, path: &Path, kind: &str) -> String {
        name_for(&format!("{}_", self.stack), &self.relative(path).to_string_lossy(), kind)
    }
}

const DIGEST_BYTES: usize = 5;

/// Returns a name made of the prefix, the readable end of the path, and a digest that makes it unique.
pub(super) fn name_for(prefix: &str, path: &str, kind: &str) -> String {
    const READABLE_LENGTH: usize = 20;
    let words: Vec<&str> = path.split(|it: char| !it.is_ascii_alphanumeric()).filter(|it| !it.is_empty()).collect();
    let words = if words.is_empty() { "project".to_owned() } else { words.join("-") };
    let readable = words[words.len().saturating_sub(READABLE_LENGTH)..].trim_start_matches('-');
    let digest = Sha256::digest(format!("{prefix}\0{path}\0{kind}"));
    format!("{prefix}{readable}-{}", hex::encode(&digest[..DIGEST_BYTES]))
}

/// Removes `.` and `..` from an absolute path without reading the disk, as Compose does.
pub(super) fn normalize(path: &Path) -> PathBuf {
    let mut normal = PathBuf::new();
    for part in path.components() {
        if part == Component::ParentDir {
            normal.pop();
        } else {
            normal.push(part);
        }
    }
    normal
}

/// Returns whether one path contains the other.
pub(super) fn overlap(one: &Path, other: &Path) -> bool {
    one.starts_with(other) || other.starts_with(one)
}

pub(super) fn mounts(spec: &ServiceSpec) -> impl Iterator<Item = &Mount> {
    spec.task_template.container_spec.iter().flat_map(|container| &container.mounts)
}

pub(super) fn binds(spec: &ServiceSpec) -> impl Iterator<Item = &Mount> {
    mounts(spec).filter(|mount| mount.kind == Some(MountType::Bind))
}

/// Returns the paths in the container that have a mount, a config or a secret.
pub(super) fn targets(spec: &ServiceSpec) -> Vec<PathBuf> {
    let mut targets: Vec<PathBuf> = mounts(spec).map(|mount| PathBuf::from(&mount.target)).collect();
    if let Some(container) = &spec.task_template.container_spec {
        let configs = container.configs.iter().flat_map(|config| &config.file);
        targets.extend(configs.map(|file| Path::new("/").join(&file.name)));
        let secrets = container.secrets.iter().flat_map(|secret| &secret.file);
        targets.extend(secrets.map(|file| Path::new("/run/secrets").join(&file.name)));
    }
    targets.iter().map(|target| normalize(target)).collect()
}

/// Returns the value of a volume's label.
pub(super) fn volume_label<'a>(mount: &'a Mount, key: &str) -> Option<&'a String> {
    mount.volume_options.as_ref()?.labels.get(key)
}
