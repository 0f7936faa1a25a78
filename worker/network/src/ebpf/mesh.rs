//! Loads the programs for published ports, attaches them to interfaces, and updates and reads their maps.
//!
//! The programs and the flow table outlive the daemon, so connections survive a restart. A daemon with a different
//! build of the object keeps the existing flows and replaces the old programs on each interface. `mesh_maps` defines
//! the map contents, `pins` handles pinning, and `actor` chooses the interfaces.
//!
//! Programs and maps are pinned under their C names. The programs are:
//! - `arrive`, for clients' packets on external interfaces.
//! - `leave`, for containers' packets on bridges.
//! - `relay`, for frames on the ports of overlay bridges.
//!
//! The *fast path* redirects a frame straight to a container's interface, or encapsulates it for another host. It
//! bypasses the Linux bridge, netfilter and conntrack. A *station* is a MAC address on an overlay bridge.
//!
//! The *ingress peers* are the other hosts' own MAC addresses on the ingress network. They form an allow-list, which
//! keeps tasks from reaching each other over that network.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use aya::Ebpf;
use aya::maps::{HashMap, MapData, MapError, ProgramArray};
use aya::programs::tc::{NlOptions, SchedClassifierLink, TcAttach, TcHandle, qdisc_add_clsact};
use aya::programs::{Program, ProgramError, SchedClassifier, TcAttachType};
use nix::time::{ClockId, clock_gettime};

use super::backends::{SetChange, SetEntry};
use super::layout::{self, Flow, Slot, SlotKey, Tuple};
use super::mesh_maps::{
    BridgeInfo, ContainerPort, DenyRules, FastPath, Hosts, MeshFlow, MeshPort, MeshTables, PortEntry, PortKind,
    deny_rules_key, ingress_peers_key, port_value, station_key, verdicts_value,
};
use super::pins::{EbpfError, Maps, Pins, ignore_missing, interface_name, pin_classifier, program};
use super::port_counters::CounterMap;
use crate::config::Tag;
use crate::limits::{FLOW_IDLE_OPENING, FLOW_IDLE_OPENING_UNDER_LOAD, FLOWS_HIGH_WATERMARK};

/// One daemon's programs for published ports and the handles to their maps.
#[derive(Debug)]
pub(crate) struct MeshPrograms {
    pins: Pins,
    /// Published port and host address -> its set of backends.
    published: HashMap<MapData, layout::Front, layout::Published>,
    /// Position in a set of backends -> the task's address.
    slots: HashMap<MapData, SlotKey, Slot>,
    /// Interface and published port -> the client subnets that the host firewall allows or denies.
    deny_rules: HashMap<MapData, layout::VerdictsKey, layout::Verdicts>,
    /// Bridge's interface index -> its MAC address, MTU, subnets and masquerading settings.
    bridges: HashMap<MapData, u32, layout::MeshBridge>,
    /// Bridge port's interface index -> its bridge, and whether it leads to a container or is a VXLAN interface.
    bridge_ports: HashMap<MapData, u32, layout::BridgePort>,
    /// Local station -> its bridge port. Also holds the ingress peers, under [`ingress_peers_key`].
    stations: HashMap<MapData, layout::Station, u32>,
    /// Bridge or VNI -> the network's VXLAN interface and encapsulation settings.
    tunnels: HashMap<MapData, layout::TunnelKey, layout::Tunnel>,
    /// Remote station -> the underlay address of its host.
    hosts: HashMap<MapData, layout::Station, [u8; 4]>,
    /// Published port -> its connection and byte counts.
    pub(crate) counters: CounterMap,
    arrive: SchedClassifier,
    leave: SchedClassifier,
    relay: SchedClassifier,
    handle: TcHandle,
}

/// The flow table, which records the backend of each connection.
#[derive(Debug)]
pub(crate) struct MeshFlows {
    flows: HashMap<MapData, Tuple, Flow>,
}

/// The kind of interface that a program attaches to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AttachPoint {
    /// An interface on which clients arrive.
    External,
    /// A bridge behind which tasks publish ports.
    Bridge,
    /// A port of an overlay bridge.
    Port,
}

/// The object built by `program/build.sh`.
pub(super) static OBJECT: &[u8] = aya::include_bytes_aligned!("program/mesh.bpf.o");

