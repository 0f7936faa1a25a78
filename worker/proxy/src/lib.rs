//! The HTTP proxy: a process without privileges that serves the routes of services.
//!
//! The daemon passes it the listening sockets and the route table over a Unix socket ([`control`]). It reads no file and
//! keeps serving while the daemon is away. Each connection stays on one thread, with that thread's connections to tasks.
//!
//! A request goes from `connection` to `request`, which finds its route in `table` and applies the options, and then to
//! `forward`, which picks a task from `upstream`. `canary` and `gauge` count the requests that the leader wants to know about.
#![forbid(unsafe_code)]

mod activity;
mod auth;
mod body;
mod canary;
mod connection;
pub mod control;
mod forward;
mod gauge;
mod head_scan;
mod headers;
mod limits;
mod path;
mod proxy_protocol;
mod request;
mod server;
mod state;
mod stats;
mod table;
mod tls;
mod upstream;

pub use limits::{LATENCY_BOUNDS_MS, SHUTDOWN_TIME};
pub use server::{run, serve};

/// `shoald` is the proxy when it is started under this name.
pub const PROGRAM: &str = "/shoal-proxy";

fn lock<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}
