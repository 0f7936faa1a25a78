//! Exec processes in running containers. Their streams go directly to the client. The keeper starts and reaps them, and
//! keeps a terminal master only to resize it.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;
use std::{fs, io};

use rustix::pipe::{PipeFlags, pipe_with};

use crate::cgroup::CgroupLocation;
use crate::failure::{Failure, Stage, StartFailure};
use crate::init_process::{ChildTask, FromChild, ToChild, Work};
use crate::keeper::attach::set_size;
use crate::keeper::clients::ReplyTo;
use crate::keeper::container::WatchedFd;
use crate::keeper::poll::{Serial, Source, Token};
use crate::keeper::record::Record;
use crate::keeper::run::Keeper;
use crate::keeper::spawn::{Child, ControlSocket, SpawnOptions, kill_and_reap, spawn};
use crate::keeper::start::system_failure;
use crate::limits::EXECS_MAX;
use crate::plan::{ExecPlan, StartPlan};
use crate::signal::Signal;
use crate::spec::{ContainerId, ContainerSpec, ExecSpec};
use crate::state::{Event, ExecId, Termination};
use crate::sys::{self, WaitStatus};
use crate::wire::{Response, Streams};

/// An exec process.
#[derive(Debug)]
pub(super) struct Exec {
    id: ExecId,
    container: ContainerId,
    serial: Serial,
    pub(super) pid: u32,
    process: WatchedFd,
    control: Option<(ControlSocket, Token)>,
    /// The request to answer once the process has started or failed.
    reply: Option<ReplyTo>,
    executing: bool,
    streams: Streams,
    /// The client's ends of the streams, until they are sent with the response.
    client_fds: Vec<OwnedFd>,
    pub(super) master: Option<OwnedFd>,
}

/// The child's and the client's ends of the stdio pipes.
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
        for (slot, wanted) in [spec.stdin, spec.stdout, spec.stderr].into_iter().enumerate() {
            if wanted {
                let (reader, writer) = pipe_with(PipeFlags::CLOEXEC)?;
                let (child, client) = if slot == 0 { (reader, writer) } else { (writer, reader) };
                pipes.child[slot] = Some(child);
                pipes.client.push(client);
            }
        }
        Ok(pipes)
    }
}

impl Keeper {
    /// Starts a process in a container. Responds once its command has been executed or has failed.
    pub(super) fn exec(&mut self, reply: ReplyTo, id: &ContainerId, spec: &ExecSpec) {
        if let Err(failure) = self.begin_exec(reply, id, spec) {
            self.send_failure(reply, failure);
        }
    }

