//! Converts Traefik's routers to the labels of Shoal's routes. It does no I/O.
//!
//! It fails closed: a router with any setting that is not known is left out, with the reason. A [`Setup`] collects the
//! services and Traefik's files. `config` reads Traefik's settings from them, `router` converts each router with `rule`
//! and `middleware`, `overlap` compares the routers, and `labels` writes the result.

mod config;
mod labels;
mod limits;
mod middleware;
mod obstacle;
mod overlap;
mod router;
mod rule;
mod service;
mod settings;
mod setup;

pub use obstacle::Obstacle;
pub use setup::{Conversion, RouterOutcome, Setup};
