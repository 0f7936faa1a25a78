//! Exec processes in running containers. Their streams go directly to the client. The keeper starts and reaps them, and
//! keeps a terminal master only to resize it.

use std::collections::HashMap;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::Path;
use std::{fs, io};

use rustix::pipe::{PipeFlags, pipe_with};

use crate::cgroup::CgroupLocation;
use crate::failure::Failure;
use crate::init_process::{ChildTask, FromChild, ToChild, Work};
use crate::keeper::base::Base;
use crate::keeper::clients::ReplyTo;
use crate::keeper::container::Container;
use crate::keeper::error::{clone_failure, silent_exit_failure, system_failure};
use crate::keeper::handover::ChildHandover;
use crate::keeper::poll::{Poller, Serial, Source, Token, Watched, WatchedFd};
use crate::keeper::spawn::{Child, ControlSocket, SpawnOptions, kill_and_reap, spawn, to_termination};
use crate::keeper::terminal;
use crate::limits::EXECS_MAX;
use crate::plan::{ExecPlan, SeccompCache, StartPlan};
use crate::signal::Signal;
use crate::spec::{ContainerId, ContainerSpec, ExecSpec};
use crate::state::{Event, ExecId, Termination};
use crate::sys;
use crate::wire::{Response, Streams};

/// The exec processes of all containers, until they are reaped.
#[derive(Debug, Default)]
pub(super) struct Execs {
    by_key: HashMap<u64, Exec>,
    last_key: u64,
}

#[derive(Debug)]
struct Exec {
    id: ExecId,
    container: ContainerId,
    container_serial: Serial,
    pid: u32,
    pidfd: WatchedFd,
    /// The control socket, until the process executes its command.
    control: Option<Watched<ControlSocket>>,
    /// The request to answer once the process has started or failed.
    reply: Option<ReplyTo>,
    /// The process reported that it is about to execute its command.
    executing: bool,
    streams: Streams,
    /// The client's ends of the streams, until they are sent with the response.
    client_fds: Vec<OwnedFd>,
    /// The master of the process's terminal.
    master: Option<OwnedFd>,
}

/// The child's and the client's ends of the stdio pipes, in the order stdin, stdout, stderr.
#[derive(Debug, Default)]
struct Pipes {
    child: [Option<OwnedFd>; 3],
    client: Vec<OwnedFd>,
}

impl Pipes {
    fn create(spec: &ExecSpec) -> io::Result<Self> {
        let mut pipes = Self::default();
        if spec.terminal {
            return Ok(pipes);
        }
        for (number, wanted) in [spec.stdin, spec.stdout, spec.stderr].into_iter().enumerate() {
            if wanted {
                let (reader, writer) = pipe_with(PipeFlags::CLOEXEC)?;
                let is_stdin = number == 0;
                let (child, client) = if is_stdin { (reader, writer) } else { (writer, reader) };
                pipes.child[number] = Some(child);
                pipes.client.push(client);
            }
        }
        Ok(pipes)
    }
}

impl Execs {
    /// Starts a process in a container. Unless this fails, `reply` is answered once the command has been executed or has
    /// failed.
    pub(super) fn start(
        &mut self,
        base: &mut Base,
        seccomp_cache: &mut SeccompCache,
        reply: ReplyTo,
        container: &Container,
        spec: &ExecSpec,
    ) -> Result<(), Failure> {
        let id = &container.record.id;
        self.check_room(container)?;
        let container_pidfd = container.pidfd_to_join(libc::CLONE_NEWPID)?;
        if container.is_paused(base) {
            return Err(Failure::Paused { id: id.clone() });
        }
        let plan = plan_exec(base, seccomp_cache, container, spec)?;
        let pipes = Pipes::create(spec).map_err(system_failure("create a pipe"))?;
        let options = SpawnOptions {
            pid_namespace: Some(container_pidfd.as_fd()),
            ..SpawnOptions::default()
        };
        let child = spawn(&base.single, &options).map_err(clone_failure("clone3 in the container's PID namespace"))?;
        let sent = send_task(&child, plan, &pipes, &container_pidfd);

        self.last_key += 1;
        let key = self.last_key;
        let (exit_token, control_token) = match watch_child(&mut base.poller, key, &child) {
            Ok(tokens) => tokens,
            Err(error) => {
                kill_and_reap(child);
                return Err(system_failure("watch the new process")(error));
            }
        };
        let mut exec = Exec {
            id: ExecId(format!("{id}:{}-{key}", base.host.instance)),
            container: id.clone(),
            container_serial: container.serial,
            pid: child.pid,
            pidfd: WatchedFd {
                descriptor: child.pidfd,
                token: exit_token,
            },
            control: Some(Watched {
                descriptor: child.control,
                token: control_token,
            }),
            reply: Some(reply),
            executing: false,
            streams: Streams {
                terminal: spec.terminal,
                stdin: spec.stdin,
                stdout: spec.stdout,
                stderr: spec.stderr,
            },
            client_fds: pipes.client,
            master: None,
        };
        if let Err(error) = sent {
            exec.fail(base, system_failure("send the task to the new process")(error));
        }
        self.by_key.insert(key, exec);
        Ok(())
    }

