//! Runs the proxy on the loopback interface. The tests play both the clients and the tasks.
#![expect(clippy::unwrap_used, clippy::expect_used, reason = "a test panics on failure")]

mod balancing;
mod fixture;
mod nginx;
mod options;
mod protocols;
mod samples;
