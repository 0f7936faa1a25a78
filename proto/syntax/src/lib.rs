//! The small text formats that the CLI, the daemon, the runtime and the cores share.
//!
//! This crate does no I/O and depends on no other Shoal crate. Callers apply their own range limits.

#![forbid(unsafe_code)]

pub mod access;
pub mod backup_keys;
pub mod boolean;
pub mod colors;
pub mod dockerignore;
pub mod duration;
pub mod go_json;
pub mod hex;
pub mod hooks;
pub mod host_access;
pub mod human;
pub mod json_keys;
pub mod label;
pub mod maintenance;
pub mod namespaces;
pub mod problem;
pub mod project_files;
pub mod reason;
pub mod reference;
pub mod restic_errors;
pub mod size;
pub mod template_name;
pub mod text;
pub mod wildcard;
