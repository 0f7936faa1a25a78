//! The data path on the real kernel: hosts are network namespaces joined by a switch, tasks are threads that echo.
//!
//! Needs root. `fabric` builds and removes hosts; the other files hold one part of the promise each.

mod bridge_settings;
mod fabric;
mod forwarding;
mod fronts;
mod ip_forward;
mod local;
mod measure;
mod mesh;
mod names;
mod names_measure;
mod names_restart;
mod paths;
mod scopes;
mod sctp;
mod single;
mod tunnel_loop;
mod verify;