    fn begin_exec(&mut self, reply: ReplyTo, id: &ContainerId, spec: &ExecSpec) -> Result<(), Failure> {
        let serial = self.find(id)?;
        let held = self.execs.values().filter(|exec| exec.serial == serial).count();
        if held >= EXECS_MAX {
            return Err(Failure::Full {
                what: format!("exec processes of {id}"),
                held,
            });
        }
        let container = self
            .containers
            .get(&serial)
            .ok_or_else(|| Failure::NotFound { id: id.clone() })?;
        let pidfd = self.pidfd_to_join(id)?;
        if self.is_paused(container) {
            return Err(Failure::Paused { id: id.clone() });
        }
        let container_spec = self
            .records
            .read_spec(id)
            .map_err(system_failure("read the container's spec"))?;
        let cgroup = self.exec_cgroup(&container.record, &container_spec);
        let capabilities = spec.capabilities.unwrap_or(container_spec.process.capabilities);
        let filter = self
            .seccomp_cache
            .compile(&container_spec, capabilities.bounding, &self.host.facts)?;
        let start = StartPlan::new(&container_spec, &self.host.facts, filter)?;
        let plan = ExecPlan::new(cgroup, start.process.for_exec(spec)?, &start.namespaces);
        let pipes = Pipes::create(spec).map_err(system_failure("create a pipe"))?;
        let options = SpawnOptions {
            pid_namespace: Some(pidfd.as_fd()),
            ..SpawnOptions::default()
        };
        let child = spawn(&self.single, &options).map_err(|error| {
            let detail = "clone3 in the container's PID namespace".to_owned();
            Failure::Start(StartFailure {
                stage: Stage::Clone,
                errno: error.raw_os_error().unwrap_or(0),
                detail,
            })
        })?;
        let task = ChildTask {
            work: Work::Join(Box::new(plan)),
            stdio: pipes.child.each_ref().map(Option::is_some),
        };
        let mut descriptors: Vec<BorrowedFd<'_>> = pipes.child.iter().flatten().map(AsFd::as_fd).collect();
        descriptors.push(pidfd.as_fd());
        let sent = child.control.send(&ToChild::Task(Box::new(task)), &descriptors);
        drop(descriptors);
        let streams = Streams {
            terminal: spec.terminal,
            stdin: spec.stdin,
            stdout: spec.stdout,
            stderr: spec.stderr,
        };
        self.next_exec += 1;
        let key = self.next_exec;
        let exec_id = ExecId(format!("{id}:{}-{key}", self.host.instance));
        let (exit_token, control_token) = match self.watch_exec(key, &child) {
            Ok(tokens) => tokens,
            Err(error) => {
                kill_and_reap(child);
                return Err(system_failure("watch the new process")(error));
            }
        };
        let Child { pid, pidfd, control } = child;
        self.execs.insert(
            key,
            Exec {
                id: exec_id,
                container: id.clone(),
                serial,
                pid,
                process: WatchedFd {
                    descriptor: pidfd,
                    token: exit_token,
                },
                control: Some((control, control_token)),
                reply: Some(reply),
                executing: false,
                streams,
                client_fds: pipes.client,
                master: None,
            },
        );
        if let Err(error) = sent {
            self.fail_exec(key, system_failure("send the task to the new process")(error));
        }
        Ok(())
    }

    fn watch_exec(&mut self, key: u64, child: &Child) -> io::Result<(Token, Token)> {
        let exit = self.poller.watch(&child.pidfd, Source::ExecExit(key))?;
        let control = self.poller.watch(&child.control, Source::ExecControl(key))?;
        Ok((exit, control))
    }

    /// Returns the cgroup for a container's exec processes. A v2 cgroup whose children have controllers cannot hold
    /// processes, so a container that manages its own cgroups is joined where its init process is.
    fn exec_cgroup(&self, record: &Record, spec: &ContainerSpec) -> CgroupLocation {
        let own = self.host.locate(&record.cgroup);
        if !(own.v2 && spec.writable_cgroups) {
            return own;
        }
        let memberships = fs::read_to_string(format!("/proc/{}/cgroup", record.pid)).unwrap_or_default();
        let of_init = memberships.lines().find_map(|line| line.strip_prefix("0::"));
        of_init
            .filter(|path| Path::new(path).starts_with(&record.cgroup))
            .map_or(own, |path| self.host.locate(path))
    }

    /// Handles a message or EOF on an exec child's control socket.
    pub(super) fn exec_control_ready(&mut self, key: u64) {
        let Some(exec) = self.execs.get_mut(&key) else { return };
        let Some((control, _)) = &mut exec.control else { return };
        let (messages, open) = control.read();
        for (message, descriptor) in messages {
            match message {
                FromChild::Built => self.exec_built(key, descriptor),
                FromChild::Executing => {
                    if let Some(exec) = self.execs.get_mut(&key) {
                        exec.executing = true;
                    }
                }
                FromChild::Failed(failure) => self.fail_exec(key, Failure::Start(failure)),
                FromChild::Parked | FromChild::HoldRoot | FromChild::Forked { .. } => {}
            }
        }
        if !open {
            self.exec_control_closed(key);
        }
    }

