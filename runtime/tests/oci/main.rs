//! Tests of the OCI command line, on bundles with a static busybox. They need root.

#![expect(clippy::unwrap_used, reason = "a test panics if its setup fails")]

mod bundle;
mod cgroups;
mod commands;
mod console;
mod exec;
mod hooks;
mod host_protection;
mod lifecycle;
mod mounts;
mod namespaces;
mod process;
mod setup;
mod untrusted_root;
