//! Notices when a local path that a stack is about to copy already has a copy in another stack. A *copy* is a volume
//! that is filled from local files, and replaces their bind mounts.
//!
//! That happens after a project is renamed, and when one project mounts another's data. In Compose, both would see the
//! same directory. Here, the local one lacks what the other stack's services have written.
//!
//! A copy's *record* lists the files that were sent to it, and each mounted path's *origins*: the local paths from
//! which it was copied. A copy from before format version 17 may have no origins, and is then matched by its name.

use std::path::Path;

use shoal_api::types::VolumeRecord;
use shoal_values::refusal::Refusal;

use crate::copies::{CopyVolume, stack_of_copy};
use crate::directory::{Directory, overlap};
use crate::disk::Found;
use crate::facts::Input;
use crate::intent::Meaning;
use crate::origins::origin_below;
use crate::sent_record::{MountedPath, SentRecord};
use crate::transfers::CopyUpdate;
use crate::uses::{PathUse, Uses};

/// The record of another stack's copy.
#[derive(Clone, Debug)]
pub struct OtherCopy {
    pub stack: String,
    pub volume: String,
    pub record: SentRecord,
}

impl OtherCopy {
    /// Returns the record, with its files under the paths that they have in the update's volume. Two volumes for one
    /// local path can differ in root and layout: `./data/db` is `db` in an old one, and `files/data/db` in a new one.
    #[must_use]
    pub fn record_for(&self, directory: &Directory, update: &CopyUpdate) -> SentRecord {
        let under_other_name = Directory {
            stack: self.stack.clone(),
            path: directory.path.clone(),
        };
        let roots = update.paths.keys().flat_map(|path| path.ancestors());
        let mut record = self.record.clone();
        let Some(earlier) = CopyVolume::with_name(&under_other_name, &self.volume, roots) else {
            return record;
        };
        for (inner, file) in std::mem::take(&mut record.files) {
            let local = earlier.local_path(&inner);
            if local.starts_with(&update.volume.root) {
                record.files.insert(update.volume.key(&local), file);
            }
        }
        record
    }
}

/// Another stack's copy whose record cannot be read, because its node is down.
#[derive(Clone, Debug)]
pub struct UnreachableCopy {
    pub stack: String,
    pub hostname: String,
    /// The stack has services, so it is unlikely to be this project under an earlier name.
    pub is_deployed: bool,
}

/// The other stacks' copies, by whether their records could be read.
#[derive(Clone, Debug, Default)]
pub struct OtherCopies {
    pub readable: Vec<OtherCopy>,
    pub unreachable: Vec<UnreachableCopy>,
}

/// Checks a release that starts a path from the local files, although another stack's unreachable copy may have its
/// data. Refuses if that stack may be this project under an earlier name, and otherwise returns a warning.
pub(crate) fn check_unreachable(input: Input<'_>, copy: &UnreachableCopy) -> Result<String, Refusal> {
    let UnreachableCopy {
        stack,
        hostname,
        is_deployed,
    } = copy;
    let problem = format!("{hostname} is down, so it is unknown whether stack {stack} has this project's data there");
    let may_be_renamed = !is_deployed && input.intent.meaning == Meaning::Compose && !input.intent.uses_checkout;
    if may_be_renamed {
        let fix = "run the command again when that node is back; to start from the files here, add --use-checkout";
        return Err(Refusal::new(problem, fix));
    }
    Ok(format!(
        "WARNING: {problem}; stack {} starts with the files here",
        input.stack.name
    ))
}

/// Checks one path that this stack has no copy of yet. Returns a warning, if there is one.
pub(crate) fn check(
    input: Input<'_>,
    uses: &Uses<'_>,
    path: &Path,
    others: &[OtherCopy],
) -> Result<Option<String>, Refusal> {
    match find_writing_stack(input, uses, path, others) {
        Some(other) => report_written_copy(input, path, other),
        None => check_readers(input, uses, path, others),
    }
}

/// Checks a path that this stack only reads, while another stack may write to its own copy of it.
///
/// Source code and settings often have a writable mount that nothing writes to. So this refuses only a path whose files
/// all come from the other stack's services, and otherwise returns a warning.
pub(crate) fn check_immutable(
    input: Input<'_>,
    uses: &Uses<'_>,
    path: &Path,
    others: &[OtherCopy],
) -> Result<Option<String>, Refusal> {
    if input.intent.uses_checkout {
        return Ok(None);
    }
    if input.intent.meaning == Meaning::Compose
        && let Some(copy) = find_written_copy(input, path, others)
        && has_only_service_data(&copy.record, &origins_of(input, path))
    {
        return report_written_copy(input, path, &copy.stack);
    }
    Ok(warn_of_writer(input, uses, path, others))
}

