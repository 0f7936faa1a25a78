//! Asks other hosts again and again whether they can be reached on the data path and how long packets to them may be, and
//! answers those who ask.
//!
//! Probes are frames on the routing mesh's network: they go through the tunnel as connections to tasks do, and past every
//! filter of the hosts. `frame` knows their form, `pulse` counts who answered, `path_mtu` finds how long packets may be, `sums`
//! whether their checksums arrive right, `streams` whether TCP passes, `detours` whether another port does; here is the actor
//! that owns the sockets and the time, and tells the kernel what paths take and how their faults are got round.
//! Leaves what follows from silence to the worker core. Invariant: while there are hosts to ask, the sockets are
//! open, or are tried again.

mod detours;
mod frame;
mod path_mtu;
mod pulse;
mod streams;
mod sums;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd;

use nix::libc::{ENETDOWN, ENODEV, ENXIO};
use rand::RngCore;
use shoal_proto::model::{NetworkId, NodeId, PathFaults, ProbedHost};
use tokio::io::unix::AsyncFd;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, MissedTickBehavior, interval};

use crate::limits::{DETOURS_EVERY, PROBE_FRAMES_A_TURN, PROBE_PERIOD, PROBE_REOPEN, STREAMS_EVERY, SUMS_EVERY};
use crate::{FrameSocket, MacAddress, Networks, PathSocket, ProbeSockets, SpareSocket, SumSocket, Way, Workarounds};
use detours::Detours;
use frame::{Frame, FrameKind};
use path_mtu::{Destination, PathMtus, PathStep};
use pulse::Pulse;
use streams::Streams;
use sums::Sums;

/// The prober of this host, from outside.
#[derive(Debug)]
pub struct Prober {
    wish: watch::Sender<Wish>,
}

/// Whom to probe, over which network; without one, nobody is answered either.
#[derive(Debug, Clone, Default)]
struct Wish {
    network: Option<NetworkId>,
    hosts: BTreeMap<NodeId, ProbedHost>,
    /// How often this host's address has changed: the sockets know it.
    moves: u32,
}

#[derive(Debug)]
struct Actor<I> {
    networks: Networks,
    wish: watch::Receiver<Wish>,
    inputs: mpsc::Sender<I>,
    sockets: Option<Sockets>,
    moves: u32,
    /// When sockets may be opened next.
    opens_at: Instant,
    pulse: Pulse,
    path_mtus: PathMtus,
    sums: Sums,
    detours: Detours,
    /// What the kernel was told.
    workarounds: Workarounds,
    /// Hosts that answer nothing in the tunnel of encrypted networks, by the tunnel's own word.
    unheard: watch::Receiver<BTreeSet<IpAddr>>,
    /// A filter of this host drops what comes out of that tunnel.
    filtered: watch::Receiver<bool>,
    /// Published ports that are others' here.
    taken: watch::Receiver<BTreeSet<String>>,
    beats: u64,
    told: PathFaults,
}

/// The doors to one network.
#[derive(Debug)]
struct Sockets {
    network: NetworkId,
    frames: AsyncFd<FrameSocket>,
    path: PathSocket,
    sums: Option<AsyncFd<SumSocket>>,
    streams: Option<Streams>,
    spare: Option<AsyncFd<SpareSocket>>,
}

impl Prober {
    /// Starts the actor; it ends when the handle or the receiver of `inputs` is gone.
    pub fn spawn<I: From<PathFaults> + Send + 'static>(networks: Networks, inputs: mpsc::Sender<I>) -> Self {
        let (wish, wishes) = watch::channel(Wish::default());
        let token = rand::rng().next_u64();
        let actor = Actor {
            unheard: networks.unheard(),
            filtered: networks.filtered(),
            taken: networks.taken_ports(),
            networks,
            wish: wishes,
            inputs,
            sockets: None,
            moves: 0,
            opens_at: Instant::now(),
            pulse: Pulse::new(token),
            path_mtus: PathMtus::new(token),
            sums: Sums::new(token),
            detours: Detours::new(token),
            workarounds: Workarounds::default(),
            beats: 0,
            told: PathFaults::default(),
        };
        tokio::spawn(actor.run());
        Self { wish }
    }

    /// Probes these hosts over a network from now on, and no others; without one, nobody is answered either.
    pub fn set(&self, network: Option<NetworkId>, hosts: BTreeMap<NodeId, ProbedHost>) {
        self.wish.send_modify(|wish| (wish.network, wish.hosts) = (network, hosts));
    }

    /// This host's address has changed.
    pub fn moved(&self) {
        self.wish.send_modify(|wish| wish.moves += 1);
    }
}

