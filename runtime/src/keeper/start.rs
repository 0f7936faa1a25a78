//! Creates and starts containers, advancing each one as its child process reports progress.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use crate::cgroup;
use crate::failure::{Failure, Stage, StartFailure};
use crate::init_process::{CgroupEntry, ChildTask, FromChild, ToChild, Work, create_blank_namespace};
use crate::keeper::clients::ReplyTo;
use crate::keeper::container::{Container, Phase, WatchedFd};
use crate::keeper::fifo::{self, Fifo};
use crate::keeper::log::Log;
use crate::keeper::poll::{Serial, Source, Stream};
use crate::keeper::record::{Record, start_ticks};
use crate::keeper::run::Keeper;
use crate::keeper::spawn::{Child, SpawnOptions, kill_and_reap, spawn};
use crate::limits::CONTAINERS_MAX;
use crate::plan::{JoinSource, StartPlan};
use crate::spec::{ContainerId, ContainerSpec, HookStage, Namespace};
use crate::state::{Event, Timestamp};
use crate::wire::Response;

/// The stdio pipes of a container without a terminal.
#[derive(Debug, Default)]
struct Pipes {
    stdin: Option<Fifo>,
    stdout: Option<Fifo>,
    stderr: Option<Fifo>,
}

/// What a new child is sent.
struct StartTask {
    plan: StartPlan,
    entry: CgroupEntry,
    pipes: Pipes,
    /// A pidfd for each container that the plan joins.
    joined: Vec<OwnedFd>,
}

impl Keeper {
    /// Creates a container and, if `start` is set, starts it. The response is sent once that has succeeded or failed.
    pub(super) fn create(&mut self, reply: ReplyTo, spec: &ContainerSpec, start: bool) {
        if let Err(failure) = self.begin_create(reply, spec, start) {
            self.send_failure(reply, failure);
        }
    }

    fn begin_create(&mut self, reply: ReplyTo, spec: &ContainerSpec, start: bool) -> Result<(), Failure> {
        let id = &spec.id;
        self.check_readable(id)?;
        // An unreadable record that was removed must not be confused with the new one at the same path.
        self.unreadable.retain(|record| record.id().as_ref() != Some(id));
        if self.serials.contains_key(id) {
            return Err(Failure::AlreadyExists { id: id.clone() });
        }
        if self.containers.len() >= CONTAINERS_MAX {
            return Err(Failure::Full {
                what: "containers".to_owned(),
                held: self.containers.len(),
            });
        }
        let filter = self
            .seccomp_cache
            .compile(spec, spec.process.capabilities.bounding, &self.host.facts)?;
        let mut plan = StartPlan::new(spec, &self.host.facts, filter)?;
        if spec
            .cgroup_parent
            .as_ref()
            .is_none_or(|parent| *parent == self.host.facts.cgroup_parent)
        {
            // The keeper's own cgroup and its ancestors already exist.
            plan.cgroup.ancestors.clear();
        }
        let joined = plan
            .namespaces
            .joins
            .iter()
            .filter_map(|(_, source)| self.pidfd_of(source))
            .collect::<Result<_, _>>()?;
        let log = spec
            .log
            .as_ref()
            .map(Log::open)
            .transpose()
            .map_err(system_failure("open the log"))?;
        let prepared = self.create_stdio_pipes(spec).and_then(|pipes| {
            let (child, entry) = self.child_for(&plan)?;
            let record = self.initial_record(spec, &plan, child.pid);
            match self.records.begin(&record, spec) {
                Ok(()) => Ok((pipes, child, entry, record)),
                Err(error) => {
                    kill_and_reap(child);
                    Err(system_failure("write the container record")(error))
                }
            }
        });
        let (pipes, child, entry, record) = match prepared {
            Ok(prepared) => prepared,
            Err(failure) => {
                self.records.remove(id);
                return Err(failure);
            }
        };
        let mut container = Box::new(Container::new(record, Phase::Building { reply, start }, None));
        container.streams.log = log;
        self.next_serial += 1;
        let serial = self.next_serial;
        let outcome = self.send_start_task(
            serial,
            &mut container,
            child,
            StartTask {
                plan,
                entry,
                pipes,
                joined,
            },
        );
        self.serials.insert(id.clone(), serial);
        self.containers.insert(serial, container);
        self.building += 1;
        if let Err(error) = outcome {
            let failure = system_failure("send the task to the new process")(error);
            self.with_container(serial, |keeper, container| keeper.fail_start(container, failure));
        }
        Ok(())
    }

