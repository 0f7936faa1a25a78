//! Reads the swarm and its unlock key.

use shoal_api::types::{Driver, Swarm, UnlockRequest};
use shoal_console::error::Error;

use crate::Client;

/// Fetches the swarm's current state.
pub async fn fetch_swarm(client: &Client) -> Result<Swarm, Error> {
    client.get("/swarm", "inspect the swarm").fetch().await
}

/// Returns the key, which is empty without autolock.
pub async fn fetch_unlock_key(client: &Client) -> Result<String, Error> {
    let response: UnlockRequest = client.get("/swarm/unlockkey", "read the unlock key").fetch().await?;
    Ok(response.unlock_key)
}

/// Returns a log driver that keeps three files of this size.
pub fn limited_logs(size: &str) -> Driver {
    let options = [
        ("max-size".to_owned(), size.to_owned()),
        ("max-file".to_owned(), "3".to_owned()),
    ];
    Driver {
        name: "json-file".to_owned(),
        options: options.into(),
    }
}
