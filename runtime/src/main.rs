//! The program `shoal-runtime`: `keep` runs the keeper, and `take-over` makes a running keeper execute this program.
//! All other commands are those of an OCI runtime.

use std::process::ExitCode;

use shoal_runtime::client::Takeover;
use shoal_runtime::keeper::{KeepError, KeepOptions, TakeoverOptions, keep, take_over};

// Makes Cargo link the program again when its linker script changes.
const _: &str = include_str!("../../deploy/link-order/shoal-runtime.ld");

fn main() -> ExitCode {
    abort_on_panic();
    let mut arguments = std::env::args_os()
        .skip(1)
        .map(|word| word.to_string_lossy().into_owned());
    match arguments.next().as_deref() {
        Some("keep") => match KeepOptions::parse(arguments) {
            Ok(options) => exit_code(keep(&options)),
            Err(error) => usage(&error.to_string()),
        },
        Some("take-over") => match TakeoverOptions::parse(arguments) {
            Ok(options) => exit_code(take_over(&options).map(print_takeover)),
            Err(error) => usage(&error.to_string()),
        },
        _ => shoal_runtime::oci::main(),
    }
}

fn print_takeover(was_replaced: bool) {
    if was_replaced {
        println!("{}", Takeover::DONE_MESSAGE);
    } else {
        println!("the keeper already runs this program");
    }
}

/// This program forks. Unwinding in a child would run the destructors of state that it copied from its parent.
fn abort_on_panic() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        report(info);
        std::process::abort();
    }));
}

fn exit_code(outcome: Result<(), KeepError>) -> ExitCode {
    let Err(error) = outcome else { return ExitCode::SUCCESS };
    eprintln!("shoal-runtime: {}", shoal_fs::chain(&error));
    ExitCode::FAILURE
}

fn usage(message: &str) -> ExitCode {
    eprintln!("shoal-runtime: {message}");
    ExitCode::from(2)
}
