//! Plans the `process` of an OCI configuration, or the process of an exec.

use oci_spec::runtime::{
    IOPriorityClass, LinuxCapabilities, LinuxIOPriority, LinuxSchedulerFlag as Flag, LinuxSchedulerPolicy as Policy,
    Process, Scheduler, User,
};

use crate::capability::{Capabilities, CapabilitySet};
use crate::failure::Failure;
use crate::plan::process::{PlannedUser, ProcessOptions, ProcessPlan, check_process, check_profile_name};
use crate::spec::{Rlimit, RlimitKind};
use crate::sys;

/// Plans everything that `process` itself specifies. `available` are the capabilities that can be granted.
pub(super) fn plan_process(
    process: &Process,
    available: CapabilitySet,
    warnings: &mut Vec<String>,
) -> Result<ProcessPlan, Failure> {
    if let Some(label) = process.selinux_label().as_deref().filter(|label| !label.is_empty()) {
        return Err(Failure::invalid(
            "process.selinuxLabel",
            label,
            "SELinux is not supported; remove the label",
        ));
    }
    let terminal = process.terminal() == Some(true);
    let console_size = if terminal { process.console_size() } else { None };
    let profile = process
        .apparmor_profile()
        .as_deref()
        .filter(|name| !["", "unconfined"].contains(name));
    let plan = ProcessPlan {
        args: process.args().clone().unwrap_or_default(),
        env: process.env().clone().unwrap_or_default(),
        cwd: process.cwd().to_string_lossy().into_owned(),
        user: user(process.user())?,
        capabilities: capabilities(process.capabilities().as_ref(), available, warnings),
        no_new_privileges: process.no_new_privileges() == Some(true),
        rlimits: rlimits(process)?,
        oom_score_adj: process.oom_score_adj(),
        terminal,
        terminal_size: console_size.map(terminal_size).transpose()?,
        seccomp: None,
        apparmor: profile.map(check_profile_name).transpose()?,
        ends_with_keeper: false,
        options: ProcessOptions {
            umask: process.user().umask(),
            scheduler: process.scheduler().as_ref().map(scheduler).transpose()?,
            io_priority: process.io_priority().as_ref().map(io_priority).transpose()?,
            ..ProcessOptions::default()
        },
    };
    check_process("process", &plan)?;
    Ok(plan)
}

/// Converts `process.consoleSize` to rows and columns.
fn terminal_size(size: oci_spec::runtime::Box) -> Result<(u16, u16), Failure> {
    match (u16::try_from(size.height()), u16::try_from(size.width())) {
        (Ok(rows), Ok(columns)) => Ok((rows, columns)),
        _ => Err(Failure::invalid(
            "process.consoleSize",
            format!("{size:?}"),
            "use at most 65535",
        )),
    }
}

/// Returns the plan for a configuration without a process, whose container can be created but not started.
pub(super) fn no_process() -> ProcessPlan {
    ProcessPlan {
        args: Vec::new(),
        env: Vec::new(),
        cwd: "/".to_owned(),
        user: PlannedUser::Ids {
            uid: 0,
            gid: 0,
            groups: Vec::new(),
        },
        capabilities: Capabilities::same(CapabilitySet::EMPTY),
        no_new_privileges: true,
        rlimits: Vec::new(),
        oom_score_adj: None,
        terminal: false,
        terminal_size: None,
        seccomp: None,
        apparmor: None,
        ends_with_keeper: false,
        options: ProcessOptions::default(),
    }
}

fn user(user: &User) -> Result<PlannedUser, Failure> {
    let uid = user.uid();
    let gid = user.gid();
    let groups = user.additional_gids().clone().unwrap_or_default();
    // The kernel would take this ID to mean "unchanged", and the process would stay root.
    if [uid, gid].iter().chain(&groups).any(|id| *id == u32::MAX) {
        return Err(Failure::invalid("process.user", u32::MAX, "use IDs below 4294967295"));
    }
    if let Some(umask) = user.umask().filter(|umask| *umask > 0o777) {
        return Err(Failure::invalid(
            "process.user.umask",
            umask,
            "use at most 511, which is octal 777",
        ));
    }
    Ok(PlannedUser::Ids { uid, gid, groups })
}