// The C names under which these maps are pinned.
const DENY_RULE_MAP: &str = "judgements";
const BRIDGE_MAP: &str = "faces";
const BRIDGE_PORT_MAP: &str = "ports";
/// Position in [`TAIL_CALLS`] -> that program.
const TAIL_CALL_MAP: &str = "steps";
/// Hash of a recently closed connection -> the host through which its client came.
const TIME_WAIT_MAP: &str = "rests";
/// Fragmented datagram from a task -> the address translation for its later fragments, which have no UDP header.
const FRAGMENT_MAP: &str = "pieces";

const MAPS: Maps = Maps {
    names: &[
        "published",
        DENY_RULE_MAP,
        "slots",
        BRIDGE_MAP,
        BRIDGE_PORT_MAP,
        "stations",
        "tunnels",
        "hosts",
        TAIL_CALL_MAP,
        "flows",
        // Connections that have ended, kept for retransmissions, and those for which `flows` had no room.
        "closing",
        TIME_WAIT_MAP,
        FRAGMENT_MAP,
        "traffic",
    ],
    // The maps that survive an upgrade, each with its key size and value size in bytes.
    persistent: &[
        ("flows", size_of::<Tuple>(), size_of::<Flow>()),
        ("closing", size_of::<Tuple>(), size_of::<Flow>()),
        // Only the programs use this map, so its types have no Rust mirror.
        (TIME_WAIT_MAP, 4, 64),
        ("traffic", size_of::<layout::Port>(), size_of::<layout::Traffic>()),
    ],
};
/// The flag for a map update that creates or replaces the entry.
const BPF_ANY: u64 = 0;
const ARRIVE: &str = "arrive";
const LEAVE: &str = "leave";
const RELAY: &str = "relay";
/// The tail-call targets, in the order of their map.
const TAIL_CALLS: [&str; 3] = [
    // Decapsulates VXLAN packets.
    "unwrap",
    // Delivers client packets that another host has forwarded.
    "receive",
    // Handles the packets that `leave` cannot parse: fragments and SCTP.
    "leave_rest",
];
/// The tc priority. These programs run early, and other programs see the packets that they pass on.
const PRIORITY: u16 = 10;

impl MeshPrograms {
    /// Adopts the programs that a previous run pinned, or loads them. `tag` distinguishes them from another daemon's
    /// programs on the same interface.
    pub(crate) fn open(exec_root: &Path, tag: Tag) -> Result<Self, EbpfError> {
        let pins = Pins::open(exec_root, "mesh", OBJECT, MAPS, load_and_pin)?;
        Ok(Self {
            published: pins.map("published")?,
            slots: pins.map("slots")?,
            deny_rules: pins.map(DENY_RULE_MAP)?,
            bridges: pins.map(BRIDGE_MAP)?,
            bridge_ports: pins.map(BRIDGE_PORT_MAP)?,
            stations: pins.map("stations")?,
            tunnels: pins.map("tunnels")?,
            hosts: pins.map("hosts")?,
            counters: CounterMap(pins.map("traffic")?),
            arrive: pins.classifier(ARRIVE)?,
            leave: pins.classifier(LEAVE)?,
            relay: pins.classifier(RELAY)?,
            handle: tc_handle(tag),
            pins,
        })
    }

    /// Returns whether programs from a previous build may still be attached.
    pub(crate) fn has_previous_build(&self) -> Result<bool, EbpfError> {
        Ok(!self.pins.previous_builds()?.is_empty())
    }

    /// Unpins previous builds. Call this once the new maps are filled and the new programs are attached.
    pub(crate) fn remove_previous_builds(&self) -> Result<(), EbpfError> {
        self.pins.remove_previous_builds()
    }

    /// Applies the changes in order.
    pub(crate) fn perform(&mut self, changes: &[SetChange<MeshPort, PortEntry>]) -> Result<(), EbpfError> {
        for change in changes {
            tracing::trace!(%change, "updating the published-port maps");
            let done = match change {
                SetChange::Slot { key, task } => {
                    let slot = Slot {
                        key: *key,
                        task: (*task).into(),
                    };
                    self.slots.insert(key, &slot, BPF_ANY)
                }
                SetChange::SlotRemoved(key) => ignore_missing(self.slots.remove(key)),
                SetChange::Set { key, entry } => self.published.insert(&key.key(), &entry.value(*key), BPF_ANY),
                SetChange::Removed { key } => ignore_missing(self.published.remove(&key.key())),
            };
            done.map_err(|source| EbpfError::Map {
                what: change.to_string(),
                source,
            })?;
        }
        Ok(())
    }

