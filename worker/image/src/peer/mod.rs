//! Copies an image from one host to another over a byte stream, which the caller has authenticated and authorized.
//!
//! The receiver requests one blob at a time by digest, and the sender serves only those of the one image. The sender's
//! layer archives may differ from those in the manifest, because a push compresses them, so it lists them separately.

mod receive;
mod send;
pub(super) mod wire;

pub use receive::WantedImage;
