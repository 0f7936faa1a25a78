//! Refuses a command whose project directory is not the one from which the stack was released, if its paths would get
//! other data than they name. See [`crate::origins`].

use std::path::Path;

use shoal_api::types::{ServiceSpec, Timestamp};
use shoal_syntax::label::HOME_PATHS_ON;
use shoal_values::refusal::Refusal;

use crate::copies::CopyVolume;
use crate::directory::{Directory, normalize, overlap};
use crate::facts::{CopyOnNode, Found, Input};
use crate::origins::{Doubt, Origins, Source};
use crate::path_kinds::is_system_path;
use crate::spec::{binds, source_path};

/// The label with the position in its Git working tree of the project directory whose paths a service binds.
const POSITION_LABEL: &str = "shoal-git-position";

/// A path of a copy that was made from another project directory.
struct Misplaced<'a> {
    /// The path in the volume.
    inner: &'a str,
    source: Source,
    is_written: bool,
}

fn misplaced_paths<'a>(input: Input<'_>, copy: &'a CopyOnNode, doubt: Doubt) -> Vec<Misplaced<'a>> {
    let origins = Origins {
        directory: &Directory::of(input.stack),
        disk: input.disk,
    };
    let mut found = Vec::new();
    for (inner, mounted) in copy.record.iter().flat_map(|record| &record.paths) {
        if let Some(source) = origins.find_misplaced(&copy.volume, inner, mounted, doubt) {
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
    let mut misplaced = copies.flat_map(|copy| misplaced_paths(input, copy, Doubt::IsCheckout));
    match misplaced.find(|found| overlap(&volume.local_path(found.inner), path)) {
        Some(Misplaced { source, .. }) => {
            let namesake = Directory::of(input.stack).relative(&source.path);
            Err(refuse_namesake(input, path, &namesake, &source.directory))
        }
        None => Ok(()),
    }
}

/// Labels a service that binds project paths on a node with the position of the project's directory. A client without
/// Git passes on the label of a deployed service that binds them.
pub(crate) fn set_position_label(spec: &mut ServiceSpec, input: Input<'_>) {
    if !spec.labels.contains_key(HOME_PATHS_ON) {
        return;
    }
    let directory = Directory::of(input.stack);
    let origins = Origins {
        directory: &directory,
        disk: input.disk,
    };
    let deployed_position = || binds(spec).find_map(|mount| labelled_position(&binders(input, &source_path(mount))));
    let position = origins.git_position().or_else(deployed_position);
    if let Some(position) = position {
        // The value is never empty, even for the root.
        spec.labels
            .insert(POSITION_LABEL.to_owned(), format!("/{}", position.display()));
    }
}

/// Returns the deployed services that bind a path, or a part of it.
fn binders<'a>(input: Input<'a>, path: &Path) -> Vec<&'a ServiceSpec> {
    let deployed = input.swarm.deployed_services().map(|service| &service.spec);
    deployed
        .filter(|spec| {
            binds(spec).any(|mount| !is_system_path(&source_path(mount)) && overlap(&source_path(mount), path))
        })
        .collect()
}

fn labelled_position<'a>(services: &[&'a ServiceSpec]) -> Option<&'a Path> {
    let label = services.iter().find_map(|spec| spec.labels.get(POSITION_LABEL))?;
    Some(Path::new(label.trim_start_matches('/')))
}

/// Refuses to give a path in the project the `place` on a node at which another project directory has bound it.
pub(crate) fn check_earlier_place(input: Input<'_>, path: &Path, place: &Path) -> Result<(), Refusal> {
    let directory = Directory::of(input.stack);
    let Ok(inner) = path.strip_prefix(&directory.path) else {
        return Ok(());
    };
    let earlier = place.ancestors().nth(inner.iter().count()).unwrap_or(place);
    let origins = Origins {
        directory: &directory,
        disk: input.disk,
    };
    let recorded = labelled_position(&binders(input, place));
    let other_directory = match origins.repository_root().zip(recorded) {
        Some((root, position)) => Some(normalize(&root.join(position))),
        None => origins.guess_counterpart(earlier),
    };
    match other_directory {
        Some(other) if other != directory.path => Err(refuse_namesake(input, path, place, &other)),
        Some(_) | None => Ok(()),
    }
}

/// Says how to run the command for the other directory, or what to do if this checkout lacks it.
fn advice_for(input: Input<'_>, other_directory: &Path) -> String {
    let other = other_directory.display();
    if input.disk.find(other_directory) == Found::Nothing {
        format!("use a commit that has {other}, and run the command there")
    } else {
        format!("add --project-directory {other}, and write the paths relative to it")
    }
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
            "for separate data, use another --project-name; to share it, {}; if the project has moved here and the path \
             is written as before, add --use-checkout",
            advice_for(input, other_directory)
        ),
    )
}

/// Returns when a copy was created, or last chosen with `--use-checkout`.
pub(crate) fn chosen_at(copy: &CopyOnNode) -> Timestamp {
    let paths = copy.record.iter().flat_map(|record| record.paths.values());
    paths
        .filter_map(|mounted| mounted.chosen_at)
        .fold(copy.created_at, Ord::max)
}

/// Refuses a local path whose data the stack has under another name. `copied_at` is when the path's own copy was
/// chosen, if it has one. Only a copy that was chosen later counts then.
pub(crate) fn check_missed(input: Input<'_>, path: &Path, copied_at: Option<Timestamp>) -> Result<(), Refusal> {
    match written_sources(input, copied_at).find(|source| overlap(&source.path, path)) {
        Some(source) => Err(refuse_missed(input, &source)),
        None => Ok(()),
    }
}

/// Like [`check_missed`], for a host path. From outside the swarm, that would be a node's path of the same name.
pub(crate) fn check_host_path(input: Input<'_>, path: &Path) -> Result<(), Refusal> {
    if is_system_path(path) {
        return Ok(());
    }
    match written_sources(input, None).find(|source| overlap(&source.path, path)) {
        Some(source) => Err(refuse_missed(input, &source)),
        None => Ok(()),
    }
}

/// Returns the local paths that services have written to under other names, in the copies chosen after `since`.
fn written_sources(input: Input<'_>, since: Option<Timestamp>) -> impl Iterator<Item = Source> {
    let copies = input
        .swarm
        .copies
        .iter()
        .filter(move |copy| Some(chosen_at(copy)) > since);
    let misplaced = copies.flat_map(move |copy| misplaced_paths(input, copy, Doubt::IsOtherDirectory));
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
            "{}; or `down` and `fetch` the data that way, and then add --use-checkout to start from the files here",
            advice_for(input, &source.directory)
        ),
    )
}
