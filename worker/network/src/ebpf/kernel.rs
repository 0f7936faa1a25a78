//! Loads, attaches and pins the programs, changes their maps, reads them back.
//!
//! A daemon with another build of the object attaches its own beside: the former programs go on translating, and go when
//! the new maps were first filled, so that no connection misses both. Leaves the content of the maps to `tables`, keeping
//! them to `pins`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use aya::Ebpf;
use aya::maps::{HashMap, MapData, MapError};
use aya::programs::links::{CgroupAttachMode, FdLink};
use aya::programs::tc::{NlOptions, TcAttachOptions, qdisc_add_clsact, qdisc_detach_program};
use aya::programs::{CgroupSock, CgroupSockAddr, ProgramError, SchedClassifier, TcAttachType};

use super::layout::{self, Address, Choice, Slot, SlotKey, SocketFlow};
use super::pins::{EbpfError, Maps, Pins, file, gone, pin_classifier, program};
use super::sets::SetChange;
use super::tables::{ServiceEntry, Space, TableChange, TablePlan, VipTables, bridge_value};
use super::{Bell, NetworkNumber};
use crate::MacAddress;

/// The programs of one daemon, and the doors to their maps.
#[derive(Debug)]
pub(crate) struct VipPrograms {
    pins: Pins,
    services: HashMap<MapData, Address, layout::Service>,
    slots: HashMap<MapData, SlotKey, Slot>,
    spaces: HashMap<MapData, u64, layout::Space>,
    sctp_spaces: HashMap<MapData, u64, u8>,
    bridges: HashMap<MapData, u32, layout::Bridge>,
    answer: SchedClassifier,
}

/// Which task each flow of datagrams without connection goes to.
#[derive(Debug)]
pub(crate) struct FlowTable {
    choices: HashMap<MapData, SocketFlow, Choice>,
}

/// As `program/build.sh` made it.
pub(super) static OBJECT: &[u8] = aya::include_bytes_aligned!("program/vip.bpf.o");

/// The programs that see sockets; each is pinned as a link of this name.
const HOOKS: [&str; 8] =
    ["connect4", "sendmsg4", "recvmsg4", "getpeername4", "connect6", "sendmsg6", "recvmsg6", "getpeername6"];
const MAPS: Maps = Maps {
    names: &["services", "slots", "spaces", "bridges", "choices", "senders", "peers", "sctp_spaces", "sctp_bell"],
    lasting: &[
        ("choices", size_of::<SocketFlow>(), size_of::<Choice>()),
        ("senders", size_of::<SocketFlow>(), size_of::<Address>()),
        ("peers", 4, 36),
        ("sctp_spaces", 8, 1),
    ],
};
/// The program that sees sockets opened.
const OPENED: &str = "opened";
/// The program on bridges.
const ANSWER: &str = "answer";

impl VipPrograms {
    /// Takes over what a former run pinned, or loads and attaches the programs.
    pub(crate) fn open(exec_root: &Path) -> Result<Self, EbpfError> {
        let pins = Pins::open(exec_root, "vip", (OBJECT, MAPS), fill)?;
        Ok(Self {
            services: pins.map("services")?,
            slots: pins.map("slots")?,
            spaces: pins.map("spaces")?,
            sctp_spaces: pins.map("sctp_spaces")?,
            bridges: pins.map("bridges")?,
            answer: pins.classifier(ANSWER)?,
            pins,
        })
    }

    /// Makes changes in their order.
    pub(crate) fn perform(&mut self, plan: &TablePlan) -> Result<(), EbpfError> {
        tracing::trace!(%plan, "changing the tables of virtual addresses");
        plan.changes.iter().try_for_each(|change| {
            self.change(change).map_err(|source| EbpfError::Map { what: change.to_string(), source })
        })
    }

    fn change(&mut self, change: &TableChange) -> Result<(), MapError> {
        match change {
            TableChange::Vip(SetChange::Slot { key, task }) => {
                self.slots.insert(key, Slot { key: *key, task: (*task).into() }, 0)
            }
            TableChange::Vip(SetChange::SlotRemoved(key)) => gone(self.slots.remove(key)),
            TableChange::Vip(SetChange::Led { key, entry }) => {
                self.services.insert(Address::from(*key), entry.value(*key), 0)
            }
            TableChange::Vip(SetChange::Forgotten { key }) => gone(self.services.remove(&Address::from(*key))),
            TableChange::Space { cookie, space } => self.spaces.insert(cookie, space.value(), 0),
            TableChange::SpaceRemoved { cookie } => {
                gone(self.spaces.remove(cookie)).and(gone(self.sctp_spaces.remove(cookie)))
            }
        }
    }

    /// What the kernel shows of virtual addresses.
    pub(crate) fn vips(&self) -> Result<VipTables, EbpfError> {
        let read = |source| EbpfError::Map { what: "read the virtual addresses".to_owned(), source };
        let mut services = BTreeMap::new();
        for entry in &self.services {
            let (address, value) = entry.map_err(read)?;
            services.insert(address.ip(), ServiceEntry::of_value(value));
        }
        let mut slots = BTreeMap::new();
        for entry in &self.slots {
            let (key, value) = entry.map_err(read)?;
            slots.insert(key, value.task.ip());
        }
        Ok(VipTables::found(services, slots))
    }

    /// What the kernel shows of namespaces, by cookie.
    pub(crate) fn spaces(&self) -> Result<BTreeMap<u64, Space>, EbpfError> {
        let read = |source| EbpfError::Map { what: "read the namespaces".to_owned(), source };
        self.spaces.iter().map(|entry| entry.map(|(cookie, value)| (cookie, Space::of(value))).map_err(read)).collect()
    }

