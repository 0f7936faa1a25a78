//! Creates, verifies and restores backups. restic sees only a snapshot or a new copy, never a live volume.
//!
//! A backup's *subject* is a slot (`SERVICE.SLOT`) or the swarm's state. restic stores it as the host name. A slot's
//! *trees* are its volumes and bind-mounted directories. A *snapshot* is Shoal's local copy of the trees at one instant.
//! What restic calls a snapshot is a *backup* here.
//!
//! A tree's *identity* is a number that changes when the tree is deleted and created again. A *series* is the backups of
//! the same data: each has a `series-IDENTITY` tag for each volume.
//!
//! Retention applies only to the scheduled backups of one series and one swarm, so the backups of a new, empty database
//! or of a restore drill never displace others.
//!
//! In `job.wait(…)??`, the first error is the job's cancellation, and the second is that of the awaited command.

use std::fs::{self, File};
use std::io::{Seek, Write};
use std::path::{Path, PathBuf};

use rustix::fs::{MemfdFlags, memfd_create};
use serde::Deserialize;
use sha2::{Digest, Sha256};
use shoal_proto::model::{BackupRecord, DataJobId, DataJobSuccess, DataWork, Repository, Timestamp, Tree};
use shoal_syntax::human::byte_size;
use shoal_syntax::reason::DATA_SHRUNK;
use shoal_syntax::restic_errors::says_repository_is_missing;
use shoal_transfer::{Receiver, Replica, Sink, Size, Snapshotter, check_space, measure};
use time::OffsetDateTime;
use tokio::process::Command;

use super::copies::{Copies, LockedDirectory, Manifest};
use super::history::{self, BackupEntry, DIRECTORY, KEPT, MANUAL, Part, PartKind, SCHEDULED, SERIES, TAG};
use super::job::{ExportedState, Job};
use super::publish;
use super::restic::Restic;
use super::snapshot::{CommandsRun, Destination, Source, run_commands};
use super::state_files::{STATE, StateFiles};
use super::tree_names::{self, Matching};
use crate::connection::StepError;
use crate::limits::{MANIFEST_BYTES_MAX, RESTIC_OPEN_STALL, RESTIC_STALL};

fn restic(job: &Job) -> Result<Restic, StepError> {
    let repository = job
        .assignment
        .repository
        .clone()
        .ok_or_else(|| StepError("the job has no repository".to_owned()))?;
    // A service is waiting for its restore, so that does not yield.
    let background = if matches!(job.assignment.job.work, DataWork::Restore { .. }) {
        None
    } else {
        Some(job.resources.engine.background().clone())
    };
    Ok(Restic {
        repository,
        cache: job.resources.copies.restic_cache(),
        background,
    })
}

fn list(job: &Job, restic: &Restic) -> Result<Vec<BackupEntry>, StepError> {
    job.wait(restic.list(std::slice::from_ref(&job.assignment.subject)))?
}

/// Lists the subject's backups, and creates the repository if it is missing and never had any.
fn list_or_init(job: &Job, restic: &Restic) -> Result<Vec<BackupEntry>, StepError> {
    match list(job, restic) {
        Err(StepError(reason)) if says_repository_is_missing(&reason) && restic.repository.has_backups => {
            Err(StepError(format!(
                "repository {} had backups, but is missing now: mount or repair its storage; to begin without them, move \
                 any of its remaining files away and create it with restic init, or choose a new location",
                restic.repository.location
            )))
        }
        Err(StepError(reason)) if says_repository_is_missing(&reason) => {
            let repository = shoal_syntax::hex::encode(Sha256::digest(&restic.repository.location));
            let name = format!("{}init-{repository}", Copies::WORKSPACE);
            let directory = job.resources.copies.lock(&name, &job.cancel)?;
            let listed = init_unless_created(job, restic, &directory);
            directory.remove()?;
            listed
        }
        listed => listed,
    }
}

/// Creates the repository, unless the previous holder of the lock has created it. `restic init` checks for an existing
/// repository several seconds before it writes, so two concurrent runs can corrupt the repository. The restic process
/// inherits the lock, because it outlives a daemon that is killed.
fn init_unless_created(job: &Job, restic: &Restic, directory: &LockedDirectory) -> Result<Vec<BackupEntry>, StepError> {
    match list(job, restic) {
        Err(StepError(reason)) if says_repository_is_missing(&reason) => {
            let mut init = restic.command(&["init"]);
            init.stdin(directory.lock.try_clone()?);
            job.wait(restic.run(init, RESTIC_OPEN_STALL, drop))??;
            Ok(Vec::new())
        }
        listed => listed,
    }
}

