//! Asks the managers what a change would do.

use serde_json::Value;
use shoal_api::types::PlanRequest;
use shoal_console::error::{Error, daemon_text};

use crate::Client;

/// Returns the daemon's plan for a change.
pub async fn request_plan(client: &Client, request: &PlanRequest) -> Result<Value, Error> {
    let mut result = client
        .post("/shoal/plan", "preview the change")
        .json(request)
        .fetch()
        .await;
    // A manager of an earlier release ignores the field `Activate`, and then complains that the request is empty. That
    // would mislead the user, so the message is replaced with the real cause.
    if let Err(Error::Api { message, .. }) = &mut result
        && !request.activate.is_empty()
        && daemon_text::is_empty_plan(message)
    {
        *message = "this manager or the leader is too old to plan an activation: upgrade the managers".to_owned();
    }
    result
}
