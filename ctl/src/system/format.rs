//! The `--format` flag of `shoal info` and `shoal version`.

use clap::Args;

#[derive(Args, Debug)]
pub(crate) struct FormatArgs {
    /// Format output: 'json' or a Go template
    #[arg(short, long, value_name = "string")]
    pub(crate) format: Option<String>,
}
