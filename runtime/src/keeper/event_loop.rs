//! The event loop. [`Keeper`] owns the parts, passes each event to the one that handles it, and coordinates the changes
//! that involve several parts. Each event is handled completely before the next.
//!
//! The submodules hold that coordination: `requests` dispatches what clients ask for, `start` and `exit` follow a
//! container's init process, and `recover` and `hand_over` carry the containers from one keeper to the next.

mod exit;
mod hand_over;
mod recover;
mod requests;
mod start;

use std::os::fd::OwnedFd;
use std::os::unix::net::UnixListener;

use crate::keeper::attach::Attachments;
use crate::keeper::background::BackgroundChildren;
use crate::keeper::base::Base;
use crate::keeper::cleanup::remove_cgroups;
use crate::keeper::clients::Clients;
use crate::keeper::container::Container;
use crate::keeper::exec::Execs;
use crate::keeper::host::HostInfo;
use crate::keeper::launch::Launcher;
use crate::keeper::lease::Lease;
use crate::keeper::oom::OomWatch;
use crate::keeper::poll::{Poller, Ready, Serial, Source, Stream};
use crate::keeper::prefork::PreforkPool;
use crate::keeper::record::Records;
use crate::keeper::table::ContainerTable;
use crate::keeper::timers::{TimerKind, Timers};
use crate::keeper::{KeepError, KeepOptions};
use crate::limits::OUTPUT_READ_BYTES;
use crate::state::Event;
use crate::sys::SingleThread;

/// The keeper's parts. Everything that must outlive the process is also in the records.
#[derive(Debug)]
pub(super) struct Keeper {
    base: Base,
    containers: ContainerTable,
    attachments: Attachments,
    execs: Execs,
    background: BackgroundChildren,
    launcher: Launcher,
    oom: OomWatch,
    lease: Lease,
    /// The number of containers in [`Phase::Building`](crate::keeper::container::Phase::Building).
    building: usize,
    /// The one buffer into which the output of all containers is read.
    output_buffer: Vec<u8>,
    shutting_down: bool,
}

impl Keeper {
    /// Creates a keeper without containers or a socket.
    pub(super) fn new(
        single: SingleThread,
        options: &KeepOptions,
        host: HostInfo,
        lock: OwnedFd,
    ) -> Result<Self, KeepError> {
        let mut poller = Poller::new().map_err(KeepError::Poll)?;
        let oom = OomWatch::new(&mut poller, &host).map_err(KeepError::host("watch for OOM kills"))?;
        let launcher = Launcher::new(PreforkPool::new(&host, options.prefork_count));
        let base = Base {
            single,
            host,
            poller,
            timers: Timers::default(),
            records: Records::new(&options.state_directory),
            lock,
            clients: Clients::new(),
        };
        Ok(Self {
            base,
            containers: ContainerTable::default(),
            attachments: Attachments::default(),
            execs: Execs::default(),
            background: BackgroundChildren::default(),
            launcher,
            oom,
            lease: Lease::default(),
            building: 0,
            output_buffer: vec![0; OUTPUT_READ_BYTES],
            shutting_down: false,
        })
    }

    /// Starts accepting connections.
    pub(super) fn listen(mut self, listener: UnixListener) -> Result<Self, KeepError> {
        let base = &mut self.base;
        base.clients
            .listen(&mut base.poller, listener)
            .map_err(KeepError::Poll)?;
        Ok(self)
    }

    /// Serves until a shutdown request.
    pub(super) fn run(mut self) -> Result<(), KeepError> {
        while !self.shutting_down {
            self.maintain_pool();
            let timeouts = [self.base.timers.next(), self.lease.next_check()];
            let timeout = timeouts.into_iter().flatten().min();
            let events = self.base.poller.wait(timeout).map_err(KeepError::Poll)?;
            for event in events {
                self.handle_event(event);
            }
            self.lease.enforce(&mut self.base, &mut self.containers);
            while let Some(timer) = self.base.timers.pop() {
                self.handle_timer(timer);
            }
        }
        self.background.wait_for_all();
        self.launcher.pool().discard_all(&mut self.base.poller);
        // A child of the keeper's previous program may have created its cgroup after the pool listed the stale ones.
        if let Err(error) = remove_cgroups(self.base.host.prefork_cgroups()) {
            eprintln!("failed to remove the cgroups of pre-forked children: {error}");
        }
        self.base.host.remove_own_cgroup();
        Ok(())
    }

