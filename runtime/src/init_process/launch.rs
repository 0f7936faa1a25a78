//! Forks and starts a container's process for the OCI commands (`create`, `run` and `exec`). This is the parent's side.
//! Unlike the keeper, which supervises many containers, it may block. The child gets its plan by inheriting the
//! parent's memory, and inherits the standard streams.
//!
//! The commands `create` and `start` are separate processes. Between them, the child is *detached* from its parent and
//! waits at its *gate*, a listening socket to which `start` connects.
//!
//! A command calls [`launch`] or [`launch_exec`], then [`Launched::prepare`], and then either [`Launched::start`] or
//! [`Launched::detach`]. [`start_created`] starts a detached child.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};

use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::retry_on_intr;
use rustix::process::{DumpableBehavior, WaitId, WaitIdOptions, set_dumpable_behavior, setsid, waitid};

use crate::failure::{Stage, StartFailure};
use crate::init_process::channel::{CgroupEntry, Channel, FromChild, HookRun, ToChild, Work};
use crate::init_process::child::{close_all_except, perform, run_child};
use crate::init_process::failure::{AtStage, stage_failure};
use crate::init_process::hooks;
use crate::plan::{ExecPlan, HookPlan, JoinSource, StartPlan};
use crate::signal::Signal;
use crate::spec::HookStage;
use crate::sys::{self, Cloned, SingleThread};

/// How the child gets into its cgroup.
#[derive(Debug)]
pub(crate) enum Placement {
    /// It applies the plan's cgroup steps and moves itself.
    Enter,
    /// It is cloned into this v2 directory.
    CloneInto(OwnedFd),
    /// The caller moves it before calling `prepare`.
    ByCaller,
}

/// A child that has not executed its command. It exits if this is dropped before `start` or `detach`.
#[derive(Debug)]
pub(crate) struct Launched {
    pub(crate) pid: u32,
    pub(crate) pidfd: OwnedFd,
    channel: Channel,
    /// The child waits until the caller has moved it into its cgroup.
    waits_for_cgroup: bool,
    /// The hooks, and the socket on which the child asks for those that run on the host.
    hooks: Option<(HookPlan, OwnedFd)>,
}

/// What a child starts with.
struct Job {
    work: Work,
    descriptors: Vec<OwnedFd>,
    /// How many descriptors after the standard streams the command inherits.
    preserved: u32,
    /// The socket on which a detached child waits to be started.
    gate: Option<UnixListener>,
    waits_for_cgroup: bool,
}

/// Forks a container's init process. With a `gate`, it can be detached and then started through that socket.
pub(crate) fn launch(
    single: &SingleThread,
    plan: StartPlan,
    placement: Placement,
    gate: Option<UnixListener>,
) -> Result<Launched, StartFailure> {
    let pid_namespace = match plan.namespaces.clone_in() {
        Some(JoinSource::Path(path)) => {
            Some(File::open(path).at(Stage::Namespace, || format!("pid {}", path.display()))?)
        }
        _ => None,
    };
    let mut hooks = None;
    let mut descriptors = Vec::new();
    if let Some(plan) = &plan.hooks {
        let (ours, theirs) = UnixStream::pair().at(Stage::Hook, || "creating a socket".to_owned())?;
        hooks = Some((plan.clone(), ours.into()));
        descriptors.push(theirs.into());
    }
    let (entry, cgroup) = match &placement {
        Placement::Enter => (CgroupEntry::Move, None),
        Placement::CloneInto(directory) => (CgroupEntry::Inside, Some(directory.as_fd())),
        Placement::ByCaller => (CgroupEntry::Inside, None),
    };
    let flags = plan.namespaces.clone_flags();
    let preserved = plan.process.options.preserved_descriptors;
    let work = Work::Start {
        plan: Box::new(plan),
        entry,
    };
    let job = Job {
        work,
        descriptors,
        preserved,
        gate,
        waits_for_cgroup: matches!(placement, Placement::ByCaller),
    };
    let launched = fork(single, job, flags, cgroup, pid_namespace.as_ref().map(AsFd::as_fd))
        .at(Stage::Clone, || "clone3".to_owned())?;
    Ok(Launched { hooks, ..launched })
}

/// Forks a process in the container whose init process `container` refers to.
pub(crate) fn launch_exec(single: &SingleThread, plan: ExecPlan, container: OwnedFd) -> Result<Launched, StartFailure> {
    let preserved = plan.process.options.preserved_descriptors;
    let launched = container.try_clone().and_then(|copy| {
        let job = Job {
            work: Work::Join(Box::new(plan)),
            descriptors: vec![copy],
            preserved,
            gate: None,
            waits_for_cgroup: false,
        };
        let clone_flags = 0;
        let cgroup = None;
        fork(single, job, clone_flags, cgroup, Some(container.as_fd()))
    });
    launched.at(Stage::Clone, || "clone3 in the container's PID namespace".to_owned())
}

