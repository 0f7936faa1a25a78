//! Warns when a release undoes a manual change, such as one by `service update`.

use shoal_api::types::{Revision, RevisionService};
use shoal_client::Client;
use shoal_client::stacks::revisions_path;
use shoal_console::streams::note;
use shoal_plan::{Meaning, undone_changes, undone_stops};

/// The managers have already accepted the release, so a history that cannot be read does not fail the command.
pub(super) async fn warn_if_undone(client: &Client, release: &Revision, meaning: Meaning) {
    // Starting stopped containers is a purpose of Compose's `up`.
    if meaning == Meaning::Swarm
        && let Some(warning) = undone_stops(release)
    {
        note(&warning);
    }
    let is_updated = |service: &RevisionService| service.action == "update" && !service.changes.is_empty();
    let may_be_restored = |service: &RevisionService| service.action == "create" && release.number > 1;
    let mut services = release.services.iter();
    if !services.any(|service| is_updated(service) || may_be_restored(service)) {
        return;
    }
    let call = client.get(revisions_path(&release.stack), "list the revisions");
    let Ok(history) = call.fetch::<Vec<Revision>>().await else {
        return;
    };
    for warning in undone_changes(release, &history) {
        note(&warning);
    }
}