/// Returns a warning if another stack may write to its own copy of a path that is sent with the release.
pub(crate) fn warn_of_writer(input: Input<'_>, uses: &Uses<'_>, path: &Path, others: &[OtherCopy]) -> Option<String> {
    let other = find_writing_stack(input, uses, path, others)?;
    let relative = Directory::of(input.stack).relative(path).display().to_string();
    Some(format!(
        "WARNING: {relative} is sent from here, without what stack {other} may have written to its own copy; \
         `shoal compose -p {other} fetch {relative}` brings that"
    ))
}

/// Returns whether the local path with these `origins` is at or below a written path to which no content was sent.
fn has_only_service_data(record: &SentRecord, origins: &[String]) -> bool {
    record.paths.iter().any(|(inner, mounted)| {
        let mut recorded = mounted.origins.iter();
        let contains_path = recorded.any(|origin| origins.iter().any(|own| Path::new(own).starts_with(origin)));
        mounted.is_written && contains_path && !has_sent_content(record, inner)
    })
}

/// Returns whether a file with content was sent to the mounted path. A `.gitignore` only keeps its directory in Git.
fn has_sent_content(record: &SentRecord, mounted: &str) -> bool {
    record.files.iter().any(|(inner, file)| {
        let path = Path::new(inner);
        let has_content = file.sent.as_ref().is_some_and(|sent| sent.state.size > 0);
        has_content && path.starts_with(mounted) && !path.ends_with(".gitignore")
    })
}

/// Finds another stack whose services could write to a copy of the local path.
fn find_writing_stack<'a>(input: Input<'a>, uses: &Uses<'_>, path: &Path, others: &'a [OtherCopy]) -> Option<&'a str> {
    if let Some(copy) = find_written_copy(input, path, others) {
        return Some(&copy.stack);
    }
    for record in &input.swarm.volumes {
        if let Some(other) = stack_of_copy(&record.name)
            && other != input.stack.name
            && !has_origins(&record.name, others)
            && uses
                .at_or_below(path)
                .any(|used| seems_old_copy_of(input, used, other, record))
        {
            return Some(other);
        }
    }
    None
}

/// Returns whether the volume's record says which local paths it was copied from.
fn has_origins(volume: &str, others: &[OtherCopy]) -> bool {
    let copies = others.iter().filter(|copy| copy.volume == volume);
    let mut paths = copies.flat_map(|copy| copy.record.paths.values());
    paths.any(|mounted| !mounted.origins.is_empty())
}

/// Returns whether a volume that the stack `other` got before format version 17 seems to have a mount's data. Its name
/// shows only a relative path such as `./data`, which unrelated projects have too.
fn seems_old_copy_of(input: Input<'_>, used: &PathUse<'_>, other: &str, record: &VolumeRecord) -> bool {
    if !record.current || record.node_removed {
        return false;
    }
    let is_copy_from = |base: &Path| {
        let directory = Directory {
            stack: other.to_owned(),
            path: base.to_owned(),
        };
        CopyVolume::with_name(&directory, &record.name, used.path.ancestors()).is_some_and(|copy| copy.is_old())
    };
    // A project is usually named after its directory.
    if used
        .path
        .ancestors()
        .any(|base| base.ends_with(other) && is_copy_from(base))
    {
        return true;
    }
    // Otherwise, the other project may be this one before a rename. It is taken for that if its volume is unused, no
    // directory beside this one has its name, and the volume's service has the same name in both stacks.
    let here = Directory::of(input.stack).path;
    let namesake = here.with_file_name(other);
    let has_own_directory = namesake != here && input.disk.find(&namesake) != Found::Nothing;
    let service = used
        .spec
        .and_then(|spec| spec.name.strip_prefix(input.stack.name.as_str()));
    let is_same_service = service.is_some() && service == record.service.strip_prefix(other);
    !record.in_use && !has_own_directory && is_same_service && is_copy_from(&here)
}