/// Returns the five capability sets, without the capabilities that the kernel would refuse. As the specification asks,
/// those cause a warning and not an error.
fn capabilities(
    sets: Option<&LinuxCapabilities>,
    available: CapabilitySet,
    warnings: &mut Vec<String>,
) -> Capabilities {
    let Some(sets) = sets else {
        return Capabilities::same(CapabilitySet::EMPTY);
    };
    // Returns the capabilities of the set `name` that are within `limit`, and warns with `reason` about the others.
    let mut grant = |name: &str, listed: &Option<oci_spec::runtime::Capabilities>, limit: u64, reason: &str| {
        let parsed = listed
            .iter()
            .flatten()
            .filter_map(|capability| CapabilitySet::parse(&capability.to_string()).ok());
        let wanted = parsed.fold(CapabilitySet::EMPTY, CapabilitySet::union);
        let refused = wanted.without(CapabilitySet::from_bits(limit));
        if !refused.is_empty() {
            let names = Vec::from_iter(refused.names()).join(", ");
            warnings.push(format!("ignoring {names} in process.capabilities.{name}: {reason}"));
        }
        wanted.without(refused)
    };
    let bounding = grant(
        "bounding",
        sets.bounding(),
        available.bits(),
        "not available to the runtime",
    );
    let permitted = grant(
        "permitted",
        sets.permitted(),
        available.bits(),
        "not available to the runtime",
    );
    let effective = grant("effective", sets.effective(), permitted.bits(), "not permitted");
    let inheritable = grant(
        "inheritable",
        sets.inheritable(),
        bounding.bits(),
        "not in the bounding set",
    );
    let ambient_limit = permitted.bits() & inheritable.bits();
    let ambient = grant(
        "ambient",
        sets.ambient(),
        ambient_limit,
        "not both permitted and inheritable",
    );
    Capabilities {
        bounding,
        effective,
        permitted,
        inheritable,
        ambient,
    }
}

fn rlimits(process: &Process) -> Result<Vec<Rlimit>, Failure> {
    let mut limits: Vec<Rlimit> = Vec::new();
    for limit in process.rlimits().iter().flatten() {
        let name = limit.typ().to_string();
        let kind = RlimitKind::parse(&name).filter(|kind| limits.iter().all(|known| known.kind != *kind));
        let kind = kind.ok_or_else(|| Failure::invalid("process.rlimits", name, "list each type only once"))?;
        limits.push(Rlimit {
            kind,
            soft: limit.soft(),
            hard: limit.hard(),
        });
    }
    Ok(limits)
}

fn scheduler(scheduler: &Scheduler) -> Result<sys::Scheduler, Failure> {
    // The numbers are those of linux/sched.h.
    let policy = match scheduler.policy() {
        Policy::SchedOther => 0,
        Policy::SchedFifo => 1,
        Policy::SchedRr => 2,
        Policy::SchedBatch => 3,
        Policy::SchedIso => 4,
        Policy::SchedIdle => 5,
        Policy::SchedDeadline => 6,
    };
    let flag = |flag: &Flag| match flag {
        Flag::SchedResetOnFork => 0x01,
        Flag::SchedFlagReclaim => 0x02,
        Flag::SchedFlagDLOverrun => 0x04,
        Flag::SchedFlagKeepPolicy => 0x08,
        Flag::SchedFlagKeepParams => 0x10,
        Flag::SchedFlagUtilClampMin => 0x20,
        Flag::SchedFlagUtilClampMax => 0x40,
    };
    let nice = scheduler.nice().unwrap_or(0);
    let priority = scheduler.priority().unwrap_or(0);
    // The kernel would silently clamp a nice value outside this range.
    if !(-20..=19).contains(&nice) {
        return Err(Failure::invalid(
            "process.scheduler.nice",
            nice,
            "use a value from -20 to 19",
        ));
    }
    let is_realtime = matches!(scheduler.policy(), Policy::SchedFifo | Policy::SchedRr);
    let priorities = if is_realtime { 1..=99 } else { 0..=0 };
    if !priorities.contains(&priority) {
        let remedy = "use 1 to 99 with SCHED_FIFO and SCHED_RR, and 0 with other policies";
        return Err(Failure::invalid("process.scheduler.priority", priority, remedy));
    }
    Ok(sys::Scheduler {
        policy,
        flags: scheduler
            .flags()
            .iter()
            .flatten()
            .fold(0, |bits, name| bits | flag(name)),
        nice,
        priority: priority.cast_unsigned(),
        runtime: scheduler.runtime().unwrap_or(0),
        deadline: scheduler.deadline().unwrap_or(0),
        period: scheduler.period().unwrap_or(0),
        ..sys::Scheduler::default()
    })
}

/// Returns the class and the level, as ioprio_set(2) numbers them.
fn io_priority(priority: &LinuxIOPriority) -> Result<(u8, u8), Failure> {
    let class = match priority.class() {
        IOPriorityClass::IoprioClassRt => 1,
        IOPriorityClass::IoprioClassBe => 2,
        IOPriorityClass::IoprioClassIdle => 3,
    };
    match u8::try_from(priority.priority()) {
        Ok(level @ 0..=7) => Ok((class, level)),
        _ => Err(Failure::invalid(
            "process.ioPriority.priority",
            priority.priority(),
            "use a value from 0 to 7",
        )),
    }
}

/// Parses a list such as `0-3,7`.
pub(super) fn cpu_list(list: Option<&str>) -> Result<Vec<usize>, Failure> {
    let mut cpus = std::collections::BTreeSet::new();
    for part in list.into_iter().flat_map(|list| list.split(',')) {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        match (first.parse::<usize>(), last.parse::<usize>()) {
            (Ok(first), Ok(last)) if first <= last && last < rustix::thread::CpuSet::MAX_CPU => {
                cpus.extend(first..=last)
            }
            _ => {
                return Err(Failure::invalid(
                    "process.execCPUAffinity",
                    part,
                    "use CPU numbers as in 0-3,7",
                ));
            }
        }
    }
    Ok(cpus.into_iter().collect())
}
