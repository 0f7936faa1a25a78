//! Parses the command line, runs the command and converts its outcome to runc's exit codes.

use std::process::ExitCode;

use clap::error::ErrorKind;
use clap::{CommandFactory, Parser};

use crate::oci::arguments::{Arguments, Command, Global};
use crate::oci::container::Container;
use crate::oci::error::{Context, Error, Result};
use crate::oci::listing::print;
use crate::oci::{SPEC_VERSION, bundle, create, events, exec, features, lifecycle, listing, seal, update};
use crate::sys::{self, SingleThread};

/// Runs the OCI command in this process's arguments.
pub fn main() -> ExitCode {
    let arguments = match Arguments::try_parse() {
        Ok(arguments) => arguments,
        Err(error) => return usage(&error),
    };
    if arguments.version {
        return print_version();
    }
    let global = arguments.global;
    let Some(command) = arguments.command else {
        return usage(&Arguments::command().error(ErrorKind::MissingSubcommand, "a command is required"));
    };
    let (prefix, failure_code) = match command {
        Command::Create(_) => ("create failed: ", 1),
        Command::Run(_) => ("run failed: ", 1),
        Command::Exec(_) => ("exec failed: ", 255),
        _ => ("", 1),
    };
    match execute(&global, command) {
        Ok(code) => ExitCode::from(code),
        Err(error) => {
            global.error(format_args!("{prefix}{error}"));
            ExitCode::from(failure_code)
        }
    }
}

fn print_version() -> ExitCode {
    let version = env!("CARGO_PKG_VERSION");
    // The last line repeats the first, because dockerd looks for a line that has the word "version".
    let printed = print(format_args!(
        "shoal-runtime {version}\nspec: {SPEC_VERSION}\nshoal-runtime version {version}"
    ));
    match printed {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}

fn usage(error: &clap::Error) -> ExitCode {
    let _closed = error.print();
    ExitCode::from(match error.kind() {
        ErrorKind::DisplayHelp => 0,
        ErrorKind::InvalidSubcommand | ErrorKind::MissingSubcommand => 2,
        _ => 1,
    })
}

/// Returns the exit code, which for a process in the foreground is that of the process.
fn execute(global: &Global, command: Command) -> Result<u8> {
    // With an inherited SIG_IGN for SIGCHLD, the kernel would discard the exit status of every child.
    sys::default_signals();
    let open = |id| Container::open(&global.root, id);
    match command {
        Command::Create(options) => create::create(&ready_to_fork()?, global, &options),
        Command::Run(options) => return create::run(&ready_to_fork()?, global, &options),
        Command::Exec(options) => return exec::exec(&ready_to_fork()?, global, &options),
        Command::Start(target) => lifecycle::start(global, target.id),
        Command::Kill(options) => lifecycle::kill(&open(options.target.id)?, &options.signal, options.all),
        Command::Delete { force, target } => lifecycle::delete(global, target.id, force),
        Command::Pause(target) => lifecycle::pause(global, target.id),
        Command::Resume(target) => lifecycle::resume(global, target.id),
        Command::State(target) => listing::state(&open(target.id)?),
        Command::List { format, quiet } => listing::list(global, format, quiet),
        Command::Ps { format, words } => listing::processes(global, format, &words),
        Command::Update(options) => update::update(global, &options),
        Command::Events {
            interval,
            stats,
            target,
        } => events::events(&open(target.id)?, interval, stats),
        Command::Spec { rootless: true, .. } => Err(Error::refused(NEEDS_ROOT)),
        Command::Spec { bundle, .. } => bundle::write_default(&bundle),
        Command::Features => print(format_args!("{:#}", features::features())),
    }?;
    Ok(0)
}

/// Prepares this program for a command that forks into a container. Checks that it runs as root with one thread, and
/// protects its file from the container.
fn ready_to_fork() -> Result<SingleThread> {
    if !rustix::process::geteuid().is_root() {
        return Err(Error::refused(NEEDS_ROOT));
    }
    let single = SingleThread::prove().context("count the threads")?;
    seal::run_read_only(&single).context("run this program from a read-only mount")?;
    // If `run_read_only` executed this program again through a descriptor, the kernel may have named the process after
    // the descriptor's number. Restore the name.
    let _unnamed = rustix::thread::set_name(c"shoal-runtime");
    Ok(single)
}

const NEEDS_ROOT: &str = "rootless containers are not supported: run as root, with a user namespace in config.json";
