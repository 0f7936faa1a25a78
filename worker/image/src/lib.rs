//! The on-disk image store, the registry client, and the directories that make up container root filesystems.
//!
//! It takes references to pull, archives to load and container IDs, and produces unpacked layers and image records. The
//! runtime performs the overlay mount, the worker core decides when to pull, and node/api owns the Engine API's JSON.
//!
//! Layout under the data root (directories have mode 0700):
//!
//! ```text
//! image/content/<algorithm>/<hex>  manifests and configurations, by digest
//! image/layers/<short id>/         layer.json (chain ID, diff ID, size) and diff/, unpacked once
//! image/images/<hex>.json          one record per image
//! image/repositories.json          maps names to image IDs
//! image/ingest/                    temporary files; emptied when the store opens
//! container/<id>/                  upper, work, merged, and `image`, a symlink whose target is the image ID
//! ```
//!
//! Invariants: content is never used before its digest is verified. Anything at its final path is complete, because it
//! is written in `ingest`, synced and then renamed. Content that no image references and no operation leases is
//! garbage-collected.

mod collection;
mod config;
mod digest;
mod distribution;
mod error;
mod files;
#[cfg(test)]
mod fixture;
mod index;
mod install;
mod json;
mod layers;
mod leases;
mod limits;
mod list;
mod load;
mod manifest;
mod platform;
mod progress;
mod progress_total;
mod proxy;
mod pull;
mod record;
mod reference;
mod registry;
mod removal;
mod rootfs;
mod store;
mod unpack;

pub use config::{
    DEFAULT_CERTIFICATE_DIRECTORIES, DEFAULT_COLLECTION_THRESHOLD, PullOptions, PullOrigin, RegistryAuth,
    RegistrySettings, StoreConfig,
};
pub use digest::{Digest, DigestError, ImageId};
pub use distribution::Distribution;
pub use error::{ErrorKind, ImageError, SharedSource};
pub use list::ImageFilters;
pub use load::LoadedImage;
pub use platform::{Platform, PlatformError};
pub use progress::{Counter, Progress, Status};
pub use progress_total::{PullState, PullTotals};
pub use proxy::Proxies;
pub use pull::PulledImage;
pub use record::{ContainerConfig, Descriptor, Healthcheck, HistoryEntry, ImageRecord};
pub use reference::{Reference, ReferenceError};
pub use removal::{Pruned, Removed};
pub use rootfs::Rootfs;
pub use store::ImageStore;

#[cfg(test)]
mod tests;

#[cfg(test)]
mod formats;
