//! Tests that plans never expose a partial backend set, that map layouts round-trip, and that the shipped objects match
//! their source.

use std::collections::BTreeMap;
use std::ffi::CStr;
use std::net::IpAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use proptest::prelude::*;
use shoal_proto::model::{Id, NetworkId, PortProtocol};
use zerocopy::{FromZeros, IntoBytes, transmute};

use super::backends::{SetChange, SetEntry};
use super::layout::{self, Address, Slot, SlotKey};
use super::mesh::OBJECT as MESH;
use super::mesh_maps::{DirectClients, PortKind, flow_of};
use super::vip_loader::OBJECT;
use super::vip_maps::ServiceEntry;
use super::{MeshPort, NetnsEntry, NetworkNumber, PortEntry, TableChange, TablePlan, Tunnel, VipBackends, VipTables};
use crate::firewall::{IpFamily, ResolverPorts};

/// The maps as the kernel keeps them.
#[derive(Debug, Default)]
struct Maps {
    services: BTreeMap<Address, layout::Service>,
    slots: BTreeMap<SlotKey, Slot>,
}

impl Maps {
    fn change(&mut self, change: &SetChange<IpAddr, NetworkNumber>) {
        match change {
            SetChange::Slot { key, task } => {
                let slot = Slot {
                    key: *key,
                    task: (*task).into(),
                };
                assert!(
                    self.slots.insert(*key, slot).is_none(),
                    "{change}: overwrites a slot that a reader may be using"
                );
            }
            SetChange::SlotRemoved(key) => assert!(self.slots.remove(key).is_some(), "{change}"),
            SetChange::Set { key, entry } => {
                self.services.insert(Address::from(*key), entry.value(*key));
            }
            SetChange::Removed { key } => {
                assert!(self.services.remove(&Address::from(*key)).is_some(), "{change}");
            }
        }
    }

    /// Looks up an address as the eBPF program would.
    fn read(&self, address: IpAddr) -> Option<(NetworkNumber, Vec<IpAddr>)> {
        let entry = ServiceEntry::from_value(*self.services.get(&Address::from(address))?);
        let task = |index| {
            let key = SlotKey { set: entry.set, index };
            let value = self
                .slots
                .get(&key)
                .unwrap_or_else(|| panic!("{address}: {key:?} is missing"));
            assert_eq!(value.key, key);
            value.task.ip()
        };
        Some((entry.info, (0..entry.count).map(task).collect()))
    }

    fn read_back(&self) -> VipTables {
        let services = self
            .services
            .iter()
            .map(|(key, value)| (key.ip(), ServiceEntry::from_value(*value)));
        let slots = self.slots.iter().map(|(key, value)| (*key, value.task.ip()));
        VipTables::from_maps(services.collect(), slots.collect())
    }
}

fn vip_backends() -> impl Strategy<Value = VipBackends> {
    let v4 = |third: u8| (1..6u8).prop_map(move |last| IpAddr::from([10, 0, third, last]));
    let v6 = (1..3u16).prop_map(|last| IpAddr::from([0xfd00, 0, 0, 0, 0, 0, 0, last]));
    let network = (1..3u128).prop_map(|number| NetworkNumber::from_id(NetworkId::from_random(number)));
    let tasks = proptest::collection::vec(v4(2), 0..4);
    proptest::collection::btree_map(prop_oneof![v4(1), v6], (network, tasks), 0..6).prop_map(BTreeMap::from_iter)
}

proptest! {
    #[test]
    fn readers_always_see_the_old_or_the_new_set(desired_states in proptest::collection::vec(vip_backends(), 1..5), interrupted_at in 0..20usize) {
        let mut maps = Maps::default();
let mut applied = VipTables::default();
let mut old = VipBackends::new();
        for desired in desired_states {
            let (plan, newer) = applied.difference(&desired);
            for change in &plan {
                maps.change(change);
                for address in old.keys().chain(desired.keys()) {
                    let seen = maps.read(*address);
                    prop_assert!(seen.as_ref() == old.get(address) || seen.as_ref() == desired.get(address), "{plan:?}");
                }
            }
            prop_assert_eq!(&newer.sets(), &desired);
            prop_assert_eq!(&maps.read_back().sets(), &desired);
            prop_assert!(maps.read_back().difference(&desired).0.is_empty());
            prop_assert!(newer.difference(&desired).0.is_empty());
            (applied, old) = (newer, desired);
        }
        // The next plan completes an interrupted one, starting from the maps' contents.
        let desired = VipBackends::from([([10, 0, 1, 1].into(), (NetworkNumber::from_id(NetworkId::from_random(1)), vec![[10, 0, 2, 9].into()]))]);
        for change in applied.difference(&desired).0.iter().take(interrupted_at) {
            maps.change(change);
        }
        let (plan, newer) = maps.read_back().difference(&desired);
        plan.iter().for_each(|change| maps.change(change));
        prop_assert_eq!(maps.read_back().sets(), newer.sets());
        prop_assert_eq!(maps.slots.len(), 1);
        prop_assert_eq!(maps.read([10, 0, 1, 1].into()), desired.get(&IpAddr::from([10, 0, 1, 1])).cloned());
    }
}

