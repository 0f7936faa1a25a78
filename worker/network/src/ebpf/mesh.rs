//! Loads the programs for published ports, puts them on links, changes their maps, reads them back.
//!
//! Programs and flows outlive the daemon: connections go on while it restarts. A daemon with another build of the object
//! goes on with the flows of the former, and its programs take the place of the former's on each link. Leaves the content
//! of the maps to `mesh_tables`, keeping them to `pins`, and which links there are to `actor`.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use aya::Ebpf;
use aya::maps::{HashMap, MapData, MapError, ProgramArray};
use aya::programs::tc::{NlOptions, SchedClassifierLink, TcAttachOptions, TcHandle, qdisc_add_clsact};
use aya::programs::{ProgramError, SchedClassifier, TcAttachType};
use nix::time::{ClockId, clock_gettime};

use super::layout::{self, Flow, Slot, SlotKey, Tuple};
use super::mesh_tables::{
    Face, Hosts, Judgements, MeshFlow, MeshPort, MeshTables, OF_HOSTS, PortKind, PortSays, Relays, judged_key,
    port_value, station_key, verdicts_value,
};
use super::pins::{EbpfError, Maps, Pins, gone, pin_classifier, program};
use super::sets::{SetChange, SetEntry};
use crate::config::Tag;
use crate::limits::{FLOW_IDLE_OPENING, FLOW_IDLE_OPENING_CROWDED, FLOWS_CROWDED};

/// The programs of one daemon, and the doors to their maps.
#[derive(Debug)]
pub(crate) struct MeshPrograms {
    pins: Pins,
    published: HashMap<MapData, layout::Front, layout::Published>,
    slots: HashMap<MapData, SlotKey, Slot>,
    judgements: HashMap<MapData, layout::Judged, layout::Verdicts>,
    faces: HashMap<MapData, u32, layout::Face>,
    ports: HashMap<MapData, u32, layout::PortOf>,
    stations: HashMap<MapData, layout::Station, u32>,
    tunnels: HashMap<MapData, layout::TunnelKey, layout::Tunnel>,
    hosts: HashMap<MapData, layout::Station, [u8; 4]>,
    arrive: SchedClassifier,
    leave: SchedClassifier,
    relay: SchedClassifier,
    handle: TcHandle,
}

/// Which task each connection goes to.
#[derive(Debug)]
pub(crate) struct MeshFlows {
    flows: HashMap<MapData, Tuple, Flow>,
}

/// Where a program stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MeshPlace {
    /// On a link that clients come by.
    Outer,
    /// On a bridge that leads to tasks.
    Bridge,
    /// On a port of an overlay network's bridge.
    Port,
}

/// As `program/build.sh` made it.
pub(super) static OBJECT: &[u8] = aya::include_bytes_aligned!("program/mesh.bpf.o");

const MAPS: Maps = Maps {
    names: &[
        "published",
        "judgements",
        "slots",
        "faces",
        "ports",
        "stations",
        "tunnels",
        "hosts",
        "steps",
        "flows",
        "closing",
        "rests",
        "pieces",
    ],
    lasting: &[
        ("flows", size_of::<Tuple>(), size_of::<Flow>()),
        ("closing", size_of::<Tuple>(), size_of::<Flow>()),
        ("rests", 4, 64),
    ],
};
const ARRIVE: &str = "arrive";
const LEAVE: &str = "leave";
const RELAY: &str = "relay";
/// What others go on with, in the order of `steps`: for packets of tunnels, for clients' packets that another host sent,
/// and for what is out of the ordinary.
const STEPS: [&str; 3] = ["unwrap", "receive", "leave_rest"];
/// Early, so that programs of others see what is left over.
const PRIORITY: u16 = 10;

impl MeshPrograms {
    /// Takes over what a former run pinned, or loads the programs. `tag` tells them from another daemon's on one link.
    pub(crate) fn open(exec_root: &Path, tag: Tag) -> Result<Self, EbpfError> {
        let pins = Pins::open(exec_root, "mesh", (OBJECT, MAPS), fill)?;
        Ok(Self {
            published: pins.map("published")?,
            slots: pins.map("slots")?,
            judgements: pins.map("judgements")?,
            faces: pins.map("faces")?,
            ports: pins.map("ports")?,
            stations: pins.map("stations")?,
            tunnels: pins.map("tunnels")?,
            hosts: pins.map("hosts")?,
            arrive: pins.classifier(ARRIVE)?,
            leave: pins.classifier(LEAVE)?,
            relay: pins.classifier(RELAY)?,
            handle: TcHandle::from(tag.number() | 1 << 24),
            pins,
        })
    }

    /// Whether programs of a former build may stand on links.
    pub(crate) fn has_former(&self) -> Result<bool, EbpfError> {
        Ok(!self.pins.former()?.is_empty())
    }

    /// Forgets what a former build pinned, once the maps are filled and the programs in place.
    pub(crate) fn remove_former(&self) -> Result<(), EbpfError> {
        self.pins.remove_former()
    }

