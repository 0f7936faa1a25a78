//! Finds the swarm's problems, and keeps their records. docs/internals/problems.md has the design.
//!
//! `controller` chooses the subjects to evaluate. The modules that are named after subjects have the rules, which
//! describe the present state of one subject. `tracker` decides from their findings when a record begins and ends.
//! What is announced follows from the records alone, and is left to `alerts`.

mod addresses;
mod backup_advice;
mod backup_failures;
mod check;
pub(crate) mod controller;
mod data;
mod dependencies;
mod disks;
mod domains;
mod entry;
mod error_rates;
mod error_remedies;
mod events;
mod excuses;
mod expired_secrets;
mod full_networks;
mod intact_copies;
mod jobs;
mod last_failure;
mod lost_hosts;
mod lost_pages;
mod lost_protection;
mod lost_volumes;
mod nodes;
mod other_changes;
mod pauses;
mod probes;
mod rate_limits;
mod records;
mod recurrences;
mod refused_visitors;
mod release_outages;
mod releases;
mod reverts;
mod rollbacks;
mod route_causes;
mod route_labels;
mod route_start;
mod route_symptoms;
mod routes;
mod schedules;
mod server_changes;
mod services;
mod shared_causes;
mod sign_in;
mod site_logs;
mod site_mounts;
mod slots;
mod spec_changes;
mod swarm;
mod task_fixes;
mod task_tls;
mod tracker;
mod undo;
mod updates;
mod user_commands;
mod views;
mod wait_advice;
mod waits;
mod workloads;

pub use jobs::last_run;
pub use slots::is_restarted;
pub use swarm::without_leader;
pub use views::stored_views;
