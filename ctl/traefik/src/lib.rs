//! Converts Traefik's routers to the labels of Shoal's routes. It does no I/O.
//!
//! In Traefik, a *router* takes the requests that arrive at its *entry points* (listening ports) and match its *rule*,
//! passes them through *middlewares*, and sends them to a service. In Shoal, a *route* is one host and path with
//! options, so a router becomes one route for each alternative in its rule.
//!
//! The conversion fails closed: a router with any setting that is not known is left out, with the reason. A [`Setup`]
//! collects the services and Traefik's files. `config` reads Traefik's settings from them. `router` converts each
//! router with `rule`, `entry_point`, `tls`, `middleware` and `backend`. `overlap` and `path_edges` compare the routers,
//! and `labels` writes the result.
//!
//! A request that Traefik refuses reaches no task, provided that the setup has all of Traefik's configuration.
//! `tests/proxy/generated.sh` checks this against a real Traefik.

mod auth;
mod backend;
mod config;
mod cors;
mod entry_point;
mod headers;
mod labels;
mod limits;
mod middleware;
mod mounts;
mod obstacle;
mod overlap;
mod path_edges;
mod pattern;
mod ports;
mod provider;
mod route;
mod router;
mod rule;
mod service;
mod settings;
mod setup;
mod sign_in_path;
mod tls;

pub use mounts::Mount;
pub use obstacle::Obstacle;
pub use setup::{Conversion, RouterOutcome, Setup, Sources};
