//! What this host's kernel offers containers. Everything here only reads, and needs neither root nor a keeper.

mod diagnose;
mod support;

pub use diagnose::{Finding, Severity, diagnose};
pub use support::HostSupport;
