//! Integration tests that run whole managers in one process, with real gRPC and TLS on loopback and real logs in
//! temporary directories.
//!
//! Every test waits for events from the managers, with a generous timeout.

#![expect(clippy::unwrap_used, reason = "a panic is the right way for a test to fail")]

mod access;
mod credentials;
mod disk;
mod expired_certificates;
mod host;
mod leadership;
mod membership;
mod recovery;
mod scale;
mod sessions;
mod unreadable_log;
mod worker;

/// Use the same allocator as `shoald`, because the measurements depend on it.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
