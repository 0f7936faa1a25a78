//! The flags of every command that waits.

use clap::Args;

/// Whether and how a command waits for its result.
#[derive(Args, Clone, Copy, Debug, Default)]
pub(crate) struct WaitFlags {
    /// Exit immediately instead of waiting for the result
    #[arg(short, long)]
    pub(crate) detach: bool,
    /// Suppress progress output
    #[arg(short, long)]
    pub(crate) quiet: bool,
}