    /// Reads the published-port maps.
    pub(crate) fn read_back(&self) -> Result<MeshTables, EbpfError> {
        let read_failed = || map_error("read the published ports");
        let mut entries = BTreeMap::new();
        for entry in &self.published {
            let (port, value) = entry.map_err(read_failed())?;
            if let Some(port) = MeshPort::from_key(port) {
                entries.insert(port, SetEntry::<PortEntry>::from_value(value));
            }
        }
        let mut slots = BTreeMap::new();
        for entry in &self.slots {
            let (key, value) = entry.map_err(read_failed())?;
            slots.insert(key, value.task.ip());
        }
        Ok(MeshTables::from_maps(entries, slots))
    }

    /// Sets the bridges behind which tasks publish ports, by interface index. Containers must not send to
    /// `vxlan_udp_ports`.
    pub(crate) fn set_bridges(
        &mut self,
        desired: &BTreeMap<u32, BridgeInfo>,
        vxlan_udp_ports: [u16; 2],
    ) -> Result<(), EbpfError> {
        let values = desired
            .iter()
            .map(|(link, info)| (*link, info.value(vxlan_udp_ports)))
            .collect();
        replace(&mut self.bridges, &values).map_err(map_error("update the bridge map"))
    }

    /// Sets the deny rules mirrored from the host firewall.
    pub(crate) fn set_deny_rules(&mut self, desired: &DenyRules) -> Result<(), EbpfError> {
        let values = desired
            .iter()
            .map(|(key, verdicts)| (deny_rules_key(*key), verdicts_value(verdicts)))
            .collect();
        replace(&mut self.deny_rules, &values).map_err(map_error("update the deny-rule map"))
    }

    /// Sets the maps for the fast path between bridge ports.
    pub(crate) fn set_fast_path(&mut self, desired: &FastPath) -> Result<(), EbpfError> {
        let mut stations: BTreeMap<_, _> = desired
            .stations
            .iter()
            .map(|(station, link)| (station_key(*station), *link))
            .collect();
        // Without a list of ingress peers, the programs let a task send to every station, including other tasks. After
        // a restart, keep the previous run's list until the peers are known again.
        if !desired.has_ingress_peers() {
            for (bridge, tunnel) in &desired.tunnels {
                if matches!(tunnel.kind, PortKind::MeshTunnel(_)) {
                    stations.extend(self.read_ingress_peers(*bridge)?);
                }
            }
        }
        replace(&mut self.stations, &stations).map_err(map_error("update the MAC address map"))?;
        let tunnels = desired
            .tunnels
            .iter()
            .flat_map(|(bridge, tunnel)| tunnel.entries(*bridge))
            .collect();
        replace(&mut self.tunnels, &tunnels).map_err(map_error("update the tunnel map"))?;
        let bridge_ports = desired
            .ports
            .iter()
            .map(|(link, port)| (*link, port_value(*port)))
            .collect();
        replace(&mut self.bridge_ports, &bridge_ports).map_err(map_error("update the bridge-port map"))
    }

    /// Reads a bridge's list of ingress peers from the kernel.
    fn read_ingress_peers(&self, bridge: u32) -> Result<Vec<(layout::Station, u32)>, EbpfError> {
        // After an upgrade it is in the previous build's map.
        let previous = self
            .pins
            .previous_maps::<HashMap<MapData, layout::Station, u32>>("stations")?;
        let mut peers = Vec::new();
        for map in previous.iter().chain([&self.stations]) {
            for entry in map {
                let (station, link) = entry.map_err(map_error("read the MAC address map"))?;
                if station.network == ingress_peers_key(bridge) {
                    peers.push((station, link));
                }
            }
        }
        Ok(peers)
    }

    /// Adds one container to the fast path.
    pub(crate) fn add_port(&mut self, port: ContainerPort) -> Result<(), EbpfError> {
        let failed = || map_error("add a bridge port");
        self.stations
            .insert(&station_key(port.station), &port.station_value(), BPF_ANY)
            .map_err(failed())?;
        let value = port_value((port.bridge(), PortKind::Container));
        self.bridge_ports.insert(&port.link, &value, BPF_ANY).map_err(failed())
    }

