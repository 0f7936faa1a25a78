//! Applies rlimits, user, capabilities and the seccomp filter, in the order that dropping privileges requires.

use std::io;

use rustix::fs::{Gid, Uid};
use rustix::process::{DumpableBehavior, Resource, getrlimit, set_dumpable_behavior, setrlimit};
use rustix::thread::{
    CapabilitySet as Bits, CapabilitySets, clear_ambient_capability_set, configure_capability_in_ambient_set,
    remove_capability_from_bounding_set, set_capabilities, set_keep_capabilities, set_no_new_privs, set_thread_groups,
    set_thread_res_gid, set_thread_res_uid,
};

use crate::capability::CapabilitySet;
use crate::defaults;
use crate::failure::{Stage, StartFailure};
use crate::init_process::failure::AtStage;
use crate::init_process::seccomp::{Listener, install_filter};
use crate::init_process::user::ResolvedUser;
use crate::plan::ProcessPlan;
use crate::spec::{Rlimit, RlimitKind};
use crate::sys;

/// Returns the capabilities that this process can pass on.
pub(crate) fn own_capabilities() -> CapabilitySet {
    rustix::thread::capabilities(None).map_or(CapabilitySet::EMPTY, |sets| {
        CapabilitySet::from_bits(sets.permitted.bits())
    })
}

/// Applies the settings that need the host's `/proc` or its root user, before any namespace is entered. The rlimits are
/// only raised, because low ones would hinder the setup.
pub(super) fn use_host_privileges(process: &ProcessPlan) -> Result<(), StartFailure> {
    // Create the session keyring as the host's root: it counts against its creator's quota, and other users have a
    // small one. ENOSYS means that the kernel has no keyrings.
    if !process.options.keeps_keyring
        && let Err(error) = sys::new_session_keyring()
        && error.raw_os_error() != Some(libc::ENOSYS)
    {
        return Err(error).at(Stage::Namespace, || "creating a session keyring".to_owned());
    }
    for limit in &process.rlimits {
        // The maximum is `None` if it is unlimited.
        let current_hard = getrlimit(resource(limit.kind)).maximum;
        if current_hard.is_some_and(|current| current < limit.hard) {
            set_rlimit(limit, limit.hard)?;
        }
    }
    if let Some(score) = process.oom_score_adj {
        set_oom_score_adj(score)?;
    }
    Ok(())
}

fn set_oom_score_adj(score: i32) -> Result<(), StartFailure> {
    match std::fs::write("/proc/self/oom_score_adj", score.to_string()) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Err(error).at(Stage::Rlimit, || {
            format!("oom_score_adj {score}: lowering it needs CAP_SYS_RESOURCE")
        }),
        outcome => outcome.at(Stage::Rlimit, || format!("oom_score_adj {score}")),
    }
}

/// Applies the plan's rlimits.
pub(super) fn set_rlimits(process: &ProcessPlan) -> Result<(), StartFailure> {
    let sets_open_files = process.rlimits.iter().any(|limit| limit.kind == RlimitKind::Nofile);
    if process.options.default_open_files && !sets_open_files {
        // The default never raises the hard limit, because that needs a capability that root lacks on some hosts.
        let hard = defaults::OPEN_FILES_HARD.min(getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX));
        let soft = defaults::OPEN_FILES_SOFT.min(hard);
        set_rlimit(
            &Rlimit {
                kind: RlimitKind::Nofile,
                soft,
                hard,
            },
            soft,
        )?;
    }
    process
        .rlimits
        .iter()
        .try_for_each(|limit| set_rlimit(limit, limit.soft))
}

/// Applies `limit`, but with this soft limit.
fn set_rlimit(limit: &Rlimit, soft: u64) -> Result<(), StartFailure> {
    // The plan expresses unlimited as `u64::MAX`, and rustix as `None`.
    let finite = |value: u64| (value != u64::MAX).then_some(value);
    let outcome = setrlimit(
        resource(limit.kind),
        rustix::process::Rlimit {
            current: finite(soft),
            maximum: finite(limit.hard),
        },
    );
    outcome.at(Stage::Rlimit, || {
        let name = format!("{}={}:{}", limit.kind, limit.soft, limit.hard);
        match getrlimit(resource(limit.kind)).maximum {
            Some(now) if outcome == Err(rustix::io::Errno::PERM) => {
                format!(
                    "{name}: raising the hard limit above {now} needs CAP_SYS_RESOURCE, which root lacks on this host"
                )
            }
            _ => name,
        }
    })
}

