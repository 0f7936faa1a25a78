//! Loads, attaches and pins the virtual IP programs, and updates and reads their maps.
//!
//! A daemon with a different build of the object attaches its programs alongside the old ones. The old programs keep
//! translating until the new maps are first filled, so no connection misses both. `vip_maps` defines the map contents
//! and `pins` handles pinning.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use aya::Ebpf;
use aya::maps::{HashMap, MapData, MapError};
use aya::programs::links::{CgroupAttachMode, FdLink};
use aya::programs::tc::{NlOptions, TcAttach, qdisc_add_clsact, qdisc_detach_program};
use aya::programs::{CgroupSock, CgroupSockAddr, ProgramError, SchedClassifier, TcAttachType};

use super::backends::SetChange;
use super::layout::{self, Address, Choice, Slot, SlotKey, SocketFlow};
use super::pins::{EbpfError, Maps, Pins, file, ignore_missing, interface_name, pin_classifier, program, remove_kind};
use super::vip_maps::{NetnsEntry, ServiceEntry, TableChange, TablePlan, VipTables, bridge_value};
use super::{NetworkNumber, Notifier};
use crate::MacAddress;

/// One daemon's virtual IP programs and the handles to their maps.
#[derive(Debug)]
pub(crate) struct VipPrograms {
    pins: Pins,
    services: HashMap<MapData, Address, layout::Service>,
    slots: HashMap<MapData, SlotKey, Slot>,
    namespaces: HashMap<MapData, u64, layout::Space>,
    sctp_namespaces: HashMap<MapData, u64, u8>,
    bridges: HashMap<MapData, u32, layout::Bridge>,
    ping_responder: SchedClassifier,
}

/// The backend chosen for each unconnected UDP flow.
#[derive(Debug)]
pub(crate) struct FlowTable {
    choices: HashMap<MapData, SocketFlow, Choice>,
}

/// The object built by `program/build.sh`.
pub(super) static OBJECT: &[u8] = aya::include_bytes_aligned!("program/vip.bpf.o");

/// The name prefix of the pin directories.
const KIND: &str = "vip";
/// The socket hooks. Each is pinned as a link with the same name.
const HOOKS: [&str; 8] = [
    "connect4",
    "sendmsg4",
    "recvmsg4",
    "getpeername4",
    "connect6",
    "sendmsg6",
    "recvmsg6",
    "getpeername6",
];
/// The maps, by their names in `program/vip.bpf.c`.
const MAPS: Maps = Maps {
    names: &[
        // The virtual IPs.
        "services",
        // Their backends, one in each slot.
        "slots",
        // The containers' network namespaces, by the kernel's unique number for each (its cookie).
        "spaces",
        // The overlay bridges that answer ARP and ping.
        "bridges",
        // The backend of each flow of an unconnected UDP socket.
        "choices",
        // The reverse: the virtual IP from which a backend's replies to such a socket must appear to come.
        "senders",
        // The destination that each connected socket asked for.
        "peers",
        // The namespaces in which an SCTP socket was opened.
        "sctp_spaces",
        // A ring buffer that wakes the daemon when `sctp_spaces` gains an entry.
        "sctp_bell",
    ],
    persistent: &[
        ("choices", size_of::<SocketFlow>(), size_of::<Choice>()),
        ("senders", size_of::<SocketFlow>(), size_of::<Address>()),
        // The key and value sizes of `peers` in `program/vip.bpf.c`, whose types have no Rust mirror.
        ("peers", 4, 36),
        // A namespace cookie, and a byte without meaning.
        ("sctp_spaces", 8, 1),
    ],
};
/// The program that runs when a socket is created.
const SOCKET_CREATE_PROGRAM: &str = "opened";
/// The program that answers ARP and ping on bridges.
const RESPONDER_PROGRAM: &str = "answer";

impl VipPrograms {
    /// Adopts the programs that a previous run pinned, or loads and attaches them.
    pub(crate) fn open(exec_root: &Path) -> Result<Self, EbpfError> {
        let pins = Pins::open(exec_root, KIND, OBJECT, MAPS, attach_and_pin)?;
        Ok(Self {
            services: pins.map("services")?,
            slots: pins.map("slots")?,
            namespaces: pins.map("spaces")?,
            sctp_namespaces: pins.map("sctp_spaces")?,
            bridges: pins.map("bridges")?,
            ping_responder: pins.classifier(RESPONDER_PROGRAM)?,
            pins,
        })
    }