    /// Fails if the container already has the maximum number of exec processes.
    fn check_room(&self, container: &Container) -> Result<(), Failure> {
        let execs = self.by_key.values();
        let held = execs.filter(|exec| exec.container_serial == container.serial).count();
        if held >= EXECS_MAX {
            return Err(Failure::Full {
                what: format!("exec processes of {}", container.record.id),
                held,
            });
        }
        Ok(())
    }

    /// Handles a message or EOF on an exec process's control socket.
    pub(super) fn control_ready(&mut self, base: &mut Base, key: u64) {
        if let Some(exec) = self.by_key.get_mut(&key) {
            exec.read_reports(base);
        }
    }

    /// Reaps an exec process that has exited, and notifies the clients if it had started.
    pub(super) fn exit_ready(&mut self, base: &mut Base, key: u64) {
        let Some(exec) = self.by_key.get_mut(&key) else { return };
        exec.read_reports(base);
        let termination = match sys::try_reap(&exec.pidfd.descriptor) {
            Ok(None) => return,
            Ok(Some(status)) => to_termination(status),
            Err(_) => Termination::Unknown,
        };
        let Some(exec) = self.by_key.remove(&key) else { return };
        exec.pidfd.close(&mut base.poller);
        if let Some(control) = exec.control {
            control.close(&mut base.poller);
        }
        if exec.executing {
            base.broadcast(&Event::ExecExited {
                id: exec.container,
                exec: exec.id,
                termination,
            });
        }
    }

    /// Finds an exec process whose request has been answered.
    fn find(&self, id: &ExecId) -> Result<&Exec, Failure> {
        self.by_key
            .values()
            .find(|exec| exec.id == *id && exec.reply.is_none())
            .ok_or_else(|| Failure::ExecNotFound { exec: id.0.clone() })
    }

    /// Sets the size of an exec process's terminal.
    pub(super) fn resize(&self, id: &ExecId, rows: u16, columns: u16) -> Result<(), Failure> {
        let exec = self.find(id)?;
        let master = exec.master.as_ref().ok_or_else(|| Failure::Invalid {
            field: "exec".to_owned(),
            value: id.0.clone(),
            remedy: "it has no terminal to resize".to_owned(),
        })?;
        terminal::resize(master, rows, columns)
    }

    /// Sends a signal to an exec process and to the children that are still in its process group.
    pub(super) fn signal(&self, id: &ExecId, signal: Signal) -> Result<(), Failure> {
        let exec = self.find(id)?;
        // A negative PID addresses the process group. The process leads its own session and has not been reaped, so no
        // other group can have its ID.
        sys::send_signal_to(-exec.pid.cast_signed(), signal).map_err(system_failure("send the signal"))
    }

    /// Lists the processes to pass on when the keeper executes a new binary.
    pub(super) fn handover(&self) -> impl Iterator<Item = ChildHandover> {
        self.by_key.values().map(|exec| ChildHandover {
            pid: exec.pid,
            terminal: exec.master.as_ref().map(AsRawFd::as_raw_fd),
        })
    }
}

impl Exec {
    fn read_reports(&mut self, base: &mut Base) {
        let Some(control) = &mut self.control else { return };
        let input = control.descriptor.read();
        for report in input.reports {
            match report.message {
                FromChild::Built => {
                    if let Err(error) = self.release(report.descriptor) {
                        self.fail(base, system_failure("start the process")(error));
                    }
                }
                FromChild::Executing => self.executing = true,
                FromChild::Failed(failure) => self.fail(base, Failure::Start(failure)),
                FromChild::Parked | FromChild::HoldRoot | FromChild::Forked { .. } => {}
            }
        }
        if input.is_closed {
            self.control_closed(base);
        }
    }

