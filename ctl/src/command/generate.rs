//! `shoal completion` and `shoal man`, which generate shell completions and man pages from the command definition.

use std::path::PathBuf;

use clap::{Args, Command, ValueEnum};
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::streams::print_bytes;

#[derive(Args, Debug)]
pub(crate) struct CompletionArgs {
    /// The shell: bash, zsh or fish
    #[arg(value_name = "SHELL")]
    shell: Shell,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Shell {
    Bash,
    Zsh,
    Fish,
}

#[derive(Args, Debug)]
pub(crate) struct ManArgs {
    /// The directory for the pages; it is created if it does not exist
    #[arg(value_name = "DIRECTORY")]
    directory: PathBuf,
}

pub(super) fn completion(args: &CompletionArgs, mut definition: Command) -> Result<u8, Error> {
    let shell = match args.shell {
        Shell::Bash => clap_complete::Shell::Bash,
        Shell::Zsh => clap_complete::Shell::Zsh,
        Shell::Fish => clap_complete::Shell::Fish,
    };
    // The generator panics if a write fails, so it must not write to a pipe.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut definition, "shoal", &mut script);
    print_bytes(&script)?;
    Ok(EXIT_SUCCESS)
}

pub(super) fn man(args: ManArgs, definition: Command) -> Result<u8, Error> {
    let path = args.directory;
    let written = std::fs::create_dir_all(&path).and_then(|()| clap_mangen::generate_to(definition, &path));
    written
        .map(|()| EXIT_SUCCESS)
        .map_err(|source| Error::WriteFile { path, source })
}