/// Clones a child that performs `job`, with the `CLONE_NEW*` `flags`. Returns only in the parent.
fn fork(
    single: &SingleThread,
    job: Job,
    flags: i32,
    cgroup: Option<BorrowedFd<'_>>,
    pid_namespace: Option<BorrowedFd<'_>>,
) -> io::Result<Launched> {
    let (ours, theirs) = UnixStream::pair()?;
    // The child may be visible in a container before its first instruction, so it must inherit being undumpable.
    set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
    match sys::clone_in(single, flags as u64, cgroup, pid_namespace)? {
        Cloned::Parent { pid, pidfd } => Ok(Launched {
            pid,
            pidfd,
            channel: Channel::new(ours.into()),
            waits_for_cgroup: job.waits_for_cgroup,
            hooks: None,
        }),
        Cloned::Child => {
            drop(ours);
            sys::default_signals();
            let mut keep_open: Vec<u32> = job
                .descriptors
                .iter()
                .map(|descriptor| descriptor.as_raw_fd().cast_unsigned())
                .collect();
            if let Some(gate) = &job.gate {
                keep_open.push(gate.as_raw_fd().cast_unsigned());
            }
            run_child(theirs.into(), job.preserved, keep_open, |channel| {
                if job.waits_for_cgroup {
                    channel.wait().at(Stage::Cgroup, || "waiting to be moved".to_owned())?;
                }
                perform(single, channel, job.work, job.descriptors.into_iter(), job.gate)
            })
        }
    }
}

impl Launched {
    /// Runs the `prestart` and `createRuntime` hooks and waits until only the start is left. Returns the terminal's
    /// master. With a user namespace, `pid` and `pidfd` then refer to another child.
    pub(crate) fn prepare(&mut self) -> Result<Option<OwnedFd>, StartFailure> {
        if self.waits_for_cgroup {
            // This first `Go` only lets the setup begin. The command is executed after a second one.
            send(&self.channel, &ToChild::Go)?;
        }
        if let Some((plan, socket)) = self.hooks.take() {
            let stages = vec![HookStage::Prestart, HookStage::CreateRuntime];
            hooks::run_on_host(
                &HookRun {
                    plan,
                    stages,
                    pid: self.pid,
                },
                Some(socket),
            );
        }
        loop {
            match receive(&mut self.channel)? {
                Some((FromChild::Forked { pid }, Some(pidfd))) => {
                    // The child exits, and the process that it has forked into the PID namespace takes its place.
                    let _reaped = waitid(WaitId::PidFd(self.pidfd.as_fd()), WaitIdOptions::EXITED);
                    self.pid = pid;
                    self.pidfd = pidfd;
                }
                Some((FromChild::HoldRoot, Some(root))) => {
                    spawn_root_holder(root, &self.pidfd)
                        .at(Stage::Rootfs, || "starting the process that holds it".to_owned())?;
                }
                Some((FromChild::Built, master)) => return Ok(master),
                _ => return Err(ended_early()),
            }
        }
    }

    /// Returns once the command has been executed.
    pub(crate) fn start(&mut self) -> Result<(), StartFailure> {
        start(&mut self.channel)
    }

    /// Lets the child outlive this process, and wait at its gate.
    pub(crate) fn detach(&mut self) -> Result<(), StartFailure> {
        send(&self.channel, &ToChild::Detach)
    }

    /// Kills and reaps the child.
    pub(crate) fn abort(self) {
        // The child may have exited already.
        let _ended = sys::send_signal(&self.pidfd, Signal::KILL);
        let _reaped = waitid(WaitId::PidFd(self.pidfd.as_fd()), WaitIdOptions::EXITED);
    }
}

/// Forks a process on the host that keeps `root` open until the process `pidfd` has exited. A container without a mount
/// namespace of its own has a detached mount as its root, and the mounts below that exist only while it is open.
fn spawn_root_holder(root: OwnedFd, pidfd: &OwnedFd) -> io::Result<()> {
    if let Cloned::Child = sys::clone_process(&SingleThread::prove()?, 0, None)? {
        // The holder must not keep the caller's streams or locks, or get the signals of its terminal.
        let _detached = setsid();
        let _closed = close_all_except(0, [&root, pidfd].map(|kept| kept.as_raw_fd().cast_unsigned()).to_vec());
        let _exited = retry_on_intr(|| poll(&mut [PollFd::new(pidfd, PollFlags::IN)], None));
        sys::exit_now(0)
    }
    Ok(())
}

/// Starts a detached child through a connection to its gate, and returns once the command has been executed.
pub(crate) fn start_created(gate: UnixStream) -> Result<(), StartFailure> {
    start(&mut Channel::new(gate.into()))
}

fn start(channel: &mut Channel) -> Result<(), StartFailure> {
    send(channel, &ToChild::Go)?;
    // On success the child reports `Executing`, and then its exec closes the socket.
    match (receive(channel)?, receive(channel)?) {
        (Some((FromChild::Executing, _)), None) => Ok(()),
        _ => Err(ended_early()),
    }
}

fn send(channel: &Channel, message: &ToChild) -> Result<(), StartFailure> {
    channel.report(message, None).map_err(|_| ended_early())
}

/// Returns `None` once the child has closed the socket, and its failure if it reports one.
fn receive(channel: &mut Channel) -> Result<Option<(FromChild, Option<OwnedFd>)>, StartFailure> {
    match channel.receive() {
        Ok((FromChild::Failed(failure), _)) => Err(failure),
        Ok((message, descriptors)) => Ok(Some((message, descriptors.into_iter().next()))),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
        Err(_) => Err(ended_early()),
    }
}

fn ended_early() -> StartFailure {
    stage_failure(
        Stage::Protocol,
        "the process exited before executing its command (it was killed or ran out of memory)",
    )
}