    /// Removes one container from the fast path.
    pub(crate) fn remove_port(&mut self, port: ContainerPort) -> Result<(), EbpfError> {
        ignore_missing(self.stations.remove(&station_key(port.station)))
            .and_then(|()| ignore_missing(self.bridge_ports.remove(&port.link)))
            .map_err(map_error("remove a bridge port"))
    }

    /// Updates the MAC-to-host map incrementally from `applied`, or rewrites it if `applied` is `None`.
    pub(crate) fn set_hosts(&mut self, applied: Option<&Hosts>, desired: &Hosts) -> Result<(), EbpfError> {
        let update_failed = || map_error("update the peer map");
        let Some(applied) = applied else {
            let all = desired
                .iter()
                .map(|(station, host)| (station_key(*station), host.octets()))
                .collect();
            return replace(&mut self.hosts, &all).map_err(update_failed());
        };
        for (station, host) in desired {
            if applied.get(station) == Some(host) {
                continue;
            }
            self.hosts
                .insert(&station_key(*station), &host.octets(), BPF_ANY)
                .map_err(update_failed())?;
        }
        for station in applied.keys().filter(|station| !desired.contains_key(station)) {
            ignore_missing(self.hosts.remove(&station_key(*station))).map_err(update_failed())?;
        }
        Ok(())
    }

    /// Attaches a program to an interface, replacing any that this daemon attached earlier. Returns whether one was
    /// replaced.
    pub(crate) fn attach(&mut self, link: &str, attach_point: AttachPoint) -> Result<bool, EbpfError> {
        let (program, name) = match attach_point {
            AttachPoint::External => (&mut self.arrive, ARRIVE),
            AttachPoint::Bridge => (&mut self.leave, LEAVE),
            AttachPoint::Port => (&mut self.relay, RELAY),
        };
        let failed = |source: ProgramError| EbpfError::Link {
            link: link.to_owned(),
            name,
            source,
        };
        let interface = interface_name(link).map_err(failed)?;
        let parent = TcAttachType::Ingress.into();
        // This only describes the filter that an earlier call would have added. Replacing it fails if there is none,
        // and then a new filter is added.
        let existing = SchedClassifierLink::attached(&interface, parent, PRIORITY, self.handle, None);
        let existing = existing.map_err(|source| failed(io::Error::other(source).into()))?;
        let (attached, replaced) = match program.attach_to_link(existing) {
            Ok(attached) => (attached, true),
            Err(_) => {
                // Other software may already have added the qdisc.
                let _added = qdisc_add_clsact(&interface);
                let options = NlOptions {
                    priority: PRIORITY,
                    handle: self.handle,
                    ..NlOptions::default()
                };
                let attached = program
                    .attach(&interface, TcAttach::Netlink { parent, options })
                    .map_err(failed)?;
                (attached, false)
            }
        };
        // Leak the link so that the program stays attached until the interface is deleted or it is detached explicitly.
        std::mem::forget(program.take_link(attached).map_err(failed)?);
        Ok(replaced)
    }

    /// Opens a separate handle to the flow table.
    pub(crate) fn flows(&self) -> Result<MeshFlows, EbpfError> {
        Ok(MeshFlows {
            flows: self.pins.map("flows")?,
        })
    }
}

/// Returns the handle of a daemon's tc filters. The extra bit keeps it from being zero.
fn tc_handle(tag: Tag) -> TcHandle {
    TcHandle::from(tag.number() | 1 << 24)
}

/// Detaches one daemon's programs from an interface, if they are attached.
pub(crate) fn detach_from_link(link: &str, tag: Tag) {
    let handle = tc_handle(tag);
    let parent = TcAttachType::Ingress.into();
    if let Ok(interface) = interface_name(link)
        && let Ok(existing) = SchedClassifierLink::attached(&interface, parent, PRIORITY, handle, None)
    {
        // Dropping the link detaches its program.
        drop(existing);
    }
}

impl MeshFlows {
    fn all(&self) -> Result<Vec<MeshFlow>, EbpfError> {
        let mut all = Vec::new();
        for entry in &self.flows {
            match entry {
                Ok((tuple, value)) => all.push(MeshFlow { tuple, value }),
                // The flow was removed during iteration.
                Err(MapError::KeyNotFound) => {}
                Err(error) => return Err(map_error("read the connections")(error)),
            }
        }
        Ok(all)
    }

