//! Tests the server over a real socket, with an in-memory backend: every route against its recorded response,
//! long-lived connections, spec round trips, and the stock Docker CLI.

#![expect(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "tests panic on the first unexpected result"
)]

mod attach;
mod buildkit;
mod docker_cli;
mod fake;
mod fidelity;
mod files;
mod forwarding;
mod idle;
mod routes;
mod streams;
mod wire;