    /// Stores the terminal master that the process has sent, if any, and tells the process to execute its command.
    fn release(&mut self, master: Option<OwnedFd>) -> io::Result<()> {
        if let Some(master) = master {
            self.client_fds = vec![master.try_clone()?];
            self.master = Some(master);
        }
        let control = self.control.as_ref().ok_or(io::ErrorKind::NotConnected)?;
        control.descriptor.send(&ToChild::Go, &[])
    }

    /// Answers the request. The control socket closes both when the process executes its command and when it exits, and
    /// only the `Executing` report tells the two apart.
    fn control_closed(&mut self, base: &mut Base) {
        if let Some(control) = self.control.take() {
            control.close(&mut base.poller);
        }
        let Some(reply) = self.reply else { return };
        if !self.executing {
            return self.fail(
                base,
                silent_exit_failure("the process exited before its command was executed"),
            );
        }
        self.reply = None;
        let response = Response::Exec {
            exec: self.id.clone(),
            pid: self.pid,
            streams: self.streams,
        };
        base.send_response(reply, &response, std::mem::take(&mut self.client_fds));
    }

    fn fail(&mut self, base: &mut Base, failure: Failure) {
        // The process may have exited already. It is reaped either way.
        let _gone = sys::send_signal(&self.pidfd.descriptor, Signal::KILL);
        if let Some(reply) = self.reply.take() {
            base.send_failure(reply, failure);
        }
    }
}

/// Plans the container's start again, and derives the exec process from that plan.
fn plan_exec(
    base: &Base,
    seccomp_cache: &mut SeccompCache,
    container: &Container,
    spec: &ExecSpec,
) -> Result<ExecPlan, Failure> {
    let container_spec = base
        .records
        .read_spec(&container.record.id)
        .map_err(system_failure("read the container's spec"))?;
    let cgroup = exec_cgroup(base, container, &container_spec);
    let capabilities = spec.capabilities.unwrap_or(container_spec.process.capabilities);
    let filter = seccomp_cache.compile(&container_spec, capabilities.bounding, &base.host.facts)?;
    let start = StartPlan::new(&container_spec, &base.host.facts, filter)?;
    Ok(ExecPlan::new(cgroup, start.process.for_exec(spec)?, &start.namespaces))
}

/// Returns the cgroup for a container's exec processes. A v2 cgroup whose children have controllers cannot hold
/// processes, so a container that manages its own cgroups is joined where its init process is.
fn exec_cgroup(base: &Base, container: &Container, spec: &ContainerSpec) -> CgroupLocation {
    let container_cgroup = container.cgroup(base);
    let manages_own_cgroups = container_cgroup.v2 && spec.writable_cgroups;
    if !manages_own_cgroups {
        return container_cgroup;
    }
    let record = &container.record;
    let memberships = fs::read_to_string(format!("/proc/{}/cgroup", record.pid)).unwrap_or_default();
    // The line of the v2 hierarchy is `0::PATH`.
    match memberships.lines().find_map(|line| line.strip_prefix("0::")) {
        Some(init_cgroup) if Path::new(init_cgroup).starts_with(&record.cgroup) => base.host.locate(init_cgroup),
        _ => container_cgroup,
    }
}

fn send_task(child: &Child, plan: ExecPlan, pipes: &Pipes, container_pidfd: &OwnedFd) -> io::Result<()> {
    let task = ChildTask {
        work: Work::Join(Box::new(plan)),
        stdio: pipes.child.each_ref().map(Option::is_some),
    };
    let mut descriptors: Vec<BorrowedFd<'_>> = pipes.child.iter().flatten().map(AsFd::as_fd).collect();
    descriptors.push(container_pidfd.as_fd());
    child.control.send(&ToChild::Task(Box::new(task)), &descriptors)
}

/// Returns the tokens of the child's pidfd and of its control socket.
fn watch_child(poller: &mut Poller, key: u64, child: &Child) -> io::Result<(Token, Token)> {
    let exit = poller.watch(&child.pidfd, Source::ExecExit(key))?;
    let control = poller.watch(&child.control, Source::ExecControl(key))?;
    Ok((exit, control))
}
