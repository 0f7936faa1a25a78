//! Follows the moves that a command has started.

use shoal_api::types::Move;
use shoal_client::{Client, moves};
use shoal_console::error::Error;
use shoal_console::screen::Screen;

use crate::flags::WaitFlags;

/// Prints the IDs of new moves and, unless detached, waits for them. Fails if one of them does not succeed.
pub(crate) async fn follow(client: &Client, started: Vec<Move>, flags: &WaitFlags) -> Result<(), Error> {
    moves::print_ids(&started)?;
    if !flags.quiet {
        moves::note_groups(&started);
    }
    if flags.detach {
        return Ok(());
    }
    moves::wait(client, started, Screen::new(flags.quiet)).await
}
