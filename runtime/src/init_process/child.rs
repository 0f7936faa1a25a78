//! The lifecycle of the forked child that becomes a container's process: receive its work, set up the container, report
//! to the parent, and exec. The parent is the keeper (the container supervisor) or an OCI command such as `create`.

use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::net::UnixListener;
use std::panic::{AssertUnwindSafe, catch_unwind};

use rustix::fs::Mode;
use rustix::process::{
    DumpableBehavior, Signal, set_dumpable_behavior, set_parent_process_death_signal, setsid, umask,
};

use super::command::Never;
use super::console::Terminal;
use super::prepared::PreparedProcess;
use crate::cgroup::{self, CgroupLocation, Step};
use crate::failure::{Stage, StartFailure};
use crate::init_process::channel::{Channel, ChildTask, FromChild, ToChild, Work};
use crate::init_process::failure::{AtStage, cgroup_failure, stage_failure};
use crate::init_process::{command, credentials, hooks, init, join, scheduling, start, stdio};
use crate::spec::HookStage;
use crate::sys::{self, SingleThread};

/// The temporary cgroup in which a pre-forked child waits. It is later renamed to the container's.
#[derive(Debug, Clone)]
pub(crate) struct PreforkCgroup {
    pub(crate) steps: Vec<Step>,
    pub(crate) location: CgroupLocation,
}

/// Runs a child of the keeper. It never returns: the process either exits or execs the command.
pub(crate) fn child_main(single: &SingleThread, control: OwnedFd, prefork_cgroup: Option<&PreforkCgroup>) -> ! {
    let preserved_descriptors = 0;
    run_child(control, preserved_descriptors, Vec::new(), |channel| {
        if let Some(prefork_cgroup) = prefork_cgroup {
            cgroup::apply(&prefork_cgroup.steps)
                .and_then(|()| cgroup::enter(&prefork_cgroup.location))
                .map_err(|error| cgroup_failure(&error))?;
            report(channel, &FromChild::Parked)?;
        }
        let (message, descriptors) = channel.wait().at(Stage::Protocol, || "waiting for a task".to_owned())?;
        let ToChild::Task(task) = message else {
            return Err(stage_failure(Stage::Protocol, "the keeper sent no task"));
        };
        let ChildTask { work, stdio } = *task;
        let mut descriptors = descriptors.into_iter();
        if !matches!(work, Work::Hooks(_)) {
            stdio::install(stdio, &mut descriptors)?;
        }
        perform(single, channel, work, descriptors, None)
    })
}

/// Resets the state inherited from the parent, runs `body`, and reports its failure. All descriptors are closed except
/// the standard streams, the `preserved` ones after them, the control socket and those in `keep`.
pub(super) fn run_child(
    control: OwnedFd,
    preserved: u32,
    mut keep: Vec<u32>,
    body: impl FnOnce(&mut Channel) -> Result<Never, StartFailure>,
) -> ! {
    let outcome = catch_unwind(AssertUnwindSafe(|| -> io::Result<()> {
        // This process holds a copy of its parent's memory, so no container process may inspect it before exec.
        set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
        sys::reset_signals()?;
        umask(Mode::empty());
        keep.push(control.as_raw_fd().cast_unsigned());
        close_all_except(FIRST_DESCRIPTOR.saturating_add(preserved), keep)?;
        let mut channel = Channel::new(control);
        let Err(failure) = body(&mut channel);
        channel.report(&FromChild::Failed(failure), None)
    }));
    // If the report failed, the parent has exited. Exit without running the destructors of state copied from it.
    let has_reported = outcome.is_ok_and(|reported| reported.is_ok());
    sys::exit_now(if has_reported { 1 } else { EXIT_UNREPORTED })
}

/// Closes the parent's descriptors from `first` on, by number. Their owning values are never dropped in a child.
pub(super) fn close_all_except(mut first: u32, mut keep: Vec<u32>) -> io::Result<()> {
    keep.sort();
    for number in keep {
        sys::close_descriptors_between(first, number)?;
        first = first.max(number + 1);
    }
    sys::close_descriptors_from(first)
}

/// Enters the container, reports `Built`, waits for the start and execs the command. [`Work`] lists the `descriptors`.
///
/// Only the OCI command `create` passes a `gate`. It is the socket on which the container then waits for the command
/// `start`.
pub(super) fn perform(
    single: &SingleThread,
    channel: &mut Channel,
    work: Work,
    mut descriptors: impl Iterator<Item = OwnedFd>,
    gate: Option<UnixListener>,
) -> Result<Never, StartFailure> {
    let mut prepared = match work {
        Work::Start { plan, entry } => {
            give_pipes_to_namespace_root(plan.namespaces.root_ids())?;
            start::start(single, channel, *plan, entry, descriptors)?
        }
        Work::Join(plan) => {
            let pidfd = descriptors
                .next()
                .ok_or_else(|| stage_failure(Stage::Protocol, "the task has no pidfd attached"))?;
            give_pipes_to_namespace_root(plan.root_ids)?;
            join::join(single, *plan, &pidfd)?
        }
        Work::Hooks(work) => {
            // This child only runs hooks, and never enters a container.
            hooks::run_on_host(&work, descriptors.next());
            sys::exit_now(0)
        }
    };

    // These two steps may need privileges that `confine` drops.
    let terminal = prepared.terminal.take();
    start_session(terminal.as_ref(), prepared.identity.uid)?;
    scheduling::apply(&prepared.process)?;
    if gate.is_some() {
        // A missing command makes `create` fail, instead of the later `start`.
        command::check(&prepared.process)?;
        // As PID 1, the process would ignore these signals while it waits.
        sys::exit_on_termination_signals();
    }
    let first_private = FIRST_DESCRIPTOR.saturating_add(prepared.process.options.preserved_descriptors);
    sys::close_on_exec_from(first_private).at(Stage::Execute, || "closing descriptors".to_owned())?;
    // A seccomp listener expects its descriptor while the container is being created, so with a listener the process
    // is confined now. Otherwise that waits until just before the exec.
    let is_confined = prepared.listener.is_some();
    if is_confined {
        confine(&mut prepared)?;
    }

    let master = terminal.as_ref().map(|terminal| terminal.master().as_fd());
    channel
        .report(&FromChild::Built, master)
        .at(Stage::Protocol, || "reporting".to_owned())?;
    drop(terminal);
    wait_for_start(channel, gate).at(Stage::Protocol, || "waiting for the start".to_owned())?;
    execute(single, channel, prepared, is_confined)
}