    /// The namespaces in which a socket of SCTP was opened, by cookie.
    pub(crate) fn sctp_spaces(&self) -> Result<BTreeSet<u64>, EbpfError> {
        let read = |source| EbpfError::Map { what: "read the namespaces".to_owned(), source };
        self.sctp_spaces.keys().collect::<Result<_, _>>().map_err(read)
    }

    /// Rings when there is one more of them.
    pub(crate) fn sctp_bell(&self) -> Result<Bell, EbpfError> {
        Bell::watch(self.pins.map("sctp_bell")?).map_err(file("listen to the programs"))
    }

    /// A door of its own to the flows of datagrams.
    pub(crate) fn flows(&self) -> Result<FlowTable, EbpfError> {
        Ok(FlowTable { choices: self.pins.map("choices")? })
    }

    /// Answers ARP and ping for a network's virtual addresses on its bridge.
    pub(crate) fn answer_on(
        &mut self,
        (link, index): (&str, u32),
        mac: MacAddress,
        network: NetworkNumber,
    ) -> Result<(), EbpfError> {
        let named = |source| EbpfError::Map { what: format!("enter bridge {link}"), source };
        self.bridges.insert(index, bridge_value(mac.0, network), 0).map_err(named)?;
        let failed = |source: ProgramError| EbpfError::Bridge { link: link.to_owned(), source };
        // It may stand already, and a former build's program too: the new one takes their place.
        let _stands = qdisc_add_clsact(link);
        let _former = qdisc_detach_program(link, TcAttachType::Ingress, ANSWER);
        let options = TcAttachOptions::Netlink(NlOptions::default());
        let attached = self.answer.attach_with_options(link, TcAttachType::Ingress, options).map_err(failed)?;
        // It goes with the bridge, and not before.
        std::mem::forget(self.answer.take_link(attached).map_err(failed)?);
        Ok(())
    }

    /// Forgets bridges that are gone: all but these.
    pub(crate) fn keep_bridges(&mut self, indices: &BTreeSet<u32>) -> Result<(), EbpfError> {
        let changed = |source| EbpfError::Map { what: "forget bridges".to_owned(), source };
        let known: Vec<u32> = self.bridges.keys().collect::<Result<_, _>>().map_err(changed)?;
        let stale = known.iter().filter(|index| !indices.contains(*index));
        stale.into_iter().try_for_each(|index| gone(self.bridges.remove(index)).map_err(changed))
    }

    /// Detaches what builds before this one pinned.
    pub(crate) fn remove_former(&self) -> Result<(), EbpfError> {
        self.pins.remove_former()
    }
}

impl FlowTable {
    /// Has flows choose anew whose task is among these.
    pub(crate) fn forget(&mut self, tasks: &BTreeSet<IpAddr>) -> Result<(), EbpfError> {
        let read = |source| EbpfError::Map { what: "read the flows of datagrams".to_owned(), source };
        let mut stale = Vec::new();
        for entry in &self.choices {
            let (flow, choice) = entry.map_err(read)?;
            if tasks.contains(&choice.task.ip()) {
                stale.push(flow);
            }
        }
        stale.iter().try_for_each(|flow| gone(self.choices.remove(flow)).map_err(read))
    }
}

/// Loads and attaches the programs of an object, and pins all of it.
fn fill(mut object: Ebpf, directory: &Path) -> Result<(), EbpfError> {
    let cgroup = File::open(cgroup_root()?).map_err(file("open the root of the cgroup tree"))?;
    pin_classifier(&mut object, ANSWER, directory)?;
    for name in HOOKS {
        let failed = |what| move |source| EbpfError::Program { what, name, source };
        let hook: &mut CgroupSockAddr = program(&mut object, name)?;
        hook.load().map_err(failed("load"))?;
        // A link is always one of several: programs of others stay.
        let attached = hook.attach(&cgroup, CgroupAttachMode::Single).map_err(failed("attach"))?;
        pin_link(hook.take_link(attached).map_err(failed("attach"))?, name, directory)?;
    }
    let failed = |what| move |source| EbpfError::Program { what, name: OPENED, source };
    let hook: &mut CgroupSock = program(&mut object, OPENED)?;
    hook.load().map_err(failed("load"))?;
    let attached = hook.attach(&cgroup, CgroupAttachMode::Single).map_err(failed("attach"))?;
    pin_link(hook.take_link(attached).map_err(failed("attach"))?, OPENED, directory)
}

fn pin_link(link: impl TryInto<FdLink>, name: &str, directory: &Path) -> Result<(), EbpfError> {
    let link = link.try_into().map_err(|_| EbpfError::Missing("this kernel has no links of programs"))?;
    link.pin(directory.join(name)).map(drop).map_err(|source| EbpfError::Pin { name: name.to_owned(), source })
}

/// Where the one tree of cgroups is mounted that programs attach to.
fn cgroup_root() -> Result<PathBuf, EbpfError> {
    let mounts = fs::read_to_string("/proc/self/mountinfo").map_err(file("list mounts"))?;
    let of_line = |line: &str| {
        let (left, right) = line.split_once(" - ")?;
        let mut left = left.split(' ').skip(3);
        let (root, mount) = (left.next()?, left.next()?);
        (right.starts_with("cgroup2 ") && root == "/").then(|| PathBuf::from(mount))
    };
    mounts.lines().find_map(of_line).ok_or(EbpfError::Missing("no cgroup2 file system is mounted"))
}
