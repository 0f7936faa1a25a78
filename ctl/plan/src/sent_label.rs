//! Reads and writes the labels `shoal.sent-paths` and `shoal.checkout`, which record the origin of a service's files.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use shoal_api::types::ServiceSpec;
use shoal_syntax::label::{CHECKOUT, SENT_PATHS};

use crate::directory::{normalize, short_digest};
use crate::facts::Input;

/// A value of the label `shoal.sent-paths`: a local path whose content was sent with a release.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SentPath {
    /// As a file would write it, such as `./conf`.
    pub(crate) path: PathBuf,
    /// A digest of the path and the checkout's identity, which only the checkout that sent the path can derive.
    pub(crate) key: String,
    /// See [`crate::Disk::fingerprint`]. It is empty if the service has no label.
    pub(crate) fingerprint: String,
}

/// The content of the label `shoal.sent-paths`, by each mount's target.
pub(crate) type SentPaths = BTreeMap<String, SentPath>;

impl SentPath {
    pub(crate) fn new(input: Input<'_>, relative: &Path, fingerprint: String) -> Self {
        Self {
            path: relative.to_owned(),
            key: key_of(input, relative),
            fingerprint,
        }
    }

    pub(crate) fn is_from_this_checkout(&self, input: Input<'_>) -> bool {
        self.key == key_of(input, &self.path)
    }

    pub(crate) fn local_path(&self, input: Input<'_>) -> PathBuf {
        normalize(&input.stack.directory.join(&self.path))
    }
}

/// Returns `None` if the service lacks the label. A malformed label counts as empty.
pub(crate) fn read_label(spec: &ServiceSpec) -> Option<SentPaths> {
    spec.labels
        .get(SENT_PATHS)
        .map(|label| serde_json::from_str(label).unwrap_or_default())
}

/// Records the `sent` paths and this checkout's ID in the service's labels. Removes both labels if no path was sent.
pub(crate) fn set_labels(spec: &mut ServiceSpec, input: Input<'_>, sent: &SentPaths) {
    spec.labels.remove(SENT_PATHS);
    spec.labels.remove(CHECKOUT);
    if !sent.is_empty() {
        spec.labels
            .insert(SENT_PATHS.to_owned(), serde_json::to_string(sent).unwrap_or_default());
        spec.labels.insert(CHECKOUT.to_owned(), checkout(input));
    }
}

/// Returns the ID of this checkout in labels and records.
pub(crate) fn checkout(input: Input<'_>) -> String {
    short_digest(&identity(input))
}

/// Returns whether this checkout has deployed the service, or the service does not say which one has. In Compose, a
/// container keeps the paths of the directory from which it was created.
pub(crate) fn is_from_this_checkout(input: Input<'_>, spec: &ServiceSpec) -> bool {
    spec.labels
        .get(CHECKOUT)
        .is_none_or(|origin| *origin == checkout(input))
}

fn key_of(input: Input<'_>, relative: &Path) -> String {
    short_digest(&format!("{}\0{}", identity(input), relative.display()))
}

/// Returns the identity of the checkout's directory. The swarm stores only digests of it.
fn identity(input: Input<'_>) -> String {
    input
        .disk
        .identity(&normalize(&input.stack.directory))
        .unwrap_or_default()
}
