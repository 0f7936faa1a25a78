//! epoll wrapper that maps descriptors to event sources.

use std::collections::HashMap;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use rustix::buffer::spare_capacity;
use rustix::event::Timespec;
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};

/// Identifies a container within this keeper process.
pub(super) type Serial = u64;

/// The owner of a watched descriptor. A `u64` is the key under which the owning part stores the client, attached pipe,
/// exec process or pre-forked child.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    Listener,
    Client(u64),
    /// The pidfd of a container's init process.
    Exit(Serial),
    /// The control socket of a child that is setting up a container.
    Control(Serial),
    Output(Serial, Stream),
    /// The writing end of an attached client's pipe.
    Attached(Serial, u64),
    ExecExit(u64),
    ExecControl(u64),
    Prefork(u64),
    /// The pidfd of a background child, by process ID.
    BackgroundChild(u32),
    Oom,
}

/// One of a container's output streams.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stream {
    Stdout,
    Stderr,
}

/// Identifies an epoll registration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Token(u64);

/// A descriptor that is registered with the poller.
#[derive(Debug)]
pub(super) struct Watched<T> {
    pub(super) descriptor: T,
    pub(super) token: Token,
}

pub(super) type WatchedFd = Watched<OwnedFd>;

impl<T: AsFd> Watched<T> {
    /// Deregisters and closes the descriptor.
    pub(super) fn close(self, poller: &mut Poller) {
        poller.unwatch(&self.descriptor, self.token);
    }
}

/// What the poller reports about a descriptor. It always reports a hangup.
#[derive(Debug, Clone, Copy)]
pub(super) enum Interest {
    HangupOnly,
    Read,
    Write,
    ReadAndWrite,
}

/// The epoll instance. Tokens are never reused, so a stale event for a removed source is dropped.
#[derive(Debug)]
pub(super) struct Poller {
    epoll: OwnedFd,
    sources: HashMap<u64, Source>,
    next: u64,
}

/// A readiness event.
#[derive(Debug, Clone, Copy)]
pub(super) struct Ready {
    pub(super) source: Source,
    pub(super) writable: bool,
    /// The other end was closed.
    pub(super) hung_up: bool,
}

impl Poller {
    pub(super) fn new() -> io::Result<Self> {
        let epoll = epoll::create(CreateFlags::CLOEXEC)?;
        Ok(Self {
            epoll,
            sources: HashMap::new(),
            next: 1,
        })
    }

    /// Watches a descriptor for input. Hangups are always reported.
    pub(super) fn watch(&mut self, descriptor: impl AsFd, source: Source) -> io::Result<Token> {
        self.add(descriptor, source, EventFlags::IN)
    }

    /// Watches a descriptor for hangup only.
    pub(super) fn watch_hangup(&mut self, descriptor: impl AsFd, source: Source) -> io::Result<Token> {
        self.add(descriptor, source, EventFlags::empty())
    }

    fn add(&mut self, descriptor: impl AsFd, source: Source, flags: EventFlags) -> io::Result<Token> {
        let token = self.next;
        epoll::add(&self.epoll, descriptor, EventData::new_u64(token), flags)?;
        self.next += 1;
        self.sources.insert(token, source);
        Ok(Token(token))
    }

    pub(super) fn set_interest(&self, descriptor: impl AsFd, token: Token, interest: Interest) -> io::Result<()> {
        let flags = match interest {
            Interest::HangupOnly => EventFlags::empty(),
            Interest::Read => EventFlags::IN,
            Interest::Write => EventFlags::OUT,
            Interest::ReadAndWrite => EventFlags::IN | EventFlags::OUT,
        };
        self.modify(descriptor, token, flags)
    }

    /// Stops reporting a descriptor until the next `set_interest`. A hangup cannot be masked, and is reported once.
    pub(super) fn suspend(&self, descriptor: impl AsFd, token: Token) -> io::Result<()> {
        self.modify(descriptor, token, EventFlags::ONESHOT)
    }

    fn modify(&self, descriptor: impl AsFd, token: Token, flags: EventFlags) -> io::Result<()> {
        let data = EventData::new_u64(token.0);
        Ok(epoll::modify(&self.epoll, descriptor, data, flags)?)
    }

    /// Deregisters a descriptor. Call this before closing it, because a duplicate in another process would keep it
    /// registered.
    pub(super) fn unwatch(&mut self, descriptor: impl AsFd, token: Token) {
        self.sources.remove(&token.0);
        // This fails only if the descriptor is not registered.
        let _unwatched = epoll::delete(&self.epoll, descriptor);
    }

    /// Waits for events.
    pub(super) fn wait(&mut self, timeout: Option<Duration>) -> io::Result<Vec<Ready>> {
        let timeout = timeout.map(|timeout| Timespec {
            tv_sec: i64::try_from(timeout.as_secs()).unwrap_or(i64::MAX),
            tv_nsec: timeout.subsec_nanos().into(),
        });
        let mut events = Vec::with_capacity(EVENTS_PER_WAIT);
        match epoll::wait(&self.epoll, spare_capacity(&mut events), timeout.as_ref()) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        let sources = &self.sources;
        Ok(events
            .into_iter()
            .filter_map(|event| {
                // The struct is packed, so its fields are copied out.
                let epoll::Event { data, flags, .. } = event;
                Some(Ready {
                    source: *sources.get(&data.u64())?,
                    writable: flags.contains(EventFlags::OUT),
                    hung_up: flags.intersects(EventFlags::HUP | EventFlags::ERR),
                })
            })
            .collect())
    }
}

pub(super) fn would_block(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::WouldBlock
}

const EVENTS_PER_WAIT: usize = 128;
