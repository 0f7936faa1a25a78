//! Keeps each tag in the manager's image store pointing at the digest that a project has deployed.
//!
//! Asking a registry for an image's digest does not pull the image, and nodes pull by digest. Without this module, an
//! earlier pull would keep its tag, and a later command that asks no registry would return to that version.

use shoal_api::types::ImageInspect;
use shoal_client::Client;
use shoal_client::images::{pull_image, split};
use shoal_console::error::Error;
use shoal_console::screen::Screen;
use shoal_console::streams::note;

/// Inspects an image on the manager. Returns `None` if it is missing, or if the user's roles do not allow reading it.
pub(super) async fn inspect(client: &Client, name: &str) -> Result<Option<ImageInspect>, Error> {
    match client
        .get(format!("/images/{name}/json"), "inspect the image")
        .fetch()
        .await
    {
        Err(Error::Api { status: 403 | 404, .. }) => Ok(None),
        found => found.map(Some),
    }
}

/// Returns whether `digest` is the image's ID, or its digest in a registry.
pub(super) fn is_version(image: &ImageInspect, digest: &str) -> bool {
    digest == image.id || image.repo_digests.iter().any(|known| known.ends_with(digest))
}

/// Moves the tag `name` to `digest`, if the manager has that tag on another pulled version. An image that is in no
/// registry keeps its tag.
pub(super) async fn update(client: &Client, name: &str, digest: &str) -> Result<(), Error> {
    // The release does not depend on the manager's image, so it goes on if that cannot be read.
    let Ok(Some(earlier)) = inspect(client, name).await else {
        return Ok(());
    };
    if earlier.repo_digests.is_empty() || is_version(&earlier, digest) {
        return Ok(());
    }
    note(&format!(
        "Pulling the deployed version of {name} to the manager, in place of an earlier pull"
    ));
    set(client, name, digest).await
}

/// Pulls a registry's version to the manager, and gives it the tag `name`. The release does not depend on that, so a
/// refusal is only a warning.
pub(super) async fn set(client: &Client, name: &str, digest: &str) -> Result<(), Error> {
    match pull_and_tag(client, name, digest).await {
        // A user who may not pull cannot read the manager's images either.
        Ok(()) | Err(Error::Api { status: 403, .. }) => Ok(()),
        Err(error @ (Error::Api { .. } | Error::Stream { .. })) => {
            note(&format!(
                "WARNING: the manager has not got the deployed version of {name}: {error}"
            ));
            Ok(())
        }
        Err(error) => Err(error),
    }
}

/// Returns a version of an image, which is first pulled to the manager unless this is a dry run. It gets no tag.
pub(super) async fn fetch_version(
    client: &Client,
    name: &str,
    digest: &str,
    is_dry_run: bool,
) -> Result<Option<ImageInspect>, Error> {
    let (repository, _tag) = split(name);
    let version = format!("{repository}@{digest}");
    let present = inspect(client, &version).await?;
    if present.is_some() || is_dry_run {
        return Ok(present);
    }
    match pull_image(client, &version, None, Screen::Quiet).await {
        Ok(()) => inspect(client, &version).await,
        Err(Error::Api { .. } | Error::Stream { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

async fn pull_and_tag(client: &Client, name: &str, digest: &str) -> Result<(), Error> {
    let (repository, tag) = split(name);
    let version = format!("{repository}@{digest}");
    pull_image(client, &version, None, Screen::Quiet).await?;
    let call = client.post(format!("/images/{version}/tag"), "tag the image");
    call.query("repo", &repository).query("tag", &tag).done().await
}
