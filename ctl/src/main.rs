//! `shoal`, the command line: a client of the API like any other. It knows nothing of the daemon but HTTP.
//!
//! A noun has a folder (`swarm`, `node`, `service`, ...), a flag's syntax a file in `flags`, output lives in `output`,
//! the way to a daemon in `transport`, and failures with their exit codes in `error`.

mod command;
mod compose;
mod container;
mod error;
mod explain;
mod flags;
mod foresight;
mod image;
mod input;
mod limits;
mod network;
mod node;
mod output;
mod payload;
mod service;
mod simulate;
mod stack;
mod swarm;
mod system;
mod terminal;
mod transport;
mod usage;
mod volume;

use std::process::ExitCode;

use command::{Arguments, Command};
use error::Error;
use simulate::simulate;
use stack::{StackCommand, config};

fn main() -> ExitCode {
    let arguments = match Arguments::read() {
        Ok(arguments) => arguments,
        Err(problem) => return report(&problem),
    };
    let runtime = match tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build() {
        Ok(runtime) => runtime,
        Err(source) => return report(&Error::Signals { source }),
    };
    let outcome = runtime.block_on(run(arguments));
    // A read of the terminal that nobody waits for any more must not hold the process.
    runtime.shutdown_background();
    match outcome {
        Ok(code) => ExitCode::from(code),
        Err(error) => report(&error),
    }
}

async fn run(arguments: Arguments) -> Result<u8, Error> {
    match arguments.command {
        // These need no daemon, wherever one may be.
        Command::Simulate(args) => return simulate(*args),
        Command::Stack { command: StackCommand::Config(args), .. } => return config(&args),
        _ => {}
    }
    arguments.command.run(arguments.connection.endpoint()?).await
}

fn report(error: &Error) -> ExitCode {
    eprint!("{}", error.report());
    ExitCode::from(error.exit_code())
}