    fn maintain_pool(&mut self) {
        let pool = self.launcher.pool();
        if pool.has_new_stale_cgroups() {
            pool.remove_stale_cgroups(&mut self.base.timers);
        }
        // A host that has never had a container spends no memory on the pool, and forking must not compete with
        // containers that are being set up.
        if self.containers.has_had_container() && self.building == 0 {
            pool.refill(&mut self.base);
        }
    }

    fn handle_event(&mut self, event: Ready) {
        let base = &mut self.base;
        match event.source {
            Source::Listener => base.clients.accept(&mut base.poller),
            Source::Client(key) => self.client_ready(key, event.writable),
            Source::Control(serial) => self.with_container(serial, Self::read_child_reports),
            Source::Exit(serial) => self.exit_ready(serial),
            Source::Output(serial, stream) => self.output_ready(serial, stream),
            Source::Attached(serial, key) => self.attached_ready(serial, key, event.hung_up),
            Source::ExecControl(key) => self.execs.control_ready(base, key),
            Source::ExecExit(key) => self.execs.exit_ready(base, key),
            Source::Prefork(key) => self.launcher.pool().control_ready(&mut base.poller, key),
            Source::BackgroundChild(pid) => self.background.reap(&mut base.poller, pid),
            Source::Oom => self.oom.notified(&mut base.timers, self.containers.len()),
        }
    }

    fn handle_timer(&mut self, timer: TimerKind) {
        match timer {
            TimerKind::Kill(serial, stop) => {
                self.on_container(serial, |container, base| container.grace_period_expired(base, stop));
            }
            TimerKind::Freeze(serial) => self.on_container(serial, Container::continue_pause),
            TimerKind::FreezeLimit(serial) => self.on_container(serial, Container::end_expired_freeze),
            TimerKind::ThawIfKilled(serial) => self.on_container(serial, Container::thaw_if_killed),
            TimerKind::ResumeOutput(serial) => self.on_container(serial, |container, base| {
                container.streams.end_throttling(&base.poller, &container.record.id);
            }),
            TimerKind::ExitUnknown(serial) => self.stop_waiting_for_exit_status(serial),
            TimerKind::RemoveCgroup(serial) => self.clean_up(serial),
            TimerKind::OomScan => self.scan_for_oom_kills(),
            TimerKind::RefillPool => self.launcher.pool().end_rest(),
            TimerKind::RemoveStale => self.launcher.pool().remove_stale_cgroups(&mut self.base.timers),
        }
    }

    /// Handles a client socket becoming readable or writable.
    fn client_ready(&mut self, key: u64, writable: bool) {
        if writable {
            self.base.clients.flush(&mut self.base.poller, key);
        }
        self.base.clients.receive(&mut self.base.poller, key);
        while let Some(incoming) = self.base.clients.next_request(&mut self.base.poller, key) {
            self.handle_request(incoming);
        }
    }

    fn output_ready(&mut self, serial: Serial, stream: Stream) {
        if let Some(Container { streams, record, .. }) = self.containers.get_mut(serial) {
            streams.output_ready(&mut self.base, record, stream, &mut self.output_buffer);
        }
    }

    /// Handles an attached client's pipe becoming writable or closing.
    fn attached_ready(&mut self, serial: Serial, key: u64, hung_up: bool) {
        let poller = &mut self.base.poller;
        if let Some(pipe) = self.attachments.take_draining(key) {
            self.attachments.drain(poller, pipe);
        } else if let Some(Container { streams, record, .. }) = self.containers.get_mut(serial) {
            streams.attached_ready(poller, &record.id, key, hung_up);
        }
    }

    /// Reports the containers whose OOM kill counters have grown.
    fn scan_for_oom_kills(&mut self) {
        self.oom.count_scan(&mut self.base.timers, self.containers.len());
        let mut affected = Vec::new();
        for container in self.containers.iter_mut() {
            if container.take_new_oom_kills(&self.base) {
                affected.push(container.record.id.clone());
            }
        }
        for id in affected {
            self.base.broadcast(&Event::OomKilled { id });
        }
    }

    /// Runs an operation that concerns only one container, if that container still exists.
    fn on_container(&mut self, serial: Serial, operation: impl FnOnce(&mut Container, &mut Base)) {
        if let Some(container) = self.containers.get_mut(serial) {
            operation(container, &mut self.base);
        }
    }

    /// Runs `work` with access to all parts and to one container, if that container still exists. The container is out
    /// of the table meanwhile.
    fn with_container(&mut self, serial: Serial, work: impl FnOnce(&mut Self, &mut Container)) {
        if let Some(mut container) = self.containers.take_out(serial) {
            work(self, &mut container);
            self.containers.insert(container);
        }
    }
}
