//! Compiles `linux.seccomp` with the compiler for Docker's profiles.
//!
//! The native architecture is always filtered, and its 32-bit counterpart may run only if it is listed. Other listed
//! architectures cannot run on this host, except x32, whose calls always fail.

use oci_spec::runtime::{
    Arch as OciArch, LinuxSeccomp, LinuxSeccompAction as OciAction, LinuxSeccompArg, LinuxSeccompFilterFlag as Flag,
    LinuxSeccompOperator as Operator, LinuxSyscall,
};
use serde_json::{Value, json};

use crate::failure::Failure;
use crate::plan::hooks::OCI_VERSION;
use crate::plan::path::require_absolute;
use crate::plan::process::{ProcessPlan, SeccompListener};
use crate::seccomp::{Action, Arch, ArgumentRule, Comparison, Conditions, Profile, Rule, compile_oci};
use crate::sys::Instruction;

/// Adds the filter to a process. `state` is the container's OCI state, for the listener.
pub(super) fn add_filter(process: &mut ProcessPlan, seccomp: &LinuxSeccomp, state: Value) -> Result<(), Failure> {
    let arch = Arch::host().ok_or_else(|| {
        Failure::invalid(
            "linux.seccomp",
            std::env::consts::ARCH,
            "filters are not supported on this architecture",
        )
    })?;
    let default_action = action("defaultErrnoRet", seccomp.default_action(), seccomp.default_errno_ret())?;
    let mut syscalls = Vec::new();
    for syscall in seccomp.syscalls().iter().flatten() {
        syscalls.extend(rules(syscall)?);
    }
    let listener = plan_listener(seccomp, default_action, &syscalls, state)?;
    let has_listener = listener.is_some();
    if has_listener {
        process.options.seccomp_listener = listener;
    }
    for flag in seccomp.flags().iter().flatten() {
        process.options.seccomp_flags |= match flag {
            Flag::SeccompFilterFlagLog => libc::SECCOMP_FILTER_FLAG_LOG,
            Flag::SeccompFilterFlagSpecAllow => libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW,
            Flag::SeccompFilterFlagWaitKillableRecv if has_listener => libc::SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV,
            // These are dropped: without a listener there is no notification to wait for, and the process has no other
            // thread to synchronize.
            Flag::SeccompFilterFlagWaitKillableRecv | Flag::SeccompFilterFlagTsync => 0,
        };
    }
    let compat = if arch == Arch::X86_64 {
        OciArch::ScmpArchX86
    } else {
        OciArch::ScmpArchArm
    };
    let has_compat = seccomp.architectures().iter().flatten().any(|listed| *listed == compat);
    let profile = Profile {
        default_action,
        default_errno_ret: seccomp.default_errno_ret(),
        syscalls,
    };
    let program = compile_oci(&profile, arch, has_compat)
        .map_err(|error| Failure::invalid("linux.seccomp", "syscalls", error.to_string()))?;
    process.seccomp = Some(program.into_iter().map(Instruction::to_word).collect());
    Ok(())
}

/// Plans the listener that decides the calls with the action `SCMP_ACT_NOTIFY`. Returns `None` if no call has it.
fn plan_listener(
    seccomp: &LinuxSeccomp,
    default_action: Action,
    rules: &[Rule],
    state: Value,
) -> Result<Option<SeccompListener>, Failure> {
    let notified_calls: Vec<&String> = rules
        .iter()
        .filter(|rule| rule.action == Action::Notify)
        .flat_map(|rule| &rule.names)
        .collect();
    if default_action == Action::Notify || notified_calls.iter().any(|name| *name == "sendmsg") {
        let remedy = "it cannot be the default or apply to sendmsg, which passes the descriptor to the listener";
        return Err(Failure::invalid("linux.seccomp", "SCMP_ACT_NOTIFY", remedy));
    }
    if notified_calls.is_empty() {
        return Ok(None);
    }
    let path = seccomp.listener_path().clone().unwrap_or_default();
    let metadata = seccomp.listener_metadata().as_deref().unwrap_or_default();
    let message = json!({"ociVersion": OCI_VERSION, "fds": ["seccompFd"], "metadata": metadata, "state": state});
    Ok(Some(SeccompListener {
        path: require_absolute("linux.seccomp.listenerPath", &path)?,
        message,
    }))
}

/// Converts one entry of `syscalls`. It normally becomes one rule, whose conditions must all hold. If two conditions
/// test the same argument, each condition becomes a rule of its own, so that any one suffices, as in runc and crun.
fn rules(syscall: &LinuxSyscall) -> Result<Vec<Rule>, Failure> {
    let action = action("syscalls.errnoRet", syscall.action(), syscall.errno_ret())?;
    let rule = |args| Rule {
        names: syscall.names().clone(),
        name: None,
        action,
        // Unlike in Docker's format, `defaultErrnoRet` applies only to the default action.
        errno_ret: Some(syscall.errno_ret().unwrap_or(libc::EPERM.unsigned_abs())),
        args,
        includes: Conditions::default(),
        excludes: Conditions::default(),
    };
    let conditions: Vec<ArgumentRule> = syscall.args().iter().flatten().map(condition).collect();
    let tests_argument_twice = conditions.iter().enumerate().any(|(position, later)| {
        conditions[..position]
            .iter()
            .any(|earlier| earlier.index == later.index)
    });
    Ok(if tests_argument_twice {
        conditions.into_iter().map(|condition| rule(vec![condition])).collect()
    } else {
        vec![rule(conditions)]
    })
}

fn condition(argument: &LinuxSeccompArg) -> ArgumentRule {
    ArgumentRule {
        // An index that does not fit stays out of range, and the compiler rejects it.
        index: u32::try_from(argument.index()).unwrap_or(u32::MAX),
        value: argument.value(),
        value_two: argument.value_two().unwrap_or(0),
        op: match argument.op() {
            Operator::ScmpCmpNe => Comparison::NotEqual,
            Operator::ScmpCmpLt => Comparison::Less,
            Operator::ScmpCmpLe => Comparison::LessOrEqual,
            Operator::ScmpCmpEq => Comparison::Equal,
            Operator::ScmpCmpGe => Comparison::GreaterOrEqual,
            Operator::ScmpCmpGt => Comparison::Greater,
            Operator::ScmpCmpMaskedEq => Comparison::MaskedEqual,
        },
    }
}

fn action(errno_field: &str, action: OciAction, errno: Option<u32>) -> Result<Action, Failure> {
    let takes_errno = matches!(action, OciAction::ScmpActErrno | OciAction::ScmpActTrace);
    if let Some(errno) = errno.filter(|errno| !takes_errno || *errno > 0xffff) {
        let remedy = "use a value up to 65535, and only with SCMP_ACT_ERRNO or SCMP_ACT_TRACE";
        return Err(Failure::invalid(format!("linux.seccomp.{errno_field}"), errno, remedy));
    }
    Ok(match action {
        OciAction::ScmpActKill | OciAction::ScmpActKillThread => Action::KillThread,
        OciAction::ScmpActKillProcess => Action::KillProcess,
        OciAction::ScmpActTrap => Action::Trap,
        OciAction::ScmpActErrno => Action::Errno,
        OciAction::ScmpActNotify => Action::Notify,
        OciAction::ScmpActTrace => Action::Trace,
        OciAction::ScmpActLog => Action::Log,
        OciAction::ScmpActAllow => Action::Allow,
    })
}
