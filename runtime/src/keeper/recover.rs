//! Recovers containers after a keeper restart by comparing the records with the processes that still exist.

use std::collections::HashMap;
use std::io;
use std::os::fd::OwnedFd;

use crate::failure::Failure;
use crate::keeper::container::{Container, Phase, WatchedFd};
use crate::keeper::fifo;
use crate::keeper::handover::ContainerHandover;
use crate::keeper::log::Log;
use crate::keeper::poll::{Serial, Source, Stream};
use crate::keeper::record::{Record, open_process};
use crate::keeper::run::Keeper;
use crate::keeper::start::system_failure;
use crate::signal::Signal;
use crate::spec::{ContainerId, HookStage};
use crate::state::{ExitStatus, Termination, Timestamp};
use crate::{cgroup, sys};

impl Keeper {
    /// Recovers every container that has a record. `handed_over` is empty unless this process was their keeper before a
    /// takeover.
    pub(super) fn recover(&mut self, handed_over: &HashMap<ContainerId, ContainerHandover>) -> io::Result<()> {
        self.records.remove_orphans()?;
        let (records, unreadable) = self.records.read_all()?;
        for record in &unreadable {
            eprintln!(
                "cannot read {}; leaving it unchanged: {}",
                record.path.display(),
                record.reason
            );
        }
        self.unreadable = unreadable;
        for record in records {
            self.next_serial += 1;
            let serial = self.next_serial;
            self.serials.insert(record.id.clone(), serial);
            let handover = handed_over.get(&record.id);
            let mut container = self.recover_container(serial, record, handover);
            self.end_inherited_freeze(&mut container);
            self.watch_for_kill(serial, &container);
            self.containers.insert(serial, Box::new(container));
            self.try_remove_cgroup(serial);
        }
        Ok(())
    }

    fn recover_container(&mut self, serial: Serial, record: Record, handover: Option<&ContainerHandover>) -> Container {
        if record.exit.is_some() {
            return Container::new(record, Phase::Exited, None);
        }
        if record.start_ticks.is_none() {
            // Creation was interrupted, so the client never saw it succeed. The child exits by itself.
            return Container::new(record, Phase::Discarding { reply: None }, None);
        }
        match self.find_alive(serial, &record) {
            Some(process) if record.started_at.is_some() || handover.is_some() => {
                let mut container = Container::new(record, Phase::Running, Some(process));
                self.reopen(serial, &mut container, handover);
                container
            }
            Some(process) => {
                // The process is waiting for a start message on a socket that closed with the previous keeper.
                let _ended = sys::send_signal(&process.descriptor, Signal::KILL);
                process.close(&mut self.poller);
                self.record_missed_exit(record)
            }
            None => self.record_missed_exit(record),
        }
    }

    /// Opens a pidfd for the record's process, unless it has exited or its PID was reused.
    fn find_alive(&mut self, serial: Serial, record: &Record) -> Option<WatchedFd> {
        if record.boot_id != self.host.boot_id {
            return None;
        }
        let descriptor = open_process(record.pid, record.start_ticks?)?;
        let token = self.poller.watch(&descriptor, Source::Exit(serial)).ok()?;
        Some(WatchedFd { descriptor, token })
    }

    /// Reopens a container's streams. A terminal master is restored later by the client that holds a copy.
    fn reopen(&mut self, serial: Serial, container: &mut Container, handover: Option<&ContainerHandover>) {
        let id = container.record.id.clone();
        match container.record.log.as_ref().map(Log::open).transpose() {
            Ok(log) => container.streams.log = log,
            Err(error) => eprintln!("failed to open the log of {id}: {error}"),
        }
        let location = self.host.locate(&container.record.cgroup);
        container.oom_kills = cgroup::oom_kills(&location);
        if container.record.memory_limited
            && let Err(error) = self.oom.watch(&location)
        {
            eprintln!("failed to watch {id} for OOM kills: {error}");
        }
        if let Some(handover) = handover {
            if let Err(error) = self.resume_container(serial, container, handover) {
                eprintln!("failed to resume {id}: {error}");
            }
            return;
        }
        if container.record.terminal {
            return;
        }
        for (kind, stream) in [("stdout", Stream::Stdout), ("stderr", Stream::Stderr)] {
            let opened = fifo::reopen_output(&self.records.path(&id, kind));
            if let Err(error) = opened.and_then(|pipe| self.watch_output(serial, container, stream, pipe)) {
                eprintln!("failed to reopen {kind} of {id}: {error}");
            }
        }
        // Most containers have no stdin.
        container.streams.stdin = fifo::reopen_input(&self.records.path(&id, "stdin")).ok();
    }

    /// Restores a terminal master from a client's copy.
    pub(super) fn restore_terminal(&mut self, id: &ContainerId, master: Option<OwnedFd>) -> Result<(), Failure> {
        let serial = self.find(id)?;
        let restored = self.with_container(serial, |keeper, container| {
            let wanted = container.record.terminal && container.process.is_some() && container.terminal().is_none();
            let Some(master) = master.filter(|_| wanted) else {
                return Err(container.wrong_status("reattached to its terminal"));
            };
            keeper
                .watch_output(serial, container, Stream::Stdout, master)
                .map_err(system_failure("watch the terminal"))
        });
        restored.unwrap_or_else(|| Err(Failure::NotFound { id: id.clone() }))
    }

    /// Records the exit of a container that exited while no keeper was running.
    fn record_missed_exit(&mut self, mut record: Record) -> Container {
        let location = self.host.locate(&record.cgroup);
        let status = ExitStatus {
            termination: Termination::Unknown,
            oom_killed: record.memory_limited && cgroup::oom_kills(&location) > 0,
            started_at: record.started_at,
            finished_at: Timestamp::now(),
        };
        if let Err(error) = self.records.mark_exited(&record.id, &status) {
            eprintln!("failed to record the exit of {}: {error}", record.id);
        }
        record.exit = Some(status);
        self.start_hooks(&record, HookStage::Poststop);
        Container::new(record, Phase::Exited, None)
    }
}