    /// Makes changes in their order.
    pub(crate) fn perform(&mut self, changes: &[SetChange<MeshPort, PortSays>]) -> Result<(), EbpfError> {
        for change in changes {
            tracing::trace!(%change, "changing the tables of published ports");
            let done = match change {
                SetChange::Slot { key, task } => self.slots.insert(key, Slot { key: *key, task: (*task).into() }, 0),
                SetChange::SlotRemoved(key) => gone(self.slots.remove(key)),
                SetChange::Led { key, entry } => self.published.insert(key.key(), entry.value(*key), 0),
                SetChange::Forgotten { key } => gone(self.published.remove(&key.key())),
            };
            done.map_err(|source| EbpfError::Map { what: change.to_string(), source })?;
        }
        Ok(())
    }

    /// What the kernel shows of published ports.
    pub(crate) fn shown(&self) -> Result<MeshTables, EbpfError> {
        let read = || changed("read the published ports");
        let mut entries = BTreeMap::new();
        for entry in &self.published {
            let (port, value) = entry.map_err(read())?;
            if let Some(port) = MeshPort::of(port) {
                entries.insert(port, SetEntry::<PortSays>::of_value(value));
            }
        }
        let mut slots = BTreeMap::new();
        for entry in &self.slots {
            let (key, value) = entry.map_err(read())?;
            slots.insert(key, value.task.ip());
        }
        Ok(MeshTables::found(entries, slots))
    }

    /// Sets the bridges that lead to tasks, by index.
    pub(crate) fn set_faces(&mut self, wished: &BTreeMap<u32, Face>, closed_ports: [u16; 2]) -> Result<(), EbpfError> {
        let values = wished.iter().map(|(link, face)| (*link, face.value(closed_ports))).collect();
        replace(&mut self.faces, &values).map_err(changed("tell the bridges"))
    }

    /// Sets who is refused by the host's own filters.
    pub(crate) fn set_judgements(&mut self, wished: &Judgements) -> Result<(), EbpfError> {
        let values = wished.iter().map(|(place, verdicts)| (judged_key(*place), verdicts_value(verdicts))).collect();
        replace(&mut self.judgements, &values).map_err(changed("tell whom the host's filters refuse"))
    }

    /// Sets which frames are handed from port to port.
    pub(crate) fn set_relays(&mut self, wished: &Relays) -> Result<(), EbpfError> {
        let mut stations: BTreeMap<_, _> =
            wished.stations.iter().map(|(station, link)| (station_key(*station), *link)).collect();
        // Until the hosts are known again, tasks are kept apart by what a former run knew.
        let has_hosts = wished.stations.keys().any(|(bridge, _)| bridge & OF_HOSTS != 0);
        for (bridge, _) in
            wished.tunnels.iter().filter(|(_, tunnel)| !has_hosts && matches!(tunnel.kind, PortKind::MeshTunnel(_)))
        {
            let known: Vec<_> = self.stations.iter().collect::<Result<_, _>>().map_err(changed("read the stations"))?;
            stations.extend(known.into_iter().filter(|(station, _)| station.network == bridge | OF_HOSTS));
        }
        replace(&mut self.stations, &stations).map_err(changed("tell the stations"))?;
        let tunnels = wished.tunnels.iter().flat_map(|(bridge, tunnel)| tunnel.entries(*bridge)).collect();
        replace(&mut self.tunnels, &tunnels).map_err(changed("tell the tunnels"))?;
        let ports = wished.ports.iter().map(|(link, port)| (*link, port_value(*port))).collect();
        replace(&mut self.ports, &ports).map_err(changed("tell the ports"))
    }

    /// Changes which host has whom, from what was told before; none: nothing is known of it.
    pub(crate) fn set_hosts(&mut self, told: Option<&Hosts>, wished: &Hosts) -> Result<(), EbpfError> {
        let changing = || changed("tell who is on which host");
        let Some(told) = told else {
            let all = wished.iter().map(|(station, host)| (station_key(*station), host.octets())).collect();
            return replace(&mut self.hosts, &all).map_err(changing());
        };
        for (station, host) in wished.iter().filter(|(station, host)| told.get(station) != Some(host)) {
            self.hosts.insert(station_key(*station), host.octets(), 0).map_err(changing())?;
        }
        for station in told.keys().filter(|station| !wished.contains_key(station)) {
            gone(self.hosts.remove(&station_key(*station))).map_err(changing())?;
        }
        Ok(())
    }