/// Checks that the repository can be opened, and creates it if necessary.
pub(super) fn check(job: &Job) -> Result<(), StepError> {
    list_or_init(job, &restic(job)?).map(drop)
}

/// Reads all data in the repository to find damage.
pub(super) fn verify(job: &Job) -> Result<(), StepError> {
    let restic = restic(job)?;
    if list(job, &restic)?.is_empty() {
        return Err(StepError(format!(
            "the repository has no backup of {}",
            job.assignment.subject
        )));
    }
    // The size is only for progress. `stats` fails for some damage, which the check then describes better.
    let size = stats(job, &restic, "--mode=raw-data").unwrap_or_default();
    job.progress.restart(size.bytes);
    // No lock is needed, because the managers run no backup meanwhile. With one, a stale lock of a dead host would be
    // reported as damage.
    let check = restic.command(&["check", "--read-data", "--no-lock"]);
    job.wait(restic.run(check, RESTIC_STALL, |io| job.progress.add_done(io.read)))??;
    Ok(())
}

/// Returns the size that `restic stats` reports. `selection` is a backup's ID or a `--mode` flag.
fn stats(job: &Job, restic: &Restic, selection: &str) -> Result<Size, StepError> {
    #[derive(Deserialize)]
    struct Stats {
        total_size: u64,
        #[serde(default)]
        total_file_count: u64,
    }
    let command = restic.command(&["stats", "--json", "--no-lock", selection]);
    let output = job.wait(restic.run(command, RESTIC_STALL, drop))??;
    let stats: Stats = serde_json::from_str(&output)?;
    Ok(Size {
        bytes: stats.total_size,
        entries: stats.total_file_count,
    })
}

/// Backs up the job's subject. Unless `may_begin_series` is set, it fails if the earlier backups are of
/// other data, as after a volume was deleted and recreated.
pub(super) fn create(job: &Job, may_begin_series: bool, is_scheduled: bool) -> Result<DataJobSuccess, StepError> {
    let restic = restic(job)?;
    let backup = BackupRun {
        job,
        earlier: list_or_init(job, &restic)?,
        restic,
        may_begin_series,
        is_scheduled,
    };
    // This removes only the locks of processes that have died.
    job.wait(backup.restic.query(&["unlock"]))??;
    if job.assignment.subject == BackupRecord::SWARM {
        backup.back_up_swarm()
    } else {
        job.with_workspace("backup", |workspace| backup.back_up_slot(workspace))
    }
}

/// A backup that is being created.
struct BackupRun<'a> {
    job: &'a Job,
    restic: Restic,
    /// The subject's existing backups, oldest first.
    earlier: Vec<BackupEntry>,
    may_begin_series: bool,
    is_scheduled: bool,
}

/// The last line of restic's output for a backup.
#[derive(Deserialize)]
struct Summary {
    snapshot_id: String,
    data_added: u64,
}

/// A snapshot that is ready for restic.
struct Upload {
    command: Command,
    /// The tags that identify the series.
    series: Vec<String>,
    time: Timestamp,
    bytes: u64,
}

impl Destination for Vec<Receiver> {
    fn sink(&mut self, tree: usize) -> Sink<'_> {
        Sink::Local(&mut self[tree])
    }
}

