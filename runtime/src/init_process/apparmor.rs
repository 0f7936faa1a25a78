//! Applies an AppArmor profile to this process, through the host's `/proc`. The container's is untrusted.

use std::fs::File;
use std::io::{ErrorKind, Write};

use crate::failure::{Stage, StartFailure};
use crate::init_process::failure::{AtStage, stage_failure};
use crate::plan::ProcessPlan;

/// An immediate change of profile, to be made once the process needs no more privileges.
pub(super) struct PendingChange {
    attribute: File,
    profile: String,
}

impl PendingChange {
    pub(super) fn apply(self) -> Result<(), StartFailure> {
        request(&self.attribute, "changeprofile", &self.profile)
    }
}

/// Makes the next exec enter the plan's profile, or returns a change to apply before that exec.
/// `has_helpers` says that the process runs the minimal init or hooks. Must run while `/proc` is still the host's.
pub(super) fn prepare(process: &ProcessPlan, has_helpers: bool) -> Result<Option<PendingChange>, StartFailure> {
    let Some(profile) = &process.apparmor else {
        return Ok(None);
    };
    // Changing the profile at exec does not work in three cases, so the profile changes immediately instead: the
    // minimal init never execs, a hook would inherit the pending change, and an exec that changes the profile clears
    // the parent-death signal, which `ends_with_keeper` relies on.
    let immediate = has_helpers || process.ends_with_keeper;
    let path = format!(
        "/proc/thread-self/attr/apparmor/{}",
        if immediate { "current" } else { "exec" }
    );
    let attribute = File::options().write(true).open(&path).at(Stage::AppArmor, || {
        format!("{profile:?} needs a host with AppArmor enabled: {path}")
    })?;
    if immediate {
        return Ok(Some(PendingChange {
            attribute,
            profile: profile.clone(),
        }));
    }
    request(&attribute, "exec", profile)?;
    Ok(None)
}

fn request(mut attribute: &File, command: &str, profile: &str) -> Result<(), StartFailure> {
    match attribute.write_all(format!("{command} {profile}").as_bytes()) {
        Err(error) if error.kind() == ErrorKind::NotFound => Err(stage_failure(
            Stage::AppArmor,
            format!("the AppArmor profile {profile:?} is not loaded on this host; load it with apparmor_parser"),
        )),
        outcome => outcome.at(Stage::AppArmor, || profile.to_owned()),
    }
}
