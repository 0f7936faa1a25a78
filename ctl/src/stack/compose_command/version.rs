//! `shoal compose version`. Scripts compare the output with versions of Compose, so it is a Compose version with
//! Shoal's own version as build metadata: `5.5.1+shoal.VERSION`. The daemon reports its version in the same way.

use clap::Args;
use serde_json::json;
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::streams::print_line;

/// The release of Compose whose behaviour the commands have.
const COMPOSE_VERSION: &str = "5.5.1";

#[derive(Args, Debug)]
pub(super) struct VersionArgs {
    /// Format output ("pretty", "json")
    #[arg(short, long, value_name = "string", value_parser = ["pretty", "json"])]
    format: Option<String>,
    /// Print only the version number
    #[arg(long)]
    short: bool,
}

pub(super) fn version(args: &VersionArgs) -> Result<u8, Error> {
    let version = format!("{COMPOSE_VERSION}+shoal.{}", env!("CARGO_PKG_VERSION"));
    if args.short {
        print_line(&version)?;
    } else if args.format.as_deref() == Some("json") {
        print_line(&json!({ "version": format!("v{version}") }).to_string())?;
    } else {
        print_line(&format!("Docker Compose version v{version}"))?;
    }
    Ok(EXIT_SUCCESS)
}
