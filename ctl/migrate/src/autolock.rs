//! Shows the unlock key of Shoal's swarm. It differs from Docker's, and cannot be read once all managers are locked.

use shoal_client::swarm::fetch_unlock_key;
use shoal_console::error::Error;
use shoal_console::streams::print_line;

use crate::fleet::Fleet;

/// Prints the key, if the swarm uses autolock. Returns whether it does.
pub(crate) async fn print_key(fleet: &Fleet) -> Result<bool, Error> {
    let key = fetch_unlock_key(fleet.shoal()?).await?;
    if key.is_empty() {
        return Ok(false);
    }
    print_line("Store this new unlock key now. A manager that restarts needs it for `shoal swarm unlock`:")?;
    print_line(&format!("    {key}"))?;
    Ok(true)
}
