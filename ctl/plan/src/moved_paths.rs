//! Notices that a project's path would miss data that is in a *copy*, a volume that stands in for local paths.
//!
//! - The path was *renamed*, or replaced by a symlink. In Compose, a directory takes its data along. Here, the data
//!   stays in the copy under the old name.
//! - The mount was *widened*, as from `./data/db` to `./data`, and the inner path has a volume of its own.
//! - The copy was *restored* to a time before the path was mounted.

mod own_volumes;

use std::path::{Path, PathBuf};

use shoal_values::refusal::Refusal;

use self::own_volumes::Missed;
pub(crate) use self::own_volumes::warn_of_left_volumes;
use crate::copies::CopyVolume;
use crate::directory::{Directory, overlap};
use crate::disk::Found;
use crate::facts::Input;
use crate::life_cycle::keeps_definition;
use crate::sent_record::SentRecord;
use crate::spec::mounts;
use crate::transfers::CopyUpdate;
use crate::uses::Uses;

/// Refuses the path `new`, for which the stack has no data yet, if it may be the result of a rename: one of the stack's
/// copies has data for a path that has vanished from the checkout. Also refuses it if it would hide another volume's
/// data. `volumes` are the copies that the nodes were asked about.
pub(crate) fn check(input: Input<'_>, uses: &Uses<'_>, volumes: &[CopyVolume], new: &Path) -> Option<Refusal> {
    if input.intent.uses_checkout {
        return None;
    }
    let directory = Directory::of(input.stack);
    // A path that does not exist cannot be the result of a rename.
    if input.disk.find(new) != Found::Nothing
        && let Some(old) = volumes
            .iter()
            .find_map(|volume| vanished_path(input, uses, volume, new))
    {
        return Some(refuse_renamed(input, &old, new));
    }
    Some(match own_volumes::find_missed(input, uses, volumes, new)? {
        Missed::Renamed(old) => refuse_renamed(input, &old, new),
        Missed::Inside { old, volume } => refuse_widened(&directory, &old, &volume, new),
        Missed::UnknownPath { volume } => Refusal::new(
            format!(
                "the files no longer mount the path of the volume {volume}, and {} would start without its data",
                directory.relative(new).display()
            ),
            "to keep that data, run `shoal compose down` and `shoal compose fetch` with the earlier path, and move the \
             files to the new one; then, or if the two are unrelated, add --use-checkout",
        ),
    })
}

/// Looks for separate volumes below the mounts that [`check`] does not cover, because they are read-only or not new.
///
/// Refuses if a deployed service would lose its mount of such a volume. Otherwise it returns warnings, because nothing
/// records whether the user has already given up the volume with `--use-checkout`.
pub(crate) fn check_hidden(input: Input<'_>, uses: &Uses<'_>, volumes: &[CopyVolume]) -> Result<Vec<String>, Refusal> {
    let mut warnings = Vec::new();
    if input.intent.uses_checkout {
        return Ok(warnings);
    }
    let directory = Directory::of(input.stack);
    for used in uses.deployed_by_command() {
        let Some(spec) = used.spec else { continue };
        // A service that only gets edits keeps its volumes.
        if !input.is_selected(&spec.name) || keeps_definition(input, &spec.name) {
            continue;
        }
        for (copy, old) in own_volumes::find_hidden(input, uses, volumes, &used.path) {
            let mut deployed_mounts = input.swarm.deployed(&spec.name).into_iter().flat_map(mounts);
            if deployed_mounts.any(|mount| mount.source == copy.name && copy.mounted_path(mount) == old) {
                return Err(refuse_widened(&directory, &old, &copy.name, &used.path));
            }
            warnings.push(format!(
                "WARNING: {} does not show the data that the volume {} has for {}; if you still need that data, mount \
                 that path too",
                directory.relative(&used.path).display(),
                copy.name,
                directory.relative(&old).display()
            ));
        }
    }
    warnings.sort();
    warnings.dedup();
    Ok(warnings)
}

fn refuse_widened(directory: &Directory, old: &Path, volume: &str, new: &Path) -> Refusal {
    let old = directory.relative(old);
    Refusal::new(
        format!(
            "the swarm has data for {} in a separate volume, and {} would start without that data",
            old.display(),
            directory.relative(new).display()
        ),
        format!(
            "to keep that data, run `shoal compose down` and `shoal compose fetch {}`; then add --use-checkout, and \
             delete the volume {volume} once you no longer need it",
            old.display()
        ),
    )
}

