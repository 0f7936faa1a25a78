//! The HTTP proxy: a process without privileges that serves the routes of services.
//!
//! The daemon passes it the listening sockets and the route table over a Unix socket ([`control`]). It reads no file and
//! keeps serving while the daemon is away. Each connection stays on one thread, with that thread's connections to tasks.
//!
//! A request goes from `connection` to `request`, which finds its route in `table`, through `middleware` if the route has
//! any, and then to `forward`, which picks a task from `upstream`. `canary` and `gauge` count the requests that the
//! leader wants to know about.
#![forbid(unsafe_code)]

mod acceptance;
mod access_log;
mod activity;
mod auth;
mod batch;
mod body;
mod canary;
mod compress;
mod connection;
pub mod control;
mod cors;
mod etag;
mod failures;
mod forward;
mod forward_auth;
mod gauge;
mod head_scan;
mod header_edits;
mod headers;
mod known_paths;
mod limits;
mod matched;
mod middleware;
mod page;
mod path;
mod pause;
mod probe;
mod probe_url;
mod probe_verdict;
mod prober;
mod proxy_protocol;
mod rate_limit;
mod request;
mod served_pages;
mod server;
mod sign_in_path;
mod silence;
mod state;
mod stats;
mod table;
mod task_tls;
mod tls;
mod upstream;
mod watched;

pub use access_log::LogEntry;
pub use limits::{LATENCY_BOUNDS_MS, ROUTE_PROBE_TICK, SHUTDOWN_TIME};
pub use server::{run, serve};

/// `shoald` is the proxy when it is started under this name.
pub const PROGRAM: &str = "/shoal-proxy";

fn lock<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}
