//! The paths of a project, and the names of the objects that stand for them. A name depends only on the stack and on the
//! relative path, so every checkout finds the same objects. Changing how names are made would orphan data.

use std::path::{Component, Path, PathBuf};

use sha2::{Digest, Sha256};
use shoal_compose::Stack;
use shoal_syntax::hex;

/// A project's directory on this machine.
#[derive(Clone, Debug)]
pub struct Directory {
    pub stack: String,
    /// The absolute path, without `.` and `..`.
    pub path: PathBuf,
}

impl Directory {
    #[must_use]
    pub fn of(stack: &Stack) -> Self {
        Self {
            stack: stack.name.clone(),
            path: normalize(&stack.directory),
        }
    }

    /// Returns the deepest directory that contains both the project and a normalized path.
    #[must_use]
    pub fn base_of(&self, path: &Path) -> &Path {
        self.path
            .ancestors()
            .find(|base| path.starts_with(base))
            .unwrap_or(&self.path)
    }

    /// Returns a normalized path as a Compose file would write it: `./data` or `../shared`.
    #[must_use]
    pub fn relative(&self, path: &Path) -> PathBuf {
        let base = self.base_of(path);
        let depth = base.components().count();
        let mut relative: PathBuf = self
            .path
            .components()
            .skip(depth)
            .map(|_| Component::ParentDir)
            .collect();
        if base == self.path {
            relative.push(".");
        }
        relative.extend(path.components().skip(depth));
        relative
    }

    /// Names the config or secret that carries a file.
    pub(crate) fn inline_name(&self, path: &Path, is_writable: bool) -> String {
        self.name(path, if is_writable { "writable file" } else { "file" })
    }

    /// Names an object of the stack that stands for a path. `kind` only enters the digest, so that each kind of object
    /// gets another name.
    pub(crate) fn name(&self, path: &Path, kind: &str) -> String {
        name_for(
            &format!("{}_", self.stack),
            &self.relative(path).to_string_lossy(),
            kind,
        )
    }
}

/// The length of the digest that ends a name.
const DIGEST_BYTES: usize = 5;

/// Returns a name made of the prefix, the readable end of the path, and a digest that makes it unique. For example, the
/// prefix `shop_` and the path `./data/db` give `shop_data-db-DIGEST`.
pub(crate) fn name_for(prefix: &str, path: &str, kind: &str) -> String {
    const READABLE_LENGTH: usize = 20;
    let words: Vec<&str> = path
        .split(|character: char| !character.is_ascii_alphanumeric())
        .filter(|word| !word.is_empty())
        .collect();
    let words = if words.is_empty() {
        "project".to_owned()
    } else {
        words.join("-")
    };
    let readable = words[words.len().saturating_sub(READABLE_LENGTH)..].trim_start_matches('-');
    let digest = Sha256::digest(format!("{prefix}\0{path}\0{kind}"));
    format!("{prefix}{readable}-{}", hex::encode(&digest[..DIGEST_BYTES]))
}

/// Returns a digest of 16 hexadecimal digits, for labels that only have to tell values apart.
pub(crate) fn short_digest(text: &str) -> String {
    hex::encode(&Sha256::digest(text)[..8])
}

/// Removes `.` and `..` from an absolute path without reading the disk, as Compose does.
#[must_use]
pub fn normalize(path: &Path) -> PathBuf {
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
pub(crate) fn overlap(left: &Path, right: &Path) -> bool {
    left.starts_with(right) || right.starts_with(left)
}
