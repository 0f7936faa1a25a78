//! The requests for a stack's revisions.

use shoal_api::types::{Revision, RollbackRequest};
use shoal_console::error::Error;

use crate::Client;

/// Returns the path at which revisions are listed and created.
pub fn revisions_path(stack: &str) -> String {
    format!("/shoal/stacks/{stack}/revisions")
}

/// Releases an earlier revision again, or previews that.
pub async fn request_rollback(client: &Client, stack: &str, request: &RollbackRequest) -> Result<Revision, Error> {
    client
        .post(format!("/shoal/stacks/{stack}/rollback"), "roll back the stack")
        .json(request)
        .fetch()
        .await
        .map_err(Error::or_unsupported)
}