impl BackupRun<'_> {
    /// Backs up the state of the manager in this daemon.
    fn back_up_swarm(&self) -> Result<DataJobSuccess, StepError> {
        let Some(export) = self.job.resources.swarm_state.0.get() else {
            return Err(StepError("the manager is starting".to_owned()));
        };
        let time = shoal_engine::events::now();
        let ExportedState { cluster, state, images } = self.job.wait(export())?.map_err(StepError)?;
        let mut success = DataJobSuccess::default();
        let series = vec![format!("{SERIES}{cluster}")];
        let part = Part {
            identity: cluster,
            kind: PartKind::Volume,
        };
        self.check_series(&[part], &mut success)?;
        let files = match images {
            Some(images) => Some(StateFiles::create(self.job, &state, &images, &mut success)?),
            None => None,
        };
        let command = match &files {
            Some(files) => files.command(&self.restic),
            None => self.state_only_command(&state)?,
        };
        let upload = Upload {
            command,
            series,
            time,
            bytes: state.len() as u64,
        };
        self.upload_with_retention(upload, success)
    }

    fn state_only_command(&self, state: &[u8]) -> Result<Command, StepError> {
        // restic reads the state from a file in memory. The keys must not reach the disk, and a pipe would make a
        // truncated backup if the daemon died.
        let mut file = File::from(memfd_create("swarm", MemfdFlags::CLOEXEC)?);
        file.write_all(state)?;
        file.rewind()?;
        let mut command = self.restic.command(&["backup", "--stdin", "--stdin-filename", STATE]);
        command.stdin(file);
        Ok(command)
    }

    /// Takes a snapshot of the slot's trees in `workspace`, and backs it up.
    fn back_up_slot(&self, workspace: &LockedDirectory) -> Result<DataJobSuccess, StepError> {
        let job = self.job;
        let source = Source::find(job)?;
        let mut success = DataJobSuccess::default();
        let series = self.slot_series_tags(&source, &mut success)?;
        let commands = run_commands(job)?;
        if let CommandsRun::Skipped = commands {
            success.warn("the command before the last snapshot was skipped, because no task was running");
        }
        if let Err(StepError(reason)) = publish::check_replaceable(job.trees()) {
            success.warn(&format!("a restore would be refused: {reason}"));
        }
        let mut snapshotters = source.snapshotters(&workspace.path)?;
        let needed: Size = snapshotters.iter().map(Snapshotter::local_size).sum::<Result<_, _>>()?;
        check_space(&workspace.path, needed).map_err(|error| {
            StepError(format!(
                "cannot make a temporary copy of the data in the data root: {error}; free space on that disk, enlarge \
                 it, or use XFS or btrfs, where the copy needs almost none"
            ))
        })?;
        let directory = workspace.path.join("snapshot");
        let snapshot = Replica::open(directory.clone())?;
        let mut receivers = job
            .trees()
            .iter()
            .map(|tree| Receiver::with_margin(snapshot.tree(tree.name())))
            .collect::<Result<Vec<_>, _>>()?;
        let (taken, time) = source.take(job, &mut snapshotters, &mut receivers)?;
        drop(snapshotters);
        // The data is captured, so the slot's other snapshots may now run their commands.
        drop(commands);
        fs::write(
            directory.join(Replica::MANIFEST),
            serde_json::to_vec_pretty(&source.manifest)?,
        )?;
        let bytes = measure(&directory)?.bytes;
        job.progress.restart(bytes);
        // Every file of a snapshot is new, so restic has nothing to gain from comparing times.
        let mut command = self.restic.command(&["backup", "--force", "."]);
        // restic inherits the workspace's lock as its stdin. If this daemon dies, the next one therefore cannot delete
        // the snapshot while restic reads it.
        command.current_dir(&directory).stdin(workspace.lock.try_clone()?);
        success.warn(&taken.warning);
        success.frozen = taken.frozen;
        success.identities = taken.identities;
        success.linked_paths = taken.linked_paths;
        // If another node has taken over the data, this snapshot must not become the latest backup.
        job.wait_for_leader()?;
        let upload = Upload {
            command,
            series,
            time,
            bytes,
        };
        self.upload_with_retention(upload, success)
    }

    /// Returns the tags that name the identities of a slot's trees, and checks them against the earlier backups.
    fn slot_series_tags(&self, source: &Source, success: &mut DataJobSuccess) -> Result<Vec<String>, StepError> {
        let mut tags = Vec::new();
        let mut parts = Vec::new();
        for tree in self.job.trees() {
            let identity = source.manifest.identities[tree.name()];
            let mut prefix = SERIES;
            let mut kind = PartKind::Volume;
            if let Tree::Directory { path, .. } = tree {
                let restored_at = self.job.volumes().restored_at(Path::new(path), identity)?;
                kind = PartKind::Directory { restored_at };
                // Earlier releases compare only the series, and expect it to survive a restore if there is a volume.
                if !source.manifest.volumes.is_empty() {
                    prefix = DIRECTORY;
                }
            }
            let identity = format!("{:x}", identity.0);
            tags.push(format!("{prefix}{identity}"));
            parts.push(Part { identity, kind });
        }
        self.check_series(&parts, success)?;
        Ok(tags)
    }

    /// Fails if these parts would begin a new series without the user's request.
    fn check_series(&self, parts: &[Part], success: &mut DataJobSuccess) -> Result<(), StepError> {
        if history::continues(parts, &self.earlier, &self.restic.repository.swarm) {
            return Ok(());
        }
        let subject = &self.job.assignment.subject;
        if !self.may_begin_series {
            return Err(StepError(format!(
                "{}{subject} are of other data: restore one, or run shoal backup create once to go on with this data",
                BackupRecord::OTHER_DATA_ERROR
            )));
        }
        if !self.is_scheduled {
            success.warn("the earlier backups are of other data, so restoring one of them now needs --at");
        }
        Ok(())
    }

    /// Uploads the snapshot, and applies retention if it is scheduled.
    fn upload_with_retention(&self, upload: Upload, mut success: DataJobSuccess) -> Result<DataJobSuccess, StepError> {
        let Repository { keep, swarm, .. } = &self.restic.repository;
        if let Some(backup) = history::of_replaced_swarm(&self.earlier, swarm) {
            // This comes first, because the managers shorten a long warning.
            let others = std::mem::take(&mut success.warning);
            success.warn(&format!(
                "the swarm that this one replaced made backup {} after the recovery: power the old hosts off (this warning \
                 ends with the third backup after that)",
                backup.id
            ));
            success.warn(&others);
        }
        let tags = self.retention_tags(&upload.series);
        let damage = self.find_damage(&mut success)?;
        // In a damaged repository, an old backup may be the last intact one.
        let has_retention = self.is_scheduled && !keep.is_empty() && damage.is_none();
        // This comes before the upload, so that a crash in between cannot leave the larger backup unprotected.
        if has_retention {
            self.keep_larger_backup(&upload, &tags, &mut success)?;
        }
        // restic keeps whole seconds, and the managers compare this time with that of a restored backup.
        let time = Timestamp(upload.time.0 - upload.time.0 % 1_000_000_000);
        let uploaded = self.upload(upload, &tags);
        // Apply retention even if the upload has failed, because the cause may be a full repository.
        if has_retention && let Err(StepError(reason)) = self.apply_retention(&tags) {
            // The managers recognize this warning by its first words.
            success.warn(&format!("old backups were not removed: {reason}"));
        }
        let Summary {
            snapshot_id,
            data_added,
        } = uploaded?;
        if let Some(damage) = damage {
            return Err(StepError(format!(
                "backup {snapshot_id:.8} was stored, but it and earlier ones may not be restorable ({damage}): repair the \
                 repository by putting its missing files back, or back up to a new location"
            )));
        }
        Ok(DataJobSuccess {
            backup: Some((format!("{snapshot_id:.8}"), time)),
            sent: data_added,
            ..success
        })
    }

    /// Exempts the previous backup from retention if the data has shrunk, and warns for as long as it stays so small.
    fn keep_larger_backup(
        &self,
        upload: &Upload,
        tags: &[String],
        success: &mut DataJobSuccess,
    ) -> Result<(), StepError> {
        let previous = history::before_shrink(&self.earlier, tags, upload.bytes);
        if let Some(previous) = previous {
            let retag: &[&str] = &["tag", "--remove", SCHEDULED, "--add", KEPT, &previous.id];
            self.job.wait(self.restic.query(retag))??;
        }
        // The swarm's state shrinks in ordinary use, as when stacks are removed, so that raises no alert.
        if self.job.assignment.subject == BackupRecord::SWARM {
            return Ok(());
        }
        if let Some(kept) = previous.or_else(|| history::open_shrink(&self.earlier, tags, upload.bytes, upload.time)) {
            success.shrunk_since = Some(kept.time);
            success.warn(&format!(
                "the data has {DATA_SHRUNK}, from {} to {}, so retention keeps the last larger backup for good",
                byte_size(kept.bytes().unwrap_or_default()),
                byte_size(upload.bytes)
            ));
        }
        Ok(())
    }

    /// Checks the repository's structure without reading its data, and returns restic's error. A new backup reuses
    /// whatever the index lists, even if the storage has lost those files.
    fn find_damage(&self, success: &mut DataJobSuccess) -> Result<Option<String>, StepError> {
        if self.earlier.is_empty() {
            return Ok(None);
        }
        let check = self.restic.command(&["check", "--with-cache", "--no-lock"]);
        let Err(failure) = self.job.wait(self.restic.run(check, RESTIC_STALL, drop))? else {
            return Ok(None);
        };
        if failure.reason.contains("repository contains errors") {
            return Ok(Some(failure.reason));
        }
        success.warn(&format!("the repository could not be checked: {}", failure.reason));
        Ok(None)
    }

    /// Returns the tags by which retention groups backups: the series, the swarm, and whether the backup is scheduled.
    fn retention_tags(&self, series: &[String]) -> Vec<String> {
        let swarm = &self.restic.repository.swarm;
        let mut tags = series.to_vec();
        tags.push(TAG.to_owned());
        // A leader of an earlier release names no swarm, and marks no backup as scheduled.
        if !swarm.is_empty() {
            tags.push(history::swarm_tag(swarm));
            let origin = if self.is_scheduled { SCHEDULED } else { MANUAL };
            tags.push(origin.to_owned());
        }
        tags
    }

    /// Runs `restic backup` with these tags.
    fn upload(&self, upload: Upload, tags: &[String]) -> Result<Summary, StepError> {
        let Self { job, restic, .. } = self;
        let Upload {
            mut command,
            time,
            bytes,
            ..
        } = upload;
        let utc = OffsetDateTime::from_unix_timestamp_nanos(time.0.into())?;
        let time_text = format!(
            "{} {:02}:{:02}:{:02}",
            utc.date(),
            utc.hour(),
            utc.minute(),
            utc.second()
        );
        command.args([
            "--json",
            "--cleanup-cache",
            "--host",
            &job.assignment.subject,
            "--time",
            &time_text,
        ]);
        command.args(["--tag", &tags.join(","), "--tag", &history::bytes_tag(bytes)]);
        match job.wait(restic.run(command, RESTIC_STALL, |io| job.progress.add_done(io.read)))? {
            Ok(output) => Ok(serde_json::from_str(&output)?),
            Err(failure) => {
                // restic saves a backup even if it could not read some files. Remove that incomplete backup.
                if let Ok(partial) = serde_json::from_str::<Summary>(&failure.output) {
                    job.wait(restic.query(&["forget", &partial.snapshot_id]))??;
                }
                Err(failure.into())
            }
        }
    }

    /// Removes the backups that have all of these tags, and that no rule keeps.
    fn apply_retention(&self, tags: &[String]) -> Result<(), StepError> {
        let Self { job, restic, .. } = self;
        // A node that is cut off may still reach the storage, while another node restores one of these backups.
        job.wait_for_leader()?;
        if job.skips_retention() {
            return Ok(());
        }
        let mut forget = restic.command(&[
            "forget",
            "--prune",
            "--group-by",
            "host",
            "--host",
            &job.assignment.subject,
        ]);
        forget.arg(format!("--tag={}", tags.join(",")));
        forget.args(restic.repository.keep.iter().map(|rule| format!("--keep-{rule}")));
        job.wait(restic.run(forget, RESTIC_STALL, drop))??;
        Ok(())
    }
}