/// Switches to the user, sets the plan's capabilities and installs the seccomp filter.
pub(super) fn drop_privileges(
    process: &ProcessPlan,
    identity: &ResolvedUser,
    listener: Option<Listener>,
) -> Result<(), StartFailure> {
    restrict_bounding_set(process.capabilities.bounding)?;
    let detail = || format!("uid {} gid {}", identity.uid, identity.gid);
    let groups: Vec<Gid> = identity.groups.iter().map(|group| Gid::from_raw(*group)).collect();
    let uid = Uid::from_raw(identity.uid);
    let gid = Gid::from_raw(identity.gid);
    // Keep capabilities across the user change. They are set below.
    set_keep_capabilities(true).at(Stage::Capability, detail)?;
    match set_thread_groups(&groups) {
        // A user namespace that an unprivileged user created denies setgroups.
        Err(rustix::io::Errno::PERM) if groups.is_empty() => {}
        outcome => outcome.at(Stage::User, detail)?,
    }
    set_thread_res_gid(gid, gid, gid).at(Stage::User, detail)?;
    set_thread_res_uid(uid, uid, uid).at(Stage::User, detail)?;
    // The change of user has reset this to the host's `fs.suid_dumpable`.
    set_dumpable_behavior(DumpableBehavior::NotDumpable).at(Stage::User, detail)?;
    if process.no_new_privileges {
        set_no_new_privs(true).at(Stage::Capability, || "no_new_privileges".to_owned())?;
        set_capability_sets(process)?;
        return install_filter(process, listener);
    }
    if process.seccomp.is_some() {
        // Without no_new_privs, installing a filter needs CAP_SYS_ADMIN. Install it before capabilities are dropped;
        // the profile must allow the few system calls that follow.
        raise_effective().at(Stage::Capability, || {
            "raising CAP_SYS_ADMIN for the seccomp filter".to_owned()
        })?;
        install_filter(process, listener)?;
    }
    set_capability_sets(process)
}

/// Removes every capability that is not in `allowed` from the bounding set.
fn restrict_bounding_set(allowed: CapabilitySet) -> Result<(), StartFailure> {
    for number in 0..u64::BITS {
        let capability = CapabilitySet::from_number(number);
        if !capability.is_empty() && !allowed.contains(capability) {
            match remove_capability_from_bounding_set(Bits::from_bits_retain(capability.bits())) {
                // The kernel is too old to have this capability.
                Err(rustix::io::Errno::INVAL) => {}
                outcome => outcome.at(Stage::Capability, || format!("bounding set, capability {number}"))?,
            }
        }
    }
    Ok(())
}

/// Makes the permitted capabilities effective again after a change of user has cleared them.
pub(super) fn raise_effective() -> rustix::io::Result<()> {
    let now = rustix::thread::capabilities(None)?;
    set_capabilities(
        None,
        CapabilitySets {
            effective: now.permitted,
            ..now
        },
    )
}

fn set_capability_sets(process: &ProcessPlan) -> Result<(), StartFailure> {
    let sets = &process.capabilities;
    let bits = |set: CapabilitySet| Bits::from_bits_retain(set.bits());
    let current = rustix::thread::capabilities(None).at(Stage::Capability, || "reading".to_owned())?;
    let missing = CapabilitySet::from_bits(sets.permitted.bits() & !current.permitted.bits());
    if !missing.is_empty() {
        let names: Vec<String> = missing.names().collect();
        return Err(rustix::io::Errno::PERM).at(Stage::Capability, || {
            format!("root lacks {} on this host", names.join(", "))
        });
    }
    let wanted = CapabilitySets {
        effective: bits(sets.effective),
        permitted: bits(sets.permitted),
        inheritable: bits(sets.inheritable),
    };
    set_capabilities(None, wanted).at(Stage::Capability, || format!("{sets:?}"))?;
    clear_ambient_capability_set().at(Stage::Capability, || "clearing the ambient set".to_owned())?;
    for number in 0..u64::BITS {
        let capability = CapabilitySet::from_number(number);
        if !capability.is_empty() && sets.ambient.contains(capability) {
            configure_capability_in_ambient_set(bits(capability), true)
                .at(Stage::Capability, || format!("ambient set, capability {number}"))?;
        }
    }
    Ok(())
}

fn resource(kind: RlimitKind) -> Resource {
    match kind {
        RlimitKind::As => Resource::As,
        RlimitKind::Core => Resource::Core,
        RlimitKind::Cpu => Resource::Cpu,
        RlimitKind::Data => Resource::Data,
        RlimitKind::Fsize => Resource::Fsize,
        RlimitKind::Locks => Resource::Locks,
        RlimitKind::Memlock => Resource::Memlock,
        RlimitKind::Msgqueue => Resource::Msgqueue,
        RlimitKind::Nice => Resource::Nice,
        RlimitKind::Nofile => Resource::Nofile,
        RlimitKind::Nproc => Resource::Nproc,
        RlimitKind::Rss => Resource::Rss,
        RlimitKind::Rtprio => Resource::Rtprio,
        RlimitKind::Rttime => Resource::Rttime,
        RlimitKind::Sigpending => Resource::Sigpending,
        RlimitKind::Stack => Resource::Stack,
    }
}
