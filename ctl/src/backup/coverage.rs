//! Says what the loss of all hosts would cost. The answer goes to standard error, because scripts read the table of
//! `shoal backup status`.

use shoal_api::types::{BackupStatus, UnprotectedData};
use shoal_client::Client;
use shoal_console::error::Error;
use shoal_console::escape;
use shoal_console::streams::note;

use super::list::age;
use super::{SWARM_PATH, fetch_status};

const NOT_CHECKED: &str = "\
Not checked, and usually in no backup:
  standalone containers and their volumes, files outside mounts, volumes that only an image declares,
  network shares, plugins' volumes, read-only host paths, host paths of removed services,
  copies that a restore or a failover has set aside (see shoal volume ls --swarm),
  local images that were deployed without a digest or whose nodes are down,
  and any registry or backup storage that runs on these hosts.";

pub(super) async fn fetch_unprotected(client: &Client) -> Result<Vec<UnprotectedData>, Error> {
    client
        .get(format!("{SWARM_PATH}/unprotected"), "list the data without a backup")
        .fetch()
        .await
}

/// Prints the answer, or why there is none. `quiet` leaves out the part that is the same for every swarm.
pub(super) async fn report(client: &Client, quiet: bool) -> Result<(), Error> {
    let slots = fetch_status(client, None).await.map_err(Error::or_unsupported)?;
    let unprotected = match fetch_unprotected(client).await {
        Ok(unprotected) => unprotected,
        Err(Error::Api { status, message, .. }) => {
            let reason = if status == 404 {
                "the daemon is too old"
            } else {
                message.as_str()
            };
            note(&escape::line(&format!(
                "WARNING: data without a backup is not listed: {reason}"
            )));
            return Ok(());
        }
        Err(error) => return Err(error),
    };
    note("If all hosts died now, you would lose:");
    for loss in losses(&slots, &unprotected) {
        note(&escape::line(&format!("  {loss}")));
    }
    if !quiet {
        NOT_CHECKED.lines().for_each(note);
    }
    Ok(())
}

fn losses(slots: &[BackupStatus], unprotected: &[UnprotectedData]) -> Vec<String> {
    let mut lines: Vec<String> = unprotected.iter().map(describe).collect();
    let backups = || slots.iter().filter_map(|slot| Some((slot, slot.backup.as_ref()?)));
    if let Some((slot, _)) = backups().find(|(slot, _)| slot.repository.starts_with('/')) {
        lines.push(format!(
            "everything that is backed up to a directory such as {}, unless that is on a network share (use storage outside the swarm)",
            slot.repository
        ));
    }
    // The record of a backup outlives a repository that was deleted, or whose password no longer fits.
    for (slot, _) in backups() {
        let has_failed = |activity: &str| {
            let last = slot.last.get(activity);
            last.is_some_and(|last| last.failed && last.message != "cancelled")
        };
        if let Some(activity) = ["check", "backup", "drill"].into_iter().find(|name| has_failed(name)) {
            lines.push(format!(
                "possibly all data of {} (its last {activity} failed: remove the cause, and repeat it)",
                slot.subject
            ));
        }
    }
    if let Some((slot, oldest)) = backups().max_by_key(|(_, point)| point.age_seconds) {
        lines.push(format!(
            "the changes since each backup: the oldest is {} old, for {}",
            age(oldest),
            slot.subject
        ));
    }
    lines
}

fn describe(data: &UnprotectedData) -> String {
    let mut subject = data.name.clone();
    if !data.service.is_empty() {
        subject = format!("{subject} of {}", data.service);
    }
    if !data.node.is_empty() {
        subject = format!("{subject} on {}", data.node);
    }
    format!("{subject} ({})", data.reason)
}

#[cfg(test)]
mod tests {
    use shoal_api::types::RecoveryPoint;

    use super::*;

    #[test]
    fn a_backup_that_may_be_gone_is_a_loss() {
        let mut slot = BackupStatus {
            subject: "db.1".to_owned(),
            repository: "/backups".to_owned(),
            backup: Some(RecoveryPoint::default()),
            ..BackupStatus::default()
        };
        slot.last.entry("backup".to_owned()).or_default().failed = true;
        let lines = losses(&[slot], &[]);
        assert!(lines[0].starts_with("everything that is backed up to a directory"));
        assert_eq!(
            lines[1],
            "possibly all data of db.1 (its last backup failed: remove the cause, and repeat it)"
        );
    }

    #[test]
    fn a_cancelled_drill_is_no_loss() {
        let mut slot = BackupStatus {
            backup: Some(RecoveryPoint::default()),
            ..BackupStatus::default()
        };
        let drill = slot.last.entry("drill".to_owned()).or_default();
        drill.failed = true;
        drill.message.push_str("cancelled");
        assert!(losses(&[slot], &[])[0].starts_with("the changes since"));
    }
}