    /// Returns a pidfd of a running container's init process.
    pub(super) fn pidfd_to_join(&self, id: &ContainerId) -> Result<OwnedFd, Failure> {
        let container = self
            .containers
            .get(&self.find(id)?)
            .ok_or_else(|| Failure::NotFound { id: id.clone() })?;
        let process = container.process.as_ref().filter(|_| container.is_running());
        let process = process.ok_or_else(|| container.wrong_status("joined"))?;
        process
            .descriptor
            .try_clone()
            .map_err(system_failure("duplicate a pidfd"))
    }

    fn pidfd_of(&self, source: &JoinSource) -> Option<Result<OwnedFd, Failure>> {
        if let JoinSource::Container(id) = source {
            Some(self.pidfd_to_join(id))
        } else {
            None
        }
    }

    fn create_stdio_pipes(&self, spec: &ContainerSpec) -> Result<Pipes, Failure> {
        if spec.process.terminal {
            return Ok(Pipes::default());
        }
        let output =
            |kind| fifo::create_output(&self.records.path(&spec.id, kind)).map_err(system_failure("create a pipe"));
        let stdin = if spec.process.open_stdin {
            Some(fifo::create_input(&self.records.path(&spec.id, "stdin")).map_err(system_failure("create a pipe"))?)
        } else {
            None
        };
        Ok(Pipes {
            stdin,
            stdout: Some(output("stdout")?),
            stderr: Some(output("stderr")?),
        })
    }

    /// Takes a pre-forked child if a suitable one is available, and otherwise spawns one.
    fn child_for(&mut self, plan: &StartPlan) -> Result<(Child, CgroupEntry), Failure> {
        if let Some((child, location)) = self.take_preforked(plan) {
            return Ok((child, CgroupEntry::Rename(location)));
        }
        let flags = plan.namespaces.clone_flags();
        let clone_failure = |error: io::Error| {
            Failure::Start(StartFailure {
                stage: Stage::Clone,
                errno: error.raw_os_error().unwrap_or(0),
                detail: "clone3".to_owned(),
            })
        };
        let pid_namespace = plan
            .namespaces
            .clone_in()
            .and_then(|source| self.pidfd_of(source))
            .transpose()?;
        let options = SpawnOptions {
            flags,
            pid_namespace: pid_namespace.as_ref().map(AsFd::as_fd),
            ..Default::default()
        };
        let location = &plan.cgroup.location;
        if !location.v2 {
            return Ok((spawn(&self.single, &options).map_err(clone_failure)?, CgroupEntry::Move));
        }
        let cgroup_created = cgroup::apply(plan.cgroup.steps()).map_err(|error| {
            Failure::Start(StartFailure {
                stage: Stage::Cgroup,
                errno: error.source.raw_os_error().unwrap_or(0),
                detail: error.what,
            })
        });
        let spawned = cgroup_created.and_then(|()| {
            let directory = location
                .directories
                .first()
                .map(|(path, _)| File::open(path))
                .transpose();
            let directory = directory.map_err(system_failure("open the cgroup"))?;
            let cgroup = directory.as_ref().map(AsFd::as_fd);
            spawn(&self.single, &SpawnOptions { cgroup, ..options }).map_err(clone_failure)
        });
        if spawned.is_err() {
            cgroup::remove_empty(location);
        }
        Ok((spawned?, CgroupEntry::Inside))
    }

