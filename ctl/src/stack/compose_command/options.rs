//! The flags of `shoal compose` that come before the command and do not select the project.

use std::env;

use clap::{Args, ValueEnum};
use shoal_console::error::Error;
use shoal_console::screen::{Restriction, restrict};
use shoal_console::streams::{is_terminal, note};

use crate::stack::parallel;

#[derive(Args, Debug)]
pub(super) struct Options {
    /// When to print colors and update lines in place: "auto", "never", or "always" for colors without a terminal
    #[arg(long, value_name = "string")]
    ansi: Option<Ansi>,
    #[arg(long, hide = true, conflicts_with = "ansi")]
    no_ansi: bool,
    /// Apply the deploy keys, which is the default; names keep their hyphens
    #[arg(long)]
    compatibility: bool,
    /// Show what up, create, scale or down would do, and change nothing
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Build at most this many images at once, or -1 for the default
    #[arg(long, value_name = "int", value_parser = clap::value_parser!(i32).range(-1..))]
    parallel: Option<i32>,
    /// How to show progress: "auto" or "tty" in place on a terminal, "plain" line by line, or "quiet"
    #[arg(long, value_name = "string")]
    progress: Option<Progress>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Ansi {
    Auto,
    Never,
    Always,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Progress {
    Auto,
    Tty,
    Plain,
    Quiet,
    Json,
}

impl Options {
    pub(super) fn apply(&self) -> Result<(), Error> {
        if let Some(progress) = self.progress {
            progress.apply()?;
        }
        if self.ansi() == Ansi::Never {
            restrict(Restriction::Plain);
        }
        // With -1 or 0, the default limit stays.
        if let Some(limit @ 1..) = self.parallel {
            parallel::set_limit(limit.unsigned_abs() as usize);
        }
        if self.compatibility {
            note(
                "WARNING: despite --compatibility, images and containers have names with hyphens, such as PROJECT-SERVICE-1",
            );
        }
        Ok(())
    }

    fn ansi(&self) -> Ansi {
        if self.no_ansi {
            Ansi::Never
        } else {
            self.ansi.unwrap_or(Ansi::Auto)
        }
    }

    pub(super) fn allows_color(&self) -> bool {
        match self.ansi() {
            Ansi::Auto => is_terminal() && env::var_os("NO_COLOR").is_none_or(|value| value.is_empty()),
            Ansi::Never => false,
            Ansi::Always => true,
        }
    }
}

impl Progress {
    pub(super) fn apply(self) -> Result<(), Error> {
        match self {
            Self::Auto | Self::Tty => {}
            Self::Plain => restrict(Restriction::Plain),
            Self::Quiet => restrict(Restriction::Quiet),
            Self::Json => {
                return Err(Error::usage(
                    "progress is not available as JSON",
                    "use --progress plain",
                ));
            }
        }
        Ok(())
    }
}
