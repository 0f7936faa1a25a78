//! Tests the keeper (the container supervisor) with real containers, which requires root. Each test has its own keeper,
//! cgroup parent and directories, and finally checks that nothing leaked.

#![expect(clippy::unwrap_used, reason = "a test panics on failure")]

mod adoption;
mod cgroups;
mod cleanup;
mod control;
mod devices;
mod exec;
mod fixture;
mod held;
mod hooks;
mod host_protection;
mod isolation;
mod lifecycle;
mod logs;
mod overlays;
mod programs;
mod service;
mod sharing;
mod state;
mod takeover;
mod user_namespace;
