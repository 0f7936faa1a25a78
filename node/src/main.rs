//! The entry point of shoald.

use std::path::PathBuf;
use std::process::ExitCode;

use shoald::settings::{self, Settings};
use shoald::{admit, cleanup, daemon, doctor, helper_main, logging, simulation, volume_copy};

// Makes Cargo link the program again when its linker script changes.
const _: &str = include_str!("../../deploy/link-order/shoald.ld");

fn main() -> ExitCode {
    if let Some(outcome) = helper_main::run_if_helper() {
        return exit_code(outcome);
    }
    let matches = settings::command().get_matches();
    // These subcommands run without the daemon's settings and logging.
    match matches.subcommand() {
        Some((settings::SIMULATE, _)) => return exit_code(simulation::run()),
        Some((settings::ADMIT, _)) => return exit_code(admit::run()),
        Some((settings::COPY_VOLUMES, _)) => return exit_code(volume_copy::run()),
        Some((settings::MAN, arguments)) => {
            let directory = arguments
                .get_one::<PathBuf>(settings::MAN_DIRECTORY)
                .cloned()
                .unwrap_or_default();
            return exit_code(settings::write_man_page(&directory));
        }
        _ => {}
    }
    let settings = match Settings::load(&matches) {
        Ok(settings) => settings,
        Err(error) => return report_error(&error),
    };
    let level = match logging::start(&settings.log_level, settings.log_json) {
        Ok(level) => level,
        Err(error) => return report_error(&error),
    };
    if settings.validate_only {
        if let Err(error) = daemon::validate(&settings) {
            return report_error(&error);
        }
        eprintln!("configuration OK");
        return ExitCode::SUCCESS;
    }
    match matches.subcommand_name() {
        Some(settings::DOCTOR) => doctor::doctor(&settings),
        Some(settings::CLEANUP) => match daemon::require_root() {
            Ok(()) => cleanup::cleanup(&settings),
            Err(error) => report_error(&error),
        },
        _ => exit_code(daemon::run(settings, &matches, &level)),
    }
}

fn exit_code(outcome: Result<(), impl std::error::Error>) -> ExitCode {
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => report_error(&error),
    }
}

fn report_error(error: &dyn std::error::Error) -> ExitCode {
    eprintln!("shoald: {}", shoal_fs::chain(error));
    ExitCode::FAILURE
}