    fn initial_record(&self, spec: &ContainerSpec, plan: &StartPlan, pid: u32) -> Record {
        Record {
            id: spec.id.clone(),
            boot_id: self.host.boot_id.clone(),
            pid,
            start_ticks: None,
            created_at: Timestamp::now(),
            started_at: None,
            exit: None,
            terminal: spec.process.terminal,
            host_pids: spec.namespaces.pid != Namespace::New,
            memory_limited: spec.resources.memory.is_some(),
            cgroup: plan.cgroup.location.path.clone(),
            stop_signal: spec.stop_signal,
            log: spec.log.clone(),
            leased: spec.leased,
            stop_timeout_s: spec.stop_timeout_s,
            milli_cpus: cgroup::milli_cpus(&spec.resources),
            has_hooks: spec.hooks.is_some(),
        }
    }

    fn send_start_task(
        &mut self,
        serial: Serial,
        container: &mut Container,
        child: Child,
        StartTask {
            plan,
            entry,
            pipes,
            joined,
        }: StartTask,
    ) -> io::Result<()> {
        let token = self.poller.watch(&child.pidfd, Source::Exit(serial))?;
        container.process = Some(WatchedFd {
            descriptor: child.pidfd,
            token,
        });
        let token = self.poller.watch(&child.control, Source::Control(serial))?;
        let (control, _) = container.control.insert((child.control, token));
        let hook_runner = plan
            .hooks
            .clone()
            .map(|hooks| self.start_creation_hooks(hooks, child.pid))
            .transpose()?;
        let blank = if plan.needs_host_mounts() {
            None
        } else {
            self.blank_namespace()
        };
        let ends = [&pipes.stdin, &pipes.stdout, &pipes.stderr];
        let task = ChildTask {
            work: Work::Start {
                plan: Box::new(plan),
                entry,
            },
            stdio: ends.map(Option::is_some),
        };
        let streams = ends.into_iter().flatten().map(|pipe| &pipe.container);
        let descriptors: Vec<BorrowedFd<'_>> = streams
            .chain(&joined)
            .chain(&hook_runner)
            .chain(blank)
            .map(AsFd::as_fd)
            .collect();
        control.send(&ToChild::Task(Box::new(task)), &descriptors)?;
        container.streams.stdin = pipes.stdin.map(|pipe| pipe.keeper);
        for (pipe, stream) in [(pipes.stdout, Stream::Stdout), (pipes.stderr, Stream::Stderr)] {
            if let Some(pipe) = pipe {
                self.watch_output(serial, container, stream, pipe.keeper)?;
            }
        }
        Ok(())
    }

    /// Returns `None` if it cannot be created. The child then copies the host's mounts, which is only slower.
    fn blank_namespace(&mut self) -> Option<&OwnedFd> {
        if self.blank_namespace.is_none() {
            self.blank_namespace = create_blank_namespace(&self.single).ok();
        }
        self.blank_namespace.as_ref()
    }

    /// Starts polling one of a container's output streams.
    pub(super) fn watch_output(
        &mut self,
        serial: Serial,
        container: &mut Container,
        stream: Stream,
        descriptor: OwnedFd,
    ) -> io::Result<()> {
        let token = self.poller.watch(&descriptor, Source::Output(serial, stream))?;
        let watched = Some(WatchedFd { descriptor, token });
        match stream {
            Stream::Stdout => container.streams.stdout = watched,
            Stream::Stderr => container.streams.stderr = watched,
        }
        Ok(())
    }

    /// Handles a readable or closed control socket of a container's child.
    pub(super) fn control_ready(&mut self, serial: Serial) {
        self.with_container(serial, |keeper, container| {
            keeper.read_child_messages(serial, container)
        });
    }

