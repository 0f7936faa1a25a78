//! Tests that run the `shoal` binary against a fake daemon.

#![expect(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a panic in a helper is the right way to fail the test"
)]

mod alerts;
mod backups;
mod compose_commands;
mod compose_lifecycle;
mod containers;
mod contexts;
mod convergence;
mod docker_comparison;
mod dry_run;
mod escapes;
mod exec;
mod fake;
mod floating;
mod host_commands;
mod login;
mod moves;
mod objects;
mod output;
mod port_forward;
mod recorded;
mod route_import;
mod route_logs;
mod routes;
mod sandbox;
mod service_run;
mod ssh;
mod stack;
mod stack_project;
mod swarm_stats;
mod tasks;
mod tls;
mod tls_proxy;
mod ui;
mod ui_harness;
mod up;
mod up_release;
mod up_state;
mod usage_errors;
mod volume_records;
