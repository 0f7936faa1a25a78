//! Refuses a command whose project directory is not the one from which the stack was released, if its paths would get
//! other data than they name. See [`crate::origins`].

use std::path::Path;

use shoal_api::types::Timestamp;
use shoal_values::refusal::Refusal;

use crate::copies::CopyVolume;
use crate::directory::{Directory, overlap};
use crate::facts::{CopyOnNode, Input};
use crate::origins::{Origins, Siblings, Source};

/// A path of a copy that was made from another project directory.
struct Misplaced<'a> {
    /// The path in the volume.
    inner: &'a str,
    source: Source,
    is_written: bool,
}

fn misplaced_paths<'a>(input: Input<'_>, copy: &'a CopyOnNode, siblings: Siblings) -> Vec<Misplaced<'a>> {
    let origins = Origins {
        directory: &Directory::of(input.stack),
        disk: input.disk,
    };
    let mut found = Vec::new();
    for (inner, mounted) in copy.record.iter().flat_map(|record| &record.paths) {
        if let Some(source) = origins.find_misplaced(&copy.volume, inner, mounted, siblings) {
            found.push(Misplaced {
                inner,
                source,
                is_written: mounted.is_written,
            });
        }
    }
    found
}

/// Refuses to use `volume` for a local path, if it has another path's data under that name.
///
/// # Errors
/// Fails if another project directory has made that part of the volume.
pub fn check_namesake(input: Input<'_>, volume: &CopyVolume, path: &Path) -> Result<(), Refusal> {
    let copies = volume.on_nodes(input.swarm);
    let mut misplaced = copies.flat_map(|copy| misplaced_paths(input, copy, Siblings::AreCheckouts));
    match misplaced.find(|found| overlap(&volume.local_path(found.inner), path)) {
        Some(Misplaced { source, .. }) => {
            let namesake = Directory::of(input.stack).relative(&source.path);
            Err(refuse_namesake(input, path, &namesake, &source.directory))
        }
        None => Ok(()),
    }
}

/// Refuses to give a local path the `place` on a node at which an earlier release has bound it, if the project's
/// directory is inside another Compose project, and the earlier one was not.
pub(crate) fn check_earlier_place(input: Input<'_>, path: &Path, place: &Path) -> Result<(), Refusal> {
    let directory = Directory::of(input.stack);
    let origins = Origins {
        directory: &directory,
        disk: input.disk,
    };
    let outer = origins.outermost_project();
    let is_nested = outer != directory.path && path.starts_with(&directory.path);
    let has_same_position = path.strip_prefix(outer).is_ok_and(|position| place.ends_with(position));
    if is_nested && !has_same_position {
        return Err(refuse_namesake(input, path, place, outer));
    }
    Ok(())
}

fn refuse_namesake(input: Input<'_>, path: &Path, namesake: &Path, other_directory: &Path) -> Refusal {
    Refusal::new(
        format!(
            "stack {} was released from another directory, so {} would get the data of {}",
            input.stack.name,
            Directory::of(input.stack).relative(path).display(),
            namesake.display()
        ),
        format!(
            "for separate data, use another --project-name; to share it, add --project-directory {}; if you have moved \
             the data along with the Compose file, run `up` with --use-checkout",
            other_directory.display()
        ),
    )
}

/// Refuses a local path whose data the stack has under another name. `copied_at` is when the path's own copy was
/// created, if it has one. Only a later copy counts then, because the user has already chosen this one over the others.
pub(crate) fn check_missed(input: Input<'_>, path: &Path, copied_at: Option<Timestamp>) -> Result<(), Refusal> {
    match written_sources(input, copied_at).find(|source| overlap(&source.path, path)) {
        Some(source) => Err(refuse_missed(input, &source)),
        None => Ok(()),
    }
}

/// Like [`check_missed`], for a host path. From outside the swarm, that would be a node's path of the same name.
pub(crate) fn check_host_path(input: Input<'_>, path: &Path) -> Result<(), Refusal> {
    match written_sources(input, None).find(|source| path.starts_with(&source.path)) {
        Some(source) => Err(refuse_missed(input, &source)),
        None => Ok(()),
    }
}

/// Returns the local paths that services have written to under other names, in the copies created after `since`.
fn written_sources(input: Input<'_>, since: Option<Timestamp>) -> impl Iterator<Item = Source> {
    let copies = input
        .swarm
        .copies
        .iter()
        .filter(move |copy| Some(copy.created_at) > since);
    let misplaced = copies.flat_map(move |copy| misplaced_paths(input, copy, Siblings::AreOtherDirectories));
    misplaced.filter(|found| found.is_written).map(|found| found.source)
}

fn refuse_missed(input: Input<'_>, source: &Source) -> Refusal {
    Refusal::new(
        format!(
            "stack {} was released from another directory, so {} would lack what its services have written",
            input.stack.name,
            Directory::of(input.stack).relative(&source.path).display()
        ),
        format!(
            "add --project-directory {}, and write the paths relative to it; or `fetch` the data that way, and add \
             --use-checkout",
            source.directory.display()
        ),
    )
}
