//! Classifies the error of a failed backup or snapshot, which nodes report only as text.
//!
//! The class decides which failures share a message, and whether the message may quote the error.

use std::collections::BTreeSet;

use shoal_proto::model::{Activity, BackupRecord, Service};
use shoal_syntax::label::SNAPSHOT_MAX_FREEZE;
use shoal_syntax::reason::COMMAND_EXIT;

use super::task_fixes::is_safe_to_paste;
use crate::backups::risk::retention_error;
use crate::backups::view::CANCELLED;
use crate::explain::remedies::in_compose_file;
use crate::limits::FREEZE_DEFAULT;
use crate::store::Tables;
use crate::volumes::backed_up::BackedUpSlot;

const MISSING_REPOSITORY: &str = "had backups, but is missing now";
const LOST_FILES: &str = "it and earlier ones may not be restorable";
const LOCKED: &str = "repository is already locked";
const FREEZE_LIMIT: &str = "the freeze reached its limit";
/// The verdict of `restic check`.
const DAMAGE: &str = "repository contains errors";
/// Keeps a command within the length of a fix. The other services get their own messages afterwards.
const REPOSITORIES_NAMED_MAX: usize = 12;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum BackupFailure {
    /// The service's own command exited with this code. The error quotes its output.
    Command(i32),
    /// The snapshot took longer than `shoal.snapshot.max-freeze`.
    FreezeLimit,
    MissingRepository,
    /// The backup was stored, but the repository lacks files that it may need.
    LostFiles,
    /// Another restic holds the repository's lock, or has died with it.
    Locked,
    /// A backed-up volume or directory has been replaced, so only a manual backup may follow.
    OtherData,
    /// restic could not use the repository for another reason.
    Storage,
    /// Any other error, with its text.
    Other(String),
}

impl BackupFailure {
    /// Returns `None` if the activity's last attempt has not failed, or was cancelled. A failed check of the
    /// repository counts as a failure of the backup.
    pub(super) fn of(record: &BackupRecord, activity: Activity) -> Option<Self> {
        let error_of = |activity: Activity| {
            let outcome = record.outcomes.get(&activity)?;
            let has_failed = outcome.failures > 0 && outcome.message != CANCELLED;
            has_failed.then_some(outcome.message.as_str())
        };
        if activity == Activity::Backup
            && let Some(error) = error_of(Activity::Check)
        {
            return Some(Self::of_repository(error));
        }
        let message = error_of(activity)?;
        let error = without_node(message);
        if error.starts_with("restic") || error.starts_with("repository ") {
            return Some(Self::of_repository(error));
        }
        Some(match exit_code(error) {
            Some(code) => Self::Command(code),
            None if error.contains(LOST_FILES) => Self::LostFiles,
            None if error.contains(FREEZE_LIMIT) => Self::FreezeLimit,
            None if error.starts_with(BackupRecord::OTHER_DATA_ERROR) => Self::OtherData,
            None => Self::Other(message.to_owned()),
        })
    }

    fn of_repository(error: &str) -> Self {
        if error.contains(MISSING_REPOSITORY) {
            Self::MissingRepository
        } else if error.contains(LOCKED) {
            Self::Locked
        } else {
            Self::Storage
        }
    }
}

/// Removes the `node NAME: ` with which the leader begins a node's error.
fn without_node(message: &str) -> &str {
    match message.split_once(": ") {
        Some((start, error)) if start.starts_with("node ") => error,
        Some(_) | None => message,
    }
}

fn exit_code(error: &str) -> Option<i32> {
    let (code, _output) = error.strip_prefix(COMMAND_EXIT)?.split_once(':')?;
    code.parse().ok()
}

/// A shell's exit code if it may not run a program.
pub(super) const COMMAND_NOT_EXECUTABLE: i32 = 126;

/// A shell's exit code if it does not find a program.
pub(super) const COMMAND_NOT_FOUND: i32 = 127;

/// The exit code after SIGKILL.
const COMMAND_KILLED: i32 = 137;

/// Describes the failure of a service's command without its output.
pub(super) fn describe_command_exit(code: i32) -> String {
    let meaning = match code {
        COMMAND_NOT_EXECUTABLE => ", so its program is not executable",
        COMMAND_NOT_FOUND => ", so a program that it needs was not found",
        COMMAND_KILLED => ", so it was killed, as by a restart of its task or for lack of memory",
        _ => "",
    };
    format!("The service's shoal.backup.command or shoal.snapshot.command exited with code {code}{meaning}.")
}

/// Describes a snapshot that was given up at the limit of its freeze.
pub(super) fn describe_freeze_limit(slot: &BackedUpSlot<'_>) -> String {
    format!(
        "Its snapshot needs to freeze the containers for longer than the {:?} that {SNAPSHOT_MAX_FREEZE} allows.",
        slot.settings.max_freeze
    )
}

/// Returns the advice for a longer freeze. The time that the snapshot needs is unknown, so the limit is tripled.
pub(super) fn freeze_advice(slot: &BackedUpSlot<'_>) -> Option<String> {
    let spec = &slot.service?.spec;
    let seconds = slot.settings.max_freeze.saturating_mul(3).max(FREEZE_DEFAULT).as_secs();
    let keep = in_compose_file(spec, "deploy.labels", "include that label");
    Some(format!(
        "If its clients can wait that long, run \
         `shoal service update --detach --label-add {SNAPSHOT_MAX_FREEZE}={seconds}s {}`{keep}. Freezes are shorter with \
         fewer files, or with the data on XFS or btrfs.",
        spec.name
    ))
}