impl<I: From<PathFaults>> Actor<I> {
    async fn run(mut self) {
        let mut beat = interval(PROBE_PERIOD);
        beat.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let frames = self.sockets.as_ref().map(|sockets| &sockets.frames);
            let sums = self.sockets.as_ref().and_then(|sockets| sockets.sums.as_ref());
            let spare = self.sockets.as_ref().and_then(|sockets| sockets.spare.as_ref());
            tokio::select! {
                changed = self.wish.changed() => match changed {
                    Ok(()) => {
                        self.take_wish();
                        self.work_around().await;
                    }
                    Err(_) => return,
                },
                Ok(()) = self.unheard.changed() => {}
                Ok(()) = self.filtered.changed() => {}
                Ok(()) = self.taken.changed() => {}
                _ = beat.tick(), if self.has_work() => {
                    self.beat().await;
                    self.try_ways().await;
                }
                received = next_frames(spare, SpareSocket::receive) => {
                    for (frame, from) in received.unwrap_or_default() {
                        self.take_way(frame, Way::Spare, |host| host.host == from);
                    }
                }
                received = next_frames(frames, FrameSocket::receive) => self.take(received),
                received = next_frames(sums, SumSocket::receive) => self.take_summed(received),
            }
            let faults = self.faults();
            if faults != self.told {
                self.told.clone_from(&faults);
                if self.inputs.send(faults.into()).await.is_err() {
                    return;
                }
            }
        }
    }

    fn faults(&self) -> PathFaults {
        let streams = self.sockets.as_ref().and_then(|sockets| sockets.streams.as_ref());
        PathFaults {
            silent: self.pulse.silent(),
            narrow: self.path_mtus.narrow(),
            garbled: self.sums.garbled(),
            stalled: streams.map(Streams::stalled).unwrap_or_default(),
            unsealed: self.unsealed(),
            detoured: self.detoured(),
            sums_itself: self.workarounds.sums_itself,
            filtered: *self.filtered.borrow(),
            taken: self.taken.borrow().clone(),
        }
    }

    /// Those that are watched: of others it is not known whether it helps.
    fn detoured(&self) -> BTreeSet<NodeId> {
        let wish = self.wish.borrow();
        let taken: BTreeSet<IpAddr> = self.detours.taken().collect();
        let is_taken = |host: &ProbedHost| host.watched && taken.contains(&host.host);
        wish.hosts.iter().filter(|(_, host)| is_taken(host)).map(|(node, _)| *node).collect()
    }

    fn unsealed(&self) -> BTreeSet<NodeId> {
        let (wish, unheard) = (self.wish.borrow(), self.unheard.borrow());
        wish.hosts.iter().filter(|(_, host)| unheard.contains(&host.host)).map(|(node, _)| *node).collect()
    }

    /// Whether there is anybody to ask, or a network of which the sockets are not open.
    fn has_work(&self) -> bool {
        !self.pulse.is_idle() || (self.sockets.is_none() && self.wish.borrow().network.is_some())
    }

    fn take_wish(&mut self) {
        let Wish { network, hosts, moves } = self.wish.borrow_and_update().clone();
        let has_moved = std::mem::replace(&mut self.moves, moves) != moves;
        if has_moved || self.sockets.as_ref().is_some_and(|sockets| Some(sockets.network) != network) {
            self.sockets = None;
        }
        self.pulse.set_hosts(watched(&hosts).map(|(node, address)| (node, MacAddress::of(address))).collect());
        self.sums.set_hosts(watched(&hosts));
        self.detours.set_hosts(hosts.values().map(|host| host.host).collect());
        let destination = |host: &ProbedHost| Destination { host: host.host, mac: MacAddress::of(host.address) };
        self.path_mtus.set_hosts(hosts.iter().map(|(node, host)| (*node, destination(host))));
    }

    async fn beat(&mut self) {
        self.open().await;
        let Some(Sockets { frames, path, sums, streams, .. }) = &mut self.sockets else { return };
        // What could not be sent is not answered.
        for (to, frame) in self.pulse.beat(Instant::now().into_std()) {
            if let Err(error) = frames.get_ref().send(to, &frame.encode()) {
                tracing::trace!(%to, %error, "a probe was not sent");
                if is_gone(&error) {
                    self.sockets = None;
                    return;
                }
            }
        }
        for step in self.path_mtus.beat() {
            let done = match step {
                PathStep::Ask { to, frame, length } => path.send((to.host, to.mac), &frame.encode(), length),
                PathStep::Limit { node, host, mtu, is_new } => {
                    if is_new {
                        tracing::info!(%host, mtu, "the path to a host takes shorter packets than the link");
                    }
                    path.limit_node(node, host, mtu)
                }
            };
            if let Err(error) = done {
                tracing::trace!(?step, %error, "a path's limit can't be looked for, or told");
            }
        }
        self.beats += 1;
        if let Some(streams) = streams.as_mut().filter(|_| self.beats.is_multiple_of(STREAMS_EVERY)) {
            streams.round(&watched(&self.wish.borrow().hosts).collect());
        }
        let Some(sums) = sums.as_ref().filter(|_| self.beats.is_multiple_of(SUMS_EVERY)) else { return };
        for (to, frame, is_summed) in self.sums.round() {
            if let Err(error) = sums.get_ref().send(sums.get_ref().of_host(to), &frame.encode(), is_summed) {
                tracing::trace!(%to, is_summed, %error, "a probe was not sent");
            }
        }
    }

    async fn try_ways(&mut self) {
        if !self.beats.is_multiple_of(DETOURS_EVERY) || self.sockets.is_none() {
            return;
        }
        for node in self.pulse.silent() {
            let host = self.wish.borrow().hosts.get(&node).map(|host| host.host);
            host.into_iter().for_each(|host| self.detours.doubt(host));
        }
        for (host, way, frame) in self.detours.round() {
            self.send_way(host, way, frame);
        }
        self.work_around().await;
    }

    /// By the usual way it goes to each node at that address: it is not known which of them is there.
    fn send_way(&self, host: IpAddr, way: Way, frame: Frame) {
        let Some(Sockets { spare: Some(socket), .. }) = &self.sockets else { return };
        let wish = self.wish.borrow();
        let nodes = wish.hosts.values().filter(|node| node.host == host);
        for node in nodes.take(if way == Way::Usual { usize::MAX } else { 1 }) {
            if let Err(error) = socket.get_ref().send((host, MacAddress::of(node.address)), way, &frame.encode()) {
                tracing::trace!(%host, ?way, %error, "a probe was not sent");
            }
        }
    }

    /// Strangers are not answered, nor is this host, which asks for a node that it was before.
    fn take_way(&mut self, frame: Frame, way: Way, is_sender: impl Fn(&ProbedHost) -> bool) {
        let sender = self.wish.borrow().hosts.values().find(|host| is_sender(host)).map(|host| host.host);
        let Some(host) = sender else { return };
        if frame.kind == FrameKind::AnswerWay {
            return self.detours.answered(host, way, &frame);
        }
        if self.detours.is_own(&frame) {
            return;
        }
        if way == Way::Spare {
            self.detours.doubt(host);
        }
        self.send_way(host, way, Frame { kind: FrameKind::AnswerWay, ..frame });
    }

    /// Has the kernel get round what was found. A card that wrote wrong checksums is not tried again: that would lose packets.
    async fn work_around(&mut self) {
        let wished = Workarounds {
            detours_to: self.detours.taken().collect(),
            detours_from: self.detours.heard().collect(),
            sums_itself: self.workarounds.sums_itself || !self.sums.garbled().is_empty(),
        };
        if wished == self.workarounds {
            return;
        }
        tracing::info!(?wished, "faults of the ways to other hosts are got round");
        match self.networks.work_around(wished.clone()).await {
            Ok(()) => self.workarounds = wished,
            Err(error) => tracing::warn!(error = &error as &dyn std::error::Error, "a fault can't be got round"),
        }
    }

    /// Opens the sockets where there are none: the network may not stand yet, or was made anew.
    async fn open(&mut self) {
        let Some(network) = self.wish.borrow().network else { return };
        if self.sockets.is_some() || Instant::now() < self.opens_at {
            return;
        }
        self.opens_at = Instant::now() + PROBE_REOPEN;
        match self.networks.open_probe(network).await {
            Ok(opened) => match Sockets::watch(network, opened) {
                Ok(sockets) => {
                    self.path_mtus.set_link_mtu(sockets.path.link_mtu());
                    self.sockets = Some(sockets);
                }
                Err(error) => tracing::warn!(%error, "hosts can't be probed"),
            },
            Err(error) => {
                tracing::debug!(%network, error = &error as &dyn std::error::Error, "hosts can't be probed yet");
            }
        }
    }

    /// Takes frames that wait, some at a time so that a flood of them delays nothing else for long.
    fn take(&mut self, received: io::Result<Vec<(Frame, MacAddress)>>) {
        let frames = match received {
            Ok(frames) => frames,
            Err(error) => {
                tracing::debug!(%error, "the probes' link can't be read");
                self.sockets = None;
                return;
            }
        };
        for (frame, from) in frames {
            let kind = match frame.kind {
                FrameKind::Ask => FrameKind::Answer,
                FrameKind::AskLength => FrameKind::AnswerLength,
                FrameKind::Answer => {
                    self.pulse.answered(from, &frame);
                    continue;
                }
                FrameKind::AnswerLength => {
                    self.path_mtus.answered(from, &frame);
                    continue;
                }
                FrameKind::AskWay | FrameKind::AnswerWay => {
                    self.take_way(frame, Way::Usual, |host| MacAddress::of(host.address) == from);
                    continue;
                }
            };
            let Some(Sockets { frames: socket, .. }) = &self.sockets else { return };
            if let Err(error) = socket.get_ref().send(from, &Frame { kind, ..frame }.encode()) {
                tracing::trace!(%from, %error, "an answer to a probe was not sent");
            }
        }
    }

    /// The same with datagrams. Answers bear no checksum: each host tries its own card.
    fn take_summed(&mut self, received: io::Result<Vec<(Frame, SocketAddr)>>) {
        let Some(Sockets { sums: Some(socket), .. }) = &self.sockets else { return };
        // An error is that of a datagram sent before, and is told once.
        for (frame, from) in received.unwrap_or_default() {
            if frame.kind == FrameKind::Answer {
                self.sums.answered(from.ip(), &frame);
            } else if let Err(error) =
                socket.get_ref().send(from, &Frame { kind: FrameKind::Answer, ..frame }.encode(), false)
            {
                tracing::trace!(%from, %error, "an answer to a probe was not sent");
            }
        }
    }
}

