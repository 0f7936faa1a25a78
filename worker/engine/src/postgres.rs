//! Keeps two PostgreSQL servers of this host from using one data directory.
//!
//! PostgreSQL's lock file holds a process ID, and its second defence is a System V memory segment. Neither means anything
//! in another container, so both servers would start and overwrite each other's commits.
//!
//! [`shared_ipc`] makes the segment visible, so that the second server exits, however it was started. [`claims`] does
//! not even start a container that is certain to exit in that way, so that it can wait for the data instead.
//! [`start_gap`] separates simultaneous starts, in which a server overlooks the segment.

mod claims;
mod command;
mod installation;
mod locations;
mod processes;
mod shared_ipc;
mod start_gap;

pub(crate) use claims::PostgresServers;
pub(crate) use shared_ipc::SharedIpc;
pub(crate) use start_gap::StartGap;
