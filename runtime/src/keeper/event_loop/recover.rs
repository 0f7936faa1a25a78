//! Recovers containers after a keeper restart by comparing the records with the processes that still exist.

use std::collections::HashMap;
use std::io;

use super::Keeper;
use crate::keeper::container::{Container, Phase};
use crate::keeper::handover::ContainerHandover;
use crate::keeper::log::Log;
use crate::keeper::poll::{Serial, Source, WatchedFd};
use crate::keeper::record::{Record, open_process};
use crate::keeper::unreadable::UnreadableRecords;
use crate::signal::Signal;
use crate::spec::{ContainerId, HookStage};
use crate::state::{ExitStatus, Termination, Timestamp};
use crate::{cgroup, sys};

impl Keeper {
    /// Recovers every container that has a record. `handed_over` is empty unless this process was their keeper before a
    /// takeover.
    pub(in crate::keeper) fn recover(
        &mut self,
        handed_over: &HashMap<ContainerId, ContainerHandover>,
    ) -> io::Result<()> {
        self.base.records.remove_orphans()?;
        let (records, unreadable) = self.base.records.read_all()?;
        for record in &unreadable {
            eprintln!(
                "cannot read {}; leaving it unchanged: {}",
                record.path.display(),
                record.reason
            );
        }
        self.containers.set_unreadable(UnreadableRecords::new(unreadable));
        for record in records {
            let serial = self.containers.register(&record.id);
            let handover = handed_over.get(&record.id);
            let mut container = self.recover_container(serial, record, handover);
            container.end_inherited_freeze(&mut self.base);
            container.watch_for_kill(&mut self.base);
            self.containers.insert(Box::new(container));
            self.clean_up(serial);
        }
        Ok(())
    }

    fn recover_container(&mut self, serial: Serial, record: Record, handover: Option<&ContainerHandover>) -> Container {
        if record.exit.is_some() {
            return Container::new(serial, record, Phase::Exited);
        }
        if record.start_ticks.is_none() {
            // Creation was interrupted, so the client never saw it succeed. The child exits by itself.
            return Container::new(serial, record, Phase::Discarding { request: None });
        }
        let Some(process) = self.watch_recorded_process(serial, &record) else {
            return self.record_missed_exit(serial, record);
        };
        if record.started_at.is_none() && handover.is_none() {
            // The process is waiting for a start message on a socket that closed with the previous keeper. It can
            // never be started, so kill it.
            let _ended = sys::send_signal(&process.descriptor, Signal::KILL);
            process.close(&mut self.base.poller);
            return self.record_missed_exit(serial, record);
        }
        let mut container = Container::new(serial, record, Phase::Running);
        container.process = Some(process);
        self.reopen(&mut container, handover);
        container
    }

    /// Opens and watches a pidfd for the record's process, unless it has exited or its PID was reused.
    fn watch_recorded_process(&mut self, serial: Serial, record: &Record) -> Option<WatchedFd> {
        if record.boot_id != self.base.host.boot_id {
            return None;
        }
        let descriptor = open_process(record.pid, record.start_ticks?)?;
        let token = self.base.poller.watch(&descriptor, Source::Exit(serial)).ok()?;
        Some(WatchedFd { descriptor, token })
    }

    /// Reopens a container's log and streams, and watches it for OOM kills. Without a handover, a terminal master is
    /// restored later by the client that holds a duplicate.
    fn reopen(&mut self, container: &mut Container, handover: Option<&ContainerHandover>) {
        let id = container.record.id.clone();
        match container.record.log.as_ref().map(Log::open).transpose() {
            Ok(log) => container.streams.set_log(log),
            Err(error) => eprintln!("failed to open the log of {id}: {error}"),
        }
        let location = container.cgroup(&self.base);
        container.oom_kills = cgroup::oom_kills(&location);
        if container.record.memory_limited
            && let Err(error) = self.oom.watch(&location)
        {
            eprintln!("failed to watch {id} for OOM kills: {error}");
        }
        if let Some(handover) = handover {
            if let Err(error) = container.resume(&mut self.base, handover) {
                eprintln!("failed to resume {id}: {error}");
            }
        } else if !container.record.terminal {
            container.reopen_pipes(&mut self.base);
        }
    }

    /// Records the exit of a container that exited while no keeper was running.
    fn record_missed_exit(&mut self, serial: Serial, mut record: Record) -> Container {
        let location = self.base.host.locate(&record.cgroup);
        let status = ExitStatus {
            termination: Termination::Unknown,
            oom_killed: record.memory_limited && cgroup::oom_kills(&location) > 0,
            started_at: record.started_at,
            finished_at: Timestamp::now(),
        };
        if let Err(error) = self.base.records.mark_exited(&record.id, &status) {
            eprintln!("failed to record the exit of {}: {error}", record.id);
        }
        record.exit = Some(status);
        self.background
            .start_hooks(&mut self.base, &record, HookStage::Poststop);
        Container::new(serial, record, Phase::Exited)
    }
}
