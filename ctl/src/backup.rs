//! `shoal backup` and `shoal service failover`.
//!
//! The *subject* of a backup is a slot of a service, or the swarm's own state. The managers do the work; these commands
//! start it, `watch` follows it, and `list` shows the results.
//!
//! A *standby copy* is a copy of a slot's volumes on another node. A *failover* starts the slot there, with that copy.

mod coverage;
mod create_all;
mod drill;
mod enable;
mod keys;
mod list;
mod task_start;
mod watch;

use clap::{Args, Subcommand};
use shoal_api::types::{BackupStatus, RecoveryPoint};
use shoal_client::Client;
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::escape;
use shoal_console::streams::{agrees, note, print_line};
use time::OffsetDateTime;

use self::list::{age, utc};
use self::task_start::await_tasks;
use self::watch::follow;
use crate::flags::WaitFlags;
use crate::flags::timestamp::unix_timestamp;
use crate::limits::BACKUP_TIME_TOLERANCE;
use crate::output::ListFormat;
use crate::swarm::{self, RestoreFlags};

#[derive(Subcommand, Debug)]
pub(crate) enum BackupCommand {
    /// Cancel the backup, verification, drill, restore or failover that is in progress
    Cancel(Subject),
    /// Back up a service's volumes now
    Create {
        #[command(flatten)]
        subject: Subject,
        /// Back up every service that has a repository, and then the swarm's state
        #[arg(long, conflicts_with_all = ["service", "swarm", "detach"])]
        all: bool,
        #[command(flatten)]
        wait: WaitFlags,
    },
    /// Stop the backups that `backup enable` has set up; existing ones stay
    Disable,
    /// Restore the latest backup into scratch space, and test an isolated copy of the service on it
    Drill(drill::DrillArgs),
    /// Back up the swarm's state and all services on a schedule, and write a recovery file
    Enable(enable::EnableArgs),
    /// List the backups in a service's repository, or in all repositories
    #[command(visible_alias = "list")]
    Ls {
        #[command(flatten)]
        subject: Subject,
        #[command(flatten)]
        format: ListFormat,
    },
    /// Replace a task's volumes with a backup, and keep the old ones; or restore the swarm's state
    Restore(RestoreArgs),
    /// Show the age and the problems of backups and standby copies
    Status {
        #[command(flatten)]
        subject: Subject,
        #[command(flatten)]
        format: ListFormat,
    },
    /// Read all data in a service's repository, and check it
    Verify {
        #[command(flatten)]
        subject: Subject,
        #[command(flatten)]
        wait: WaitFlags,
    },
}

#[derive(Args, Debug)]
pub(crate) struct Subject {
    /// A service, or one of its replicas
    #[arg(value_name = "SERVICE[.SLOT]")]
    service: Option<String>,
    /// The swarm's own state instead of a service
    #[arg(long, conflicts_with = "service")]
    swarm: bool,
}

#[derive(Args, Debug)]
pub(crate) struct RestoreArgs {
    /// A service with one replica, or one of a service's replicas; with --swarm, the backup file
    #[arg(value_name = "SERVICE[.SLOT]|FILE")]
    subject: String,
    /// Use the last backup up to this time, such as 2026-01-02T03:00:00Z or 36h for an age (default: the latest)
    #[arg(long, value_name = "time")]
    at: Option<String>,
    /// The node for the restored data (default: the present one if it is up)
    #[arg(long, value_name = "node")]
    node: Option<String>,
    #[command(flatten)]
    wait: WaitFlags,
    /// Restore the swarm's own state from a file, as `shoal swarm restore` does; this node must not be in a swarm
    #[arg(long, conflicts_with_all = ["at", "node", "detach"])]
    swarm: bool,
    #[command(flatten, next_help_heading = "With --swarm")]
    swarm_flags: RestoreFlags,
}

#[derive(Args, Debug)]
pub(crate) struct FailoverArgs {
    /// A service with one replica, or one of a service's replicas
    #[arg(value_name = "SERVICE[.SLOT]")]
    service: String,
    /// Like --yes, and go on even if the old node cannot send its last writes
    #[arg(short, long)]
    force: bool,
    /// Do not ask: accept the loss of the latest writes, and confirm that an unreachable host is off
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    wait: WaitFlags,
}

impl Subject {
    /// Returns the subject's API path, or `None` if the user named neither a service nor the swarm.
    fn path(&self) -> Option<String> {
        if self.swarm {
            Some(SWARM_PATH.to_owned())
        } else {
            self.service.as_deref().map(service_path)
        }
    }

    fn required_path(&self) -> Result<String, Error> {
        self.path().ok_or_else(|| {
            Error::usage(
                "no service was given",
                "name one, or use --swarm for the swarm's own state",
            )
        })
    }
}

const SWARM_PATH: &str = "/shoal/swarm";

fn service_path(service: &str) -> String {
    format!("/shoal/services/{service}")
}