impl Sockets {
    fn watch(network: NetworkId, opened: ProbeSockets) -> io::Result<Self> {
        let ProbeSockets { frames, path, sums, streams, spare } = opened;
        let spare = spare.map(SpareSocket::watched).transpose()?;
        let streams = streams.map(Streams::spawn).transpose()?;
        Ok(Self {
            network,
            frames: frames.watched()?,
            path,
            sums: sums.map(SumSocket::watched).transpose()?,
            streams,
            spare,
        })
    }
}

/// The hosts that are asked all the time, by their addresses on the network.
fn watched(hosts: &BTreeMap<NodeId, ProbedHost>) -> impl Iterator<Item = (NodeId, IpAddr)> {
    hosts.iter().filter(|(_, host)| host.watched).map(|(node, host)| (*node, host.address))
}

/// Whether a socket's link is gone. Whichever call comes first hears of it, and only that one.
fn is_gone(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(ENETDOWN | ENODEV | ENXIO))
}

/// Waits for packets, and gives the frames among them; for ever without a socket. `receive` takes the next, and says who sent it.
async fn next_frames<S: AsRawFd, A>(
    socket: Option<&AsyncFd<S>>,
    receive: impl Fn(&S, &mut [u8]) -> io::Result<(usize, A)>,
) -> io::Result<Vec<(Frame, A)>> {
    let Some(socket) = socket else { return std::future::pending().await };
    let mut ready = socket.readable().await?;
    let mut frames = Vec::new();
    let mut buffer = [0; frame::SIZE];
    for _ in 0..PROBE_FRAMES_A_TURN {
        match receive(socket.get_ref(), &mut buffer) {
            Ok((size, from)) => {
                frames.extend(Frame::decode(buffer.get(..size).unwrap_or_default()).map(|frame| (frame, from)));
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                ready.clear_ready();
                break;
            }
            Err(error) => return Err(error),
        }
    }
    Ok(frames)
}

#[cfg(test)]
mod formats;
