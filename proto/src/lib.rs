//! The node-to-node contract: the domain [`model`] and the gRPC services that carry it.
//!
//! The cores work only with model types. The generated [`grpc`] messages are envelopes, which are unpacked at the
//! boundary (the `transport`, `session` and `grpc` modules of the I/O shells). [`codec`] encodes model types for
//! envelopes, the Raft log and disk. [`template`] expands Go templates that refer to a task.

#![forbid(unsafe_code)]

pub mod codec;
pub mod format;
pub mod model;
pub mod template;

/// Maximum gRPC message size in bytes. Both ends of `Raft`, `Control` and `Dispatcher` raise tonic's limit to this
/// value. It fits a worker's full assignment set of about ten thousand tasks, or a list of all tasks.
pub const MESSAGE_BYTES_MAX: usize = 64 << 20;

/// The generated services and messages of `proto/shoal.proto`.
#[cfg(feature = "grpc")]
#[allow(
    missing_debug_implementations,
    unreachable_pub,
    unused_qualifications,
    clippy::all,
    clippy::pedantic,
    reason = "generated code"
)]
pub mod grpc {
    tonic::include_proto!("shoal.v1");

    /// The generated code for `proto/csi.proto`, used to call storage plugins.
    pub mod csi {
        tonic::include_proto!("csi.v1");
    }
}