/// Returns the state of the slots of the subject at `path`, or of all subjects.
async fn fetch_status(client: &Client, path: Option<&str>) -> Result<Vec<BackupStatus>, Error> {
    client
        .get(
            format!("{}/protection", path.unwrap_or("/shoal")),
            "read the state of backups and standby copies",
        )
        .fetch()
        .await
}

impl BackupCommand {
    pub(crate) async fn run(self, client: &Client) -> Result<u8, Error> {
        let outcome = match self {
            Self::Cancel(subject) => {
                let path = subject.required_path()?;
                client
                    .post(format!("{path}/backups/cancel"), "cancel the work")
                    .done()
                    .await
            }
            Self::Enable(args) => enable::enable(args, client).await,
            Self::Disable => enable::disable(client).await,
            Self::Create { all: true, wait, .. } => create_all::run(client, &wait).await,
            Self::Create { subject, wait, .. } => {
                let path = subject.required_path()?;
                let call = client.post(format!("{path}/backups"), "create a backup");
                follow(client, call, &path, "backup", &wait).await
            }
            Self::Verify { subject, wait } => {
                let path = subject.required_path()?;
                let call = client.post(format!("{path}/backups/verify"), "verify the backups");
                follow(client, call, &path, "verify", &wait).await
            }
            Self::Drill(args) => drill::run(args, client).await,
            Self::Restore(args) => restore(args, client).await,
            Self::Ls { subject, format } => list::backups(client, subject.path(), &format).await,
            Self::Status { subject, format } => {
                if subject.path().is_none() {
                    let quiet = false;
                    coverage::report(client, quiet).await?;
                }
                list::status(client, subject.path().as_deref(), &format).await
            }
        };
        outcome.map(|()| EXIT_SUCCESS).map_err(Error::or_unsupported)
    }
}

/// Warns if the slot has been recovered since its last backup and is up, as when two people follow one alert.
fn repeated_recovery(slot: &BackupStatus) -> Option<String> {
    let backup = slot.backup.as_ref()?;
    let recoveries = ["restore", "failover"]
        .into_iter()
        .filter_map(|kind| slot.last.get(kind));
    let recovered_at = recoveries.filter(|last| !last.failed).map(|last| last.time).max()?;
    let is_repeated = recovered_at > backup.time && slot.node_up && !slot.data_missing;
    is_repeated.then(|| {
        format!(
            "WARNING: {} was already recovered at {}. This restore sets aside the writes since then.",
            slot.subject,
            utc(recovered_at)
        )
    })
}

async fn restore(args: RestoreArgs, client: &Client) -> Result<(), Error> {
    if args.swarm {
        return swarm::restore(args.subject.as_ref(), &args.swarm_flags, client).await;
    }
    if args.swarm_flags != RestoreFlags::default() {
        return Err(Error::usage(
            "--advertise-addr, --data-path-addr, --dry-run, --passphrase-file and --unencrypted require --swarm",
            "omit them to restore a service's volumes",
        ));
    }
    let has_time = args.at.is_some();
    let at = args
        .at
        .map(|at| unix_timestamp("at", &at, OffsetDateTime::now_utc()))
        .transpose()?;
    let path = service_path(&args.subject);
    let slots = fetch_status(client, Some(&path)).await.map_err(Error::or_unsupported)?;
    if let [slot] = slots.as_slice()
        && may_still_write(slot)
    {
        print_line(&format!(
            "WARNING: {}. Power it off, or its further writes will be set aside.",
            slot.fence_reason
        ))?;
    }
    if !has_time
        && let [slot] = slots.as_slice()
        && let Some(warning) = repeated_recovery(slot)
    {
        note(&warning);
    }
    if let [slot] = slots.as_slice()
        && let Some(backup) = slot.backup.as_ref().filter(|backup| backup.contents.len() > 1)
    {
        note(&escape::line(&format!(
            "The latest backup of {} holds {}. The restore replaces what its backup holds for every service that uses \
             it, except for a volume that has moved with another service.",
            slot.subject,
            backup.contents.join(", ")
        )));
    }
    let call = client
        .post(format!("{path}/backups/restore"), "restore a backup")
        .query_if("at", at)
        .query_if("node", args.node);
    let result = follow(client, call, &path, "restore", &args.wait).await;
    if result.is_err()
        && !has_time
        && let [slot] = slots.as_slice()
        && slot.backup.is_some()
    {
        // It prints no time, because the managers do not know the exact one that the repository has.
        note(&format!(
            "WARNING: later backups will have the present data. Find the one that you mean with `shoal backup ls {}`, \
             and repeat the restore soon with --at and its time.",
            slot.subject
        ));
    }
    result?;
    if args.wait.detach {
        return Ok(());
    }
    // The restore has succeeded even if this cannot be read.
    let restored = fetch_status(client, Some(&path)).await.unwrap_or_default();
    if has_time {
        watch::await_state_backup(client, &restored).await;
    } else {
        for (before, after) in slots.iter().zip(&restored) {
            if let Some(warning) = undone_restore(before, after).or_else(|| older_than_latest(before, after)) {
                note(&warning);
            }
        }
    }
    await_tasks(client, &restored).await;
    Ok(())
}