/// Returns the last backup up to `at`.
pub(super) fn choose(job: &Job, at: Option<Timestamp>) -> Result<BackupEntry, StepError> {
    let restic = restic(job)?;
    let mut backups = list(job, &restic)?;
    if let Some(recovery) = &job.assignment.recovery
        && let Some(rejected) = recovery.rejected
    {
        let has_backups = !backups.is_empty();
        backups.retain(|backup| !rejected.contains(backup.time));
        if has_backups && backups.is_empty() {
            return Err(StepError(format!(
                "an earlier restore has passed over all backups of {}: choose one with shoal backup restore --at",
                job.assignment.subject
            )));
        }
    }
    let swarm = &restic.repository.swarm;
    let chosen = match (at, &job.assignment.recovery) {
        (None, Some(recovery)) => history::choose_after_recovery(&backups, swarm, recovery.until),
        (Some(_), _) | (None, None) => history::choose(&backups, swarm, at),
    };
    let Some(backup) = chosen else {
        let when = if at.is_some() { " from that time or earlier" } else { "" };
        return Err(StepError(format!(
            "the repository has no backup of {}{when}: see shoal backup ls",
            job.assignment.subject
        )));
    };
    Ok(backup.clone())
}

/// Downloads a backup into a new directory in `copy`, and returns its path. Fails unless `spare_bytes` would stay free.
/// If `abort` completes first, the download ends with its error.
pub(super) fn download(
    job: &Job,
    backup: &BackupEntry,
    copy: &LockedDirectory,
    spare_bytes: u64,
    abort: impl Future<Output = StepError>,
) -> Result<PathBuf, StepError> {
    let restic = restic(job)?;
    let mut size = stats(job, &restic, &backup.id)?;
    let can_restore_sparse = job.wait(restic.can_restore_sparse())??;
    // restic counts the holes of sparse files, which a sparse restore does not allocate.
    if can_restore_sparse && let Some(allocated) = backup.bytes() {
        size.bytes = size.bytes.min(allocated);
    }
    let bytes = size.bytes.saturating_add(spare_bytes);
    check_space(&copy.path, Size { bytes, ..size })?;
    job.progress.restart(size.bytes);
    let download = copy.path.join("download");
    let mut command = restic.command(&["restore", "--no-lock", &backup.id, "--target"]);
    // restic inherits the copy's lock as its stdin, and so holds it even if this daemon dies.
    command.arg(&download).stdin(copy.lock.try_clone()?);
    if can_restore_sparse {
        command.arg("--sparse");
    }
    let restored = restic.run(command, RESTIC_STALL, |io| job.progress.add_done(io.written));
    job.wait(async {
        tokio::select! {
            result = restored => result.map_err(StepError::from),
            error = abort => Err(error),
        }
    })??;
    Ok(download)
}