    fn exec_built(&mut self, key: u64, master: Option<OwnedFd>) {
        let Some(exec) = self.execs.get_mut(&key) else { return };
        let prepare = || -> io::Result<()> {
            if let Some(master) = master {
                exec.client_fds = vec![master.try_clone()?];
                exec.master = Some(master);
            }
            let (control, _) = exec.control.as_ref().ok_or(io::ErrorKind::NotConnected)?;
            control.send(&ToChild::Go, &[])
        };
        if let Err(error) = prepare() {
            self.fail_exec(key, system_failure("start the process")(error));
        }
    }

    fn exec_control_closed(&mut self, key: u64) {
        let Some(exec) = self.execs.get_mut(&key) else { return };
        if let Some((control, token)) = exec.control.take() {
            self.poller.unwatch(control.as_fd(), token);
        }
        let Some(reply) = exec.reply else { return };
        if exec.executing {
            exec.reply = None;
            let response = Response::Exec {
                exec: exec.id.clone(),
                pid: exec.pid,
                streams: exec.streams,
            };
            let ends = std::mem::take(&mut exec.client_fds);
            self.send_response(reply, &response, ends);
        } else {
            let detail = "the process exited before its command was executed".to_owned();
            self.fail_exec(
                key,
                Failure::Start(StartFailure {
                    stage: Stage::Protocol,
                    errno: 0,
                    detail,
                }),
            );
        }
    }

    fn fail_exec(&mut self, key: u64, failure: Failure) {
        let Some(exec) = self.execs.get_mut(&key) else { return };
        // The process may have exited already. It is reaped either way.
        let _gone = sys::send_signal(&exec.process.descriptor, Signal::KILL);
        if let Some(reply) = exec.reply.take() {
            self.send_failure(reply, failure);
        }
    }

    /// Handles the exit of an exec process.
    pub(super) fn exec_exit_ready(&mut self, key: u64) {
        self.exec_control_ready(key);
        let Some(exec) = self.execs.get_mut(&key) else { return };
        let termination = match sys::try_reap(&exec.process.descriptor) {
            Ok(None) => return,
            Ok(Some(WaitStatus::Exited(code))) => Termination::Code(code as u8),
            Ok(Some(WaitStatus::Killed(number))) => {
                Signal::from_number(number).map_or(Termination::Unknown, Termination::Signal)
            }
            Err(_) => Termination::Unknown,
        };
        let Some(exec) = self.execs.remove(&key) else { return };
        let started = exec.executing;
        exec.process.close(&mut self.poller);
        if let Some((control, token)) = exec.control {
            self.poller.unwatch(control.as_fd(), token);
        }
        if started {
            self.broadcast(&Event::ExecExited {
                id: exec.container,
                exec: exec.id,
                termination,
            });
        }
    }

    fn find_exec(&self, id: &ExecId) -> Result<&Exec, Failure> {
        self.execs
            .values()
            .find(|exec| exec.id == *id && exec.reply.is_none())
            .ok_or_else(|| Failure::ExecNotFound { exec: id.0.clone() })
    }

    /// Sets the size of an exec process's terminal.
    pub(super) fn exec_resize(&self, id: &ExecId, rows: u16, columns: u16) -> Result<(), Failure> {
        let exec = self.find_exec(id)?;
        let master = exec.master.as_ref().ok_or_else(|| Failure::Invalid {
            field: "exec".to_owned(),
            value: id.0.clone(),
            remedy: "it has no terminal to resize".to_owned(),
        })?;
        set_size(master, rows, columns).map_err(system_failure("resize the terminal"))
    }

    /// Sends a signal to an exec process and to the children that are still in its process group.
    pub(super) fn exec_signal(&self, id: &ExecId, signal: Signal) -> Result<(), Failure> {
        let exec = self.find_exec(id)?;
        // The process leads its own session and has not been reaped, so no other group can have its ID.
        sys::send_signal_to(-exec.pid.cast_signed(), signal).map_err(system_failure("send the signal"))
    }
}
