//! Notices when a local path that a stack is about to copy already has a copy in another stack. A *copy* is a volume
//! that is filled from local files, and replaces their bind mounts.
//!
//! That happens after a project is renamed, and when one project mounts another's data. In Compose, both would see the
//! same directory. Here, the local one lacks what the other stack's services have written.

use std::path::Path;

use shoal_values::refusal::Refusal;

use crate::directory::{Directory, overlap};
use crate::facts::Input;
use crate::intent::Meaning;
use crate::origins::origin_below;
use crate::sent_record::SentRecord;

/// The record of another stack's copy.
#[derive(Clone, Debug)]
pub struct OtherCopy {
    pub stack: String,
    pub record: SentRecord,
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
pub(crate) fn check(input: Input<'_>, path: &Path, others: &[OtherCopy]) -> Result<Option<String>, Refusal> {
    let Some(OtherCopy { stack: other, .. }) = find_written_copy(input, path, others) else {
        return Ok(None);
    };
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
    // A record names the local path that it was copied from, its *origin*, relative to a directory above that path. The
    // other project's directory is unknown, so every directory above the path is tried.
    let own_origins: Vec<String> = path
        .ancestors()
        .filter_map(|base| origin_below(input.disk, base, path))
        .collect();
    let is_own_origin = |origin: &String| own_origins.iter().any(|own| overlap(Path::new(own), Path::new(origin)));
    let of_this_path = copies.into_iter().filter(|copy| {
        let mut written = copy.record.paths.values().filter(|mounted| mounted.is_written);
        written.any(|mounted| mounted.origins.iter().any(is_own_origin))
    });
    of_this_path.max_by_key(|copy| copy.record.generation)
}
