//! Replaces the keeper's program without ending its process.
//!
//! The keeper writes the state that is not in its records to a handover file, keeps the descriptors named there open
//! across execve(2), and executes the new program, which reads the file back. The process ID stays the same, so the
//! keeper remains the containers' parent: it can still reap them, and leased containers get no parent-death signal.
//!
//! Client connections and attached streams are closed, and exec processes are reaped without an event. They belong to
//! the previous daemon, which has exited by the time its successor starts a takeover.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::convert::Infallible;
use std::ffi::{CStr, CString};
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use serde::{Deserialize, Serialize};

use crate::clock::boot_time;
use crate::failure::Failure;
use crate::keeper::clients::ReplyTo;
use crate::keeper::container::{Container, Phase, WatchedFd};
use crate::keeper::log::Log;
use crate::keeper::poll::{Serial, Source, Stream};
use crate::keeper::run::Keeper;
use crate::keeper::spawn::ControlSocket;
use crate::keeper::start::system_failure;
use crate::keeper::timers::TimerKind;
use crate::limits::HOOK_TIMEOUT;
use crate::spec::ContainerId;
use crate::sys;

/// The content of the handover file. Different releases write and read it, so it is part of the state format.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Handover {
    pub(super) lock: RawFd,
    /// Stays open so that clients wait in its backlog instead of launching a second keeper.
    pub(super) listener: RawFd,
    /// When the lease expires, as time since boot.
    pub(super) lease: Duration,
    /// The containers that are fully created and not yet reaped.
    pub(super) containers: HashMap<ContainerId, ContainerHandover>,
    /// Every process that is not yet reaped, including the containers.
    pub(super) children: Vec<ChildHandover>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct ContainerHandover {
    pub(super) stdin: Option<RawFd>,
    /// stdout (or the terminal's master) and stderr.
    pub(super) outputs: [Option<RawFd>; 2],
    /// For each output, the bytes after its last newline, which are not in the log yet.
    pub(super) partial_lines: [Vec<u8>; 2],
    /// The socket to an init process that has not executed its command yet.
    pub(super) control: Option<RawFd>,
    /// When the grace period of a pending stop expires, as time since boot.
    pub(super) kill_at: Option<Duration>,
    #[serde(default)]
    pub(super) held: BTreeMap<String, RawFd>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ChildHandover {
    pub(super) pid: u32,
    /// The terminal master of an exec process; closing it would hang the process up.
    pub(super) terminal: Option<RawFd>,
}

impl Handover {
    /// Writes the file, calls `execute`, and removes the file again if that fails.
    pub(super) fn save_and<T>(&self, directory: &Path, execute: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let path = file(directory);
        let written = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(&path);
        written
            .and_then(|mut file| file.write_all(&serde_json::to_vec(self)?))
            .map_err(|error| io::Error::other(format!("write {}: {error}", path.display())))
            .and_then(|()| execute())
            .inspect_err(|_| drop(fs::remove_file(&path)))
    }

    /// Reads and removes the file.
    pub(super) fn take(directory: &Path) -> io::Result<Self> {
        let handover = serde_json::from_slice(&fs::read(file(directory))?)?;
        fs::remove_file(file(directory))?;
        Ok(handover)
    }

    /// The descriptors that must stay open across execve(2).
    pub(super) fn descriptors(&self) -> impl Iterator<Item = RawFd> {
        let of_containers = self
            .containers
            .values()
            .flat_map(|one| [one.stdin, one.outputs[0], one.outputs[1], one.control]);
        let of_children = self.children.iter().map(|child| child.terminal);
        let held = self.containers.values().flat_map(|one| one.held.values().copied());
        of_containers
            .chain(of_children)
            .flatten()
            .chain(held)
            .chain([self.lock, self.listener])
    }
}

fn file(directory: &Path) -> PathBuf {
    directory.join("handover.json")
}

/// A hook runner, or an exec process or pre-forked child that the previous program forked. It must be reaped, because a
/// container's init process cannot finish exiting while a zombie remains in its PID namespace.
#[derive(Debug)]
pub(super) struct InheritedChild {
    process: WatchedFd,
    terminal: Option<OwnedFd>,
}

impl Keeper {
    /// Executes `program` in this process. Returns only if that fails, and the keeper then continues unchanged.
    pub(super) fn hand_over_to(&self, program: Option<&OwnedFd>, arguments: Vec<String>) -> Failure {
        let attempt = || -> io::Result<Infallible> {
            let program = program.ok_or_else(|| io::Error::other("the request carries no descriptor"))?;
            let path = CString::new(format!("/proc/self/fd/{}", program.as_raw_fd()))?;
            let arguments = arguments.into_iter().map(CString::new).collect::<Result<Vec<_>, _>>()?;
            let arguments: Vec<&CStr> = arguments.iter().map(CString::as_c_str).collect();
            let handover = self.handover()?;
            handover.save_and(self.records.directory(), || {
                // Nothing to undo after a failure: the keeper's children close all of its descriptors anyway.
                handover.descriptors().try_for_each(sys::keep_on_exec)?;
                Err(sys::execute(&path, &arguments, &[]))
            })
        };
        let Err(error) = attempt();
        system_failure("execute the new program")(error)
    }

    fn handover(&self) -> io::Result<Handover> {
        let live = || {
            self.containers
                .iter()
                .filter(|(_, container)| container.process.is_some())
        };
        let containers = live()
            .filter(|(_, container)| container.record.start_ticks.is_some())
            .map(|(serial, container)| (container.record.id.clone(), self.container_handover(*serial, container)));
        let children = live()
            .map(|(_, container)| (container.record.pid, None))
            .chain(self.prefork.pids().map(|pid| (pid, None)))
            .chain(self.execs.values().map(|exec| (exec.pid, exec.master.as_ref())))
            .chain(
                self.inherited_children
                    .iter()
                    .map(|(pid, child)| (*pid, child.terminal.as_ref())),
            )
            .map(|(pid, terminal)| ChildHandover {
                pid,
                terminal: terminal.map(AsRawFd::as_raw_fd),
            });
        Ok(Handover {
            lock: self.lock.as_raw_fd(),
            listener: self.listener.as_ref().ok_or(io::ErrorKind::NotConnected)?.as_raw_fd(),
            lease: self.lease,
            containers: containers.collect(),
            children: children.collect(),
        })
    }

    fn container_handover(&self, serial: Serial, container: &Container) -> ContainerHandover {
        let streams = &container.streams;
        let grace = (container.stops > 0)
            .then(|| self.timers.remaining(TimerKind::Kill(serial, container.stops)))
            .flatten();
        ContainerHandover {
            stdin: streams.stdin.as_ref().map(AsRawFd::as_raw_fd),
            outputs: [&streams.stdout, &streams.stderr].map(|output| Some(output.as_ref()?.descriptor.as_raw_fd())),
            partial_lines: streams.log.as_ref().map(Log::partial_lines).unwrap_or_default(),
            control: container
                .control
                .as_ref()
                .map(|(control, _)| control.as_fd().as_raw_fd()),
            kill_at: grace.map(|grace| boot_time().saturating_add(grace)),
            held: streams
                .held
                .iter()
                .map(|(name, descriptor)| (name.clone(), descriptor.as_raw_fd()))
                .collect(),
        }
    }

    /// Continues where the previous program stopped. Call it after the containers have been recovered.
    pub(super) fn resume(&mut self, handover: Handover) {
        let live = self.containers.values().filter(|container| container.process.is_some());
        let containers: HashSet<u32> = live.map(|container| container.record.pid).collect();
        for child in handover
            .children
            .iter()
            .filter(|child| !containers.contains(&child.pid))
        {
            if let Err(error) = self.inherit_child(child) {
                eprintln!("watch child process {}: {error}", child.pid);
            }
        }
        self.hold_lease(handover.lease);
    }

    /// Restores the streams, the control socket and the stop timer of a container.
    pub(super) fn resume_container(
        &mut self,
        serial: Serial,
        container: &mut Container,
        handover: &ContainerHandover,
    ) -> io::Result<()> {
        if let Some(number) = handover.control {
            let control = ControlSocket::new(sys::inherit_descriptor(number)?);
            let token = self.poller.watch(&control, Source::Control(serial))?;
            container.control = Some((control, token));
        }
        if container.record.started_at.is_none() {
            container.phase = Phase::Created;
        } else if container.control.is_some() {
            // The previous program may already have read the child's `Executing` report.
            container.executing = true;
            container.phase = Phase::Starting {
                reply: ReplyTo::DISCARD,
                fresh: false,
            };
        }
        container.streams.stdin = handover.stdin.map(sys::inherit_descriptor).transpose()?;
        for (stream, number) in [Stream::Stdout, Stream::Stderr].into_iter().zip(handover.outputs) {
            if let Some(number) = number {
                self.watch_output(serial, container, stream, sys::inherit_descriptor(number)?)?;
            }
        }
        for (name, number) in &handover.held {
            container
                .streams
                .held
                .insert(name.clone(), sys::inherit_descriptor(*number)?);
        }
        if let Some(log) = &mut container.streams.log {
            log.set_partial_lines(handover.partial_lines.clone());
        }
        if let Some(kill_at) = handover.kill_at {
            container.stops += 1;
            self.timers.add(
                kill_at.saturating_sub(boot_time()),
                TimerKind::Kill(serial, container.stops),
            );
        }
        Ok(())
    }

    /// Reaps a child when it exits, without reporting that.
    pub(super) fn inherit_child(&mut self, child: &ChildHandover) -> io::Result<()> {
        let terminal = child.terminal.map(sys::inherit_descriptor).transpose()?;
        let pid = Pid::from_raw(child.pid.cast_signed()).ok_or(io::ErrorKind::InvalidData)?;
        let descriptor = pidfd_open(pid, PidfdFlags::empty())?;
        let token = self.poller.watch(&descriptor, Source::InheritedChild(child.pid))?;
        self.inherited_children.insert(
            child.pid,
            InheritedChild {
                process: WatchedFd { descriptor, token },
                terminal,
            },
        );
        Ok(())
    }

    /// Lets the hook runners finish before the keeper exits, because they are in its cgroup.
    pub(super) fn wait_for_inherited_children(&self) {
        let limit = Timespec {
            tv_sec: HOOK_TIMEOUT.as_secs().cast_signed(),
            tv_nsec: 0,
        };
        for child in self.inherited_children.values() {
            // One that remains is reported when the cgroup cannot be removed.
            let _exited = poll(
                &mut [PollFd::new(&child.process.descriptor, PollFlags::IN)],
                Some(&limit),
            );
        }
    }

    /// Reaps an inherited child that has exited.
    pub(super) fn inherited_child_ready(&mut self, pid: u32) {
        let Some(child) = self.inherited_children.get(&pid) else {
            return;
        };
        if !matches!(sys::try_reap(&child.process.descriptor), Ok(None))
            && let Some(child) = self.inherited_children.remove(&pid)
        {
            child.process.close(&mut self.poller);
        }
    }
}
