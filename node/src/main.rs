//! The entry point of shoald.

use std::process::ExitCode;

use shoald::daemon;
use shoald::logging;
use shoald::settings::{self, Settings};
use shoald::simulation;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let matches = settings::command().get_matches();
    if matches.subcommand_matches(settings::SIMULATE).is_some() {
        return simulation::run().map_or_else(|error| report_error(&error), |()| ExitCode::SUCCESS);
    }
    let settings = match Settings::load(&matches) {
        Ok(settings) => settings,
        Err(error) => return report_error(&error),
    };
    let level = match logging::start(&settings.log_level, settings.log_json) {
        Ok(level) => level,
        Err(error) => return report_error(&error),
    };
    for warning in settings.warnings.iter().chain(&settings.api.exposure_warnings()) {
        tracing::warn!("{warning}");
    }
    let outcome = if settings.validate_only {
        daemon::api_access(&settings).map(|_| eprintln!("configuration OK"))
    } else {
        daemon::run(settings, &matches, &level)
    };
    outcome.map_or_else(|error| report_error(&error), |()| ExitCode::SUCCESS)
}

fn report_error(error: &dyn std::error::Error) -> ExitCode {
    eprint!("shoald: {error}");
    let mut source = error.source();
    while let Some(cause) = source {
        eprint!(": {cause}");
        source = cause.source();
    }
    eprintln!();
    ExitCode::FAILURE
}
