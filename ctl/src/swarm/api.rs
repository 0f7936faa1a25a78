//! The API calls that read the swarm and its unlock key, and the text that presents the key.

use shoal_api::types::{Swarm, UnlockRequest};
use shoal_client::Client;
use shoal_console::error::Error;

/// Fetches the swarm's current state.
pub(super) async fn fetch(client: &Client) -> Result<Swarm, Error> {
    client.get("/swarm", "inspect the swarm").fetch().await
}

pub(crate) async fn fetch_unlock_key(client: &Client) -> Result<String, Error> {
    let response: UnlockRequest = client.get("/swarm/unlockkey", "read the unlock key").fetch().await?;
    Ok(response.unlock_key)
}

pub(super) fn unlock_text(key: &str) -> String {
    format!(
        "To unlock a swarm manager after it restarts, run the `shoal swarm unlock`\n\
         command and provide the following key:\n\n    {key}\n\n\
         Remember to store this key in a password manager, since without it you\n\
         will not be able to restart the manager.\n"
    )
}