#[test]
fn keys_with_the_same_backends_share_their_slots() {
    let network = NetworkNumber::from_id(NetworkId::from_random(1));
    let tasks = vec![IpAddr::from([10, 0, 2, 1]), IpAddr::from([10, 0, 2, 2])];
    let desired: VipBackends = (1..100)
        .map(|last| (IpAddr::from([10, 0, 1, last]), (network, tasks.clone())))
        .collect();
    let mut maps = Maps::default();
    VipTables::default()
        .difference(&desired)
        .0
        .iter()
        .for_each(|change| maps.change(change));
    assert_eq!((maps.slots.len(), maps.read_back().sets()), (2, desired));
}

#[test]
fn netns_entry_layout_matches_the_programs() {
    let networks: Vec<NetworkNumber> = (1..=16)
        .map(|number| NetworkNumber::from_id(NetworkId::from_random(number)))
        .collect();
    let entry = NetnsEntry {
        resolver: Some(ResolverPorts {
            udp: 0x1234,
            tcp: 0x5678,
        }),
        networks,
    };
    let value = entry.value();
    assert_eq!(value.as_bytes()[..8], [0x12, 0x34, 0x56, 0x78, 16, 0, 0, 0]);
    assert_eq!(value.as_bytes().len(), 504);
    assert_eq!(NetnsEntry::from_value(value), entry);
    assert_eq!(
        NetnsEntry::from_value(layout::Space::new_zeroed()),
        NetnsEntry::default()
    );
}

#[test]
fn plans_print_one_change_per_line() {
    let plan = TablePlan {
        changes: vec![TableChange::NamespaceRemoved { cookie: 7 }],
    };
    assert_eq!(plan.to_string(), "remove namespace 7\n");
}

/// The sections of a 64-bit little-endian ELF object by name, without DWARF. The loader does not read DWARF, and it holds the
/// compiler's vendor and patch version, which differ between distributions.
fn sections(object: &[u8]) -> BTreeMap<&str, &[u8]> {
    let number = |at: usize, bytes: usize| {
        object[at..at + bytes]
            .iter()
            .rev()
            .fold(0, |sum, byte| sum << 8 | usize::from(*byte))
    };
    let header = |index: usize| number(0x28, 8) + index * number(0x3a, 2);
    let content = |index: usize| &object[number(header(index) + 0x18, 8)..][..number(header(index) + 0x20, 8)];
    let names = content(number(0x3e, 2));
    let name = |index| {
        CStr::from_bytes_until_nul(&names[number(header(index), 4)..])
            .unwrap()
            .to_str()
            .unwrap()
    };
    (1..number(0x3c, 2))
        .filter(|index| !name(*index).contains(".debug_"))
        .map(|index| (name(index), content(index)))
        .collect()
}

#[test]
fn the_committed_objects_match_their_sources() {
    let scratch = tempfile::tempdir().unwrap();
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/ebpf/program/build.sh");
    let built = Command::new(script).arg(scratch.path()).status().unwrap();
    assert!(built.success(), "build.sh failed; it needs the package clang-14");
    for (name, committed) in [("vip", OBJECT), ("mesh", MESH), ("reply", super::reply::OBJECT)] {
        let built = std::fs::read(scratch.path().join(format!("{name}.bpf.o"))).unwrap();
        let committed = sections(committed);
        assert!(
            committed.contains_key("classifier") && committed.contains_key(".BTF"),
            "{:?}",
            committed.keys()
        );
        assert!(
            sections(&built) == committed,
            "{name}.bpf.o does not match {name}.bpf.c: run build.sh"
        );
    }
}

#[test]
fn published_port_round_trips() {
    let port = MeshPort::new((IpFamily::V6, (PortProtocol::Udp, 0x1f90))).unwrap();
    assert_eq!(port.key().port.as_bytes(), [0x1f, 0x90, 17, 1]);
    assert_eq!(MeshPort::from_key(port.key()), Some(port));
    let with_address = MeshPort {
        address: "fd00::7".parse().ok(),
        ..port
    };
    assert_eq!(MeshPort::from_key(with_address.key()), Some(with_address));
    assert_eq!(MeshPort::new((IpFamily::V4, (PortProtocol::Sctp, 1))), None);
    let entry = SetEntry {
        info: PortEntry { target: 80, link: 7 },
        set: 3,
        count: 2,
    };
    let value = entry.value(port);
    assert_eq!(value.as_bytes()[8..16], [0x1f, 0x90, 17, 1, 0, 80, 0, 0]);
    assert_eq!(SetEntry::<PortEntry>::from_value(value), entry);
}