    /// Removes the flows to deleted tasks. A flow's next packet opens a new connection or is refused. Returns the
    /// number removed.
    pub(crate) fn forget(&mut self, tasks: &BTreeSet<IpAddr>) -> Result<usize, EbpfError> {
        let stale: Vec<MeshFlow> = self
            .all()?
            .into_iter()
            .filter(|flow| tasks.contains(&flow.task()))
            .collect();
        for flow in &stale {
            self.remove(&flow.tuple)?;
        }
        Ok(stale.len())
    }

    /// Removes the flows that have been idle too long in both directions. Returns the number removed.
    pub(crate) fn expire(&mut self) -> Result<usize, EbpfError> {
        let now = monotonic()?;
        let all = self.all()?;
        let opening_timeout = if all.len() > FLOWS_HIGH_WATERMARK {
            FLOW_IDLE_OPENING_UNDER_LOAD
        } else {
            FLOW_IDLE_OPENING
        };
        let mut count = 0;
        // Look up the opposite direction only for the flows that are idle themselves.
        for flow in all.into_iter().filter(|flow| flow.is_idle(None, now, opening_timeout)) {
            let reversed = flow.reverse_tuple();
            let reverse_flow = self
                .flows
                .get(&reversed, 0)
                .ok()
                .map(|value| MeshFlow { tuple: reversed, value });
            if flow.is_idle(reverse_flow.as_ref(), now, opening_timeout) {
                self.remove(&flow.tuple)?;
                self.remove(&reversed)?;
                count += 1;
            }
        }
        Ok(count)
    }

    fn remove(&mut self, tuple: &Tuple) -> Result<(), EbpfError> {
        ignore_missing(self.flows.remove(tuple)).map_err(map_error("remove a connection"))
    }
}

/// Replaces the contents of a map with `desired`.
fn replace<K: aya::Pod + Ord, V: aya::Pod>(
    map: &mut HashMap<MapData, K, V>,
    desired: &BTreeMap<K, V>,
) -> Result<(), MapError> {
    for (key, value) in desired {
        map.insert(key, value, BPF_ANY)?;
    }
    let known: Vec<K> = map.keys().collect::<Result<_, _>>()?;
    for key in known.iter().filter(|key| !desired.contains_key(*key)) {
        ignore_missing(map.remove(key))?;
    }
    Ok(())
}

/// Loads and pins the object's programs, and fills the tail-call map.
fn load_and_pin(mut object: Ebpf, directory: &Path) -> Result<(), EbpfError> {
    // Load the programs in parallel. The verifier needs tens of milliseconds for each, and the first container is
    // waiting.
    std::thread::scope(|scope| {
        for (_, program) in object.programs_mut() {
            if let Program::SchedClassifier(classifier) = program {
                // After any failure, `pin_classifier` loads it again and reports the error.
                let _started = std::thread::Builder::new().spawn_scoped(scope, || classifier.load());
            }
        }
    });
    for name in [ARRIVE, LEAVE, RELAY].into_iter().chain(TAIL_CALLS) {
        pin_classifier(&mut object, name, directory)?;
    }
    let steps = object
        .take_map(TAIL_CALL_MAP)
        .ok_or(EbpfError::Missing("the eBPF object is missing a map"))?;
    let mut steps = ProgramArray::try_from(steps).map_err(map_error("open map steps"))?;
    for (index, name) in (0..).zip(TAIL_CALLS) {
        let step: &mut SchedClassifier = program(&mut object, name)?;
        let step = step.fd().map_err(|source| EbpfError::Program {
            what: "find",
            name,
            source,
        })?;
        steps.set(index, step, 0).map_err(map_error("fill the tail-call map"))?;
    }
    Ok(())
}

/// Reads the same clock as the eBPF programs.
fn monotonic() -> Result<Duration, EbpfError> {
    let now = clock_gettime(ClockId::CLOCK_MONOTONIC);
    now.map(Duration::from).map_err(|error| EbpfError::File {
        what: "read the clock".to_owned(),
        source: io::Error::other(error),
    })
}

fn map_error(what: &'static str) -> impl FnOnce(MapError) -> EbpfError {
    move |source| EbpfError::Map {
        what: what.to_owned(),
        source,
    }
}
