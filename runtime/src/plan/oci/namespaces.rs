//! Plans the namespaces, ID mappings and time offsets of an OCI configuration.

use oci_spec::runtime::{Linux, LinuxIdMapping};

use crate::failure::Failure;
use crate::plan::namespaces::{JoinSource, NamespacePlan, UserPlan, check_root_mappings};
use crate::plan::path::require_absolute;
use crate::spec::{IdMappings, IdRange};

pub(super) fn plan_namespaces(linux: Option<&Linux>) -> Result<NamespacePlan, Failure> {
    let mut plan = NamespacePlan::default();
    let Some(linux) = linux else { return Ok(plan) };
    let mappings = id_mappings(linux.uid_mappings().as_deref(), linux.gid_mappings().as_deref());
    let mut seen = 0;
    for namespace in linux.namespaces().iter().flatten() {
        // The variants have the values of the clone flags.
        let flag = namespace.typ() as i32;
        if seen & flag != 0 {
            return Err(Failure::invalid(
                "linux.namespaces",
                namespace.typ(),
                "list each type only once",
            ));
        }
        seen |= flag;
        let path = namespace.path().as_deref().filter(|path| !path.as_os_str().is_empty());
        let path = path
            .map(|path| require_absolute("linux.namespaces.path", path))
            .transpose()?;
        if flag == libc::CLONE_NEWUSER {
            plan.user = Some(UserPlan {
                path,
                mappings: mappings.clone(),
            });
        } else if let Some(path) = path {
            plan.joins.push((flag, JoinSource::Path(path)));
        } else {
            plan.new |= flag;
        }
    }
    let has_mappings = mappings != IdMappings::default();
    if let Some(user) = &plan.user {
        if seen & libc::CLONE_NEWNS == 0 {
            return Err(missing("a user namespace", "mount"));
        }
        // A new user namespace needs mappings. One that is joined may omit them.
        if has_mappings || user.path.is_none() {
            check_root_mappings("linux.uidMappings and linux.gidMappings", &mappings)?;
        }
    } else if has_mappings {
        return Err(missing("linux.uidMappings", "user"));
    }
    add_time_offsets(&mut plan, linux)?;
    Ok(plan)
}

/// Validates `linux.timeOffsets`, which need a new time namespace, and adds them to the plan.
fn add_time_offsets(plan: &mut NamespacePlan, linux: &Linux) -> Result<(), Failure> {
    let Some(offsets) = linux.time_offsets() else {
        return Ok(());
    };
    for (clock, offset) in offsets {
        if plan.new & libc::CLONE_NEWTIME == 0 {
            return Err(missing("linux.timeOffsets", "new time"));
        }
        let seconds = offset.secs().unwrap_or(0);
        let nanoseconds = offset.nanosecs().unwrap_or(0);
        if !["monotonic", "boottime"].contains(&clock.as_str()) || nanoseconds >= 1_000_000_000 {
            let remedy = "use the clock monotonic or boottime, and nanosecs below 1000000000";
            return Err(Failure::invalid("linux.timeOffsets", clock, remedy));
        }
        plan.time_offsets += &format!("{clock} {seconds} {nanoseconds}\n");
    }
    Ok(())
}

pub(super) fn id_mappings(uids: Option<&[LinuxIdMapping]>, gids: Option<&[LinuxIdMapping]>) -> IdMappings {
    let range = |mapping: &LinuxIdMapping| IdRange {
        container: mapping.container_id(),
        host: mapping.host_id(),
        size: mapping.size(),
    };
    IdMappings {
        uids: uids.unwrap_or_default().iter().map(range).collect(),
        gids: gids.unwrap_or_default().iter().map(range).collect(),
    }
}

/// Returns the error for a setting, `dependent`, that needs a namespace which the configuration does not list.
fn missing(dependent: &str, namespace: &str) -> Failure {
    Failure::invalid(
        "linux.namespaces",
        format!("no {namespace} namespace"),
        format!("add one for {dependent}"),
    )
}