/// Starts a new session, to detach from the parent's terminal and process group. Then gives the container's terminal,
/// or else its pipes, to the user `uid`.
fn start_session(terminal: Option<&Terminal>, uid: u32) -> Result<(), StartFailure> {
    setsid().at(Stage::Terminal, || "creating a session".to_owned())?;
    match terminal {
        Some(terminal) => stdio::install_terminal(terminal.peer(), uid),
        None if uid != 0 => stdio::chown_pipes(uid, None),
        None => Ok(()),
    }
}

/// Gives the standard streams' pipes to the root of the container's user namespace, if it has one. `root_ids` are that
/// root's UID and GID on the host. Only the host's root may do this, so it must happen before entering the namespace.
fn give_pipes_to_namespace_root(root_ids: Option<(u32, u32)>) -> Result<(), StartFailure> {
    match root_ids {
        Some((uid, gid)) => stdio::chown_pipes(uid, Some(gid)),
        None => Ok(()),
    }
}

/// Returns when the parent, or whoever connects to the gate after the parent has detached, sends `Go`.
fn wait_for_start(channel: &mut Channel, gate: Option<UnixListener>) -> io::Result<()> {
    let (message, _) = channel.wait()?;
    match (message, gate) {
        (ToChild::Go, _) => Ok(()),
        (ToChild::Detach, Some(gate)) => loop {
            // Other commands connect without sending anything, to test whether the container still waits.
            let (connection, _) = gate.accept()?;
            *channel = Channel::new(connection.into());
            if let Ok((ToChild::Go, _)) = channel.wait() {
                return Ok(());
            }
        },
        _ => Err(io::Error::other("the parent sent no start request")),
    }
}

/// Confines the process unless it `is_confined` already, runs the `startContainer` hooks and execs the command.
fn execute(
    single: &SingleThread,
    channel: &Channel,
    mut prepared: PreparedProcess,
    is_confined: bool,
) -> Result<Never, StartFailure> {
    // `Executing` is normally reported before the process is confined, because the seccomp filter may forbid that.
    // It is reported afterwards if it has to confirm something: that the hooks have finished, or that the keeper was
    // still alive when the parent-death signal was set.
    let stages = [HookStage::StartContainer];
    let has_hooks = prepared
        .hooks
        .as_ref()
        .is_some_and(|plan| plan.of(&stages).next().is_some());
    let reports_last = has_hooks || prepared.process.ends_with_keeper;
    if !reports_last {
        report(channel, &FromChild::Executing)?;
    }
    if !is_confined {
        confine(&mut prepared)?;
    }
    if has_hooks && let Some(plan) = &mut prepared.hooks {
        plan.set_default_environment(&command::environment(&prepared.process.env, &prepared.identity.home));
        hooks::run(plan, &stages, std::process::id())?;
    }
    if reports_last {
        report(channel, &FromChild::Executing)?;
    }
    if prepared.init {
        init::supervise(single, prepared.process.terminal)?;
    }
    command::execute(&prepared.process, &prepared.identity)
}

/// Applies the rlimits, the user, the capabilities, the seccomp filter and a pending AppArmor profile. A step that
/// needs root must come before `drop_privileges`, and any step after it must pass the seccomp filter.
fn confine(prepared: &mut PreparedProcess) -> Result<(), StartFailure> {
    let PreparedProcess {
        process,
        identity,
        init: stays_as_init,
        profile_change,
        listener,
        ..
    } = prepared;
    umask(Mode::from_raw_mode(process.options.umask.unwrap_or(UMASK)));
    // With `--init`, this process stays as PID 1 and runs the command as its child.
    if *stays_as_init {
        init::set_process_title(&process.args);
    }
    if *stays_as_init && identity.uid != 0 {
        // Exec would clear these sets for a non-root user, but the init never execs.
        let sets = &mut process.capabilities;
        sets.effective = sets.ambient;
        sets.permitted = sets.ambient;
    }
    credentials::set_rlimits(process)?;
    credentials::drop_privileges(process, identity, listener.take())?;
    if let Some(change) = profile_change.take() {
        change.apply()?;
    }
    if process.ends_with_keeper {
        // Set this after changing the user, because the kernel clears it on a credential change.
        set_parent_process_death_signal(Some(Signal::KILL))
            .at(Stage::Execute, || "setting the parent-death signal".to_owned())?;
    }
    Ok(())
}

fn report(channel: &Channel, message: &FromChild) -> Result<(), StartFailure> {
    channel
        .report(message, None)
        .at(Stage::Protocol, || "reporting".to_owned())
}

/// The first descriptor after stdin, stdout and stderr.
const FIRST_DESCRIPTOR: u32 = 3;
/// The conventional default umask.
const UMASK: u32 = 0o022;
/// Exit code for a child that could not report its failure (EX_SOFTWARE).
const EXIT_UNREPORTED: i32 = 70;