    /// Puts a program on a link, in the place of the one that may stand there. Says whether one stood there.
    pub(crate) fn stand_on(&mut self, link: &str, place: MeshPlace) -> Result<bool, EbpfError> {
        let (program, name) = match place {
            MeshPlace::Outer => (&mut self.arrive, ARRIVE),
            MeshPlace::Bridge => (&mut self.leave, LEAVE),
            MeshPlace::Port => (&mut self.relay, RELAY),
        };
        let failed = |source: ProgramError| EbpfError::Link { link: link.to_owned(), name, source };
        let standing = SchedClassifierLink::attached(link, TcAttachType::Ingress, PRIORITY, self.handle, None);
        let standing = standing.map_err(|source| failed(io::Error::other(source).into()))?;
        let (attached, stood) = match program.attach_to_link(standing) {
            Ok(attached) => (attached, true),
            Err(_) => {
                // It may stand already, for others.
                let _stands = qdisc_add_clsact(link);
                let options = NlOptions { priority: PRIORITY, handle: self.handle, ..NlOptions::default() };
                let options = TcAttachOptions::Netlink(options);
                (program.attach_with_options(link, TcAttachType::Ingress, options).map_err(failed)?, false)
            }
        };
        // It goes with the link, or when it is taken away by name, and not before.
        std::mem::forget(program.take_link(attached).map_err(failed)?);
        Ok(stood)
    }

    /// A door of its own to the connections.
    pub(crate) fn flows(&self) -> Result<MeshFlows, EbpfError> {
        Ok(MeshFlows { flows: self.pins.map("flows")? })
    }
}

/// Takes the programs of one daemon off a link, if they are there.
pub(crate) fn leave_link(link: &str, tag: Tag) {
    let handle = TcHandle::from(tag.number() | 1 << 24);
    if let Ok(standing) = SchedClassifierLink::attached(link, TcAttachType::Ingress, PRIORITY, handle, None) {
        // Detached on drop.
        drop(standing);
    }
}

impl MeshFlows {
    fn all(&self) -> Result<Vec<MeshFlow>, EbpfError> {
        let mut all = Vec::new();
        for entry in &self.flows {
            match entry {
                Ok((tuple, value)) => all.push(MeshFlow { tuple, value }),
                // It ended while it was read.
                Err(MapError::KeyNotFound) => {}
                Err(error) => return Err(changed("read the connections")(error)),
            }
        }
        Ok(all)
    }

    /// Forgets the connections to tasks that are gone: their next packet opens another, or is refused.
    pub(crate) fn forget(&mut self, tasks: &BTreeSet<IpAddr>) -> Result<usize, EbpfError> {
        let stale: Vec<MeshFlow> = self.all()?.into_iter().filter(|flow| tasks.contains(&flow.task())).collect();
        stale.iter().try_for_each(|flow| self.remove(&flow.tuple))?;
        Ok(stale.len())
    }

    /// Forgets connections of which both directions were silent for long.
    pub(crate) fn sweep(&mut self) -> Result<usize, EbpfError> {
        let now = monotonic()?;
        let all = self.all()?;
        let opening = if all.len() > FLOWS_CROWDED { FLOW_IDLE_OPENING_CROWDED } else { FLOW_IDLE_OPENING };
        let mut count = 0;
        for flow in all.into_iter().filter(|flow| flow.is_idle(None, now, opening)) {
            let turned = flow.turned();
            let answer = self.flows.get(&turned, 0).ok().map(|value| MeshFlow { tuple: turned, value });
            if flow.is_idle(answer.as_ref(), now, opening) {
                self.remove(&flow.tuple)?;
                self.remove(&turned)?;
                count += 1;
            }
        }
        Ok(count)
    }

    fn remove(&mut self, tuple: &Tuple) -> Result<(), EbpfError> {
        gone(self.flows.remove(tuple)).map_err(changed("forget a connection"))
    }
}

/// Has a map hold these entries and no others.
fn replace<K: aya::Pod + Ord, V: aya::Pod>(
    map: &mut HashMap<MapData, K, V>,
    wished: &BTreeMap<K, V>,
) -> Result<(), MapError> {
    wished.iter().try_for_each(|(key, value)| map.insert(key, value, 0))?;
    let known: Vec<K> = map.keys().collect::<Result<_, _>>()?;
    let stale = known.iter().filter(|key| !wished.contains_key(*key));
    stale.into_iter().try_for_each(|key| gone(map.remove(key)))
}

/// Pins the maps and programs of an object.
fn fill(mut object: Ebpf, directory: &Path) -> Result<(), EbpfError> {
    [ARRIVE, LEAVE, RELAY].iter().chain(&STEPS).try_for_each(|name| pin_classifier(&mut object, name, directory))?;
    let steps = object.take_map("steps").ok_or(EbpfError::Missing("the object lacks a map"))?;
    let mut steps = ProgramArray::try_from(steps).map_err(changed("open map steps"))?;
    for (index, name) in (0..).zip(STEPS) {
        let step: &mut SchedClassifier = program(&mut object, name)?;
        let step = step.fd().map_err(|source| EbpfError::Program { what: "find", name, source })?;
        steps.set(index, step, 0).map_err(changed("have programs go on with another"))?;
    }
    Ok(())
}

/// The clock that the programs read.
fn monotonic() -> Result<Duration, EbpfError> {
    let now = clock_gettime(ClockId::CLOCK_MONOTONIC);
    now.map(Duration::from)
        .map_err(|error| EbpfError::File { what: "read the clock".to_owned(), source: io::Error::other(error) })
}

fn changed(what: &'static str) -> impl FnOnce(MapError) -> EbpfError {
    move |source| EbpfError::Map { what: what.to_owned(), source }
}