/// Returns a warning if a restore of the latest backup has taken one that the previous restore had passed over.
fn undone_restore(before: &BackupStatus, after: &BackupStatus) -> Option<String> {
    let previous_restore = before.last.get("restore")?;
    let chosen = before.backup.as_ref()?.time;
    let taken = after.backup.as_ref()?.time;
    // A slot that has only followed the restore of another one has chosen no backup.
    let has_chosen = !previous_restore.failed && previous_restore.message.starts_with("restored");
    let was_passed_over = has_chosen && chosen < taken && taken < previous_restore.time;
    was_passed_over.then(|| {
        format!(
            "WARNING: the previous restore had passed over this backup. To return to the one that it chose, run \
             `shoal backup restore {} --at {chosen}`",
            after.subject
        )
    })
}

/// Returns a warning if the restore has taken an earlier backup than the latest that was known before it.
fn older_than_latest(before: &BackupStatus, after: &BackupStatus) -> Option<String> {
    let latest = before.backup.as_ref()?;
    let taken = after.backup.as_ref()?;
    let is_older = taken.time.0 + BACKUP_TIME_TOLERANCE < latest.time.0;
    is_older.then(|| {
        format!(
            "WARNING: this backup is older than the latest one, of {}, which retention may have removed: see `shoal \
             backup ls {}`",
            latest.time, after.subject
        )
    })
}

pub(crate) async fn failover(args: FailoverArgs, client: &Client) -> Result<u8, Error> {
    let path = service_path(&args.service);
    let slots = fetch_status(client, Some(&path)).await.map_err(Error::or_unsupported)?;
    let mut is_forced = args.force;
    // Without exactly one slot that has a standby copy, the managers refuse the request and say why.
    if let [slot] = slots.as_slice()
        && let Some(copy) = &slot.standby
    {
        print_line(&describe_failover(slot, copy))?;
        if loses_writes(slot) && !args.force {
            if !args.yes {
                confirm_failover(slot)?;
            }
            // The user has accepted the loss. The managers still refuse a failover that is not forced if the node is up
            // but cannot send its data, or if it may still be writing.
            is_forced = slot.node_up || may_still_write(slot);
        }
    }
    let call = client
        .post(format!("{path}/failover"), "fail over")
        .query_if("force", is_forced.then_some("1"));
    follow(client, call, &path, "failover", &args.wait).await?;
    if !args.wait.detach {
        await_tasks(client, &slots).await;
    }
    Ok(EXIT_SUCCESS)
}

/// Returns whether the managers cannot prove that the slot's node has stopped writing. `fence_reason` then says why.
fn may_still_write(slot: &BackupStatus) -> bool {
    !slot.fence_reason.is_empty()
}

/// Returns whether the slot's node cannot send the writes that the standby copy lacks.
fn loses_writes(slot: &BackupStatus) -> bool {
    !slot.node_up || slot.data_missing
}

fn describe_failover(slot: &BackupStatus, copy: &RecoveryPoint) -> String {
    let consequence = if loses_writes(slot) {
        "Later writes will be lost".to_owned()
    } else {
        format!("{} is up, and sends its later writes first", slot.node)
    };
    let mut alternative = String::new();
    if loses_writes(slot)
        && let Some(backup) = slot.backup.as_ref().filter(|backup| backup.time > copy.time)
    {
        alternative = format!(
            " The backup of {} is newer, and `shoal backup restore {}` restores it.",
            utc(backup.time),
            slot.subject
        );
    }
    format!(
        "The standby copy of {} on {} is {} old, from {}. {consequence}.{alternative}",
        slot.subject,
        slot.standby_node,
        age(copy),
        utc(copy.time)
    )
}

/// Asks the user to accept the loss of writes, and fails unless they do.
fn confirm_failover(slot: &BackupStatus) -> Result<(), Error> {
    let question = match slot.fence_reason.as_str() {
        "" => "Fail over?".to_owned(),
        reason => format!(
            "WARNING: {reason}.\nIs {} powered off, and do you want to fail over?",
            slot.node
        ),
    };
    if agrees(&question)? {
        return Ok(());
    }
    let message = "the failover was not confirmed: answer y or pass --yes, or use --force to also skip its checks";
    Err(Error::Activity {
        message: message.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restore_of_an_earlier_backup_than_the_latest_gets_a_warning() {
        let status = |time: &str| -> BackupStatus {
            serde_json::from_value(serde_json::json!({"Backup": {"Time": time}})).unwrap()
        };
        let before = status("2026-01-02T03:04:05.9Z");
        assert_eq!(older_than_latest(&before, &status("2026-01-02T03:04:05Z")), None);
        assert!(older_than_latest(&before, &status("2026-01-01T03:04:05Z")).is_some());
    }
}
