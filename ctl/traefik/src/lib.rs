//! Converts Traefik's routers to the labels of Shoal's routes. It does no I/O.
//!
//! In Traefik, a *router* takes the requests that arrive at its *entry points* (listening ports) and match its *rule*,
//! passes them through *middlewares*, and sends them to a service. In Shoal, a *route* is one host and path with
//! options, so a router becomes one route for each alternative in its rule.
//!
//! The conversion fails closed: a router with any setting that is not known is left out, with the reason. A [`Setup`]
//! collects the services and Traefik's files. `config` reads Traefik's settings from them. `router` converts each
//! router with `rule`, `entry_point`, `middleware` and `backend`. `overlap` compares the routers, and `labels` writes
//! the result.

mod backend;
mod config;
mod entry_point;
mod headers;
mod labels;
mod limits;
mod middleware;
mod obstacle;
mod overlap;
mod pattern;
mod route;
mod router;
mod rule;
mod service;
mod settings;
mod setup;

pub use obstacle::Obstacle;
pub use setup::{Conversion, RouterOutcome, Setup};
