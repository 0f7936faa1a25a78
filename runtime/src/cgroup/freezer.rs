//! Freezes and thaws a cgroup. The kernel holds this state, so it needs no record and outlives the keeper.

use std::fs;
use std::io;

use crate::cgroup::CgroupLocation;
use crate::cgroup::apply::{write, write_unless_removed};

/// Starts to freeze the cgroup and its descendants, and returns whether all processes have stopped. Call it again until
/// they have.
pub(crate) fn freeze(location: &CgroupLocation) -> io::Result<bool> {
    let directory = location
        .directory("freezer")
        .ok_or_else(|| io::Error::other("this host has no freezer cgroup"))?;
    if location.v2 {
        write(&directory.join("cgroup.freeze"), "1")?;
        return Ok(fs::read_to_string(directory.join("cgroup.events"))?
            .lines()
            .any(|line| line == "frozen 1"));
    }
    write(&directory.join("freezer.state"), "FROZEN")?;
    Ok(fs::read_to_string(directory.join("freezer.state"))?.trim() == "FROZEN")
}

/// Lets the cgroup's processes run again. Succeeds if it is not frozen or does not exist.
pub(crate) fn thaw(location: &CgroupLocation) -> io::Result<()> {
    let Some(directory) = location.directory("freezer") else {
        return Ok(());
    };
    let (file, value) = if location.v2 {
        ("cgroup.freeze", "0")
    } else {
        ("freezer.state", "THAWED")
    };
    write_unless_removed(&directory.join(file), value)
}

/// Returns whether the cgroup is frozen or being frozen.
pub(crate) fn is_frozen(location: &CgroupLocation) -> bool {
    let file = if location.v2 {
        "cgroup.freeze"
    } else {
        "freezer.self_freezing"
    };
    let state = location
        .directory("freezer")
        .and_then(|directory| fs::read_to_string(directory.join(file)).ok());
    state.is_some_and(|state| state.trim() == "1")
}
