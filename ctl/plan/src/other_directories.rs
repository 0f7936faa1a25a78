//! Refuses a command whose project directory is not the one from which the stack's copy was made, if its paths would get
//! other data than they name. See [`crate::origins`].

use std::path::{Path, PathBuf};

use shoal_values::refusal::Refusal;

use crate::copies::CopyVolume;
use crate::directory::{Directory, overlap};
use crate::facts::{CopyOnNode, Input};
use crate::origins::Origins;

/// A path of a copy that was made from another project directory.
struct Misplaced<'a> {
    /// The path in the volume.
    inner: &'a str,
    /// The local path whose data it has.
    source: PathBuf,
    is_written: bool,
}

fn misplaced_paths<'a>(input: Input<'_>, copy: &'a CopyOnNode) -> Vec<Misplaced<'a>> {
    let origins = Origins {
        directory: &Directory::of(input.stack),
        disk: input.disk,
    };
    let mut found = Vec::new();
    for (inner, mounted) in copy.record.iter().flat_map(|record| &record.paths) {
        if let Some(source) = origins.find_misplaced(&copy.volume, inner, mounted) {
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
/// Fails if a project directory above, below or beside this one has made that part of the volume.
pub fn check_namesake(input: Input<'_>, volume: &CopyVolume, path: &Path) -> Result<(), Refusal> {
    let mut misplaced = volume
        .on_nodes(input.swarm)
        .flat_map(|copy| misplaced_paths(input, copy));
    let Some(namesake) = misplaced.find(|found| overlap(&volume.local_path(found.inner), path)) else {
        return Ok(());
    };
    let directory = Directory::of(input.stack);
    Err(Refusal::new(
        format!(
            "stack {} was released from another directory, so {} would get the data of {}",
            directory.stack,
            directory.relative(path).display(),
            directory.relative(&namesake.source).display()
        ),
        "for separate data, use another --project-name; to share it, name that directory with --project-directory; if \
         you have moved the data along with the Compose file, run `up` with --use-checkout",
    ))
}

/// Refuses to start a local path from the files here, if the stack has its data under another name.
pub(crate) fn check_missed(input: Input<'_>, path: &Path) -> Result<(), Refusal> {
    let mut misplaced = input.swarm.copies.iter().flat_map(|copy| misplaced_paths(input, copy));
    let Some(missed) = misplaced.find(|found| found.is_written && overlap(&found.source, path)) else {
        return Ok(());
    };
    let directory = Directory::of(input.stack);
    Err(Refusal::new(
        format!(
            "stack {} was released from another directory, so {} would lack what its services have written",
            directory.stack,
            directory.relative(&missed.source).display()
        ),
        "name that directory with --project-directory, and write the paths relative to it; or `fetch` the data that \
         way, and add --use-checkout",
    ))
}
