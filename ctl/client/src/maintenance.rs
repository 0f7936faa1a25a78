//! Reads and changes the swarm's run of maintenance.

use shoal_api::types::{MaintenanceRequest, MaintenanceRun};
use shoal_console::error::Error;

use crate::Client;

pub const PATH: &str = "/shoal/swarm/maintenance";

/// Returns the unfinished run, if there is one.
pub async fn fetch_run(client: &Client) -> Result<Option<MaintenanceRun>, Error> {
    let call = client.get(PATH, "look for maintenance in progress");
    call.fetch().await.map_err(Error::or_unsupported)
}

/// Sends a request. `action` completes "failed to".
pub async fn change_run(client: &Client, action: &'static str, request: &MaintenanceRequest) -> Result<(), Error> {
    client
        .post(PATH, action)
        .json(request)
        .done()
        .await
        .map_err(Error::or_unsupported)
}

/// Names a run in a message: "the reboot by alice@laptop (begun at TIME)". The owner may only have resumed it.
#[must_use]
pub fn describe(run: &MaintenanceRun) -> String {
    let began = run.created_at.to_string();
    let to_the_second = began.split(['.', 'Z']).next().unwrap_or_default();
    format!("the {} by {} (begun at {to_the_second}Z)", run.purpose, run.owner)
}