/// Checks that Shoal has made a downloaded backup, and gives its trees the job's names. Returns its manifest, which
/// lists only those of the job's trees that the backup has.
pub(super) fn open_download(job: &Job, download: &Path, backup_id: &str) -> Result<Manifest, StepError> {
    let data_path = download.join(Replica::DATA);
    let manifest_path = download.join(Replica::MANIFEST);
    // Whoever has the password can put anything into a backup, so neither path may be a symlink.
    let is_data_valid = data_path.symlink_metadata().is_ok_and(|metadata| metadata.is_dir());
    let is_manifest_valid = manifest_path
        .symlink_metadata()
        .is_ok_and(|metadata| metadata.is_file() && metadata.len() <= MANIFEST_BYTES_MAX);
    if !is_data_valid || !is_manifest_valid {
        return Err(StepError(format!("backup {backup_id} was not made by Shoal")));
    }
    let mut manifest: Manifest = serde_json::from_slice(&fs::read(manifest_path)?)?;
    // The files of a mount's earlier source prove nothing in a drill, and a recovery must not start a service on them.
    let recovery = job.assignment.recovery.as_ref();
    let matching = if job.assignment.drill.is_some() || recovery.is_some_and(|limits| limits.needs_same_paths) {
        Matching::Paths
    } else {
        Matching::PathsThenNames
    };
    manifest.trees = tree_names::adopt(download, &manifest.trees, job.trees(), matching)?;
    Ok(manifest)
}

