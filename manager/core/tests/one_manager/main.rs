//! Tests of a single-manager swarm, driven through the same inputs and outputs as the shell uses.

#![expect(clippy::unwrap_used, clippy::panic, reason = "tests")]

mod certificates;
mod changes;
mod compose_releases;
mod control;
mod control_characters;
mod cycles;
mod dns;
mod dry_run;
mod floating;
mod held_restore;
mod host;
mod host_access;
mod images;
mod limits;
mod namespaces;
mod networks;
mod node_grace;
mod port_ranges;
mod problems;
mod recovery;
mod renames;
mod rotation;
mod route_options;
mod routes;
mod secrets;
mod stack;
mod stored_labels;
mod supplied_certificates;
mod unreadable_log;
mod versions;