/// Returns whether the last verification has found damaged files, as opposed to not having reached them.
pub(super) fn is_damaged(record: &BackupRecord) -> bool {
    let verification = record.outcomes.get(&Activity::Verify);
    verification.is_some_and(|outcome| outcome.failures > 0 && outcome.message.contains(DAMAGE))
}

/// Returns the advice for the slot's repository, if it is missing, damaged or locked.
pub(super) fn repository_advice(slot: &BackedUpSlot<'_>, record: &BackupRecord, uses_default: bool) -> Option<String> {
    let restic = |arguments: &str| restic_command(slot, record, uses_default, arguments);
    let unlock = || {
        Some(format!(
            "If the restic that has the lock still runs, let it finish. If it has died, its lock expires after 30 \
             minutes. Or, while no other restic uses the repository, remove all its locks with {}.",
            restic("unlock --remove-all")?
        ))
    };
    match BackupFailure::of(record, Activity::Backup) {
        Some(BackupFailure::MissingRepository) => Some(format!(
            "Mount or repair its storage. If that is a server, check that its address still leads there: the backups \
             may be intact behind a proxy that answers 404. If they are lost for good, move any remaining files away, \
             and create an empty repository with {}.",
            restic("init")?
        )),
        Some(BackupFailure::LostFiles) => {
            let elsewhere = if uses_default {
                "move all backups to a new location with shoal backup enable LOCATION --output FILE, and run \
                 `shoal backup create --all`"
            } else {
                "set the label shoal.backup.to to a new location"
            };
            Some(format!(
                "If a rule of the storage deletes old files, turn it off, because every backup needs them. Put the \
                 missing files back, or {elsewhere}."
            ))
        }
        None if is_damaged(record) => damage_advice(slot, record, uses_default),
        Some(BackupFailure::Locked) => unlock(),
        None if retention_error(record).is_some_and(|error| error.contains(LOCKED)) => unlock(),
        Some(
            BackupFailure::Command(_)
            | BackupFailure::FreezeLimit
            | BackupFailure::OtherData
            | BackupFailure::Storage
            | BackupFailure::Other(_),
        )
        | None => None,
    }
}

/// Returns the advice for a repository in which a verification has found damage.
pub(super) fn damage_advice(slot: &BackedUpSlot<'_>, record: &BackupRecord, uses_default: bool) -> Option<String> {
    Some(format!(
        "New backups would reuse the damaged files. Rename the repository in its storage, which keeps its intact \
         backups, and create an empty repository with {}.",
        restic_command(slot, record, uses_default, "init")?
    ))
}

/// Returns a clause with the command that runs restic on the repository, with the password that Shoal uses for it.
fn restic_command(
    slot: &BackedUpSlot<'_>,
    record: &BackupRecord,
    uses_default: bool,
    arguments: &str,
) -> Option<String> {
    let (location, _) = record.repository.as_ref()?;
    if !is_one_word(location) {
        return None;
    }
    let mut command = format!("restic -r {location} {arguments}");
    if uses_default && let Some(service) = slot.service {
        command = format!("{} {command}", derived_password(&password_owner(service)?));
    }
    let file = if uses_default {
        "your recovery file"
    } else {
        "a file with the backup secret's variables"
    };
    Some(format!("`(set -a; . ./FILE && {command})`, where FILE is {file}"))
}

/// Continues the advice for the swarm's missing repository, whose message stands for the default backups too.
pub(super) fn for_missing_service_repositories(tables: &Tables) -> Option<String> {
    let mut parent = None;
    let mut owners = BTreeSet::new();
    for record in tables.backup_records() {
        if BackupFailure::of(record, Activity::Backup) != Some(BackupFailure::MissingRepository) {
            continue;
        }
        let slot = BackedUpSlot::new(tables, record);
        if slot.has_default_backups()
            && let Some(owner) = slot.service.and_then(|service| password_owner(service))
            && let Some((location, _)) = &record.repository
            && let Some(directory) = location.strip_suffix(&record.service)
            && *parent.get_or_insert(directory) == directory
        {
            owners.insert(owner);
        }
    }
    let parent = parent.filter(|parent| is_one_word(parent))?;
    let owners: Vec<String> = owners.into_iter().take(REPOSITORIES_NAMED_MAX).collect();
    Some(format!(
        "The repositories of services are missing too. If they are lost as well, create them with `(set -a; . ./FILE \
         && for service in {}; do {} restic -r {parent}${{service#*/}} init; done)`, and run \
         `shoal backup create --all`.",
        owners.join(" "),
        derived_password("$service")
    ))
}

/// Returns the text from which the password of a service's default backups is derived.
fn password_owner(service: &Service) -> Option<String> {
    let owner = format!("{}/{}", service.spec.stack().unwrap_or_default(), service.spec.name);
    is_one_word(&owner).then_some(owner)
}

/// Returns the assignment that gives one command that password.
fn derived_password(owner: &str) -> String {
    format!("RESTIC_PASSWORD=$(printf %s {owner} | openssl dgst -sha256 -hmac \"$RESTIC_PASSWORD\" -r | cut -c-64)")
}

fn is_one_word(text: &str) -> bool {
    is_safe_to_paste(text) && !text.contains(' ')
}