    /// Applies the plan's changes in order.
    pub(crate) fn perform(&mut self, plan: &TablePlan) -> Result<(), EbpfError> {
        tracing::trace!(%plan, "updating the virtual IP maps");
        plan.changes.iter().try_for_each(|change| {
            self.change(change).map_err(|source| EbpfError::Map {
                what: change.to_string(),
                source,
            })
        })
    }

    fn change(&mut self, change: &TableChange) -> Result<(), MapError> {
        match change {
            TableChange::Vip(SetChange::Slot { key, task }) => {
                let slot = Slot {
                    key: *key,
                    task: (*task).into(),
                };
                self.slots.insert(key, &slot, 0)
            }
            TableChange::Vip(SetChange::SlotRemoved(key)) => ignore_missing(self.slots.remove(key)),
            TableChange::Vip(SetChange::Set { key, entry }) => {
                self.services.insert(&Address::from(*key), &entry.value(*key), 0)
            }
            TableChange::Vip(SetChange::Removed { key }) => ignore_missing(self.services.remove(&Address::from(*key))),
            TableChange::Namespace {
                cookie,
                entry: netns_entry,
            } => self.namespaces.insert(cookie, &netns_entry.value(), 0),
            TableChange::NamespaceRemoved { cookie } => {
                ignore_missing(self.namespaces.remove(cookie)).and(ignore_missing(self.sctp_namespaces.remove(cookie)))
            }
        }
    }

    /// Reads the virtual IP maps.
    pub(crate) fn vips(&self) -> Result<VipTables, EbpfError> {
        let read_failed = |source| EbpfError::Map {
            what: "read the virtual IP maps".to_owned(),
            source,
        };
        let mut services = BTreeMap::new();
        for entry in &self.services {
            let (address, value) = entry.map_err(read_failed)?;
            services.insert(address.ip(), ServiceEntry::from_value(value));
        }
        let mut slots = BTreeMap::new();
        for entry in &self.slots {
            let (key, value) = entry.map_err(read_failed)?;
            slots.insert(key, value.task.ip());
        }
        Ok(VipTables::from_maps(services, slots))
    }

    /// Reads the registered namespaces, by cookie.
    pub(crate) fn namespaces(&self) -> Result<BTreeMap<u64, NetnsEntry>, EbpfError> {
        let read_failed = |source| EbpfError::Map {
            what: "read the namespaces".to_owned(),
            source,
        };
        let mut namespaces = BTreeMap::new();
        for entry in &self.namespaces {
            let (cookie, value) = entry.map_err(read_failed)?;
            namespaces.insert(cookie, NetnsEntry::from_value(value));
        }
        Ok(namespaces)
    }

    /// Returns the cookies of the namespaces in which an SCTP socket was opened.
    pub(crate) fn sctp_namespaces(&self) -> Result<BTreeSet<u64>, EbpfError> {
        let read_failed = |source| EbpfError::Map {
            what: "read the namespaces".to_owned(),
            source,
        };
        self.sctp_namespaces
            .keys()
            .collect::<Result<_, _>>()
            .map_err(read_failed)
    }

    /// Returns a notifier that fires when another namespace starts to use SCTP.
    pub(crate) fn sctp_notifier(&self) -> Result<Notifier, EbpfError> {
        Notifier::watch(self.pins.map("sctp_bell")?).map_err(file("watch the eBPF ring buffer"))
    }

    /// Opens a separate handle to the UDP flow map.
    pub(crate) fn flows(&self) -> Result<FlowTable, EbpfError> {
        Ok(FlowTable {
            choices: self.pins.map("choices")?,
        })
    }

    /// Attaches the program that answers ARP and ping for a network's virtual IPs to its bridge.
    pub(crate) fn attach_responder(
        &mut self,
        link: &str,
        index: u32,
        mac: MacAddress,
        network: NetworkNumber,
    ) -> Result<(), EbpfError> {
        let map_error = |source| EbpfError::Map {
            what: format!("register bridge {link}"),
            source,
        };
        self.bridges
            .insert(&index, &bridge_value(mac.0, network), 0)
            .map_err(map_error)?;
        let failed = |source: ProgramError| EbpfError::Bridge {
            link: link.to_owned(),
            source,
        };
        let interface = interface_name(link).map_err(failed)?;
        let parent = TcAttachType::Ingress.into();
        // The qdisc may already exist, and a previous build's program may be attached; this one replaces it.
        let _added = qdisc_add_clsact(&interface);
        let _detached = qdisc_detach_program(&interface, parent, RESPONDER_PROGRAM);
        let options = NlOptions::default();
        let attached = self
            .ping_responder
            .attach(&interface, TcAttach::Netlink { parent, options })
            .map_err(failed)?;
        // Leak the link so that the program stays attached until the bridge is deleted.
        std::mem::forget(self.ping_responder.take_link(attached).map_err(failed)?);
        Ok(())
    }

