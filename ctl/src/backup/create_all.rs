//! `shoal backup create --all`. The swarm's state comes last, so that it knows of the services' backups.

use std::collections::BTreeMap;

use shoal_api::types::BackupStatus;
use shoal_client::Client;
use shoal_console::error::Error;
use shoal_console::escape;
use shoal_console::streams::note;
use shoal_syntax::reason::DATA_SHRUNK;

use super::watch::follow;
use super::{SWARM_PATH, coverage, fetch_status, service_path};
use crate::flags::WaitFlags;

/// Backs up one service after the other. A failure does not stop the rest.
pub(super) async fn run(client: &Client, wait: &WaitFlags) -> Result<(), Error> {
    let mut has_data_by_service: BTreeMap<String, bool> = BTreeMap::new();
    let before = fetch_status(client, None).await?;
    for slot in &before {
        if !slot.service.is_empty() && !slot.repository.is_empty() {
            let has_data = !slot.node.is_empty();
            *has_data_by_service.entry(slot.service.clone()).or_default() |= has_data;
        }
    }
    let mut errors = Vec::new();
    for (service, has_data) in has_data_by_service {
        match back_up_replicas(client, &service, &before, wait).await {
            Ok(()) => warn_of_shrunk_data(&service, &before),
            Err(interrupted @ Error::Interrupted(_)) => return Err(interrupted),
            // Such a service is tried too, because its first task may have just started.
            Err(Error::Api { message, .. }) if !has_data => note(&escape::line(&format!("WARNING: {message}"))),
            Err(error) => errors.push(error),
        }
    }
    errors.extend(back_up(client, SWARM_PATH, wait).await.err());
    errors.extend(coverage::report(client, wait.quiet).await.err());
    Error::all(errors)
}

/// A manual backup ends the alert about shrunken data, which the user has not asked for by naming the service.
fn warn_of_shrunk_data(service: &str, before: &[BackupStatus]) {
    for slot in before.iter().filter(|slot| slot.service == service) {
        if slot.problems.iter().any(|problem| problem.contains(DATA_SHRUNK)) {
            let subject = &slot.subject;
            note(&escape::line(&format!(
                "WARNING: the data of {subject} had {DATA_SHRUNK}, and this backup ends the alert about that. If data \
                 is missing, restore the latest backup that `shoal backup ls {subject}` lists as kept."
            )));
        }
    }
}

/// Backs up a service, and then the replicas that this has left out because they were scaled away.
async fn back_up_replicas(
    client: &Client,
    service: &str,
    before: &[BackupStatus],
    wait: &WaitFlags,
) -> Result<(), Error> {
    back_up(client, &service_path(service), wait).await?;
    let replicas: Vec<&BackupStatus> = before.iter().filter(|slot| slot.service == service).collect();
    if replicas.len() < 2 || wait.detach {
        return Ok(());
    }
    let after = fetch_status(client, None).await?;
    let last_attempt = |slot: &BackupStatus| slot.last.get("backup").map(|last| last.time);
    for replica in replicas.into_iter().filter(|slot| !slot.node.is_empty()) {
        let is_unchanged =
            |slot: &BackupStatus| slot.subject == replica.subject && last_attempt(slot) == last_attempt(replica);
        if after.iter().any(is_unchanged) {
            back_up(client, &service_path(&replica.subject), wait).await?;
        }
    }
    Ok(())
}

pub(super) async fn back_up(client: &Client, path: &str, wait: &WaitFlags) -> Result<(), Error> {
    let call = client.post(format!("{path}/backups"), "create a backup");
    follow(client, call, path, "backup", wait).await
}
