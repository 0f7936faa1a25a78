//! `shoal`, the whole program, against a daemon that the tests play themselves.

#![expect(clippy::unwrap_used, clippy::expect_used, reason = "a test's helpers fail the test")]

mod beside_docker;
mod contexts;
mod convergence;
mod escapes;
mod exec;
mod fake;
mod foresight;
mod objects;
mod output;
mod recorded;
mod refusals;
mod sandbox;
mod ssh;
mod stack;
mod tls;
mod tls_proxy;