    /// Processes all pending messages from the child.
    pub(super) fn read_child_messages(&mut self, serial: Serial, container: &mut Container) {
        let Some((control, _)) = &mut container.control else {
            return;
        };
        let (messages, open) = control.read();
        for (message, descriptor) in messages {
            match message {
                FromChild::Built => {
                    if let Err(error) = self.handle_child_built(serial, container, descriptor) {
                        self.fail_start(container, system_failure("record the container's creation")(error));
                    }
                }
                FromChild::Forked { pid } => {
                    if let Err(error) = self.follow_fork(serial, container, pid, descriptor) {
                        self.fail_start(container, system_failure("record the container's process")(error));
                    }
                }
                FromChild::Executing => container.executing = true,
                FromChild::Failed(failure) => self.fail_start(container, Failure::Start(failure)),
                FromChild::Parked | FromChild::HoldRoot => {}
            }
        }
        if !open {
            container.close_control(&mut self.poller);
            self.control_closed(container);
        }
    }

    fn handle_child_built(
        &mut self,
        serial: Serial,
        container: &mut Container,
        master: Option<OwnedFd>,
    ) -> io::Result<()> {
        let Phase::Building { reply, start } = container.phase else {
            return Ok(());
        };
        if let Some(master) = master {
            rustix::io::ioctl_fionbio(&master, true)?;
            self.watch_output(serial, container, Stream::Stdout, master)?;
        }
        self.broadcast_backup_fds(container);
        if container.record.memory_limited {
            self.oom.watch(&self.host.locate(&container.record.cgroup))?;
        }
        let record = &mut container.record;
        let ticks = start_ticks(record.pid).ok_or(io::ErrorKind::NotFound)?;
        record.start_ticks = Some(ticks);
        self.records.mark_created(&record.id, ticks)?;
        if start {
            self.release_child(container, reply, true)
        } else {
            let pid = record.pid;
            container.phase = Phase::Created;
            self.building -= 1;
            self.send_response(reply, &Response::Created { pid }, Vec::new());
            Ok(())
        }
    }

    /// Tells the child to execute its command. The start is recorded first, so that a later keeper that finds the
    /// process alive knows that it was started.
    pub(super) fn release_child(&mut self, container: &mut Container, reply: ReplyTo, fresh: bool) -> io::Result<()> {
        let now = Timestamp::now();
        self.records.mark_started(&container.record.id, now)?;
        container.record.started_at = Some(now);
        let (control, _) = container.control.as_ref().ok_or(io::ErrorKind::NotConnected)?;
        control.send(&ToChild::Go, &[])?;
        if fresh {
            self.building -= 1;
        }
        container.phase = Phase::Starting { reply, fresh };
        if container.record.leased {
            self.schedule_lease_check();
        }
        Ok(())
    }

    fn control_closed(&mut self, container: &mut Container) {
        match container.phase {
            Phase::Starting { reply, fresh } if container.executing => {
                container.phase = Phase::Running;
                let (id, pid) = (container.record.id.clone(), container.record.pid);
                let at = container.record.started_at.unwrap_or(container.record.created_at);
                self.broadcast(&Event::Started { id, pid, at });
                self.start_hooks(&container.record, HookStage::Poststart);
                if fresh {
                    self.send_response(reply, &Response::Created { pid }, Vec::new());
                } else {
                    self.send_done(reply);
                }
            }
            Phase::Building { .. } | Phase::Starting { .. } => {
                let detail =
                    "the process exited before executing its command (it was killed or ran out of memory)".to_owned();
                self.fail_start(
                    container,
                    Failure::Start(StartFailure {
                        stage: Stage::Protocol,
                        errno: 0,
                        detail,
                    }),
                );
            }
            _ => {}
        }
    }
}

/// Returns a converter from an I/O error in the keeper itself, rather than in the child, to a `Failure`.
pub(super) fn system_failure(operation: &str) -> impl FnOnce(io::Error) -> Failure {
    let operation = operation.to_owned();
    move |error| match error.raw_os_error() {
        Some(errno) => Failure::System { operation, errno },
        None => Failure::System {
            operation: format!("{operation}: {error}"),
            errno: libc::EIO,
        },
    }
}
