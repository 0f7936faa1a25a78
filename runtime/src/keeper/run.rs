//! The event loop. Each event is handled completely before the next.

use std::collections::HashMap;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixListener;
use std::time::Duration;

use crate::keeper::attach::AttachedPipe;
use crate::keeper::clients::Client;
use crate::keeper::container::Container;
use crate::keeper::exec::Exec;
use crate::keeper::handover::InheritedChild;
use crate::keeper::host::Host;
use crate::keeper::oom::OomWatch;
use crate::keeper::poll::{Poller, Ready, Serial, Source};
use crate::keeper::prefork::PreforkPool;
use crate::keeper::record::Records;
use crate::keeper::timers::{TimerKind, Timers};
use crate::keeper::{KeepError, KeepOptions};
use crate::limits::OUTPUT_READ_BYTES;
use crate::plan::SeccompCache;
use crate::spec::ContainerId;
use crate::state::UnreadableRecord;
use crate::sys::SingleThread;

/// The keeper's state. Everything that must outlive the process is also in `records`.
#[derive(Debug)]
pub(super) struct Keeper {
    pub(super) single: SingleThread,
    pub(super) host: Host,
    pub(super) poller: Poller,
    pub(super) timers: Timers,
    pub(super) records: Records,
    pub(super) unreadable: Vec<UnreadableRecord>,
    /// The exclusive lock on the state directory.
    pub(super) lock: OwnedFd,
    pub(super) listener: Option<UnixListener>,
    pub(super) clients: HashMap<u64, Client>,
    pub(super) next_client: u64,
    pub(super) containers: HashMap<Serial, Box<Container>>,
    pub(super) serials: HashMap<ContainerId, Serial>,
    pub(super) next_serial: Serial,
    /// The pipes of exited containers whose clients have yet to read the rest, by key.
    pub(super) draining: HashMap<u64, AttachedPipe>,
    pub(super) execs: HashMap<u64, Exec>,
    pub(super) next_exec: u64,
    /// By process ID.
    pub(super) inherited_children: HashMap<u32, InheritedChild>,
    pub(super) prefork: PreforkPool,
    /// Created for the first container that can use it.
    pub(super) blank_namespace: Option<OwnedFd>,
    pub(super) seccomp_cache: SeccompCache,
    pub(super) oom: OomWatch,
    /// How many more times the OOM kill counters will be scanned. A timer is pending unless it is 0.
    pub(super) oom_scans_due: u8,
    /// Number of containers being set up. They take priority over refilling the pre-fork pool.
    pub(super) building: usize,
    pub(super) buffer: Vec<u8>,
    /// The lease deadline, as time since boot.
    pub(super) lease: Duration,
    pub(super) shutting_down: bool,
}

impl Keeper {
    /// Creates a keeper without containers or a socket.
    pub(super) fn new(
        single: SingleThread,
        options: &KeepOptions,
        host: Host,
        lock: OwnedFd,
    ) -> Result<Self, KeepError> {
        let mut poller = Poller::new().map_err(KeepError::Poll)?;
        let oom = OomWatch::new(&mut poller, &host).map_err(KeepError::host("watch for OOM kills"))?;
        Ok(Self {
            single,
            poller,
            timers: Timers::default(),
            records: Records::new(&options.state_directory),
            unreadable: Vec::new(),
            lock,
            listener: None,
            clients: HashMap::new(),
            next_client: 0,
            containers: HashMap::new(),
            serials: HashMap::new(),
            next_serial: 0,
            draining: HashMap::new(),
            execs: HashMap::new(),
            next_exec: 0,
            inherited_children: HashMap::new(),
            prefork: PreforkPool::new(&host, options.prefork_count),
            blank_namespace: None,
            seccomp_cache: SeccompCache::default(),
            oom,
            oom_scans_due: 0,
            building: 0,
            buffer: vec![0; OUTPUT_READ_BYTES],
            lease: Duration::ZERO,
            shutting_down: false,
            host,
        })
    }

    /// Starts accepting connections.
    pub(super) fn listen(mut self, listener: UnixListener) -> Result<Self, KeepError> {
        self.poller
            .watch(&listener, Source::Listener)
            .map_err(KeepError::Poll)?;
        self.listener = Some(listener);
        Ok(self)
    }

    /// Serves until a shutdown request.
    pub(super) fn run(mut self) -> Result<(), KeepError> {
        while !self.shutting_down {
            self.refill_prefork_pool();
            let ready = self.poller.wait(self.timers.next()).map_err(KeepError::Poll)?;
            for event in ready {
                self.handle(event);
            }
            while let Some(due) = self.timers.pop() {
                self.handle_timer(due);
            }
        }
        self.wait_for_inherited_children();
        self.close();
        Ok(())
    }

    fn handle(&mut self, event: Ready) {
        match event.source {
            Source::Listener => self.accept(),
            Source::Client(key) => self.client_ready(key, event.writable),
            Source::Control(serial) => self.control_ready(serial),
            Source::Exit(serial) => self.exit_ready(serial),
            Source::Output(serial, stream) => self.output_ready(serial, stream),
            Source::Attached(serial, key) => self.attached_ready(serial, key, event.hung_up),
            Source::ExecControl(key) => self.exec_control_ready(key),
            Source::ExecExit(key) => self.exec_exit_ready(key),
            Source::Prefork(key) => self.preforked_ready(key),
            Source::InheritedChild(pid) => self.inherited_child_ready(pid),
            Source::Oom => self.oom_ready(),
        }
    }

    fn handle_timer(&mut self, due: TimerKind) {
        match due {
            TimerKind::Kill(serial, stop) => self.grace_period_expired(serial, stop),
            TimerKind::Freeze(serial) => self.continue_pause(serial),
            TimerKind::FreezeLimit(serial) => self.enforce_freeze_limit(serial),
            TimerKind::ThawIfKilled(serial) => self.thaw_if_killed(serial),
            TimerKind::ExitUnknown(serial) => self.exit_unknown(serial),
            TimerKind::RemoveCgroup(serial) => self.try_remove_cgroup(serial),
            TimerKind::ResumeOutput(serial) => self.resume_output(serial),
            TimerKind::LeaseEnd => self.enforce_lease(),
            TimerKind::OomScan => self.oom_scan(),
            TimerKind::RefillPool => self.prefork.is_resting = false,
            TimerKind::RemoveStale => self.remove_stale(),
        }
    }

    /// Runs `work` with mutable access to both the keeper and one container, which is removed from the map meanwhile.
    pub(super) fn with_container<T>(
        &mut self,
        serial: Serial,
        work: impl FnOnce(&mut Self, &mut Container) -> T,
    ) -> Option<T> {
        let mut container = self.containers.remove(&serial)?;
        let outcome = work(self, &mut container);
        self.containers.insert(serial, container);
        Some(outcome)
    }
}
