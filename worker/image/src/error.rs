//! The crate's error type.
//!
//! Messages that Docker clients and scripts match on use Docker's wording. Errors are cheap to clone because every
//! caller that shares a pull receives the same error.

use std::{io, path::PathBuf, sync::Arc};

use super::{digest::DigestError, platform::Platform, reference::ReferenceError};

/// A source error that several callers share.
pub type SharedSource = Arc<dyn std::error::Error + Send + Sync>;

/// Error from an image operation.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum ImageError {
    #[error(transparent)]
    Reference(#[from] ReferenceError),
    #[error(transparent)]
    Digest(#[from] DigestError),
    /// The container ID is not usable as a directory name.
    #[error("invalid container id {0:?}: only letters, digits, dots, dashes and underscores are allowed")]
    ContainerId(String),
    /// An insecure registry, mirror or proxy in the configuration is malformed.
    #[error("invalid {field} {value:?}: {remedy}")]
    Configuration {
        field: &'static str,
        value: String,
        /// How to fix the value.
        remedy: &'static str,
    },
    /// A file or directory in `certs.d` is unreadable or malformed.
    #[error("failed to load registry certificates from {}: {reason}", path.display())]
    Certificate { path: PathBuf, reason: String },
    #[error("No such image: {0}")]
    NoSuchImage(String),
    /// The ID prefix matches several images.
    #[error("multiple IDs found with provided prefix: {0}")]
    AmbiguousId(String),
    /// The target of a tag operation has a digest.
    #[error("refusing to create a tag with a digest reference")]
    TagIsDigest,
    /// The image is used by a container.
    #[error("conflict: unable to delete {image} (must be forced) - image is being used by container {container}")]
    InUse {
        /// Short id of the image.
        image: String,
        /// Short id of the container.
        container: String,
    },
    /// The image's last reference cannot be removed because a container uses the image.
    #[error(
        "conflict: unable to remove repository reference {reference:?} (must force) - container {container} is using its referenced image {image}"
    )]
    NameInUse {
        reference: String,
        /// Short id of the container.
        container: String,
        /// Short id of the image.
        image: String,
    },
    /// The swarm relies on this node to keep the image.
    #[error(
        "conflict: unable to delete {0} (must be forced) - a service uses this image or can roll back to it, and it is in no registry, so the swarm keeps a spare copy on this node"
    )]
    SpareCopy(String),
    /// The image has several names.
    #[error("conflict: unable to delete {0} (must be forced) - image is referenced in multiple repositories")]
    MultipleReferences(String),
    /// The registry has the repository, but not this tag or digest.
    #[error("manifest for {0} not found: manifest unknown: manifest unknown")]
    ManifestUnknown(String),
    /// The repository does not exist or access to it is denied.
    #[error("pull access denied for {name}, repository does not exist or may require 'docker login': {detail}")]
    AccessDenied {
        /// The familiar name of the repository.
        name: String,
        /// The registry's error message.
        detail: String,
    },
    /// The registry refused a push.
    #[error(
        "push access denied, repository does not exist or may require authorization: {name}: {detail}; log in as a user who may write to it"
    )]
    PushDenied {
        /// The familiar name of the repository.
        name: String,
        /// The registry's error message.
        detail: String,
    },
    /// The repository to push has no local tags. Holds its familiar name.
    #[error("An image does not exist locally with the tag: {0}")]
    NothingToPush(String),
    /// The repository to push has other local tags. Holds the familiar reference.
    #[error("tag does not exist: {0}")]
    NoSuchTag(String),
    #[error("cannot push a digest reference: push a tag instead")]
    PushDigest,
    /// An image cannot be saved with its ID, because the store lacks the archive of one of its layers.
    #[error(
        "cannot save {name} with its ID: {reason}; pull or load it again, or use image {copy}, which has the same content and a new ID: 'docker tag {copy} NAME', then save NAME"
    )]
    NotReproducible {
        name: String,
        reason: String,
        /// Short ID of the copy.
        copy: String,
    },
    /// A download from a server other than a registry failed.
    #[error("failed to GET {url}: {reason}")]
    Download {
        /// Without credentials and query.
        url: String,
        reason: String,
        /// The server answered with status 404.
        is_missing: bool,
    },
    #[error("unauthorized: registry {registry} rejected the credentials: {detail}")]
    Unauthorized {
        /// The registry's host.
        registry: String,
        /// The registry's error message.
        detail: String,
    },
    #[error("toomanyrequests: registry {registry} is rate limiting requests: {detail}; log in or try again later")]
    RateLimited {
        /// The registry's host.
        registry: String,
        /// The registry's error message.
        detail: String,
    },
    #[error("registry {registry} returned {status} for {request}: {detail}")]
    UnexpectedStatus {
        /// The registry's host.
        registry: String,
        /// Method and path.
        request: String,
        /// The HTTP status.
        status: u16,
        /// The registry's error message.
        detail: String,
    },
    /// The registry could not be reached, or the connection broke.
    #[error("Get \"{url}\": registry {registry} cannot be reached{hint}")]
    Unreachable {
        /// The registry's host.
        registry: String,
        url: String,
        /// A remedy, when the cause suggests one.
        hint: &'static str,
        #[source]
        source: SharedSource,
    },
    /// The registry stopped sending.
    #[error("registry {registry} sent nothing for {seconds} s while {action}")]
    Stalled {
        /// The registry's host.
        registry: String,
        /// The operation in progress, as an -ing phrase.
        action: &'static str,
        seconds: u64,
    },
    /// The registry's response violates the protocol.
    #[error("invalid response from registry {registry}: {reason}")]
    Protocol {
        /// The registry's host.
        registry: String,
        reason: String,
    },
    /// The Docker CLI matches this text and suggests `docker plugin install`.
    #[error("Encountered remote \"application/vnd.docker.plugin.v1+json\"(plugin) when fetching")]
    IsPlugin,
    /// A transfer to or from another node failed.
    #[error("image transfer failed: {0}")]
    Peer(String),
    #[error("{what} is corrupt: expected {expected}, got {actual}")]
    DigestMismatch {
        /// The kind of content.
        what: &'static str,
        expected: String,
        actual: String,
    },
    /// Content does not have its declared size.
    #[error("{what} has {actual} bytes, expected {expected}")]
    SizeMismatch {
        /// The kind of content.
        what: &'static str,
        expected: u64,
        actual: u64,
    },
    /// No entry in the image index matches this platform.
    #[error("no matching manifest for {0} in the manifest list entries")]
    NoPlatform(Platform),
    /// The image was built for a different platform than the requested one.
    #[error(
        "image with reference {reference} was found but does not match the specified platform: wanted {wanted}, actual: {actual}"
    )]
    PlatformMismatch {
        /// The familiar reference.
        reference: String,
        wanted: Box<Platform>,
        actual: Box<Platform>,
    },
    /// A manifest, index or configuration is malformed.
    #[error("invalid {what}: {reason}")]
    Malformed {
        /// The kind of document.
        what: &'static str,
        reason: String,
    },
    /// An archive given to load or import is malformed.
    #[error("invalid image archive: {0}")]
    Archive(String),
    #[error(
        "stack {stack} has sent more than {limit} of project files that no release uses: wait 30 minutes, or have an \
         administrator run `shoal image prune --all` on this manager"
    )]
    UnusedProjectFiles { stack: String, limit: String },
    /// A layer is malformed or has an entry that escapes its directory.
    #[error("invalid layer: entry {entry:?}: {reason}")]
    Layer {
        /// The entry's path.
        entry: String,
        reason: String,
    },
    /// A layer or document exceeds a size limit.
    #[error("{what} exceeds the limit of {limit}")]
    TooLarge {
        what: &'static str,
        /// The limit, with its unit.
        limit: String,
    },
    /// The disk is full.
    #[error("no space left on the disk that holds {}: free some space (remove unused images, or prune the build cache) and try again", path.display())]
    DiskFull {
        /// A path on the full disk.
        path: PathBuf,
        #[source]
        source: Arc<io::Error>,
    },
    /// A filesystem operation failed.
    #[error("failed to {action} {}", path.display())]
    Storage {
        /// The operation, as a verb phrase.
        action: &'static str,
        path: PathBuf,
        #[source]
        source: Arc<io::Error>,
    },
    /// A file in the store is corrupt.
    #[error("the image store is damaged: {}: {reason}; remove the image and pull it again", path.display())]
    Damaged { path: PathBuf, reason: String },
    /// An image's record or content cannot be read. The message names the file, the cause and the remedy.
    #[error("{0}")]
    Unreadable(String),
    /// A container's root filesystem is still mounted.
    #[error("root filesystem of container {0} is still mounted: stop the container first")]
    StillMounted(String),
    /// All callers cancelled, or the daemon is shutting down.
    #[error("image operation was cancelled")]
    Cancelled,
}

