//! The child's lifecycle: wait for a task, set up the container, report, and exec.

use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::panic::{AssertUnwindSafe, catch_unwind};

use rustix::fs::Mode;
use rustix::process::{
    DumpableBehavior, Signal, set_dumpable_behavior, set_parent_process_death_signal, setsid, umask,
};

use super::command::Never;
use super::prepared::PreparedProcess;
use crate::cgroup::{self, CgroupLocation, Step};
use crate::failure::{Stage, StartFailure};
use crate::init_process::apparmor::PendingChange;
use crate::init_process::channel::{Channel, ChildTask, FromChild, ToChild, Work};
use crate::init_process::failure::{AtStage, cgroup_failure, stage_failure};
use crate::init_process::stdio::Streams;
use crate::init_process::{apparmor, command, credentials, hooks, init, join, start};
use crate::spec::HookStage;
use crate::sys::{self, SingleThread};

/// The temporary cgroup in which a pre-forked child waits. It is later renamed to the container's.
#[derive(Debug, Clone)]
pub(crate) struct PreforkCgroup {
    pub(crate) steps: Vec<Step>,
    pub(crate) location: CgroupLocation,
}

/// Runs a child. It never returns: the process either exits or execs the command.
pub(crate) fn child_main(single: &SingleThread, control: OwnedFd, prefork_cgroup: Option<&PreforkCgroup>) -> ! {
    let outcome = catch_unwind(AssertUnwindSafe(|| -> io::Result<()> {
        let mut channel = detach_from_keeper(&control)?;
        let Err(failure) = run(single, &mut channel, prefork_cgroup);
        channel.report(&FromChild::Failed(failure), None)
    }));
    // If the report failed, the keeper has exited. Exit without running the destructors of state copied from the
    // keeper.
    sys::exit_now(if matches!(outcome, Ok(Ok(()))) { 1 } else { EXIT_UNREPORTED })
}

/// Resets the state inherited from the keeper and closes all of its descriptors except the control socket.
fn detach_from_keeper(control: &OwnedFd) -> io::Result<Channel> {
    // This process holds a copy of the keeper's memory, so no container process may inspect it before exec.
    set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
    sys::reset_signals()?;
    umask(Mode::empty());
    // Close the keeper's descriptors by number. Their owning values are never dropped in the child.
    let control = rustix::io::fcntl_dupfd_cloexec(control, FIRST_DESCRIPTOR.cast_signed())?;
    let number = control.as_raw_fd().cast_unsigned();
    sys::close_descriptors_between(FIRST_DESCRIPTOR, number)?;
    sys::close_descriptors_from(number + 1)?;
    Ok(Channel::new(control))
}

fn run(
    single: &SingleThread,
    channel: &mut Channel,
    prefork_cgroup: Option<&PreforkCgroup>,
) -> Result<Never, StartFailure> {
    if let Some(prefork_cgroup) = prefork_cgroup {
        cgroup::apply(&prefork_cgroup.steps)
            .and_then(|()| cgroup::enter(&prefork_cgroup.location))
            .map_err(|error| cgroup_failure(&error))?;
        report(channel, &FromChild::Parked)?;
    }
    let (message, descriptors) = channel.wait().at(Stage::Protocol, || "waiting for a task".to_owned())?;
    let ToChild::Task(task) = message else { return Err(stage_failure(Stage::Protocol, "the keeper sent no task")) };
    let ChildTask { work, stdio } = *task;
    let mut descriptors = descriptors.into_iter();
    let streams = Streams::take(stdio, &mut descriptors)?;
    // Start a new session to detach from the keeper's terminal and process group.
    setsid().at(Stage::Terminal, || "creating a session".to_owned())?;
    match sys::new_session_keyring() {
        Err(error) if error.raw_os_error() != Some(libc::ENOSYS) => {
            return Err(error).at(Stage::Namespace, || "creating a session keyring".to_owned());
        }
        _ => {}
    }
    let (profile_change, prepared) = match work {
        Work::Start { plan, entry } => {
            let change = apparmor::prepare(&plan.process, plan.init || plan.hooks.is_some())?;
            (change, start::start(single, *plan, entry, descriptors)?)
        }
        Work::Join(plan) => {
            let pidfd =
                descriptors.next().ok_or_else(|| stage_failure(Stage::Protocol, "the task has no pidfd attached"))?;
            (apparmor::prepare(&plan.process, false)?, join::join(single, *plan, &pidfd)?)
        }
        Work::Hooks(work) => {
            hooks::run_on_host(&work, descriptors.next());
            sys::exit_now(0)
        }
    };
    let master = prepared.terminal.as_ref().map(|terminal| terminal.master().as_fd());
    channel.report(&FromChild::Built, master).at(Stage::Protocol, || "reporting".to_owned())?;
    let (ToChild::Go, _) = channel.wait().at(Stage::Protocol, || "waiting for the start".to_owned())? else {
        return Err(stage_failure(Stage::Protocol, "the keeper sent no start request"));
    };
    drop_privileges_and_exec(single, channel, prepared, &streams, profile_change)
}

/// Drops privileges and execs the command. The order matters because each step gives up privileges.
fn drop_privileges_and_exec(
    single: &SingleThread,
    channel: &Channel,
    prepared: PreparedProcess,
    streams: &Streams,
    profile_change: Option<PendingChange>,
) -> Result<Never, StartFailure> {
    let PreparedProcess { mut process, identity, terminal, init, hooks } = prepared;
    streams.install(terminal, &identity)?;
    umask(Mode::from_raw_mode(UMASK));
    if init {
        init::set_process_title(&process.args);
    }
    if init && identity.uid != 0 {
        // Exec would clear these sets for a non-root user, but the init never execs.
        let sets = &mut process.capabilities;
        (sets.effective, sets.permitted) = (sets.ambient, sets.ambient);
    }
    credentials::set_rlimits(&process)?;
    credentials::drop_privileges(&process, &identity)?;
    if let Some(change) = profile_change {
        change.apply()?;
    }
    if process.ends_with_keeper {
        // Set this after changing the user, because the kernel clears it on a credential change.
        set_parent_process_death_signal(Some(Signal::KILL))
            .at(Stage::Execute, || "setting the parent-death signal".to_owned())?;
    }
    if let Some(plan) = &hooks {
        hooks::run(plan, &[HookStage::StartContainer], std::process::id())?;
    }
    report(channel, &FromChild::Executing)?;
    sys::close_on_exec_from(FIRST_DESCRIPTOR).at(Stage::Execute, || "closing descriptors".to_owned())?;
    if init {
        init::supervise(single, process.terminal)?;
    }
    command::execute(&process, &identity)
}

fn report(channel: &Channel, message: &FromChild) -> Result<(), StartFailure> {
    channel.report(message, None).at(Stage::Protocol, || "reporting".to_owned())
}

/// The first descriptor after stdin, stdout and stderr.
const FIRST_DESCRIPTOR: u32 = 3;
/// The conventional default umask.
const UMASK: u32 = 0o022;
/// Exit code for a child that could not report its failure (EX_SOFTWARE).
const EXIT_UNREPORTED: i32 = 70;