#[test]
fn flow_directions_are_reverses_and_share_timeouts() {
    let ends = [("192.0.2.7", 4000), ("198.51.100.1", 8080), ("10.0.0.5", 80)];
    let [client, host, task] = ends.map(|(address, port)| (address.parse::<IpAddr>().unwrap(), port));
    let hour = Duration::from_secs(3600);
    let flow = |protocol, state| flow_of(client, host, task, (protocol, state, hour));
    let [forward, reply] = flow(6, 1);
    assert_eq!(
        (forward.reverse_tuple(), reply.reverse_tuple()),
        (reply.tuple, forward.tuple)
    );
    assert_eq!((forward.task(), reply.task()), (task.0, task.0));
    // Established TCP, unanswered TCP, half-closed TCP and UDP each expire one second after their limit.
    for (protocol, state, limit) in [(6, 1, 5 * 86_400), (6, 0, 90), (6, 3, 120), (17, 0, 300)] {
        let [flow, _] = flow(protocol, state);
        let at = |seconds| hour + Duration::from_secs(seconds);
        let is_idle = |seconds| flow.is_idle(None, at(seconds), Duration::from_secs(90));
        assert_eq!(
            [is_idle(limit), is_idle(limit + 1)],
            [false, true],
            "{protocol} {state}"
        );
    }
}

#[test]
fn idleness_considers_both_directions() {
    let ends = [("192.0.2.7", 4000), ("198.51.100.1", 8080), ("10.0.0.5", 80)];
    let [client, host, task] = ends.map(|(address, port)| (address.parse::<IpAddr>().unwrap(), port));
    let seconds = Duration::from_secs;
    let [forward, _] = flow_of(client, host, task, (6, 0, seconds(1000)));
    let is_idle = |state, used, now| {
        let [_, reply] = flow_of(client, host, task, (6, state, seconds(used)));
        forward.is_idle(Some(&reply), seconds(now), seconds(90))
    };
    // The reverse direction is, in turn: established, unanswered, recently active, and closed.
    assert_eq!([is_idle(1, 1000, 2000), is_idle(0, 1000, 2000)], [false, true]);
    assert_eq!([is_idle(0, 1950, 2000), is_idle(3, 1000, 2000)], [false, true]);
}

#[test]
fn relayed_flow_directions_are_reverses() {
    let ends = [("192.0.2.7", 4000), ("198.51.100.1", 8080), ("10.0.0.5", 80)];
    let [client, host, task] = ends.map(|(address, port)| (address.parse::<IpAddr>().unwrap(), port));
    let [mut forward, mut reply] = flow_of(client, task, task, (6, 1, Duration::ZERO));
    // The raw offsets are those of `mesh_maps.h`, so this also checks the order of the fields. The task sees port 4001
    // and replies to the host with this MAC address.
    forward.tuple.as_mut_bytes()[38..40].copy_from_slice(&[1, 9]);
    forward.value.as_mut_bytes()[44..46].copy_from_slice(&4001u16.to_be_bytes());
    reply.tuple.as_mut_bytes()[34..36].copy_from_slice(&4001u16.to_be_bytes());
    reply.value.as_mut_bytes()[44..46].copy_from_slice(&4000u16.to_be_bytes());
    reply.value.as_mut_bytes()[24..40].copy_from_slice(&[2, 0x42, 10, 255, 1, 9, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
    (forward.value.as_mut_bytes()[47], reply.value.as_mut_bytes()[47]) = (1, 1);
    assert_eq!(
        (forward.reverse_tuple(), reply.reverse_tuple()),
        (reply.tuple, forward.tuple)
    );
    assert_eq!((forward.task(), reply.task()), (task.0, task.0));
    // A direct client of this host that must be distinguished from the relayed one.
    let [mut forward, mut reply] = flow_of(client, host, task, (6, 1, Duration::ZERO));
    forward.value.as_mut_bytes()[47] = 2;
    reply.tuple.as_mut_bytes()[38..40].copy_from_slice(&[0xff; 2]);
    assert_eq!(
        (forward.reverse_tuple(), reply.reverse_tuple()),
        (reply.tuple, forward.tuple)
    );
}

#[test]
fn tunnel_is_keyed_by_bridge_and_by_vni() {
    let kind = PortKind::MeshTunnel(DirectClients::Ebpf);
    let tunnel = Tunnel {
        link: 9,
        vni: 0x123456,
        host: Some([192, 0, 2, 1].into()),
        port: 4789,
        kind,
    };
    let value = [
        7, 0, 0, 0, 9, 0, 0, 0, 0x12, 0x34, 0x56, 0, 192, 0, 2, 1, 0x12, 0xb5, 2, 0,
    ];
    let by_number = [0, 0, 0, 0, 0x12, 0x34, 0x56, 0];
    let entries: [([u8; 8], [u8; 20]); 2] = tunnel
        .entries(7)
        .map(|(key, value)| (transmute!(key), transmute!(value)));
    assert_eq!(entries, [([7, 0, 0, 0, 0, 0, 0, 0], value), (by_number, value)]);
}