pub(crate) fn refuse_renamed(input: Input<'_>, old: &Path, new: &Path) -> Refusal {
    let directory = Directory::of(input.stack);
    let state = if input.disk.find(old) == Found::Nothing {
        "is no longer here"
    } else {
        "has been moved"
    };
    let old = directory.relative(old);
    let new = directory.relative(new);
    Refusal::new(
        format!(
            "the swarm has data for {}, which {state}, and {} would start without that data",
            old.display(),
            new.display()
        ),
        format!(
            "if you have renamed or moved it, undo that, run `shoal compose down` and `shoal compose fetch {}`, and rename \
             it again; then, or if the two are unrelated, add --use-checkout",
            old.display()
        ),
    )
}

/// Refuses to fill a path that the copy may lack only because it comes from an earlier backup. The checkout may have the
/// very data that the restore was meant to replace.
pub(crate) fn check_restored(input: Input<'_>, update: &CopyUpdate) -> Option<Refusal> {
    let volume = &update.volume;
    let record = volume.record(input.swarm)?;
    let recovered_at = update.recovered_at?;
    if input.intent.uses_checkout {
        return None;
    }
    // After `down`, no deployed service shows whether a path was mounted before the restore. So any written path with
    // local files is suspect, until a command has succeeded since the restore, which the record shows as a
    // reconciliation.
    let is_first_command = record.reconciled.iter().all(|entry| entry.recovered_at != recovered_at);
    for (path, mounted) in &update.paths {
        let may_have_earlier_data = is_first_command && mounted.is_written && has_local_files(input, path);
        let mut writable_mounts = volume.deployed_mounts(input.swarm).filter(|mount| !mount.read_only);
        let is_deployed = writable_mounts.any(|mount| volume.mounted_path(mount) == *path);
        let may_have_been_mounted = is_deployed || may_have_earlier_data;
        if !may_have_been_mounted {
            continue;
        }
        let is_recorded = record
            .paths
            .keys()
            .any(|inner| path.starts_with(volume.local_path(inner)));
        if !is_recorded {
            return Some(refuse_restored(input, path));
        }
    }
    None
}

fn has_local_files(input: Input<'_>, path: &Path) -> bool {
    !matches!(input.disk.find(path), Found::Nothing | Found::EmptyDirectory)
}

fn refuse_restored(input: Input<'_>, lacking: &Path) -> Refusal {
    Refusal::new(
        format!(
            "a restore or a failover has taken the swarm's copy back to a time before {} was mounted",
            Directory::of(input.stack).relative(lacking).display()
        ),
        "mount the paths of that time again; or, to fill this one with the files here, run `shoal compose up --detach \
         --use-checkout`",
    )
}

/// Finds a written path that a checkout has had, and that this one neither mounts nor has.
fn vanished_path(input: Input<'_>, uses: &Uses<'_>, volume: &CopyVolume, new: &Path) -> Option<PathBuf> {
    let record = volume.record(input.swarm)?;
    for (inner, mounted) in &record.paths {
        let path = volume.local_path(inner);
        let sent = record.files.get(inner).and_then(|file| file.sent.as_ref());
        let was_in_checkout = sent.is_some_and(|sent| !sent.checkout.is_empty());
        let is_gone = input.disk.find(&path) == Found::Nothing || input.disk.resolve(&path) != path;
        let is_mounted = uses.all.iter().any(|used| overlap(&used.path, &path));
        let has_vanished = mounted.is_written && is_gone && !is_mounted;
        if has_vanished && (was_in_checkout || has_fetched_file(input, record, Path::new(inner), new)) {
            return Some(path);
        }
    }
    None
}

/// Returns whether a file that was fetched from the volume's directory `old` is where it would be after `mv old new`.
/// A fetch alone shows no rename, because the user may have deleted the download.
fn has_fetched_file(input: Input<'_>, record: &SentRecord, old: &Path, new: &Path) -> bool {
    let moved_inside = new.join(old.file_name().unwrap_or_default());
    record.files.iter().any(|(inner, file)| {
        let Ok(below) = Path::new(inner).strip_prefix(old) else {
            return false;
        };
        let is_in = |directory: &Path| input.disk.file(&directory.join(below)).is_some();
        !file.own.is_empty() && (is_in(new) || is_in(&moved_inside))
    })
}
