//! The `shoal` CLI. It is an ordinary API client and talks to the daemon only over HTTP.
//!
//! Each management command has a module (`swarm`, `node`, `service`, ...). `flags` parses flag values, `output` formats
//! results, and `failure` defines the commands' own errors. The crate `shoal-client` connects to the daemon, and
//! `shoal-console` prints, waits for operations, and defines the common errors and the exit codes.

mod alert;
mod archive;
mod audit;
mod backup;
mod command;
mod container;
mod context;
mod doctor;
mod dry_run;
mod explain;
mod failure;
mod flags;
mod hosts;
mod image;
mod limits;
mod login;
mod managers;
mod migrate;
mod moves;
mod network;
mod node;
mod output;
mod plugin;
mod problems;
mod prune;
mod route;
mod samples;
mod secret_config;
mod service;
mod shoald;
mod simulate;
mod stack;
mod staging;
mod status;
mod swarm;
mod system;
mod ui;
mod usage;
mod user;
mod volume;

use std::process::ExitCode;

use shoal_console::error::Error;

use command::Arguments;

fn main() -> ExitCode {
    let arguments = match Arguments::read() {
        Ok(arguments) => arguments,
        Err(problem) => return report(&problem),
    };
    let runtime = match tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
    {
        Ok(runtime) => runtime,
        Err(source) => return report(&Error::Signals { source }),
    };
    let outcome = runtime.block_on(arguments.run());
    // A pending terminal read must not keep the process alive.
    runtime.shutdown_background();
    match outcome {
        Ok(code) => ExitCode::from(code),
        Err(error) => report(&error),
    }
}

fn report(error: &Error) -> ExitCode {
    eprint!("{}", error.report());
    ExitCode::from(error.exit_code())
}