    /// Removes all bridges except these from the map.
    pub(crate) fn retain_bridges(&mut self, indices: &BTreeSet<u32>) -> Result<(), EbpfError> {
        let removal_failed = |source| EbpfError::Map {
            what: "remove deleted bridges".to_owned(),
            source,
        };
        let known: Vec<u32> = self.bridges.keys().collect::<Result<_, _>>().map_err(removal_failed)?;
        let stale = known.iter().filter(|index| !indices.contains(*index));
        for index in stale {
            ignore_missing(self.bridges.remove(index)).map_err(removal_failed)?;
        }
        Ok(())
    }

    /// Detaches the programs that previous builds pinned.
    pub(crate) fn remove_previous_builds(&self) -> Result<(), EbpfError> {
        self.pins.remove_previous_builds()
    }
}

impl FlowTable {
    /// Removes the flows to these tasks, so that they choose a new backend.
    pub(crate) fn forget(&mut self, tasks: &BTreeSet<IpAddr>) -> Result<(), EbpfError> {
        let read_failed = |source| EbpfError::Map {
            what: "read the UDP flow map".to_owned(),
            source,
        };
        let mut stale = Vec::new();
        for entry in &self.choices {
            let (flow, choice) = entry.map_err(read_failed)?;
            if tasks.contains(&choice.task.ip()) {
                stale.push(flow);
            }
        }
        stale
            .iter()
            .try_for_each(|flow| ignore_missing(self.choices.remove(flow)).map_err(read_failed))
    }
}

/// Detaches and removes the virtual IP programs that any run pinned under an exec root.
pub(crate) fn remove_vip_programs(exec_root: &Path) -> Result<(), EbpfError> {
    remove_kind(exec_root, KIND)
}

/// Loads, attaches and pins the object's programs.
fn attach_and_pin(mut object: Ebpf, directory: &Path) -> Result<(), EbpfError> {
    let cgroup = File::open(cgroup_root()?).map_err(file("open the root of the cgroup tree"))?;
    pin_classifier(&mut object, RESPONDER_PROGRAM, directory)?;
    for name in HOOKS {
        let hook: &mut CgroupSockAddr = program(&mut object, name)?;
        hook.load().map_err(program_error("load", name))?;
        // `Single` only means that no flags are passed. BPF links always allow multiple programs, so those of other
        // software stay attached.
        let attached = hook
            .attach(&cgroup, CgroupAttachMode::Single)
            .map_err(program_error("attach", name))?;
        let link = hook.take_link(attached).map_err(program_error("attach", name))?;
        pin_link(link, name, directory)?;
    }
    // The same steps for a program of another type.
    let name = SOCKET_CREATE_PROGRAM;
    let hook: &mut CgroupSock = program(&mut object, name)?;
    hook.load().map_err(program_error("load", name))?;
    let attached = hook
        .attach(&cgroup, CgroupAttachMode::Single)
        .map_err(program_error("attach", name))?;
    let link = hook.take_link(attached).map_err(program_error("attach", name))?;
    pin_link(link, name, directory)
}

fn program_error(what: &'static str, name: &'static str) -> impl FnOnce(ProgramError) -> EbpfError {
    move |source| EbpfError::Program { what, name, source }
}

fn pin_link(link: impl TryInto<FdLink>, name: &str, directory: &Path) -> Result<(), EbpfError> {
    let link = link
        .try_into()
        .map_err(|_| EbpfError::Missing("this kernel does not support BPF links"))?;
    link.pin(directory.join(name))
        .map(drop)
        .map_err(|source| EbpfError::Pin {
            name: name.to_owned(),
            source,
        })
}

/// Returns the mount point of the root of the cgroup2 hierarchy.
fn cgroup_root() -> Result<PathBuf, EbpfError> {
    let mounts = shoal_fs::mount_table::read().map_err(file("list mounts"))?;
    let cgroup2_root = mounts
        .into_iter()
        .rfind(|mount| mount.file_system == "cgroup2" && mount.root == Path::new("/"));
    cgroup2_root
        .map(|mount| mount.point)
        .ok_or(EbpfError::Missing("no cgroup2 file system is mounted"))
}