/// Error category, used to choose an HTTP status.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorKind {
    /// The request is malformed (400).
    InvalidArgument,
    /// The credentials were rejected (401).
    Unauthorized,
    /// The object does not exist (404).
    NotFound,
    /// The request conflicts with the current state (409).
    Conflict,
    /// The registry failed, is unreachable or served bad content (500 in Docker's API).
    Registry,
    /// Local storage failed (500).
    Storage,
    /// The operation was cancelled.
    Cancelled,
}

impl ImageError {
    /// Returns the error's category.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Download { is_missing: true, .. } => ErrorKind::NotFound,
            Self::Reference(_)
            | Self::Digest(_)
            | Self::ContainerId(_)
            | Self::Configuration { .. }
            | Self::AmbiguousId(_)
            | Self::TagIsDigest
            | Self::PushDigest
            | Self::IsPlugin
            | Self::Archive(_) => ErrorKind::InvalidArgument,
            Self::Unauthorized { .. } | Self::PushDenied { .. } => ErrorKind::Unauthorized,
            Self::NoSuchImage(_)
            | Self::NothingToPush(_)
            | Self::NoSuchTag(_)
            | Self::ManifestUnknown(_)
            | Self::AccessDenied { .. }
            | Self::NoPlatform(_)
            | Self::PlatformMismatch { .. } => ErrorKind::NotFound,
            Self::InUse { .. }
            | Self::NameInUse { .. }
            | Self::SpareCopy(_)
            | Self::UnusedProjectFiles { .. }
            | Self::MultipleReferences(_)
            | Self::StillMounted(_)
            | Self::NotReproducible { .. } => ErrorKind::Conflict,
            Self::RateLimited { .. }
            | Self::Download { .. }
            | Self::Certificate { .. }
            | Self::UnexpectedStatus { .. }
            | Self::Unreachable { .. }
            | Self::Stalled { .. }
            | Self::Protocol { .. }
            | Self::Peer(_)
            | Self::DigestMismatch { .. }
            | Self::SizeMismatch { .. }
            | Self::Malformed { .. }
            | Self::Layer { .. }
            | Self::TooLarge { .. } => ErrorKind::Registry,
            Self::DiskFull { .. } | Self::Storage { .. } | Self::Damaged { .. } | Self::Unreadable(_) => {
                ErrorKind::Storage
            }
            Self::Cancelled => ErrorKind::Cancelled,
        }
    }

    /// Returns whether the registry was unavailable, in which case a local image may be used instead.
    #[must_use]
    pub fn is_unreachable(&self) -> bool {
        match self {
            Self::Unreachable { .. } | Self::Stalled { .. } | Self::RateLimited { .. } => true,
            Self::UnexpectedStatus { status, .. } => *status >= 500,
            _ => false,
        }
    }

    /// Returns whether the registry's name did not resolve.
    #[must_use]
    pub fn is_unresolvable(&self) -> bool {
        let Self::Unreachable { source, .. } = self else {
            return false;
        };
        let first: &(dyn std::error::Error + 'static) = &**source;
        std::iter::successors(Some(first), |&error| error.source()).any(is_dns_failure)
    }

    /// Wraps an I/O error. A full disk or exceeded quota becomes `DiskFull`.
    pub fn storage(action: &'static str, path: impl Into<PathBuf>, source: io::Error) -> Self {
        let path = path.into();
        match source.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::DiskFull {
                path,
                source: Arc::new(source),
            },
            _ => Self::Storage {
                action,
                path,
                source: Arc::new(source),
            },
        }
    }

    pub(super) fn malformed(what: &'static str, reason: impl Into<String>) -> Self {
        Self::Malformed {
            what,
            reason: reason.into(),
        }
    }
}

/// The connector's message is the only indication of a failed DNS lookup.
pub(super) fn is_dns_failure(error: &(dyn std::error::Error + 'static)) -> bool {
    error.to_string().starts_with("dns error")
}

#[cfg(test)]
mod tests {
    use std::error::Error as _;

    use super::*;

    #[test]
    fn disk_full_has_its_own_variant_and_keeps_its_source() {
        let error = ImageError::storage("write", "/x", io::Error::from_raw_os_error(libc::ENOSPC));
        assert!(matches!(error, ImageError::DiskFull { .. }), "{error}");
        assert!(error.source().is_some());
        let error = ImageError::storage("write", "/x", io::Error::from_raw_os_error(libc::EIO));
        assert_eq!(error.to_string(), "failed to write /x");
        assert_eq!(error.kind(), ErrorKind::Storage);
    }
}