/// Checks whether another stack's services read a copy of what this stack begins to write. They would not see the writes.
fn check_readers(
    input: Input<'_>,
    uses: &Uses<'_>,
    path: &Path,
    others: &[OtherCopy],
) -> Result<Option<String>, Refusal> {
    for written in uses.at_or_below(path).filter(|used| used.is_writable) {
        let origins = origins_of(input, &written.path);
        let reader = others.iter().find(|copy| {
            let is_in_use = input
                .swarm
                .volumes
                .iter()
                .any(|record| record.name == copy.volume && record.in_use);
            is_in_use
                && copy
                    .record
                    .paths
                    .values()
                    .any(|mounted| is_copied_from(mounted, &origins))
        });
        let Some(reader) = reader else { continue };
        let problem = format!(
            "stack {} reads its own copy of {}, which does not get what stack {} writes",
            reader.stack,
            Directory::of(input.stack).relative(&written.path).display(),
            input.stack.name
        );
        if input.intent.uses_checkout || input.intent.meaning == Meaning::Swarm {
            return Ok(Some(format!("WARNING: {problem}")));
        }
        let fix =
            "to share the data, mount an external volume in both projects; to keep them separate, add --use-checkout";
        return Err(Refusal::new(problem, fix));
    }
    Ok(None)
}

/// Refuses, or warns of, a path whose data is in a copy of the stack `other`.
fn report_written_copy(input: Input<'_>, path: &Path, other: &str) -> Result<Option<String>, Refusal> {
    if input.intent.uses_checkout {
        return Ok(None);
    }
    let directory = Directory::of(input.stack);
    let relative = directory.relative(path).display().to_string();
    let problem = format!("stack {other} has its own copy of {relative}, and its services may have written to it");
    // `shoal up` only warns, because one checkout may serve for both staging and production, which are meant to have
    // separate data.
    if input.intent.meaning == Meaning::Swarm && path.starts_with(&directory.path) {
        return Ok(Some(format!(
            "WARNING: {problem}; stack {} starts with the files here",
            directory.stack
        )));
    }
    // The other project may be in another directory, so the suggested command names a path outside this project
    // absolutely.
    let fetched = if path.starts_with(&directory.path) {
        relative
    } else {
        path.display().to_string()
    };
    Err(Refusal::new(
        problem,
        format!(
            "to bring that data here, run `shoal compose -p {other} fetch {fetched}` in the directory of that \
             project; then, or to do without it, start a separate copy from the files here with --use-checkout"
        ),
    ))
}

/// Checks one path whose copy a removed stack is about to use again. The project may have run under another name
/// meanwhile, with the data that was fetched from this copy.
pub(crate) fn check_is_latest(
    input: Input<'_>,
    path: &Path,
    record: &SentRecord,
    others: &[OtherCopy],
) -> Result<(), Refusal> {
    let stack = &input.stack.name;
    if input.intent.uses_checkout {
        return Ok(());
    }
    let successors = others.iter().filter(|copy| copy.record.is_successor_of(record, stack));
    let Some(OtherCopy { stack: other, .. }) = find_written_copy(input, path, successors) else {
        return Ok(());
    };
    let relative = Directory::of(input.stack).relative(path).display().to_string();
    Err(Refusal::new(
        format!("stack {other} went on with the data of {relative}, so the copy of stack {stack} may be out of date"),
        format!(
            "to keep the two separate, add --use-checkout; to overwrite this stack's data with the other's, first run \
             `shoal compose -p {other} fetch {relative}` and `shoal compose -p {stack} replace {relative}`, and then \
             add --use-checkout too"
        ),
    ))
}

/// Finds the latest copy that was made from the local path, and to which services could write.
fn find_written_copy<'a>(
    input: Input<'_>,
    path: &Path,
    copies: impl IntoIterator<Item = &'a OtherCopy>,
) -> Option<&'a OtherCopy> {
    let origins = origins_of(input, path);
    let of_this_path = copies.into_iter().filter(|copy| {
        let mut written = copy.record.paths.values().filter(|mounted| mounted.is_written);
        written.any(|mounted| is_copied_from(mounted, &origins))
    });
    of_this_path.max_by_key(|copy| copy.record.generation)
}

/// A record names the local path that it was copied from, its *origin*, relative to a directory above that path. The
/// other project's directory is unknown, so this returns an origin for every directory above the path.
fn origins_of(input: Input<'_>, path: &Path) -> Vec<String> {
    path.ancestors()
        .filter_map(|base| origin_below(input.disk, base, path))
        .collect()
}

fn is_copied_from(mounted: &MountedPath, origins: &[String]) -> bool {
    let mut recorded = mounted.origins.iter();
    recorded.any(|origin| origins.iter().any(|own| overlap(Path::new(own), Path::new(origin))))
}