/// Checks a downloaded backup, and turns it into a complete copy. Returns its manifest.
fn accept_download(job: &Job, copy: &LockedDirectory, download: &Path, backup_id: &str) -> Result<Manifest, StepError> {
    let manifest = open_download(job, download, backup_id)?;
    fs::rename(download.join(Replica::DATA), copy.path.join(Replica::DATA))?;
    // The manifest marks the copy as complete, so the data must reach the disk first.
    rustix::fs::syncfs(&copy.lock)?;
    Replica::open(copy.path.clone())?.set_manifest(&serde_json::to_vec(&manifest)?)?;
    Ok(manifest)
}

/// Downloads the last backup up to `at` into the directory `copy`, and prepares it to replace the live data.
pub(super) fn restore(job: &Job, copy: DataJobId, at: Option<Timestamp>) -> Result<DataJobSuccess, StepError> {
    publish::check_replaceable(&tree_names::outermost(job.trees()))?;
    let backup = choose(job, at)?;
    let copy = job.lock_copy(copy)?;
    copy.clear()?;
    let download = download(job, &backup, &copy, 0, std::future::pending())?;
    let manifest = accept_download(job, &copy, &download, &backup.id)?;
    // Services that share data are backed up as a group. A backup from before the slot joined its group lacks the other
    // members' trees, which are reported as missing.
    let may_be_partial = job.assignment.allows_missing && !manifest.trees.is_empty();
    let is_missing = |tree: &Tree| may_be_partial && !manifest.trees.iter().any(|held| held.name() == tree.name());
    let (missing, restored): (Vec<Tree>, Vec<Tree>) = job.trees().iter().cloned().partition(is_missing);
    let mut linked_paths = Vec::new();
    if let Some(recovery) = &job.assignment.recovery {
        linked_paths = tree_names::lacking(&copy.path, &restored, &recovery.inner_paths);
    }
    publish::prepare(job, &copy, &restored)?;
    let missing = missing.iter().map(|tree| tree.name().to_owned()).collect();
    Ok(DataJobSuccess {
        backup: Some((backup.id.clone(), backup.time)),
        missing,
        linked_paths,
        ..Default::default()
    })
}
